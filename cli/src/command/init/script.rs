//! The SQL script that `tidewire init` prints.

use serde_json::{Value, json};
use tidewire_cdc::precheck::setup::SetupStatement;
use tidewire_shared::Remedy;
use tidewire_shared::errors::printable::printable_sql;
use tidewire_shared::status::precheck::{CheckResult, PrecheckReport};

const RUN: &str = "run this script in the database as an administrator";
/// The precheck items whose abridged remedies are replaced by the script.
const ITEMS: [&str; 3] = ["source_account", "tables_exist", "publication"];

/// What an administrator has to run before the task can start, and may run to add further tables.
#[derive(Default)]
pub(super) struct SetupScript {
    pub(super) required: Vec<SetupStatement>,
    pub(super) optional: Vec<SetupStatement>,
    /// The advice that the precheck's remedy offers as an alternative to running the script.
    pub(super) alternative: &'static str,
}

impl SetupScript {
    pub(super) fn required_json(&self) -> Value {
        self.required.iter().map(|statement| statement.sql.as_str()).collect()
    }

    pub(super) fn optional_json(&self) -> Value {
        self.optional.iter().map(|step| json!({"sql": step.sql, "cost": step.cost})).collect()
    }

    /// Returns the script as a message, if the task can start without it.
    pub(super) fn suggestion(&self) -> Option<String> {
        let is_optional = self.required.is_empty() && !self.optional.is_empty();
        is_optional.then(|| {
            format!("to add tables that are left out, an administrator can run lines of this script:\n  {}", self.lines().join("\n  "))
        })
    }

    /// Makes the precheck fail with the script, if the task cannot start without it.
    pub(super) fn add_to(&self, report: &mut PrecheckReport) {
        if self.required.is_empty() {
            return;
        }

        // The account's item carries the script. Remove the items that the script makes redundant.
        let [account, others @ ..] = ITEMS;
        report.items.retain(|item| {
            item.name == account
                || !(others.contains(&item.name.as_str()) || self.covers(&item.remedy))
        });

        let Some(item) = report.items.iter_mut().find(|item| item.name == account) else { return };
        item.result = CheckResult::Fail;
        item.found = "missing privileges or publication entries".into();
        item.message = "the role cannot replicate every selected table".into();
        item.remedy = Remedy::from(RUN).commands(self.lines()).or(self.alternative);
    }

    /// Whether the remedy has commands, and all of them are required statements of this script.
    fn covers(&self, remedy: &Remedy) -> bool {
        let commands = remedy.all_commands();
        !commands.is_empty()
            && commands.iter().all(|sql| {
                self.required.iter().any(|statement| printable_sql(&statement.sql) == *sql)
            })
    }

    /// Returns the lines of the script. The optional statements are commented out, so that the
    /// unedited script does not run them.
    fn lines(&self) -> Vec<String> {
        let mut lines = with_costs(&self.required, str::to_owned);
        if !self.optional.is_empty() {
            lines.push("-- Optional: each of these lines adds a table that is left out.".into());
            lines.extend(with_costs(&self.optional, comment));
        }
        lines
    }
}

/// Comments out each line of a statement.
fn comment(sql: &str) -> String {
    format!("-- {}", sql.replace('\n', "\n-- "))
}

/// Puts a comment before each run of statements that have the same cost.
fn with_costs(statements: &[SetupStatement], write: fn(&str) -> String) -> Vec<String> {
    let mut lines = Vec::new();
    for run in statements.chunk_by(|a, b| a.cost == b.cost) {
        lines.extend(run[0].cost.as_ref().map(|cost| format!("-- Cost: {cost}.")));
        lines.extend(run.iter().map(|statement| write(&printable_sql(&statement.sql))));
    }
    lines
}

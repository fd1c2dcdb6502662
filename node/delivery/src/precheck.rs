//! Precheck findings and the target checks that both routes run. Each check produces one report
//! item.

pub mod auth;
pub mod earlier_position;
pub mod exactly_once;
pub mod network;
pub mod owners;
pub mod task_size;
pub mod topics;

use std::collections::HashSet;

pub use tidewire_shared::errors::plural::MAX_LISTED;
use tidewire_shared::errors::plural::join_truncated;
use tidewire_shared::status::precheck::{CheckItem, CheckResult, SuggestedSetting};
use tidewire_shared::{Fault, FaultKind, Problem, ProblemKind, Remedy, RetryClass};

/// The result of a check, before it is given an item name.
#[derive(Debug)]
pub struct PrecheckFinding {
    /// Whether the check has passed.
    pub result: CheckResult,
    /// What was observed.
    pub found: String,
    /// What follows from that. Empty if the check has passed.
    pub message: String,
    /// How to resolve the finding.
    pub remedy: Remedy,
    /// Whether the user may override a failure.
    pub overridable: bool,
    /// A setting of the document that resolves the finding.
    pub setting: Option<Box<SuggestedSetting>>,
}

impl PrecheckFinding {
    /// Returns a finding that needs no action.
    pub fn pass(found: impl Into<String>) -> Self {
        Self {
            result: CheckResult::Pass,
            found: found.into(),
            message: String::new(),
            remedy: Remedy::default(),
            overridable: false,
            setting: None,
        }
    }

    /// Returns a finding that does not keep the task from starting.
    pub fn warn(
        found: impl Into<String>,
        message: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) -> Self {
        Self {
            result: CheckResult::Warn,
            found: found.into(),
            message: message.into(),
            remedy: remedy.into(),
            overridable: false,
            setting: None,
        }
    }

    /// Returns a finding that keeps the task from starting.
    pub fn fail(
        found: impl Into<String>,
        message: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) -> Self {
        Self { result: CheckResult::Fail, ..Self::warn(found, message, remedy) }
    }

    /// Allows the user to override this failure.
    pub fn overridable(self) -> Self {
        Self { overridable: true, ..self }
    }

    /// Names a setting that resolves the finding without weakening a guarantee or deleting data.
    pub fn fixed_by(self, key: &str, value: impl ToString) -> Self {
        Self {
            setting: Some(Box::new(SuggestedSetting {
                key: key.to_owned(),
                value: value.to_string(),
            })),
            ..self
        }
    }

    /// Converts a failed probe. Prechecks do not retry, so a transient error without a remedy asks
    /// the user to retry.
    pub fn from_fault(fault: &Fault) -> Self {
        let is_transient = fault.retry_class() != RetryClass::Permanent;
        let remedy = if fault.remedy.is_empty() && is_transient {
            "wait a moment and check again".into()
        } else {
            fault.remedy.clone()
        };
        Self::fail(&fault.object, &fault.message, remedy)
    }

    /// Returns the warning of a check that `fault` kept from answering `question`. Use
    /// [`Self::from_fault`] instead if the task could lose or reveal data without the answer.
    pub fn unknown(fault: &Fault, question: &str) -> Self {
        let message = format!("the precheck cannot tell {question}");
        Self::warn(fault.to_string(), message, Self::from_fault(fault).remedy)
    }

    /// Returns the finding as a problem of a running task, or `None` if the check has passed.
    /// The problem gives `found` as the cause, so `message` must state its consequence.
    pub fn into_problem(self, kind: ProblemKind, object: &str) -> Option<Problem> {
        if self.result == CheckResult::Pass {
            return None;
        }

        let message = format!("{}, so {}", self.found.replace('\n', "; "), self.message);
        let fault = Fault::new(FaultKind::SourceState, object, message).remedy(self.remedy);
        Some(Problem::new(kind, fault))
    }

    /// Returns the finding as the report item `name`.
    pub fn item(self, name: &str) -> CheckItem {
        let Self { result, found, message, remedy, overridable, setting } = self;
        let name = name.to_owned();
        let setting = setting.map(|value| *value);
        CheckItem { name, result, found, message, remedy, overridable, waiver: None, setting }
    }
}

/// Maximum entries in a multi-line list.
pub const MAX_LINES: usize = 5;

/// Joins up to `MAX_LISTED` entries and appends the number omitted.
pub fn listed(entries: &[String], separator: &str) -> String {
    join_truncated(entries, MAX_LISTED, separator)
}

/// Lists up to `MAX_LINES` entries, one per line, and appends the number omitted.
pub fn lines(entries: &[String]) -> String {
    join_truncated(entries, MAX_LINES, "\n")
}

/// Joins up to `MAX_LINES` distinct remedies into one, and appends the number omitted. Adjacent
/// remedies that differ only in their command share a step.
pub fn combined(remedies: &[Remedy]) -> Remedy {
    let mut seen = HashSet::new();
    let mut distinct = remedies.iter().filter(|remedy| !remedy.is_empty() && seen.insert(*remedy));
    let shown: Vec<Remedy> = distinct.by_ref().take(MAX_LINES).cloned().collect();
    let steps = shown.chunk_by(is_same_step).map(|equal| match equal {
        [only] => only.clone(),
        _ => Remedy::merge(equal),
    });
    let first = steps.fold(Remedy::default(), Remedy::then);
    match distinct.count() {
        0 => first,
        more => first.then(format!("run the precheck again to see {more} more")),
    }
}

/// Whether two remedies differ only in their single command. The commands of longer remedies may
/// depend on each other, so they stay apart.
fn is_same_step(first: &Remedy, second: &Remedy) -> bool {
    first.prose() == second.prose()
        && [first, second].iter().all(|remedy| remedy.all_commands().len() == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_list_reports_omitted_count() {
        let many: Vec<String> = (0..22).map(|number| format!("t{number}")).collect();
        assert_eq!(listed(&many, ", "), "t0, t1, t2, and 19 more");
        assert_eq!(listed(&many[..2], ", "), "t0, t1");
        assert_eq!(lines(&many), "t0\nt1\nt2\nt3\nt4\nand 17 more");
        let twice: Vec<_> = many.iter().chain(&many).map(Remedy::from).collect();
        let steps = "1. t0\n2. t1\n3. t2\n4. t3\n5. t4\n6. run the precheck again to see 17 more";
        assert_eq!(combined(&twice).text(), steps);
    }

    #[test]
    fn problem_states_the_cause_before_its_consequence() {
        let found = lines(&["a is not selected".to_owned(), "b is unlogged".to_owned()]);
        let finding = PrecheckFinding::warn(found, "changes are not delivered", "select them");
        let problem = finding.into_problem(ProblemKind::LeftOut, "tables").expect("a problem");
        assert_eq!(
            problem.message,
            "a is not selected; b is unlogged, so changes are not delivered"
        );
    }

    #[test]
    fn same_step_for_several_objects_is_worded_once() {
        let grants = ["a", "b"].map(|table| Remedy::run("grant it", format!("GRANT {table};")));
        assert_eq!(combined(&grants).to_string(), "grant it: `GRANT a;`, `GRANT b;`");

        let reloaded = grants.map(|grant| grant.commands(["RELOAD;"]));
        assert_eq!(
            combined(&reloaded).all_commands(),
            ["GRANT a;", "RELOAD;", "GRANT b;", "RELOAD;"]
        );
    }
}

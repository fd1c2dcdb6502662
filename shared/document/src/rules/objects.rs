//! The `objects` section of a `postgres_to_kafka` document, which maps tables to topics.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidewire_shared::documents::filter::{Expression, SUPPORTED_SYNTAX};
use tidewire_shared::documents::schema::RowFilter;
use tidewire_shared::documents::spec::{
    FormatKind, Mask, ObjectRule, Operations, PartitionPolicy, PostgresTask,
};

use super::table_name::{exact, table};
use crate::DocumentProblem;
use crate::cursor::DocumentCursor;
use crate::registry::RuleRegistry;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Operation {
    /// New rows.
    Insert,
    /// Changed rows.
    Update,
    /// Deleted rows.
    Delete,
    /// Emptied tables.
    Truncate,
}

const OPERATIONS: [Operation; 4] =
    [Operation::Insert, Operation::Update, Operation::Delete, Operation::Truncate];

pub(super) fn register(types: &mut RuleRegistry) {
    types
        .of::<ObjectRule>()
        .rename("where", "filter")
        .split("tables", "patterns")
        .check(exclusions)
        .check(columns)
        .check(outbox);
    types.of::<Mask>().check(mask);
    // The precheck verifies that the columns exist.
    types.of::<RowFilter>().syntax(|text| {
        if text.contains(|c: char| c.is_control() && !c.is_ascii_whitespace()) {
            return Err(DocumentProblem::new("contains control characters", "remove them"));
        }
        Expression::parse(text).map(drop).map_err(|why| DocumentProblem::new(why, SUPPORTED_SYNTAX))
    });
    types
        .of::<Operations>()
        .form(|_, list: Vec<Operation>| {
            let [insert, update, delete, truncate] =
                OPERATIONS.map(|operation| list.contains(&operation));
            Some(Operations { insert, update, delete, truncate })
        })
        .write(|Operations { insert, update, delete, truncate }| {
            let all = OPERATIONS.into_iter().zip([insert, update, delete, truncate]);
            all.filter_map(|(operation, wanted)| wanted.then_some(operation)).collect::<Vec<_>>()
        });
}

/// Checks the rules against each other and against the task.
pub(super) fn check(at: &DocumentCursor<'_>, task: &PostgresTask) {
    let mut seen = BTreeSet::new();
    for (at, rule) in at.items().zip(&task.objects) {
        super::expression::check_rewrites(&at, rule, &task.source.database);
        for entry in at.key("tables").items() {
            // Patterns do not parse as a table, and may overlap.
            let Ok(name) = table(entry.text()) else { continue };
            if !seen.insert(name.clone()) {
                entry.error(format!("{name} is listed twice"), "list each table once");
            }
        }
        if !rule.partition_by.is_empty() && task.partition != PartitionPolicy::ByPrimaryKey {
            let remedy = "set partition: by_primary_key, or remove it";
            at.key("partitionBy").error("has no effect with this partition policy", remedy);
        }
        if rule.outbox.is_some() && task.format.kind != FormatKind::DebeziumJson {
            at.key("outbox").error(
                "applies only with format type: debezium_json",
                "set format: {type: debezium_json}",
            );
        } else if rule.outbox.is_some() && task.partition == PartitionPolicy::ByPrimaryKey {
            at.key("outbox")
                .error("needs its events partitioned by their key", "set partition: by_record_key");
        }
    }
}

fn exclusions(at: &DocumentCursor<'_>, rule: &mut ObjectRule) {
    let at = at.key("exclude");
    let named: BTreeSet<_> = rule.tables.iter().collect();
    for (at, pattern) in at.items().zip(&rule.exclude) {
        if let Some(name) = exact(pattern).filter(|name| named.contains(name)) {
            let remedy = "remove it from one of the lists";
            at.error(format!("{name} is also listed in `tables`"), remedy);
        }
    }
    if rule.patterns.is_empty() && !rule.exclude.is_empty() {
        at.error("has no effect unless `tables` contains a pattern", "remove it");
    }
}

fn columns(at: &DocumentCursor<'_>, rule: &mut ObjectRule) {
    let [include, exclude] =
        [&rule.columns.include, &rule.columns.exclude].map(BTreeSet::from_iter);
    if !include.is_empty() && !exclude.is_empty() {
        at.key("columns").error("has both include and exclude", "keep one of them");
    }
    if !include.is_empty() && !rule.columns.include_matching.is_empty() {
        at.key("columns").error("has both include and includeMatching", "keep one of them");
    }
    let excluded = rule
        .partition_by
        .iter()
        .find(|name| exclude.contains(*name) || !include.is_empty() && !include.contains(*name));
    if let Some(name) = excluded {
        let remedy = "include it, or partition by another column";
        at.key("partitionBy").error(format!("column {name} is excluded by `columns`"), remedy);
    }
    let mut names = BTreeSet::new();
    for (_, name) in at.key("rename").key("columns").entries() {
        if !names.insert(name.text()) {
            name.error("renames two columns to the same name", "give each column a unique name");
        }
    }
}

fn mask(at: &DocumentCursor<'_>, mask: &mut Mask) {
    let actions = [mask.replace.is_some(), mask.hash.is_some(), mask.truncate.is_some()];
    if actions.into_iter().filter(|is_set| *is_set).count() != 1 {
        at.error("must have exactly one action", "set one of replace, hash and truncate");
    }
    if mask.columns.is_empty() && mask.matching.is_empty() {
        at.error("selects no column", "set `columns` or `matching`");
    }
}

fn outbox(at: &DocumentCursor<'_>, rule: &mut ObjectRule) {
    let inserts = Operations { insert: true, update: false, delete: false, truncate: false };
    match rule.outbox {
        None if rule.routes_rows() => at
            .key("topic")
            .error("has {route}, which only an outbox table supplies", "add `outbox: {}`"),
        None => {}
        Some(_) if at.has("operations") && rule.operations != inserts => {
            at.key("operations")
                .error("only the inserts of an outbox table are events", "use [insert]");
        }
        Some(_) => rule.operations = inserts,
    }
}

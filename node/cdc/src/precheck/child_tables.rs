//! Reports child tables whose rows appear in a task's table but whose changes are not captured, and
//! what happens to the rows of a partition that leaves its table.

use tidewire_delivery::precheck::{PrecheckFinding, combined, lines, listed};
use tidewire_shared::documents::spec::{ObjectRule, OnDrift};
use tidewire_shared::{Problem, ProblemKind, Remedy};

use super::{SourceInput, tables};
use crate::values::facts::{ChildTable, RelationKind, SourcePrecheck};
use crate::values::identifier::qualified;

/// Returns the problem of a running task whose tables have children that are not captured. Chunks
/// are omitted, because their hypertable has an error of its own, and so are the children that
/// `rules` exclude.
#[must_use]
pub fn child_table_problem(rules: &[ObjectRule], children: &[ChildTable]) -> Option<Problem> {
    let mut tables = children.to_vec();
    tables.retain(|child| {
        let mut exclusions = rules.iter().flat_map(|rule| &rule.exclude);
        !child.is_chunk() && !exclusions.any(|pattern| pattern.matches(&child.name) == Ok(true))
    });
    uncaptured(&tables).into_problem(ProblemKind::LeftOut, "child tables")
}

pub(super) fn check(facts: &SourcePrecheck) -> PrecheckFinding {
    let children = &facts.environment.uncaptured_children;
    let hypertables = facts.tables.iter().filter(|table| table.kind == RelationKind::Hypertable);
    let found: Vec<_> =
        hypertables.map(|table| format!("hypertable {}", qualified(&table.name))).collect();
    let has_all_chunks =
        facts.publication.as_ref().is_some_and(|publication| publication.all_tables);
    if !children.is_empty() || found.is_empty() || has_all_chunks {
        return uncaptured(children);
    }
    PrecheckFinding::warn(
        lines(&found),
        "rows that are written to a new chunk before it is published arrive only with a \
         repair. A repair needs a key, and is automatic only up to snapshot.maxRepairRows",
        "create the chunks of a large or keyless hypertable ahead of their rows",
    )
}

/// Says what becomes of the rows of a partition or chunk that is removed, for which PostgreSQL
/// streams nothing.
pub(super) fn removed_partitions(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
) -> PrecheckFinding {
    let partitioned: Vec<_> =
        tables::present(input, facts).filter(|(table, _)| table.kind.has_partitions()).collect();
    if partitioned.is_empty() {
        return PrecheckFinding::pass("no table is partitioned");
    }

    let with_deletes: Vec<_> = partitioned
        .iter()
        .filter(|(_, rule)| {
            rule.is_none_or(|rule| rule.operations.insert && rule.operations.delete)
        })
        .map(|(table, _)| qualified(&table.name))
        .collect();
    if with_deletes.is_empty() {
        return PrecheckFinding::pass(
            "the rows of a removed partition are not deleted from the topics",
        );
    }

    let found = format!("partitioned: {}", listed(&with_deletes, ", "));
    let event =
        "when a partition is detached, dropped or truncated, or drop_chunks removes a chunk";
    let keep_history = Remedy::from(
        "to keep that history, set operations: [insert, update] in the table's entry of objects, which also \
         leaves out its DELETE statements",
    );
    match input.spec.snapshot.on_drift {
        OnDrift::Repair => PrecheckFinding::warn(
            found,
            format!("{event}, the automatic repair deletes its rows from the topic, and so from consumers"),
            keep_history.or("set snapshot.onDrift: warn, and dismiss each warning instead of repairing the table"),
        ),
        OnDrift::Warn => PrecheckFinding::warn(
            found,
            format!("{event}, its rows stay in the topic and the table gets a warning. A repair deletes them"),
            keep_history.or("dismiss each warning instead of repairing the table"),
        ),
    }
}

fn uncaptured(children: &[ChildTable]) -> PrecheckFinding {
    if children.is_empty() {
        return PrecheckFinding::pass("no child table is left out");
    }

    let (found, remedies): (Vec<_>, Vec<Remedy>) = children.iter().map(describe_uncaptured).unzip();
    PrecheckFinding::warn(
        lines(&found),
        "changes to a child's rows are not delivered, even if the statement names the parent",
        combined(&remedies),
    )
}

/// Returns why the changes of `child` are not captured, and the remedy.
fn describe_uncaptured(child: &ChildTable) -> (String, Remedy) {
    let name = qualified(&child.name);
    let parent = qualified(&child.parent);
    if child.is_chunk() {
        (format!("{name} is a chunk of {parent}"), "set source.hypertables: true".into())
    } else if child.logged {
        (
            format!("{name} inherits from {parent} and is not selected"),
            format!(
                "add '{}' to objects[].tables, or to objects[].exclude to leave it out",
                name.replace('\'', "''")
            )
            .into(),
        )
    } else {
        (
            format!("{name}, a child of {parent}, is unlogged or foreign"),
            format!("keep the rows of {name} in a logged table").into(),
        )
    }
}

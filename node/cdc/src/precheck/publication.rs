//! Checks that the task's publication exists and publishes the selected tables and operations.

use std::collections::BTreeMap;

use tidewire_delivery::precheck::{PrecheckFinding, combined, lines, listed};
use tidewire_shared::documents::spec::{Managed, Operations, PostgresTask, TableName};
use tidewire_shared::status::problem;
use tidewire_shared::{Fault, FaultKind, Problem, Remedy, counted};

use super::environment::MANAGED_SLOT_PREFIX;
use super::{SourceInput, child_tables, tables};
use crate::precheck::assess::{TableProblem, TableProblemKind, publication_entry};
use crate::replication::publish::operation_names;
use crate::values::facts::{PublicationFacts, RelationKind, SourcePrecheck};
use crate::values::identifier::{identifier, qualified};
use crate::values::remedy::recover_remedy;

/// Checks a managed or existing publication.
pub(super) fn check(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
    table_problems: &[TableProblem],
) -> PrecheckFinding {
    let managed = input.spec.source.publication == Managed::Managed;
    let name = identifier(input.publication);
    let Some(published) = &facts.publication else {
        return match (managed, input.started_before) {
            (true, false) if reuses_task_slot(input) => PrecheckFinding::fail(
                format!("no publication yet, but slot {} already exists", input.slot),
                "changes pending in the slot cannot be decoded with a newer publication: they \
                 would be skipped or block the stream permanently",
                format!(
                    "set source.publication: {{mode: existing, name: {}}} to use the publication \
                     that the terminated task created with the slot",
                    input.slot
                ),
            ),
            (true, false) if matches!(input.spec.source.slot, Managed::Existing(_)) => {
                PrecheckFinding::warn(
                    format!("the publication will be created after slot {}", input.slot),
                    "changes that predate the publication cannot be decoded: PostgreSQL 18 and \
                     later skip them, and earlier versions block the stream permanently",
                    "use a publication that is older than the slot, or let the task create both",
                )
            }
            (true, false) => PrecheckFinding::pass("will be created at startup"),
            (true, true) => input.until_recovery(
                format!("publication {name} does not exist"),
                "the publication was dropped or renamed, and later changes may be lost",
                recover_remedy(),
            ),
            (false, _) => PrecheckFinding::fail(
                format!("publication {name} does not exist"),
                "source.publication.mode is existing, so the task does not create it",
                Remedy::run("create the publication", create_statement(input, facts)),
            ),
        };
    };

    let found = format!("publication {name} with {}", counted(published.tables.len(), "table"));
    if managed {
        // Startup adds newly selected tables and fails if any were removed externally.
        return PrecheckFinding::pass(found);
    }

    let (problems, remedies) = omissions(input, facts, published, table_problems);
    if !problems.is_empty() {
        return PrecheckFinding::fail(
            lines(&problems),
            "the publication would silently omit changes that the task selects",
            combined(&remedies),
        );
    }

    if !input.started_before && facts.slot_predates_publication {
        return PrecheckFinding::warn(
            format!("{found}, created or altered after slot {}", input.slot),
            "changes that predate the publication cannot be decoded: PostgreSQL 18 and later \
             skip them, and earlier versions block the stream permanently",
            "recreate the slot, unless nothing was written between creating the slot and the \
             publication",
        );
    }
    filtered_tables(input, published).unwrap_or_else(|| PrecheckFinding::pass(found))
}

/// Whether the spec uses an existing slot that a Tidewire task created.
fn reuses_task_slot(input: &SourceInput<'_>) -> bool {
    matches!(&input.spec.source.slot, Managed::Existing(name) if name.starts_with(MANAGED_SLOT_PREFIX))
}

/// Returns the CREATE PUBLICATION statement for the task.
fn create_statement(input: &SourceInput<'_>, facts: &SourcePrecheck) -> String {
    let tables: Vec<_> =
        tables::present(input, facts).map(|(table, _)| publication_entry(table)).collect();
    let list =
        if tables.is_empty() { String::new() } else { format!(" FOR TABLE {}", tables.join(", ")) };
    let operations = operation_names(&operations(input.spec)).join(", ");
    let via_root = match facts.server.version_num {
        130_000.. => ", publish_via_partition_root = true",
        _ => "",
    };
    format!(
        "CREATE PUBLICATION {}{list} WITH (publish = '{operations}'{via_root});",
        identifier(input.publication),
    )
}

/// Returns the operations that each rule selects.
fn operations(spec: &PostgresTask) -> Vec<Operations> {
    spec.objects.iter().map(|rule| rule.operations).collect()
}

/// Returns what the publication is missing and the steps that add it.
fn omissions(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
    published: &PublicationFacts,
    table_problems: &[TableProblem],
) -> (Vec<String>, Vec<Remedy>) {
    let alter = |text: &str, clause: &str| {
        Remedy::run(text, format!("ALTER PUBLICATION {} {clause};", identifier(input.publication)))
    };
    let mut problems = Vec::new();
    let mut remedies = Vec::new();
    let mut wanted = operations(input.spec);
    let missing = published.missing(&wanted);
    if !missing.is_empty() {
        problems.push(format!("the publication does not publish {}", missing.join(", ")));
        // Other subscribers may depend on the operations that it already publishes.
        wanted.push(published.operations());
        let clause = format!("SET (publish = '{}')", operation_names(&wanted).join(", "));
        remedies.push(alter("publish the missing operations", &clause));
    }
    let mut partitioned =
        tables::present(input, facts).filter(|(table, _)| table.kind == RelationKind::Partitioned);
    if facts.server.version_num >= 130_000 && !published.via_root && partitioned.next().is_some() {
        problems.push("the publication publishes partitions instead of their roots".to_owned());
        remedies.push(alter("publish the roots", "SET (publish_via_partition_root = true)"));
        // The table list cannot be compared until roots are published.
        return (problems, remedies);
    }

    let (unpublished, additions) =
        tables::of_kinds(table_problems, &[TableProblemKind::NotPublished]);
    problems.extend(unpublished);
    remedies.extend(additions);
    (problems, remedies)
}

/// Warns about selected tables that have a row filter or column list.
fn filtered_tables(
    input: &SourceInput<'_>,
    published: &PublicationFacts,
) -> Option<PrecheckFinding> {
    let mut found = Vec::new();
    let mut filtered = Vec::new();
    let members: BTreeMap<_, _> =
        published.tables.iter().map(|table| (&table.name, table)).collect();
    for table in tables::selected(input).filter_map(|name| members.get(name)) {
        let name = qualified(&table.name);
        found.extend(table.row_filter.as_ref().map(|_| format!("{name} has a row filter")));
        found.extend(table.columns.as_ref().map(|_| format!("{name} has a column list")));
        if table.row_filter.is_some() || table.columns.is_some() {
            filtered.push(format!("ONLY {name}"));
        }
    }
    if filtered.is_empty() {
        return None;
    }
    // SET TABLE would also remove the tables that the task does not select.
    let alter = format!("ALTER PUBLICATION {}", identifier(input.publication));
    let [drop, add] =
        ["DROP", "ADD"].map(|verb| format!("{alter} {verb} TABLE {};", filtered.join(", ")));
    let remedy = Remedy::from("to publish everything, add the tables again in one transaction")
        .commands(["BEGIN;", &drop, &add, "COMMIT;"]);
    Some(PrecheckFinding::warn(
        lines(&found),
        "the publication filters out rows or columns",
        remedy,
    ))
}

/// The warning for partitions whose attribute numbers differ from their root's. If the catalog
/// changes while the server describes such a partition, it sends the rows as if they had the root's
/// layout. Reproduced on 13.22 and 14.19, but not on 15 or later.
const SHIFTED_COLUMNS_WARNING: &str =
    "PostgreSQL 13 and 14 may send values from these partitions in the wrong columns";
const SHIFTED_COLUMNS_REMEDY: &str =
    "list the partitions in objects instead of the root, or upgrade the server to 15 or later";

/// Returns the problems of a running task whose `partitions` have other attribute numbers than
/// their root.
#[must_use]
pub fn shifted_partition_problems(partitions: &[TableName]) -> Vec<Problem> {
    let faults = partitions.iter().map(|partition| {
        let message =
            format!("has other column positions than its root table; {SHIFTED_COLUMNS_WARNING}");
        let fault = Fault::new(FaultKind::SourceState, format!("table {partition}"), message);
        (partition.to_string(), fault.remedy(SHIFTED_COLUMNS_REMEDY))
    });
    problem::of_tables(problem::ProblemKind::TopicDiffers, faults)
}

/// Checks that partitioned tables can be published, and warns about partition operations that never
/// are.
pub(super) fn partition_roots(input: &SourceInput<'_>, facts: &SourcePrecheck) -> PrecheckFinding {
    let roots: Vec<_> = tables::present(input, facts)
        .filter(|(table, _)| table.kind == RelationKind::Partitioned)
        .map(|(table, _)| qualified(&table.name))
        .collect();
    if roots.is_empty() {
        return child_tables::removed_partitions(input, facts);
    }

    let found = format!("partitioned: {}", listed(&roots, ", "));
    if facts.server.version_num < 130_000 {
        return PrecheckFinding::fail(
            found,
            "PostgreSQL 11 and 12 cannot publish a partitioned table",
            "list the partitions in objects instead, or upgrade the server",
        );
    }

    if !facts.shifted_partitions.is_empty() {
        let names: Vec<_> = facts.shifted_partitions.iter().map(qualified).collect();
        return PrecheckFinding::warn(
            format!("column positions differ from the root table: {}", listed(&names, ", ")),
            SHIFTED_COLUMNS_WARNING,
            SHIFTED_COLUMNS_REMEDY,
        );
    }

    child_tables::removed_partitions(input, facts)
}

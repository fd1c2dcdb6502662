//! Warns about tables whose records will be missing a key or a value.

use tidewire_delivery::precheck::{PrecheckFinding, combined, lines};
use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::{
    Delivery, ObjectRule, PartitionPolicy, PostgresTask, RecordKey, UnchangedValues,
};

use super::{SourceInput, tables};
use crate::values::facts::{RelationKind, ReplicaIdentity, SourcePrecheck, TableFacts};
use crate::values::identifier::{identifier, qualified};

const DEFERRABLE: &str = "a DEFERRABLE primary key is not used as the record key, because rows \
    can share its value within a transaction. Records therefore have a null key, and are not \
    partitioned by the primary key";
const TOASTED: &str = "PostgreSQL does not send TOASTed values that an UPDATE leaves unchanged: \
    they are missing from its record, and from the INSERT that a key change produces";

/// The result of `tables_keyed` once every table has a usable replica identity.
pub(super) fn completeness(input: &SourceInput<'_>, facts: &SourcePrecheck) -> PrecheckFinding {
    let mut found = Vec::new();
    let mut messages = Vec::new();
    let mut remedies = Vec::new();

    let without_key =
        tables::present(input, facts).filter(|&(table, rule)| loses_key(input.spec, table, rule));
    for (table, _) in without_key {
        let name = qualified(&table.name);
        let columns: Vec<_> =
            table.deferrable_key.iter().map(|column| identifier(column)).collect();
        found.push(format!("{name} has a DEFERRABLE primary key"));
        messages.push(DEFERRABLE);
        let index = Remedy::run(
            "let a running task catch up, and add a unique index, which ends deferred \
             checking and changes the records' keys and partitions",
            format!("CREATE UNIQUE INDEX ON {name} ({});", columns.join(", ")),
        );
        remedies.push(index.or("set partitionBy to spread records without keys"));
    }

    let fetches = input.spec.source.unchanged_values == UnchangedValues::Fetch;
    let without_values = tables::present(input, facts)
        .filter(|&(table, rule)| !fetches && loses_values(table, rule));
    for (table, _) in without_values {
        let name = qualified(&table.name);
        let partitions = if table.kind == RelationKind::Partitioned {
            " of the table, and likewise of each partition"
        } else {
            ""
        };
        // From 18 on, FULL makes UPDATE fail on a table with an unpublished generated column.
        let generated = table.columns.iter().any(|column| column.generated);
        found.push(format!("{name} holds TOASTed values"));
        messages.push(TOASTED);

        let other = if table.has_column_list || (generated && facts.server.version_num >= 180_000) {
            format!(
                "have consumers of {name} keep the previous value, and set keyChange: keep. \
                 Avoid REPLICA IDENTITY FULL, which would make UPDATE fail while a column is \
                 unpublished"
            )
            .into()
        } else {
            Remedy::run(
                format!("set the replica identity{partitions}"),
                format!("ALTER TABLE {name} REPLICA IDENTITY FULL;"),
            )
        };
        remedies.push(match input.spec.delivery {
            Delivery::ExactlyOnce => Remedy::from("set source.unchangedValues: fetch").or(other),
            Delivery::AtLeastOnce => other,
        });
    }

    if found.is_empty() {
        return PrecheckFinding::pass("every table has a replica identity");
    }
    messages.dedup();
    PrecheckFinding::warn(lines(&found), messages.join("; "), combined(&remedies))
}

/// Whether a table's only key is a DEFERRABLE primary key, although its records need a key. With
/// `debeziumVersion`, such a primary key does become the record key, but cannot choose the
/// partition.
fn loses_key(spec: &PostgresTask, table: &TableFacts, rule: Option<&ObjectRule>) -> bool {
    let partitioned_by_key = spec.partition == PartitionPolicy::ByPrimaryKey
        && rule.is_none_or(|rule| rule.partition_by.is_empty());
    let needs_key = spec.format.key == RecordKey::Json || partitioned_by_key;
    let uses_any_primary_key =
        spec.format.debezium.debezium_version.is_some() && !partitioned_by_key;
    needs_key
        && !uses_any_primary_key
        && !table.deferrable_key.is_empty()
        && tables::key(table).is_empty()
}

/// Whether the updates of a table can lack TOASTed values. `REPLICA IDENTITY FULL` sends those
/// values with the old row.
fn loses_values(table: &TableFacts, rule: Option<&ObjectRule>) -> bool {
    table.has_toasted_values == Some(true)
        && table.identity != ReplicaIdentity::Full
        && rule.is_none_or(|rule| rule.operations.update)
}

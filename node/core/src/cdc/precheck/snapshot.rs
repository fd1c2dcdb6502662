//! Checks that snapshots can read every row, and warns about tables that get a weaker guarantee.

use tidewire_shared::Remedy;
use tidewire_shared::spec::SnapshotMode;

use super::{SourceInput, tables};
use crate::cdc::facts::{RelationKind, SourcePrecheck, TableFacts};
use crate::cdc::identifier::{identifier, qualified};
use crate::cdc::snapshot::scan_key;
use crate::precheck::{Finding, lines};

const KEYLESS: &str = "in a table without a key, a row that changes during the snapshot can be \
    delivered twice, or not at all if the task leaves out updates";

/// Tells how to allow `role` to read all rows of a table.
#[must_use]
pub fn read_remedy(table: &TableFacts, role: &str) -> Remedy {
    let name = qualified(&table.name);
    let role = identifier(role);
    match (table.row_security, table.unusable_key_schemas.first(), table.selectable, table.kind) {
        (true, ..) => Remedy::run(
            "exempt the role from row-level security",
            format!("ALTER ROLE {role} BYPASSRLS;"),
        ),
        (_, Some(schema), ..) => Remedy::run(
            "let the role use the schema of the key's type",
            format!("GRANT USAGE ON SCHEMA {} TO {role};", identifier(schema)),
        ),
        (.., true, RelationKind::Partitioned) => Remedy::run(
            format!("let the role read every partition of {name}"),
            format!("GRANT SELECT ON PARTITION_NAME TO {role};"),
        )
        .or("give the table a primary key"),
        // A table without a usable key is read in `ctid` order.
        _ if !table.readable_columns.is_empty() => Remedy::run(
            "let the role read row locations",
            format!("GRANT SELECT (ctid) ON {name} TO {role};"),
        ),
        _ => {
            Remedy::run("let the role read the table", format!("GRANT SELECT ON {name} TO {role};"))
        }
    }
}

/// `tables_exist` has already checked SELECT on the tables themselves.
pub(super) fn check(input: &SourceInput<'_>, facts: &SourcePrecheck) -> Finding {
    if input.spec.snapshot.mode == SnapshotMode::Never {
        return Finding::pass("snapshots are off");
    }
    let snapshot_tables = || {
        let tables = tables::present(input, facts);
        tables
            .filter(|(_, rule)| rule.is_none_or(|it| it.operations.insert))
            .map(|(table, _)| table)
    };
    let role = &input.spec.source.user;
    let is_hidden =
        |table: &&TableFacts| table.row_security || !table.unusable_key_schemas.is_empty();
    let hidden: Vec<_> = snapshot_tables().filter(is_hidden).collect();
    if let Some(first) = hidden.first() {
        let describe = |it: &&TableFacts| match (it.row_security, qualified(&it.name)) {
            (true, name) => format!("row-level security applies to {name}"),
            (false, name) => {
                format!("the key of {name} has a type from a schema that the role may not use")
            }
        };
        let found: Vec<_> = hidden.iter().map(describe).collect();
        let message = "a snapshot must read every row, so these tables would wait";
        return Finding::fail(lines(&found), message, read_remedy(first, role)).overridable();
    }
    let is_keyless = |table: &&TableFacts| {
        let is_stored =
            |name: &str| table.columns.iter().any(|it| it.name == name && !it.generated);
        scan_key(table, is_stored).is_none()
    };
    let keyless = snapshot_tables()
        .filter(is_keyless)
        .map(|it| format!("{} has no key", qualified(&it.name)));
    let keyless: Vec<_> = keyless.collect();
    if keyless.is_empty() {
        return Finding::pass("every table can be read in key order");
    }
    let remedy = "add a primary key or a unique index on NOT NULL columns, or avoid updates and \
        deletes during the snapshot";
    Finding::warn(lines(&keyless), KEYLESS, remedy)
}

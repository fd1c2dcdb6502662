//! Checks that snapshots can read every row, and warns about tables that get a weaker guarantee.

use tidewire_delivery::precheck::{PrecheckFinding, combined, lines};
use tidewire_shared::documents::spec::SnapshotMode;

use super::{SourceInput, tables};
use crate::precheck::assess::{TableProblem, TableProblemKind};
use crate::snapshot::scan_key;
use crate::values::facts::{SourcePrecheck, TableFacts};
use crate::values::identifier::qualified;

const KEYLESS: &str = "in a table without a key, a row that changes during the snapshot can be \
    delivered twice, or not at all if the task leaves out updates";

/// Checks that snapshots can read every row. `tables_exist` has already checked SELECT on the
/// tables themselves.
pub(super) fn check(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
    problems: &[TableProblem],
) -> PrecheckFinding {
    if input.spec.snapshot.mode == SnapshotMode::Never {
        return PrecheckFinding::pass("snapshots are off");
    }
    let (found, remedies) = tables::of_kinds(problems, &[TableProblemKind::HiddenRows]);
    if !found.is_empty() {
        let message = "a snapshot must read every row, so these tables would wait";
        return PrecheckFinding::fail(lines(&found), message, combined(&remedies)).overridable();
    }

    let keyless: Vec<_> = tables::present(input, facts)
        .filter(|(_, rule)| rule.is_none_or(|rule| rule.operations.insert))
        .filter(|(table, _)| !has_scan_key(table))
        .map(|(table, _)| format!("{} has no key", qualified(&table.name)))
        .collect();
    if keyless.is_empty() {
        return PrecheckFinding::pass("every table can be read in key order");
    }
    let remedy = "add a primary key or a unique index on NOT NULL columns, or avoid updates and \
        deletes during the snapshot";
    PrecheckFinding::warn(lines(&keyless), KEYLESS, remedy)
}

/// Whether `table` has a key without generated columns by which a snapshot can read it.
fn has_scan_key(table: &TableFacts) -> bool {
    let key = scan_key(table, |name| {
        table.columns.iter().any(|column| column.name == name && !column.generated)
    });
    key.is_some()
}

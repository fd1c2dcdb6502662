//! Restores a managed publication that another client changed, after the user has chosen to
//! continue without the lost changes.

use std::collections::BTreeSet;

use tidewire_shared::{Fault, TableOid};

use super::comment::{REPAIRED_SUFFIX, next_comment, recorded_tables};
use super::{
    PublicationComment, PublicationDiff, PublicationPlan, PublishTable, absent, removed_tables,
    renamed,
};
use crate::values::facts::PublicationFacts;

/// Computes the changes that restore the `actual` publication to `plan`. If the publication is
/// `intact` (unchanged since the shard's position), re-adding a table does not count as a gap.
///
/// # Errors
/// `SourceState` if an essential table was renamed.
pub fn repair(
    plan: &PublicationPlan,
    actual: &PublicationFacts,
    previous: Option<&PublicationComment>,
    intact: bool,
) -> Result<PublicationDiff, Fault> {
    let lines = recorded_tables(previous);
    let mut result = PublicationDiff {
        publish: actual.operations() != plan.publish,
        comment: next_comment(plan, previous, &BTreeSet::new()),
        drop: removed_tables(plan, actual, &lines),
        ..PublicationDiff::default()
    };

    for (table, oid) in absent(plan, &lines).filter(|(table, _)| table.is_essential) {
        if let Some(now) = actual.tables.iter().find(|entry| entry.oid == oid) {
            return Err(renamed(&actual.name, &table.name, &now.name));
        }
    }

    // The task can continue without a named table that was dropped.
    let existing = || plan.tables.iter().filter(|table| table.oid != TableOid::INVALID);
    let published = actual.by_name();
    for table in existing() {
        match published.get(&table.name) {
            // PostgreSQL normalizes row filters, so they cannot be compared with the plan. Filtered
            // tables are always re-added.
            Some(entry)
                if is_unfiltered(table)
                    && entry.row_filter.is_none()
                    && entry.columns.is_none() =>
            {
                continue;
            }
            Some(_) => result.drop.push(table.name.clone()),
            None => {}
        }
        result.add.push(table.clone());
    }

    let has_all_tables = existing().all(|table| published.contains_key(&table.name));
    if !intact || result.publish || !has_all_tables {
        result.comment += REPAIRED_SUFFIX;
    }
    Ok(result)
}

fn is_unfiltered(table: &PublishTable) -> bool {
    table.row_filter.is_none() && table.columns.is_none()
}

//! What a comparison knows about one table while it reads the topic.

use std::collections::HashMap;

use super::entry::RecordEvent;
use super::history::TableHistory;
use super::report::TableTally;
use crate::encode::reader::{DeliveredColumns, ParsedChange};

const CLOCK_SKEW_MS: i64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct CollectedTable {
    /// Whether all source rows of the table were added. Otherwise only the topic's records show
    /// which keys the table has.
    pub(super) is_scanned: bool,
    /// The column names that records use.
    pub(super) columns: Vec<String>,
    /// The key among those columns; empty without one.
    pub(super) key: Vec<String>,
    /// For a repair, the names of the columns that locate a row.
    pub(super) locating_columns: Vec<String>,
    /// The offset of the last truncate in each partition.
    pub(super) truncated_at: HashMap<u32, i64>,
    /// The timestamp and the LSN of the last truncate, if that is one record for all partitions. A
    /// truncate locks the table exclusively, so every other change of the table is wholly before or
    /// after the truncate.
    pub(super) last_truncate: Option<(i64, u64)>,
    pub(super) history: TableHistory,
    /// Whether its deletes need the whole row of the topic.
    pub(super) needs_old_rows: bool,
    /// The source names of `columns`.
    pub(super) source_columns: Vec<String>,
    pub(super) tally: TableTally,
}

impl CollectedTable {
    /// Returns the [`value`] of each column.
    pub(super) fn values<'r, const N: usize>(
        &self,
        rows: [&'r DeliveredColumns<'r>; N],
    ) -> impl Iterator<Item = Option<Option<&'r str>>> {
        self.columns.iter().enumerate().map(move |(index, name)| {
            // A search would take quadratic time for the usual record, which has all columns in
            // order.
            let in_order = rows[0].get(index).filter(|(column, _)| column == name);
            in_order.map(|(_, value)| value.as_deref()).or_else(|| value(rows, name))
        })
    }

    /// Whether a record has a column that an edit of the rule may have excluded.
    pub(super) fn rejects_a_column_of(&self, change: &ParsedChange<'_>) -> bool {
        let mut names = change.after.iter().chain(&change.before).map(|(name, _)| name);
        self.history.has_new_rule && names.any(|name| !self.columns.iter().any(|own| name == own))
    }

    /// Whether a truncate follows `event`.
    pub(super) fn is_truncated(&self, event: RecordEvent) -> bool {
        self.truncated_at.get(&event.partition).is_some_and(|at| event.offset < *at)
            || self.precedes_last_truncate(event)
    }

    fn precedes_last_truncate(&self, event: RecordEvent) -> bool {
        let Some((truncate_ms, truncate_lsn)) = self.last_truncate else { return false };
        let Some((_, lsn)) = event.position else { return false };
        // Compare the timestamps too. If the task has moved to another server, a record that
        // follows the truncate can have a lower LSN than the truncate.
        lsn < truncate_lsn && event.timestamp <= truncate_ms.saturating_add(CLOCK_SKEW_MS)
    }
}

/// Returns a column's value from the first row that carries it. The inner `None` is NULL.
pub(super) fn value<'r, const N: usize>(
    rows: [&'r DeliveredColumns<'_>; N],
    name: &str,
) -> Option<Option<&'r str>> {
    let column = rows.into_iter().flatten().find(|(column, _)| column == name);
    column.map(|(_, value)| value.as_deref())
}

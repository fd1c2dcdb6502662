//! Keeps track of the records that were delivered without an unchanged TOAST value.
//!
//! With `unchangedValues: fetch`, the key of such a row stays in the position until a later record
//! has all its values. The reader looks those rows up, and they are merged into the stream like a
//! repair's.

use tidewire_shared::{DriftCause, PartialRows, RowKey, TableOid};

use super::TableTracker;
use crate::snapshot::{RowImages, StreamedChange};
use crate::values::change::ChangeOperation;

/// The maximum total size of the keys of partial rows, which are part of every position record.
/// Beyond this size, a table's keys are dropped, and a comparison has to find the rows.
const MAX_KEY_BYTES: usize = 64 << 10;

impl TableTracker {
    /// Records that an insert was delivered without an unchanged TOAST value.
    pub(crate) fn note_missing_value(&mut self, table: TableOid) {
        // A snapshot reads such a row again until its scan has ended.
        let scan = self.states.scans.get(&table);
        let can_reread = scan.is_none_or(|scan| !scan.scanned && !scan.range.key.is_empty());
        let is_pending = self.states.pending.contains(&table);
        if is_pending && can_reread {
            return;
        }

        let message = "a key change was delivered as an insert without its unchanged TOASTed value";
        self.raise(table, DriftCause::ValueMissing, message);
    }

    /// Whether any row waits to be read.
    #[inline]
    pub(crate) fn has_partial_rows(&self) -> bool {
        !self.states.partial_rows.is_empty()
    }

    /// Updates the partial rows after a delivered change. `is_partial` is whether its record lacks
    /// a value that is to be fetched.
    #[inline(never)]
    pub(crate) fn track_partial_row(&mut self, change: &StreamedChange<'_>, is_partial: bool) {
        let listed = self.states.partial_rows.get(&change.table);
        if listed.is_none() && !is_partial {
            return;
        }

        let identity = change.columns.iter().enumerate().filter(|(_, column)| column.in_identity);
        let (positions, names): (Vec<_>, Vec<_>) =
            identity.map(|(at, column)| (at, &column.name)).unzip();
        let images = RowImages::parse(change.tuples).unwrap_or_default();
        let superseded = match listed {
            Some(rows) if change.operation != ChangeOperation::Insert => {
                images.old_key(&positions).filter(|key| rows.keys.contains(key))
            }
            _ => None,
        };
        let added =
            if is_partial && !positions.is_empty() { images.new_key(&positions) } else { None };

        let has_other_key =
            listed.is_some_and(|rows| !rows.columns.iter().eq(names.iter().copied()));
        let lacks_key = is_partial && added.is_none();
        if has_other_key || lacks_key {
            self.give_up_partial_rows(change.table);
        } else if superseded != added {
            self.replace_partial_row(change.table, &names, superseded, added);
        }
    }

    /// Removes one key from a table's partial rows and adds another. Gives up if they get too
    /// large.
    fn replace_partial_row(
        &mut self,
        table: TableOid,
        key_columns: &[&String],
        superseded: Option<RowKey>,
        added: Option<RowKey>,
    ) {
        let by_table = self.states.partial_rows_mut();
        let count: usize = by_table.values().map(|rows| rows.keys.len()).sum();
        // Estimate the total size by assuming that all keys are as long as the new one.
        let is_full = added.as_ref().is_some_and(|key| count * key.size() > MAX_KEY_BYTES);

        let rows = by_table.entry(table).or_insert_with(|| PartialRows {
            columns: key_columns.iter().copied().cloned().collect(),
            ..PartialRows::default()
        });
        if let Some(key) = superseded {
            rows.keys.remove(&key);
        }
        if let Some(key) = added {
            rows.keys.insert(key);
        }
        by_table.retain(|_, rows| !rows.keys.is_empty());

        if is_full {
            self.give_up_partial_rows(table);
        }
    }

    /// Leaves it to a repair to find a table's partial rows.
    pub(super) fn give_up_partial_rows(&mut self, table: TableOid) {
        self.states.partial_rows_mut().remove(&table);
        let message =
            "some rows were delivered without a TOASTed value, and have not been read again";
        self.raise(table, DriftCause::ValueMissing, message);
    }
}

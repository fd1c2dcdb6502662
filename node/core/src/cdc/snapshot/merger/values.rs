//! Keeps track of the records that were delivered without an unchanged TOAST value.
//!
//! With `unchangedValues: fetch`, the key of such a row stays in the position until a later record has all
//! its values. The reader looks those rows up, and they are merged into the stream like a repair's.

use std::sync::Arc;

use tidewire_shared::{Drift, DriftCause, PartialRows, Scan};

use super::{Attempt, Emission, Merger};
use crate::cdc::change::Operation;
use crate::cdc::snapshot::tuple::RowImages;
use crate::cdc::snapshot::{ChunkKind, StreamedChange};

/// The size of the keys beyond which a comparison has to find the rows. They are part of every position
/// record.
const MAX_KEY_BYTES: usize = 64 << 10;

impl Merger {
    /// Records that a change was delivered without a TOAST value. Such changes keep coming, so unlike
    /// other drift they leave running comparisons valid.
    pub(crate) fn note_placeholder(&mut self, table: u32) {
        self.without_placeholders.remove(&table);
        let cause = DriftCause::ValueOmitted;
        let entry = self.tables.catalog.get(&table);
        if entry.is_some_and(|entry| !entry.accepts_placeholders && !entry.has_drift(cause)) {
            let message = "a change was delivered without a TOASTed value that it left unchanged";
            self.observations.new_drift.push((table, message.to_owned()));
            self.edit(table, |entry| {
                entry.drift.push(Drift { cause, message: message.to_owned() })
            });
        }
    }

    /// Records that an insert was delivered without an unchanged TOAST value.
    pub(crate) fn note_missing_value(&mut self, table: u32) {
        // A snapshot reads such a row again until its scan has ended.
        let has_key = |scan: &Scan| !scan.scanned && !scan.range.key.is_empty();
        if !self.tables.pending.contains(&table)
            || !self.tables.scans.get(&table).is_none_or(has_key)
        {
            let message =
                "a key change was delivered as an insert without its unchanged TOASTed value";
            self.raise(table, DriftCause::ValueMissing, message);
        }
    }

    /// Whether any row waits to be read.
    #[inline]
    pub(crate) fn has_partial_rows(&self) -> bool {
        !self.tables.partial_rows.is_empty()
    }

    /// Updates the partial rows after a delivered change. `is_partial` is whether its record lacks a value
    /// that is to be fetched.
    #[inline(never)]
    pub(crate) fn track_partial_row(&mut self, change: &StreamedChange<'_>, is_partial: bool) {
        let listed = self.tables.partial_rows.get(&change.table);
        if listed.is_none() && !is_partial {
            return;
        }
        let identity = change.columns.iter().enumerate().filter(|(_, it)| it.in_identity);
        let (key, names): (Vec<_>, Vec<_>) = identity.map(|(at, it)| (at, &it.name)).unzip();
        let images = RowImages::parse(change.tuples).unwrap_or_default();
        let old = if change.operation == Operation::Insert { None } else { images.old_key(&key) };
        let old = old.filter(|old| listed.is_some_and(|rows| rows.keys.contains(old)));
        let new = if is_partial && !key.is_empty() { images.new_key(&key) } else { None };
        let has_other_key =
            listed.is_some_and(|rows| !rows.columns.iter().eq(names.iter().copied()));
        if has_other_key || (is_partial && new.is_none()) {
            return self.give_up_partial_rows(change.table);
        }
        if old == new {
            return;
        }
        let all = &mut Arc::make_mut(&mut self.tables).partial_rows;
        let count: usize = all.values().map(|rows| rows.keys.len()).sum();
        let is_full = new.as_ref().is_some_and(|key| count * key.size() > MAX_KEY_BYTES);
        let rows = all.entry(change.table).or_insert_with(|| PartialRows {
            columns: names.into_iter().cloned().collect(),
            ..PartialRows::default()
        });
        old.iter().for_each(|key| _ = rows.keys.remove(key));
        rows.keys.extend(new);
        all.retain(|_, rows| !rows.keys.is_empty());
        if is_full {
            self.give_up_partial_rows(change.table);
        }
    }

    /// Leaves it to a repair to find a table's partial rows.
    pub(super) fn give_up_partial_rows(&mut self, table: u32) {
        Arc::make_mut(&mut self.tables).partial_rows.remove(&table);
        let message =
            "some rows were delivered without a TOASTed value, and have not been read again";
        self.raise(table, DriftCause::ValueMissing, message);
    }

    /// Passes those rows of the [due](Self::due) lookup to `write` that are still partial.
    pub(crate) fn emit_partial_rows<E>(
        &mut self,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.start_emission();
        let emission = self.attempt.as_mut().and_then(Attempt::emission);
        let Some(Emission { table, chunk, tail, patches }) = emission else { return Ok(()) };
        let ChunkKind::Lookup(keys) = &chunk.kind else { return Ok(()) };

        let rows = chunk.rows.by_key(patches.key());
        let all = &mut Arc::make_mut(&mut self.tables).partial_rows;
        if let Some(listed) = all.get_mut(&table).filter(|it| it.columns == chunk.range.key) {
            let changed = tail.keys(patches.key());
            for key in keys {
                if !listed.keys.contains(key) || patches.reread.contains(key) {
                    continue;
                }
                match rows.get(key).and_then(|row| patches.apply(row, tail)) {
                    Some(row) => write(&row)?,
                    // A change that the chunk does not see has given the key to another partial row.
                    None if changed.contains(key) => continue,
                    None => {}
                }
                listed.keys.remove(key);
            }
        }
        all.retain(|_, rows| !rows.keys.is_empty());
        self.next_chunk();
        Ok(())
    }
}

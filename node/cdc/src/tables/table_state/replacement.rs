//! The transitions of a table without a key that replaces another. Its topic is emptied as by a
//! truncate, because no repair can delete rows without a key.

use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::{DriftCause, TableOid};

use super::TableStates;

/// The number of departed tables whose offsets are remembered. They are part of every position
/// record.
const MAX_DEPARTED_OFFSETS: usize = 64;

impl TableStates {
    /// Remembers where the rows of a leaving table begin in its topic, so that the table that
    /// replaces it need not read records that may have expired.
    pub(super) fn keep_truncate_offsets(&mut self, table: TableOid) {
        let offsets = self.offsets_after_truncate(table);
        let layout = self.catalog.get(&table).and_then(|entry| entry.layout.as_ref());
        if let Some(&destination) = self.known.get(&table)
            && layout.is_some_and(|layout| layout.key.is_empty())
            && !offsets.is_empty()
        {
            let kept = &mut self.stored_mut().departed_offsets;
            if kept.len() >= MAX_DEPARTED_OFFSETS {
                kept.pop_first();
            }
            kept.insert(destination, offsets);
        }
    }

    /// Returns the offsets from which the topic can have rows under the name of `table`.
    pub(crate) fn offsets_of_predecessor(&self, table: TableOid) -> PartitionOffsets {
        let kept = self.known.get(&table).and_then(|name| self.departed_offsets.get(name));
        kept.cloned().unwrap_or_default()
    }

    /// Exchanges the warning for that of a truncate, whose check reads only the later records.
    pub(super) fn note_removed_predecessor(&mut self, table: TableOid) {
        if let Some(destination) = self.known.get(&table).copied() {
            self.stored_mut().departed_offsets.remove(&destination);
        }
        self.raise(table, DriftCause::Rewritten, "has replaced another table, like a truncate");
        self.remove_warnings(table, |cause| cause == DriftCause::Replaced);
    }
}

//! Decides what a table's changelog gets of a streamed change. The part that concerns a row which a
//! snapshot or a repair has yet to write is left out, because that record will contain its result.

use tidewire_shared::TableOid;

use super::TableTracker;
use crate::snapshot::{RowImages, StreamedChange};
use crate::tables::table_state::TableEvent;
use crate::values::change::ChangeOperation;

/// What is delivered of a change.
pub(crate) enum ChangeAdmission {
    Whole,
    /// The delete or the insert of a key change, with its tuple.
    Part(ChangeOperation, Vec<u8>),
    Nothing,
}

impl TableTracker {
    #[inline]
    pub(crate) fn has_changelog(&self, table: TableOid) -> bool {
        self.has_changelogs && self.states.changelog(table).is_some()
    }

    /// Whether a table's changes are folded into a repair.
    pub(crate) fn is_withheld(&self, table: TableOid) -> bool {
        self.states.is_withheld(table)
    }

    /// Decides how much to deliver of a change to a table that [has a
    /// changelog](Self::has_changelog).
    pub(crate) fn admit(&mut self, change: &StreamedChange<'_>) -> ChangeAdmission {
        let table = change.table;
        if change.operation != ChangeOperation::Insert
            && !change.columns.iter().all(|column| column.in_identity)
        {
            let reason = "it or one of its partitions lacks REPLICA IDENTITY FULL";
            self.apply(table, TableEvent::ChangelogBroken(reason));
        }

        let [lacks_old, lacks_new] = if self.states.is_folding(table) {
            self.merger.unread_keys(&mut self.states, change)
        } else {
            self.rounds.withheld_keys(&mut self.states, change)
        };
        let images = || RowImages::parse(change.tuples).unwrap_or_default();
        match (lacks_old, lacks_new) {
            (false, false) => ChangeAdmission::Whole,
            (false, true) => ChangeAdmission::Part(ChangeOperation::Delete, images().old_tuple()),
            (true, false) => ChangeAdmission::Part(ChangeOperation::Insert, images().new_tuple()),
            (true, true) => ChangeAdmission::Nothing,
        }
    }
}

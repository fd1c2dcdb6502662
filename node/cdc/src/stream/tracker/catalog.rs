//! Records in the catalog what the stream reveals about a table, and restarts a snapshot whose rows
//! a new warning makes outdated.

use tidewire_shared::documents::spec::Operations;
use tidewire_shared::positions::table_catalog::{
    HeldColumn, HiddenColumn, PartitionOffsets, RecordLayout,
};
use tidewire_shared::positions::table_position::TruncateDeletes;
use tidewire_shared::{Catalog, DriftCause, DriftClass, Lsn, TableOid, Xid};

use super::TableTracker;
use crate::catalog::{CatalogObservation, hidden};
use crate::tables::relation::Relation;
use crate::tables::table_state::{RestrictionChange, TableEvent};

impl TableTracker {
    pub(crate) fn take_warned_tables(&mut self) -> Vec<TableOid> {
        self.observations.take_warned_tables()
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        &self.states.catalog
    }

    pub(crate) fn take_new_drift(&mut self) -> Vec<(TableOid, String)> {
        self.states.take_new_warnings()
    }

    pub(super) fn observe_catalog(&mut self, observation: CatalogObservation) {
        if let Some(empty) = self.observations.push(observation) {
            self.apply_observation(empty);
        }
    }

    /// Applies the waiting observation if the stream has passed it between two transactions.
    #[inline]
    pub(crate) fn apply_due_observation(&mut self, lsn: Lsn) {
        if let Some(observation) = self.observations.take_due(lsn) {
            self.apply_observation(observation);
        }
    }

    #[cold]
    fn apply_observation(&mut self, mut observation: CatalogObservation) {
        self.in_force.note_observation(&mut observation);
        let gone = std::mem::take(&mut observation.gone);
        self.states.forget_restrictions(&observation.dropped_restricted);
        self.states.forget_schemas(&observation.dropped_schemas);
        for (table, has_deleted_records) in std::mem::take(&mut observation.suspected) {
            self.apply(table, TableEvent::Suspected { has_deleted_records });
        }
        for (table, drift) in self.observations.apply(observation, &mut self.states) {
            self.raise(table, drift.cause, &drift.message);
        }
        for table in gone {
            self.apply(table, TableEvent::Forgotten);
        }
        self.states.note_observation();
    }

    /// Records that transaction `xid` has a row with this layout. Returns the previous layout.
    pub(crate) fn note_layout(
        &mut self,
        relation: &Relation,
        layout: &RecordLayout,
        xid: Xid,
    ) -> Option<RecordLayout> {
        let before = self.catalog().get(&relation.oid).and_then(|entry| entry.layout.clone());
        for (table, drift) in self.observations.note_layout(relation, layout, xid, &mut self.states)
        {
            self.raise(table, drift.cause, &drift.message);
        }
        before
    }

    /// Records the columns that are masked or excluded in a row, and the
    /// `CatalogEntry::sent_columns`.
    pub(crate) fn note_hidden(
        &mut self,
        table: TableOid,
        columns: Vec<HiddenColumn>,
        sent: Vec<String>,
    ) {
        if !sent.is_empty() || self.states.catalog.contains_key(&table) {
            self.states.describe(table, |entry| {
                hidden::merge(&mut entry.hidden, columns);
                entry.sent_columns = sent;
            });
        }
    }

    /// Records the columns that are held back from transaction `xid` on.
    pub(crate) fn note_held_columns(
        &mut self,
        table: TableOid,
        columns: Vec<HeldColumn>,
        xid: Xid,
    ) {
        self.observations.note_held_columns(table, columns, xid, &mut self.states);
    }

    pub(crate) fn change_restrictions(&mut self, changes: &[RestrictionChange]) {
        self.states.change_restrictions(changes);
    }

    /// Records that transaction `xid` has a row in this partition.
    pub(crate) fn note_partition(&mut self, table: TableOid, partition: TableOid, xid: Xid) {
        self.observations.note_partition(table, partition, xid, &mut self.states);
    }

    /// Records that transaction `xid` has truncated a table. `is_written` is whether the topic gets
    /// deletes or a record for that. The table gets a warning if the topic may keep rows, or if a
    /// running snapshot or repair may write them again.
    pub(crate) fn note_truncate(
        &mut self,
        table: TableOid,
        operations: Operations,
        xid: Xid,
        is_written: bool,
    ) {
        self.rounds.discard(table);
        if self.states.is_folding(table) {
            self.apply(table, TableEvent::ScanDiscarded);
        }

        let has_records = self.states.has_records(table);
        let is_delivered = (is_written || !has_records) && !self.states.awaits_rows(table);
        self.apply(table, TableEvent::TruncatePassed(is_delivered.then_some(xid)));
        if is_delivered {
            self.observations.note_truncate(table, xid);
        } else if operations.delete && has_records {
            let message = if operations.truncate {
                "was truncated"
            } else {
                "was truncated, and `operations` omits truncate"
            };
            self.raise(table, DriftCause::Rewritten, message);
        }
    }

    pub(crate) fn count_truncate_deletes(&mut self, deletes: TruncateDeletes) {
        self.states.count_truncate_deletes(deletes);
    }

    pub(crate) fn offsets_of_predecessor(&self, table: TableOid) -> PartitionOffsets {
        self.states.offsets_of_predecessor(table)
    }

    /// Gives a table a warning. If its topic may lack rows for that cause, a running snapshot of
    /// the table starts over.
    pub(crate) fn raise(&mut self, table: TableOid, cause: DriftCause, message: &str) {
        if cause.class() == DriftClass::MayLackRows && self.states.pending.contains(&table) {
            self.merger.leave_attempt(table);
            if self.states.scans.contains_key(&table) {
                self.merger.start_over(&mut self.states, table, "DDL changed or added rows");
            }
        }
        self.apply(table, TableEvent::Drifted(cause, message));
    }
}

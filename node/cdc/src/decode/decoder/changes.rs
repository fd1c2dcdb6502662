//! Turns the row and truncate messages of a transaction into the changes of a batch.

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{DriftCause, Lsn, TableOid, Xid};

use super::super::relations::{IncludedTable, RelationEntry};
use super::super::rows::{self, ImageLocations, RowError};
use super::super::{DecodeError, DecoderOptions};
use super::{ChangeDecoder, IncomingTransaction, catalog, truncate};
use crate::stream::batch::ChangeBatch;
use crate::stream::tracker::{ChangeAdmission, TableTracker};
use crate::stream::transform;
use crate::tables::table_state::TableEvent;
use crate::values::change::{ChangeOperation, SnapshotPlace, SourceChange};
use crate::values::pgoutput::{Truncate, TupleCursor};

impl ChangeDecoder {
    /// Counts a row message. Returns the open transaction, or `None` if the row is already durable
    /// and is not replayed.
    #[inline]
    pub(super) fn count_row_message(
        &mut self,
        length: u64,
    ) -> Result<Option<&mut IncomingTransaction>, DecodeError> {
        let at = self.current_lsn();
        let Some(open) = &mut self.open else {
            return Err(DecodeError::malformed(at, "row message outside a transaction"));
        };
        open.sequence += 1;
        open.bytes = open.bytes.saturating_add(length);
        open.is_replaying = self.resume.is_some_and(|resume| open.sequence <= resume.sequence);
        Ok((!open.is_replaying || self.options.counts_changes).then_some(open))
    }

    /// Appends the change of an Insert, Update or Delete message of `length` bytes to `batch`,
    /// unless it is filtered out, and reports it to the tracker.
    #[inline]
    pub(super) fn decode_row(
        &mut self,
        operation: ChangeOperation,
        oid: TableOid,
        rows: TupleCursor<'_>,
        length: u64,
        batch: &mut ChangeBatch,
    ) -> Result<(), DecodeError> {
        let oid = self.chunks.table_of(oid);
        // The server describes a partition before its first change.
        if let Some(partition) = self.described.take().filter(|(described, _)| *described != oid) {
            self.relations.add_partition(oid, partition);
        }
        let partitions = self.relations.take_partitions(oid);
        for (partition, name) in &partitions {
            self.note_partition_of(oid, *partition, name);
        }
        let Some(open) = self.count_row_message(length)? else { return Ok(()) };
        let xid = open.transaction.xid;
        if open.is_replaying {
            self.replay(operation, oid, rows, batch);
            return Ok(());
        }

        let at = self.current_lsn();
        let Some(entry) = self.relations.get(oid) else {
            return Err(unknown_relation(at));
        };
        let included = match entry {
            RelationEntry::IncludedTable(included) => {
                included.variant_for_row(xid, operation, rows)
            }
            RelationEntry::ExcludedTable => {
                batch.end.filtered += 1;
                return Ok(());
            }
            RelationEntry::Skipped(_) => {
                batch.end.filtered += 1;
                self.report_skipped(oid);
                return Ok(());
            }
            RelationEntry::Heartbeat => {
                if let Some(open) = &mut self.open {
                    open.heartbeats += 1;
                }
                return Ok(());
            }
            RelationEntry::Unprepared { .. } => return Err(unknown_relation(at)),
        };

        if self.tracker.is_merging() {
            self.tracker.observe(&included.streamed(xid, operation, rows.remaining()));
        }
        for (partition, _) in partitions {
            self.tracker.note_partition(oid, partition, xid);
        }

        let Some(open) = &mut self.open else { return Ok(()) };
        let admission = admit(&mut self.tracker, included, xid, operation, rows);
        match copy(&admission, operation, rows, included, &self.options, batch) {
            Ok(Some((delivered, images))) => {
                push(delivered, images, included, open, batch);
                let record = catalog::ChangeLocation { xid, lsn: at };
                let streamed = (images.has_unchanged || self.tracker.has_partial_rows())
                    .then(|| (operation, rows.remaining()));
                catalog::note_change(
                    record,
                    streamed,
                    included,
                    &self.options,
                    &mut self.tracker,
                    batch,
                );
            }
            Ok(None) => {
                batch.end.filtered += 1;
                included.note_hidden(&mut self.tracker);
            }
            Err(error) => {
                let name = included.relation.name.clone();
                self.skip_or_stop(oid, &name, error)?;
                batch.end.filtered += 1;
            }
        }
        Ok(())
    }

    /// Handles a change that cannot be decoded. If the row filter cannot be evaluated and the task
    /// can continue without the table, the change is skipped and the table gets a warning. Any
    /// other error stops the task.
    #[cold]
    fn skip_or_stop(
        &mut self,
        oid: TableOid,
        name: &TableName,
        error: RowError,
    ) -> Result<(), DecodeError> {
        let RowError { reason, is_unfilterable } = error;
        if is_unfilterable && !self.options.set.rules.stops_task(name) {
            let message = format!("changes were not replicated: {reason}");
            self.tracker.raise(oid, DriftCause::ChangesSkipped, &message);
            return Ok(());
        }
        let error = DecodeError::malformed(self.current_lsn(), reason).with_table(name);
        Err(if is_unfilterable { error.remedy(rows::unfilterable_remedy()) } else { error })
    }

    /// Decodes a durable row again, without its effects on snapshots and the catalog.
    #[cold]
    fn replay(
        &mut self,
        operation: ChangeOperation,
        oid: TableOid,
        rows: TupleCursor<'_>,
        batch: &mut ChangeBatch,
    ) {
        if let (Some(RelationEntry::IncludedTable(included)), Some(open)) =
            (self.relations.get(oid), &mut self.open)
        {
            let xid = open.transaction.xid;
            let included = included.variant_for_row(xid, operation, rows);
            let admission = admit(&mut self.tracker, included, xid, operation, rows);
            if let Ok(Some((operation, images))) =
                copy(&admission, operation, rows, included, &self.options, batch)
            {
                push(operation, images, included, open, batch);
            }
        }
    }

    /// Appends a change for each truncated table whose truncates are delivered. Reports the
    /// truncate of every replicated table to the tracker, unless it is already durable.
    pub(super) fn truncate(
        &mut self,
        truncate: Truncate<'_>,
        length: u64,
        batch: &mut ChangeBatch,
    ) -> Result<(), DecodeError> {
        self.described = None;
        let cleared = std::mem::take(&mut self.cleared_tables);
        if self.count_row_message(length)?.is_none() {
            return Ok(());
        }

        let at = self.current_lsn();
        // Skip TimescaleDB chunks. The truncate of a chunk, like that of a partition, is detected
        // only by its new `relfilenode`.
        for oid in truncate.relations().filter(|oid| self.chunks.table_of(*oid) == *oid) {
            let (Some(entry), Some(open)) = (self.relations.get(oid), &mut self.open) else {
                return Err(unknown_relation(at));
            };
            if let RelationEntry::IncludedTable(included) = entry
                && !open.is_replaying
            {
                let xid = open.transaction.xid;
                self.tracker.observe(&included.streamed(xid, ChangeOperation::Truncate, &[]));
                let has_deletes = cleared.contains(&oid);
                // A flattened format has no record for a truncate.
                let has_record = included.operations.truncate
                    && self.options.set.rules.format().debezium.flatten.is_none()
                    && !self.tracker.is_withheld(oid);
                self.tracker.note_truncate(
                    oid,
                    included.operations,
                    xid,
                    has_deletes || has_record,
                );
                if truncate::needs_deletes(included, &self.options, self.tracker.tables())
                    && !has_deletes
                {
                    let reason = "a truncate could not become deletes";
                    self.tracker.apply(oid, TableEvent::ChangelogBroken(reason));
                }
            }

            match entry {
                RelationEntry::IncludedTable(included)
                    if included.operations.truncate && !self.tracker.is_withheld(oid) =>
                {
                    push(ChangeOperation::Truncate, ImageLocations::NONE, included, open, batch);
                }
                RelationEntry::IncludedTable(_)
                | RelationEntry::ExcludedTable
                | RelationEntry::Skipped(_) => batch.end.filtered += 1,
                RelationEntry::Heartbeat => {}
                RelationEntry::Unprepared { .. } => return Err(unknown_relation(at)),
            }
        }
        Ok(())
    }
}

/// Decides how much of a change is delivered. Only a table with a changelog can lose a part.
#[inline]
fn admit(
    tracker: &mut TableTracker,
    table: &IncludedTable,
    xid: Xid,
    operation: ChangeOperation,
    rows: TupleCursor<'_>,
) -> ChangeAdmission {
    if tracker.has_changelog(table.relation.oid) {
        tracker.admit(&table.streamed(xid, operation, rows.remaining()))
    } else {
        ChangeAdmission::Whole
    }
}

/// Copies the part of a row message that `admission` lets through, like [`rows::copy`].
#[inline]
fn copy(
    admission: &ChangeAdmission,
    operation: ChangeOperation,
    rows: TupleCursor<'_>,
    table: &IncludedTable,
    options: &DecoderOptions,
    batch: &mut ChangeBatch,
) -> Result<Option<(ChangeOperation, ImageLocations)>, RowError> {
    let (operation, rows) = match admission {
        ChangeAdmission::Whole => (operation, rows),
        ChangeAdmission::Part(operation, tuple) => (*operation, TupleCursor::new(tuple)),
        ChangeAdmission::Nothing => return Ok(None),
    };
    rows::copy(operation, rows, table, options.charset.as_ref(), batch)
}

/// Rescales and masks the row that was just copied to `batch`, and appends its change.
#[inline]
pub(super) fn push(
    operation: ChangeOperation,
    images: ImageLocations,
    included: &mut IncludedTable,
    open: &mut IncomingTransaction,
    batch: &mut ChangeBatch,
) {
    if images.unexpected_null {
        included.allow_nulls(images, batch);
    }
    if !included.money_columns.is_empty() {
        included.rescale_money(images, batch);
    }
    if included.has_masks && operation != ChangeOperation::Truncate {
        transform::mask_row(&included.relation, images.old as usize, batch);
    }
    let relation = included.index_in(batch);
    append(operation, images, relation, open, batch);
}

/// Appends a change whose columns are already in `batch`.
#[inline]
pub(super) fn append(
    operation: ChangeOperation,
    images: ImageLocations,
    relation: u32,
    open: &mut IncomingTransaction,
    batch: &mut ChangeBatch,
) {
    let transaction = open.index_in(batch);
    let ImageLocations { old_row, old, new, defect, .. } = images;
    let IncomingTransaction { sequence, lsn, is_replaying: is_replayed, .. } = *open;
    let place = SnapshotPlace::Incremental;
    batch.changes.push(SourceChange {
        operation,
        old_row,
        relation,
        transaction,
        sequence: sequence + open.truncate_deletes,
        lsn,
        place,
        is_replayed,
        old,
        new,
        defect,
    });
}

fn unknown_relation(at: Lsn) -> DecodeError {
    DecodeError::malformed(at, "received a change before the Relation message of its table")
}

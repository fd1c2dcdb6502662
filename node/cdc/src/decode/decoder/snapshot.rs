//! Turns the rows of a snapshot or a repair into changes. They pass the same filters as inserts.

use std::sync::Arc;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Lsn, TableOid, TablePositions, Xid};

use super::super::relations::{IncludedTable, Relations};
use super::super::{DecodeError, prepare, rows};
use super::catalog::{ChangeLocation, note_definition};
use super::changelog::set_old_row;
use super::changes::push;
use super::review::RelationReview;
use super::{ChangeDecoder, IncomingTransaction};
use crate::snapshot::{Chunk, ChunkKind, NeighbourKeys, RepairRecord, TableShape};
use crate::stream::batch::ChangeBatch;
use crate::stream::tracker::TableTracker;
use crate::tables::table_rules::TaskTables;
use crate::tables::table_state::{TableEvent, TableStates};
use crate::values::change::{
    ChangeOperation, SnapshotPlace, SourceChange, Transaction, TransactionKind,
};
use crate::values::pgoutput::{RelationMessage, TupleCursor};

/// The table that snapshot rows were last decoded for.
#[derive(Debug)]
pub(super) struct SnapshotTable {
    shape: Arc<TableShape>,
    /// `None` if the task excludes the table.
    pub(super) included: Option<IncludedTable>,
}

/// What the records of a repair's chunk share.
struct RepairContext {
    neighbour_keys: NeighbourKeys,
    has_unmasked_records: bool,
    has_whole_old_rows: bool,
}

impl ChangeDecoder {
    /// The state of the tables. After passing it a message, call [`ChangeDecoder::feed`], even
    /// without input.
    pub fn tracker(&mut self) -> &mut TableTracker {
        &mut self.tracker
    }

    /// The chunk that can be emitted at the current position of the stream.
    #[inline]
    pub(super) fn due_chunk(&self) -> Option<&Chunk> {
        if self.open.is_some() || self.resume.is_some() {
            return None;
        }
        self.tracker.merger.due(self.lsn)
    }

    /// Fills the empty `batch` with rows of the chunk that [`super::DecoderNeed::SnapshotRows`]
    /// announced. Small tables share a batch, because each batch has a copy of the state of all
    /// tables.
    ///
    /// # Errors
    /// Fails if the table cannot be replicated as configured.
    pub fn emit_snapshot(&mut self, batch: &mut ChangeBatch) -> Result<(), DecodeError> {
        self.emit_chunk(batch)?;
        while !self.is_full(batch)
            && self.due_chunk().is_some_and(|chunk| {
                chunk.kind == ChunkKind::Table && !self.follows_replacement(chunk)
            })
        {
            self.emit_chunk(batch)?;
        }
        self.write_end(batch);
        batch.tables = Some(self.tracker.view().tables);
        Ok(())
    }

    /// Appends rows of the due chunk to `batch`, until the chunk ends or, if it can be divided, the
    /// batch is full.
    fn emit_chunk(&mut self, batch: &mut ChangeBatch) -> Result<(), DecodeError> {
        let Some(chunk) = self.due_chunk() else { return Ok(()) };
        let oid = chunk.table();
        let xid = chunk.visibility.xmax();
        let is_repair = matches!(chunk.kind, ChunkKind::Repair(_));
        let is_lookup = matches!(chunk.kind, ChunkKind::Lookup(_));
        let mut open =
            self.snapshot_transaction(chunk, self.tracker.merger.begun_at().unwrap_or(self.lsn));
        let shape = Arc::clone(&chunk.shape);
        // `xid` is the snapshot's `xmax`, so the newest transaction that the rows can contain is
        // the one before it.
        let last_xid = Xid(xid.0.wrapping_sub(1));
        if self.snapshot_table.as_ref().is_none_or(|last| !Arc::ptr_eq(&last.shape, &shape)) {
            let name = self.published_name(&shape);
            let tables = &self.options.set.rules;
            RelationReview { tables, relations: &self.relations, tracker: &mut self.tracker }
                .review_snapshot_columns(&message_under(&shape, &name), &shape.facts, last_xid);
        }
        let mut table = self.take_snapshot_table(shape, xid)?;

        // The tracker is moved out, because it calls closures that borrow the decoder.
        let mut tracker = std::mem::take(&mut self.tracker);
        let first = batch.changes.len();
        let emitted = if is_repair {
            self.emit_repairs(&mut tracker, &mut table, &mut open, batch)
        } else if is_lookup {
            tracker.emit_partial_rows(|tuple| {
                self.snapshot_row(ChangeOperation::Insert, tuple, &mut table, &mut open, batch)
            })
        } else {
            let is_first = tracker.tables().scans.get(&oid).is_none_or(|scan| scan.rows == 0);
            let emitted = self.emit_rows(&mut tracker, &mut table, &mut open, batch);
            mark_places(oid, is_first, tracker.tables(), &mut batch.changes[first..]);
            emitted
        };

        if batch.changes.len() > first
            && let Some(table) = table.included.as_mut()
        {
            let record = ChangeLocation { xid: last_xid, lsn: open.transaction.final_lsn };
            note_definition(record, table, &self.options, &mut tracker, batch);
        }
        self.tracker = tracker;
        self.snapshot_table = Some(table);
        emitted
    }

    /// Appends the rows of a snapshot chunk, except for outbox events that the stream has
    /// delivered.
    fn emit_rows(
        &self,
        tracker: &mut TableTracker,
        table: &mut SnapshotTable,
        open: &mut IncomingTransaction,
        batch: &mut ChangeBatch,
    ) -> Result<(), DecodeError> {
        let streamed_events = tracker.tables().streamed_events.get(&table.shape.facts.oid).cloned();
        tracker.emit(|tuple| {
            let count = batch.changes.len();
            self.snapshot_row(ChangeOperation::Insert, tuple, table, open, batch)?;
            if let Some(events) = &streamed_events
                && TableTracker::is_streamed_event(events, batch)
            {
                batch.changes.truncate(count);
            }
            Ok(!self.is_full(batch))
        })
    }

    fn emit_repairs(
        &self,
        tracker: &mut TableTracker,
        table: &mut SnapshotTable,
        open: &mut IncomingTransaction,
        batch: &mut ChangeBatch,
    ) -> Result<(), DecodeError> {
        let mut repair = RepairContext {
            neighbour_keys: std::mem::take(&mut tracker.neighbour_keys),
            has_unmasked_records: tracker
                .catalog()
                .get(&table.shape.facts.oid)
                .is_some_and(|entry| entry.has_unmasked_records),
            has_whole_old_rows: true,
        };
        let emitted = tracker
            .emit_repairs(|record| self.repair_record(record, &mut repair, table, open, batch));
        tracker.neighbour_keys = repair.neighbour_keys;
        if !repair.has_whole_old_rows {
            let reason = "a repair has left masked columns out of its old rows";
            tracker.apply(table.shape.facts.oid, TableEvent::ChangelogBroken(reason));
        }
        emitted
    }

    /// Appends all rows of `chunk` to `batch`, without regard to the stream. Returns the indexes of
    /// those that pass the filters.
    ///
    /// # Errors
    /// Fails if the table cannot be replicated as configured.
    pub fn decode_chunk(
        &mut self,
        chunk: &Chunk,
        batch: &mut ChangeBatch,
    ) -> Result<Vec<usize>, DecodeError> {
        let mut open = self.snapshot_transaction(chunk, self.lsn);
        let mut table =
            self.take_snapshot_table(Arc::clone(&chunk.shape), chunk.visibility.xmax())?;
        let mut selected = Vec::new();
        for (index, tuple) in (0..).map_while(|index| Some((index, chunk.rows.tuple(index)?))) {
            let before = batch.changes.len();
            self.snapshot_row(ChangeOperation::Insert, tuple, &mut table, &mut open, batch)?;
            selected.extend((batch.changes.len() > before).then_some(index));
        }
        self.snapshot_table = Some(table);
        Ok(selected)
    }

    /// Checks that the rule for a table fits the definition with which a chunk was read.
    ///
    /// # Errors
    /// The error with which [`Self::emit_snapshot`] would stop the stream.
    pub fn check_shape(
        tables: &TaskTables,
        stored: &TablePositions,
        chunk: &Chunk,
    ) -> Result<(), DecodeError> {
        let shape = &chunk.shape;
        let message = &shape.message();
        let Some(rule) = tables.rule(&shape.facts.name) else { return Ok(()) };

        let mut relations = Relations::default();
        let facts = Some(&shape.facts);
        let held = prepare::held_columns(message, tables, rule, facts, &relations.types, stored);
        let mut state = TableStates::new(TablePositions {
            catalog: Arc::clone(&stored.catalog),
            ..TablePositions::default()
        });
        state.hold_columns(message.oid, held);

        let xid = chunk.visibility.xmax();
        relations
            .describe_current(message, &shape.facts, tables, &state.catalog, chunk.fence, xid)
            .map(drop)
    }

    /// Returns the transaction under which a chunk's rows are delivered. Its LSN is one byte before
    /// the stream's position. No commit record starts there, so the rows sort between the
    /// transactions around them.
    pub(super) fn snapshot_transaction(&self, chunk: &Chunk, begun_at: Lsn) -> IncomingTransaction {
        let kind = TransactionKind::Snapshot { xid: chunk.visibility.xmax(), begun_at };
        let lsn = Lsn(self.lsn.0.saturating_sub(1));
        IncomingTransaction::new(Transaction::new(
            kind,
            lsn,
            chunk.read_at_us,
            self.previous_commit,
        ))
    }

    /// Returns the table prepared for rows of this `shape`, from the cache if possible. The caller
    /// puts it back into `snapshot_table`.
    pub(super) fn take_snapshot_table(
        &mut self,
        shape: Arc<TableShape>,
        xid: Xid,
    ) -> Result<SnapshotTable, DecodeError> {
        if let Some(cached) =
            self.snapshot_table.take().filter(|cached| Arc::ptr_eq(&cached.shape, &shape))
        {
            return Ok(cached);
        }
        let name = self.published_name(&shape);
        let message = message_under(&shape, &name);
        if self.refuses_read_rows(&message, &shape.facts.name) {
            return Ok(SnapshotTable { shape, included: None });
        }

        let tables = &self.options.set.rules;
        let included = self.relations.describe_current(
            &message,
            &shape.facts,
            tables,
            self.tracker.catalog(),
            self.lsn,
            xid,
        )?;
        Ok(SnapshotTable { shape, included })
    }

    /// Returns the name that the table has in the table set.
    fn published_name(&self, shape: &TableShape) -> TableName {
        self.options.set.names.get(&shape.facts.oid).unwrap_or(&shape.facts.name).clone()
    }

    /// Appends one record of a repair to `batch`. Returns whether the record was appended.
    fn repair_record(
        &self,
        record: RepairRecord<'_>,
        repair: &mut RepairContext,
        table: &mut SnapshotTable,
        open: &mut IncomingTransaction,
        batch: &mut ChangeBatch,
    ) -> Result<bool, DecodeError> {
        let (operation, tuple, stale) = match record {
            RepairRecord::Row(tuple, replaced) => (ChangeOperation::Insert, tuple, replaced),
            RepairRecord::Delete(stale) => (ChangeOperation::Delete, &*stale.tuple, Some(stale)),
        };
        let index = batch.changes.len();
        self.snapshot_row(operation, tuple, table, open, batch)?;
        if operation == ChangeOperation::Delete && !repair.neighbour_keys.is_own(batch) {
            batch.changes.truncate(index);
        }
        let Some(mut change) = batch.changes.get(index).copied() else { return Ok(false) };

        if let Some(stale) = stale
            && let Some(IncludedTable { relation, .. }) = &table.included
        {
            if !stale.row.values.is_empty() {
                repair.has_whole_old_rows &= set_old_row(
                    &mut change,
                    &stale.row,
                    relation,
                    repair.has_unmasked_records,
                    batch,
                )
                .map_err(|reason| DecodeError::configuration(self.lsn, &relation.name, reason))?;
                batch.changes[index] = change;
            }
            batch.addresses.insert(change.old, stale.row.address.clone());
        }
        Ok(true)
    }

    #[inline]
    fn snapshot_row(
        &self,
        operation: ChangeOperation,
        tuple: &[u8],
        table: &mut SnapshotTable,
        open: &mut IncomingTransaction,
        batch: &mut ChangeBatch,
    ) -> Result<(), DecodeError> {
        let SnapshotTable { shape, included: Some(table) } = table else { return Ok(()) };
        let charset = self.options.charset.as_ref();
        let copied = match operation {
            ChangeOperation::Delete => {
                rows::copy_repair_delete(TupleCursor::new(tuple), table, charset, batch)
                    .map(|images| Some((operation, images)))
            }
            _ => rows::copy(operation, TupleCursor::new(tuple), table, charset, batch),
        };
        match copied {
            Ok(Some((operation, images))) => push(operation, images, table, open, batch),
            Ok(None) => batch.end.filtered += 1,
            Err(error) => {
                return Err(DecodeError::configuration(self.lsn, &shape.facts.name, error.reason));
            }
        }
        Ok(())
    }
}

fn message_under<'a>(shape: &'a TableShape, name: &'a TableName) -> RelationMessage<'a> {
    RelationMessage { schema: &name.schema, name: &name.table, ..shape.message() }
}

/// Marks the first and last rows of an initial snapshot. `is_first` is whether `rows` begin their
/// table.
fn mark_places(table: TableOid, is_first: bool, after: &TablePositions, rows: &mut [SourceChange]) {
    // Once the user has requested a snapshot or a repair, all rows keep the place `Incremental`.
    if after.last_request > 0 {
        return;
    }
    rows.iter_mut().for_each(|change| change.place = SnapshotPlace::Within);
    if is_first && let Some(first) = rows.first_mut() {
        let has_read_another_table = after
            .known
            .keys()
            .any(|oid| *oid != table && !after.pending.contains(oid) && after.has_records(*oid));
        first.place = if has_read_another_table {
            SnapshotPlace::FirstInDataCollection
        } else {
            SnapshotPlace::First
        };
    }
    if let Some(last) = rows.last_mut()
        && !after.pending.contains(&table)
    {
        last.place = if after.pending.is_empty() {
            SnapshotPlace::Last
        } else {
            SnapshotPlace::LastInDataCollection
        };
    }
}

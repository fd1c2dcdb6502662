//! Orders the chunks of a snapshot among the changes of the stream, and tracks the resulting state.
//!
//! The reader works in *attempts*. Each starts with [`ReaderEvent::Begin`], from which on the
//! changes of its tables are retained. The reader then waits for their open writers, so that its
//! chunks see every earlier change. Whenever a chunk cannot be brought up to date, its table leaves
//! the attempt, and the reader begins another one at the cursor.

mod attempt;
mod catalog;
mod changelog;
mod events;
mod folding;
mod neighbours;
mod repair;
mod rounds;
mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::{Lsn, RepairPhase, RowKey, TableOid, TablePositions};

use self::attempt::{Attempt, Emission};
pub(crate) use self::changelog::Admission;
pub use self::folding::{KeyInterval, OrderRequest};
pub use self::neighbours::NeighbourKeys;
pub(crate) use self::repair::RepairRecord;
use super::tail::{StreamedChange, key_to_reread};
use super::tuple::RowImages;
use super::{Chunk, ChunkKind};
use crate::stream::catalog::{CatalogTracker, Observation};
use crate::tables::changelog::WithheldKeys;
use crate::tables::table_state::{RestrictionChange, TableEvent, TableStates};
use crate::values::change::Operation;
use crate::values::visibility::Visibility;

/// The size of a table's keys to reread at which its snapshot starts over. They are part of every
/// position record.
const MAX_REREAD_BYTES: usize = 64 << 10;

/// A message from a reader of the source. The messages of each reader must arrive in order.
#[derive(Debug)]
pub enum ReaderEvent {
    /// Ends the current attempt and begins another.
    Begin {
        /// Identifies the attempt.
        attempt: u64,
        /// The tables to read.
        tables: Vec<TableOid>,
    },
    /// All chunks of this attempt will see at least what this snapshot sees.
    Visible(Visibility),
    /// The attempt's next chunks, all of which were read after the earlier ones.
    Chunks(Vec<Chunk>),
    /// An event that a reader reports for this table, such as a drop, or the start or end of a
    /// comparison.
    Table(TableOid, TableEvent<'static>),
    /// A comparison of the catalog with the source.
    Observed(Box<Observation>),
    /// What a listing of the source shows about the restricted tables. Unlike an observation, it
    /// does not wait for the stream.
    Restricted(Vec<RestrictionChange>),
    /// This table's partial rows cannot be read by their keys.
    PartialRowsUnreadable(TableOid),
    /// Replaces the keys that decide which deletes a repair may write.
    Neighbours(Box<NeighbourKeys>),
    /// A repair has written all differences that its last comparison found in this table's
    /// changelog.
    RoundWritten(TableOid),
}

/// What the reader needs to know about the [`Merger`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MergerView {
    /// The state of the tables, which may not be durable yet.
    pub tables: Arc<TablePositions>,
    /// The attempt that began last.
    pub attempt: u64,
    /// The number of its chunks that have been emitted or discarded, or `None` once it has ended.
    pub emitted: Option<u64>,
    /// The last of its chunks that was emitted, counted from 1, with the reply to that chunk.
    last_emitted: Option<(u64, ChunkReply)>,
    /// The keys that the next round of a table's repair must write, whether or not they differ.
    pub listed_keys: BTreeMap<TableOid, WithheldKeys>,
    /// The number of observations that have taken effect on this connection.
    pub observations: u64,
    /// Whether an observation waits for the stream, so that further ones are ignored.
    pub has_observation: bool,
}

impl MergerView {
    /// Returns what has become of the attempt's latest chunk, which has this `number`, or `None`
    /// while it waits.
    #[must_use]
    pub fn reply_to(&self, number: u64) -> Option<ChunkReply> {
        match self.last_emitted {
            Some((last, reply)) if last == number => Some(reply),
            _ if self.emitted.is_some_and(|emitted| emitted < number) => None,
            _ => Some(ChunkReply::Discarded),
        }
    }
}

/// What the [`Merger`] has done with a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkReply {
    /// Its records are in the stream.
    Emitted {
        /// Whether a repair's keys were left to another round, because the stream may have written
        /// them.
        has_deferred_keys: bool,
    },
    /// The chunk could not be brought up to date, or the merger no longer needed it.
    Discarded,
}

/// The snapshot state of one replication connection.
#[derive(Debug, Default)]
pub struct Merger {
    tables: TableStates,
    /// The state that the last batch carried.
    reported: Arc<TablePositions>,
    last_attempt: u64,
    attempt: Option<Attempt>,
    /// Tables whose snapshot started over, each with the reason.
    restarts: Vec<(TableOid, &'static str)>,
    observations: CatalogTracker,
    last_emitted: Option<(u64, ChunkReply)>,
    /// Whether any table has a changelog.
    has_changelogs: bool,
    key_orders: BTreeMap<TableOid, folding::OrderResponse>,
    rounds: BTreeMap<TableOid, rounds::Round>,
    pub(crate) neighbour_keys: NeighbourKeys,
}

impl Merger {
    /// Starts from the state at the beginning of the stream.
    #[must_use]
    pub fn new(tables: Arc<TablePositions>) -> Self {
        Self {
            has_changelogs: tables.catalog.values().any(|entry| entry.changelog.is_some()),
            reported: Arc::clone(&tables),
            tables: TableStates::new(tables),
            ..Self::default()
        }
    }

    /// Returns the state for the reader.
    #[must_use]
    pub fn view(&self) -> MergerView {
        let emitted = self.attempt.as_ref().map(Attempt::emitted);
        let listed_keys =
            self.rounds.iter().filter_map(|(oid, it)| Some((*oid, it.listed_keys()?)));
        MergerView {
            tables: Arc::clone(self.tables.stored()),
            attempt: self.last_attempt,
            emitted,
            last_emitted: self.last_emitted,
            listed_keys: listed_keys.collect(),
            observations: self.observations.applied(),
            has_observation: self.observations.is_waiting(),
        }
    }

    /// Handles a message from the reader. Chunks of an attempt that has ended are ignored.
    pub fn handle(&mut self, event: ReaderEvent) {
        match (event, &mut self.attempt) {
            (ReaderEvent::Begin { attempt, tables }, _) => {
                let is_pending = |table: &TableOid| {
                    self.tables.pending.contains(table)
                        || self.tables.partial_rows.contains_key(table)
                        || self.tables.repair_phase(*table) == RepairPhase::Running
                };
                self.attempt = Attempt::new(tables.into_iter().filter(is_pending).collect());
                self.last_attempt = attempt;
                self.last_emitted = None;
            }
            (ReaderEvent::Visible(visibility), Some(attempt)) => attempt.expect(visibility),
            (ReaderEvent::Chunks(chunks), Some(attempt)) => attempt.push(chunks),
            (ReaderEvent::Visible(_) | ReaderEvent::Chunks(_), None) => {}
            (ReaderEvent::Table(table, event), _) => self.apply(table, event),
            (ReaderEvent::Observed(observation), _) => self.observe_catalog(*observation),
            (ReaderEvent::Restricted(changes), _) => self.change_restrictions(&changes),
            (ReaderEvent::PartialRowsUnreadable(table), _) => self.give_up_partial_rows(table),
            (ReaderEvent::Neighbours(keys), _) => self.neighbour_keys = *keys,
            (ReaderEvent::RoundWritten(table), _) => self.end_round(table),
        }
    }

    /// Applies `event` to a table's state, and removes the table from the attempt if its chunks are
    /// no longer wanted.
    pub(crate) fn apply(&mut self, table: TableOid, event: TableEvent<'_>) {
        use TableEvent::{Dropped, Forgotten, RepairEnded, ScanDiscarded, SnapshotFinished};
        match event {
            TableEvent::RepairBegun { .. } => self.begin_round(table),
            Forgotten | RepairEnded(_) | TableEvent::WithholdingAbandoned(_) => {
                drop(self.rounds.remove(&table))
            }
            _ => {}
        }
        if matches!(event, Dropped | RepairEnded(_) | ScanDiscarded | SnapshotFinished) {
            self.leave_attempt(table);
        }
        self.tables.apply(table, event);
    }

    /// Removes a table from the attempt, which ends with its last table.
    fn leave_attempt(&mut self, table: TableOid) {
        let Some(attempt) = &mut self.attempt else { return };
        attempt.remove(table);
        if attempt.tables.is_empty() {
            self.attempt = None;
        }
    }

    /// The state of the tables. Unlike a view, it does not make the next transition copy that
    /// state.
    pub(crate) fn tables(&self) -> &TablePositions {
        &self.tables
    }

    /// Returns the state if it has changed since the last call.
    pub(crate) fn take_changed(&mut self) -> Option<Arc<TablePositions>> {
        let changed = self.reported != *self.tables.stored();
        self.reported = Arc::clone(self.tables.stored());
        changed.then(|| Arc::clone(self.tables.stored()))
    }

    /// Takes the tables whose snapshot started over since the last call, each with the reason.
    pub(crate) fn take_restarts(&mut self) -> Vec<(TableOid, &'static str)> {
        std::mem::take(&mut self.restarts)
    }

    /// Whether [`Self::observe`] needs any changes.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.attempt.is_some() || !self.tables.scans.is_empty()
    }

    /// Retains a streamed change for the waiting chunks. If the change introduces a key without all
    /// its TOAST values, also lists that key to be read again.
    pub(crate) fn observe(&mut self, change: &StreamedChange<'_>) {
        if let Some(attempt) = &mut self.attempt
            && !attempt.observe(change)
        {
            self.leave_attempt(change.table);
        }
        let scan = self.tables.scans.get(&change.table);
        let Some(scan) = scan.filter(|scan| !scan.range.key.is_empty()) else { return };
        let images = RowImages::parse(change.tuples);
        let Some(images) = images.filter(RowImages::is_missing_a_value) else { return };
        let needed = change.positions(&scan.range.key).and_then(|key| {
            // After the scan, a row's values have been delivered unless its old key is still
            // listed.
            let is_listed = || images.old_key(&key).is_some_and(|old| scan.reread.contains(&old));
            let matters = !scan.scanned || change.operation == Operation::Insert || is_listed();
            let to_reread = key_to_reread(change.operation, &images, &key)?;
            Some(if matters { to_reread } else { None })
        });
        match needed {
            Some(Some(key)) => self.reread(change.table, [key]),
            Some(None) => {}
            None => self.start_over(change.table, "a change does not contain its key"),
        }
    }

    /// Gives a new attempt the position of the stream.
    pub(crate) fn note_position(&mut self, lsn: Lsn) {
        if let Some(attempt) = &mut self.attempt {
            attempt.begun_at.get_or_insert(lsn);
        }
    }

    /// Returns the position of the stream at which the attempt began. The attempt's rows contain
    /// every change with a lower LSN, because its reader has waited for the open writers.
    pub(crate) fn begun_at(&self) -> Option<Lsn> {
        self.attempt.as_ref()?.begun_at
    }

    /// Returns the chunk to emit if the stream has reached `lsn` between two transactions.
    #[inline]
    pub(crate) fn due(&self, lsn: Lsn) -> Option<&Chunk> {
        self.attempt.as_ref()?.chunks.front().filter(|chunk| chunk.fence <= lsn)
    }

    /// Passes the next rows of the [due](Self::due) chunk to `write`, until that returns `false`.
    /// No change may be observed before the whole chunk has been emitted.
    pub(crate) fn emit<E>(
        &mut self,
        mut write: impl FnMut(&[u8]) -> Result<bool, E>,
    ) -> Result<(), E> {
        let folded_rows = self.folded_rows();
        self.start_emission();
        let Some(Attempt { tail, chunks, emission: Some((next, patches)), .. }) = &mut self.attempt
        else {
            return Ok(());
        };
        let Some(chunk) = chunks.front() else { return Ok(()) };
        let table = chunk.table();
        let Some(scan) = self.tables.scan_mut(table) else { return Ok(()) };

        // A cursor within the chunk would not say which of the folded rows were delivered.
        let is_divisible = chunk.kind != ChunkKind::Table && folded_rows.is_empty();
        let is_reread = matches!(chunk.kind, ChunkKind::Reread(_));
        let cursor_key =
            if chunk.range.key.is_empty() { Vec::new() } else { patches.key().to_vec() };

        while let Some(row) = chunk.rows.tuple(*next) {
            let key = (!scan.reread.is_empty()).then(|| chunk.rows.cursor(*next, patches.key()));
            let listed = key.flatten().filter(|key| scan.reread.contains(key));
            *next += 1;
            scan.rows += u64::from(!is_reread);
            let wanted = !is_reread || listed.is_some();
            if let Some(key) = listed.filter(|key| !patches.reread.contains(key)) {
                scan.reread.remove(&key);
            }
            if let Some(row) = patches.apply(row, tail)
                && wanted
                && !write(&row)?
                && *next < chunk.len()
                && is_divisible
            {
                if !is_reread {
                    scan.cursor = chunk.rows.cursor(*next - 1, &cursor_key);
                }
                return Ok(());
            }
        }

        for row in &folded_rows {
            write(row)?;
        }

        match &chunk.kind {
            ChunkKind::Bounds | ChunkKind::Table | ChunkKind::Repair(_) | ChunkKind::Lookup(_) => {}
            ChunkKind::Rows(cursor) => scan.cursor.clone_from(cursor),
            ChunkKind::Reread(keys) => {
                for key in keys.iter().filter(|key| !patches.reread.contains(key)) {
                    scan.reread.remove(key);
                }
            }
        }
        scan.rows += chunk.rows.skipped as u64;
        scan.scanned = chunk.scanned;
        scan.checked_pages = chunk.checked_pages;
        let is_done = scan.scanned && scan.reread.is_empty();

        self.next_chunk(ChunkReply::Emitted { has_deferred_keys: false });
        if is_done {
            self.apply(table, TableEvent::SnapshotFinished);
        }
        Ok(())
    }

    /// Indexes the tail for the oldest chunk. If the tail cannot be applied to the chunk, removes
    /// the chunk's table from the attempt.
    fn start_emission(&mut self) {
        let Some(attempt) = self.attempt.as_mut().filter(|it| it.emission.is_none()) else {
            return;
        };
        let Some(chunk) = attempt.chunks.front() else { return };
        let table = chunk.table();
        let Some(patches) = attempt.tail.patches(chunk) else { return self.leave_attempt(table) };

        let mut unseen_keys = Vec::new();
        if !chunk.range.key.is_empty() {
            unseen_keys.extend(patches.reread.iter().cloned());
        }
        // Only a scan with a cursor can read rows again.
        if chunk.kind == ChunkKind::Table && !unseen_keys.is_empty() {
            return self.leave_attempt(table);
        }

        attempt.emission = Some((0, patches));
        if !matches!(chunk.kind, ChunkKind::Bounds | ChunkKind::Table) {
            return;
        }

        let range = chunk.range.clone();
        self.prepare_folding(table, &range);
        if self.attempt.as_ref().is_none_or(|attempt| attempt.emission.is_none()) {
            return;
        }

        if let Some(before) = self.tables.scans.get(&table)
            && before.rows > 0
            && !self.tables.continues_scan(table, &range)
        {
            let reason = if before.range.key.is_empty() && !range.key.is_empty() {
                "it must now be read in key order"
            } else {
                "its key was redefined or it was rewritten"
            };
            self.restarts.push((table, reason));
        }

        self.tables.apply(table, TableEvent::ScanBegun(range));
        self.reread(table, unseen_keys);
    }

    fn next_chunk(&mut self, reply: ChunkReply) {
        if let Some(attempt) = &mut self.attempt {
            attempt.pop();
            self.last_emitted = Some((attempt.emitted(), reply));
        }
    }

    fn reread(&mut self, table: TableOid, keys: impl IntoIterator<Item = RowKey>) {
        let Some(scan) = self.tables.scan_mut(table) else { return };
        scan.reread.extend(keys);
        if scan.reread.iter().map(RowKey::size).sum::<usize>() > MAX_REREAD_BYTES {
            self.start_over(table, "too many rows with TOASTed values changed their key");
        }
    }

    fn start_over(&mut self, table: TableOid, reason: &'static str) {
        if !self.tables.is_folding(table) {
            self.restarts.push((table, reason));
        }
        self.apply(table, TableEvent::ScanDiscarded);
    }
}

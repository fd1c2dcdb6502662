//! Orders the chunks of a snapshot among the changes of the stream.
//!
//! The reader works in *attempts*. Each starts with [`ChunkMerger::begin`], from which on the
//! changes of its tables are retained. The reader then waits for their open writers, so that its
//! chunks see every earlier change. Whenever a chunk cannot be brought up to date, its table leaves
//! the attempt, and the reader begins another one at the cursor.

mod attempt;
mod folding;
mod lookup;
mod repair;

use std::collections::BTreeMap;

use tidewire_shared::{Lsn, RepairPhase, RowKey, TableOid};

use self::attempt::{ChunkEmission, ReadAttempt};
pub use self::folding::{KeyInterval, OrderRequest};
pub(crate) use self::repair::RepairRecord;
use super::tail::{StreamedChange, key_to_reread};
use super::tuple::RowImages;
use super::{Chunk, ChunkKind};
use crate::tables::table_state::{TableEvent, TableStates};
use crate::values::change::ChangeOperation;
use crate::values::visibility::Visibility;

/// The size of a table's keys to reread at which its snapshot starts over. They are part of every
/// position record.
const MAX_REREAD_BYTES: usize = 64 << 10;

/// What the merger has done with a chunk.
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

/// How far the merger has got with the reader's attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttemptProgress {
    /// The attempt that began last.
    pub attempt: u64,
    /// The number of its chunks that have been emitted or discarded, or `None` once it has ended.
    pub emitted: Option<u64>,
    /// The last of its chunks that was emitted, counted from 1, with the reply to that chunk.
    last_emitted: Option<(u64, ChunkReply)>,
}

impl AttemptProgress {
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

/// The chunks that wait for the stream of one replication connection, and the changes that they
/// lack. The tables' cursors are in the [`TableStates`] that each method is given.
#[derive(Debug, Default)]
pub(crate) struct ChunkMerger {
    last_attempt: u64,
    attempt: Option<ReadAttempt>,
    last_emitted: Option<(u64, ChunkReply)>,
    /// Tables whose snapshot started over, each with the reason.
    restarts: Vec<(TableOid, &'static str)>,
    key_orders: BTreeMap<TableOid, folding::OrderResponse>,
}

impl ChunkMerger {
    pub(crate) fn progress(&self) -> AttemptProgress {
        AttemptProgress {
            attempt: self.last_attempt,
            emitted: self.attempt.as_ref().map(ReadAttempt::emitted),
            last_emitted: self.last_emitted,
        }
    }

    /// Ends the current attempt, and begins one for those of `tables` that have rows to read.
    pub(crate) fn begin(&mut self, states: &TableStates, attempt: u64, tables: Vec<TableOid>) {
        let pending = tables.into_iter().filter(|table| {
            states.pending.contains(table)
                || states.partial_rows.contains_key(table)
                || states.repair_phase(*table) == RepairPhase::Running
        });
        self.attempt = ReadAttempt::new(pending.collect());
        self.last_attempt = attempt;
        self.last_emitted = None;
    }

    /// Notes that all further chunks of the attempt see what this snapshot sees.
    pub(crate) fn expect(&mut self, visibility: Visibility) {
        if let Some(attempt) = &mut self.attempt {
            attempt.expect(visibility);
        }
    }

    /// Queues chunks. Those of an attempt that has ended are ignored.
    pub(crate) fn push(&mut self, chunks: Vec<Chunk>) {
        if let Some(attempt) = &mut self.attempt {
            attempt.push(chunks);
        }
    }

    /// Removes a table from the attempt, which ends with its last table.
    pub(crate) fn leave_attempt(&mut self, table: TableOid) {
        let Some(attempt) = &mut self.attempt else { return };
        attempt.remove(table);
        if attempt.tables.is_empty() {
            self.attempt = None;
        }
    }

    /// Takes the tables whose snapshot started over since the last call, each with the reason.
    pub(crate) fn take_restarts(&mut self) -> Vec<(TableOid, &'static str)> {
        std::mem::take(&mut self.restarts)
    }

    /// Whether [`Self::observe`] needs any changes.
    #[inline]
    pub(crate) fn is_active(&self, states: &TableStates) -> bool {
        self.attempt.is_some() || !states.scans.is_empty()
    }

    /// Retains a streamed change for the waiting chunks. If the change introduces a key without all
    /// its TOAST values, also lists that key to be read again.
    pub(crate) fn observe(&mut self, states: &mut TableStates, change: &StreamedChange<'_>) {
        if let Some(attempt) = &mut self.attempt
            && !attempt.observe(change)
        {
            self.leave_attempt(change.table);
        }
        let scan = states.scans.get(&change.table);
        let Some(scan) = scan.filter(|scan| !scan.range.key.is_empty()) else { return };
        let images = RowImages::parse(change.tuples);
        let Some(images) = images.filter(RowImages::is_missing_a_value) else { return };
        let needed = change.positions(&scan.range.key).and_then(|key| {
            // After the scan, a row's values have been delivered unless its old key is still
            // listed.
            let is_undelivered = !scan.scanned
                || change.operation == ChangeOperation::Insert
                || images.old_key(&key).is_some_and(|old| scan.reread.contains(&old));
            let to_reread = key_to_reread(change.operation, &images, &key)?;
            Some(if is_undelivered { to_reread } else { None })
        });
        // The outer `None` means that the change lacks its key, and the inner one that no row has
        // to be read again.
        match needed {
            Some(Some(key)) => self.reread(states, change.table, [key]),
            Some(None) => {}
            None => self.start_over(states, change.table, "a change does not contain its key"),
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
        states: &mut TableStates,
        mut write: impl FnMut(&[u8]) -> Result<bool, E>,
    ) -> Result<(), E> {
        let folded_rows = self.folded_rows(states);
        self.start_emission(states);
        let Some(ReadAttempt { tail, chunks, emission: Some((next, patches)), .. }) =
            &mut self.attempt
        else {
            return Ok(());
        };
        let Some(chunk) = chunks.front() else { return Ok(()) };
        let table = chunk.table();
        let Some(scan) = states.scan_mut(table) else { return Ok(()) };

        // A cursor within the chunk would not say which of the folded rows were delivered.
        let is_divisible = chunk.kind != ChunkKind::Table && folded_rows.is_empty();
        let is_reread = matches!(chunk.kind, ChunkKind::Reread(_));
        let cursor_key =
            if chunk.range.key.is_empty() { Vec::new() } else { patches.key().to_vec() };

        while let Some(row) = chunk.rows.tuple(*next) {
            // The row's key, if it is listed to be read again.
            let listed_key = if scan.reread.is_empty() {
                None
            } else {
                chunk.rows.cursor(*next, patches.key()).filter(|key| scan.reread.contains(key))
            };
            *next += 1;
            scan.rows += u64::from(!is_reread);
            let is_wanted = !is_reread || listed_key.is_some();
            // The key stays listed if a change in the tail introduces it without its values again.
            if let Some(key) = listed_key.filter(|key| !patches.reread.contains(key)) {
                scan.reread.remove(&key);
            }

            let Some(row) = patches.apply(row, tail) else { continue };
            if !is_wanted {
                continue;
            }
            let wants_more = write(&row)?;
            if !wants_more && *next < chunk.len() && is_divisible {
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
            self.leave_attempt(table);
            states.apply(table, TableEvent::SnapshotFinished);
        }
        Ok(())
    }

    /// Indexes the tail for the oldest chunk. If the tail cannot be applied to the chunk, removes
    /// the chunk's table from the attempt. A chunk with a new range also begins the scan of that
    /// range.
    fn start_emission(&mut self, states: &mut TableStates) {
        let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.emission.is_none())
        else {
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
        self.prepare_folding(states, table, &range);
        let has_left_attempt =
            self.attempt.as_ref().is_none_or(|attempt| attempt.emission.is_none());
        if has_left_attempt {
            return;
        }

        if let Some(before) = states.scans.get(&table)
            && before.rows > 0
            && !states.continues_scan(table, &range)
        {
            let reason = if before.range.key.is_empty() && !range.key.is_empty() {
                "it must now be read in key order"
            } else {
                "its key was redefined or it was rewritten"
            };
            self.restarts.push((table, reason));
        }

        states.apply(table, TableEvent::ScanBegun(range));
        self.reread(states, table, unseen_keys);
    }

    fn next_chunk(&mut self, reply: ChunkReply) {
        if let Some(attempt) = &mut self.attempt {
            attempt.pop();
            self.last_emitted = Some((attempt.emitted(), reply));
        }
    }

    /// Lists `keys` to be read again. If the list gets too large, the snapshot starts over.
    fn reread(
        &mut self,
        states: &mut TableStates,
        table: TableOid,
        keys: impl IntoIterator<Item = RowKey>,
    ) {
        let Some(scan) = states.scan_mut(table) else { return };
        scan.reread.extend(keys);
        if scan.reread.iter().map(RowKey::size).sum::<usize>() > MAX_REREAD_BYTES {
            self.start_over(states, table, "too many rows with TOASTed values changed their key");
        }
    }

    /// Discards what a table's snapshot has read, so that it begins again.
    pub(crate) fn start_over(
        &mut self,
        states: &mut TableStates,
        table: TableOid,
        reason: &'static str,
    ) {
        if !states.is_folding(table) {
            self.restarts.push((table, reason));
        }
        self.discard_scan(states, table);
    }

    fn discard_scan(&mut self, states: &mut TableStates, table: TableOid) {
        self.leave_attempt(table);
        states.apply(table, TableEvent::ScanDiscarded);
    }
}

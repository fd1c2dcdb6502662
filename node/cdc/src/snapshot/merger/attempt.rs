//! The chunks of one attempt, and the streamed changes that they may not have seen.

use std::collections::{BTreeSet, VecDeque};

use tidewire_shared::{Lsn, TableOid};

use crate::snapshot::tail::{ChangeTail, RowPatches};
use crate::snapshot::{Chunk, StreamedChange};
use crate::values::visibility::Visibility;

/// An attempt to read one table, or many small tables.
#[derive(Debug, Default)]
pub(super) struct ReadAttempt {
    /// The tables whose chunks are still wanted.
    pub(super) tables: BTreeSet<TableOid>,
    pub(super) tail: ChangeTail,
    /// The position of the stream when the attempt began.
    pub(super) begun_at: Option<Lsn>,
    /// The transactions that are visible to every chunk that is still to be emitted.
    horizon: Option<Visibility>,
    pub(super) chunks: VecDeque<Chunk>,
    received: u64,
    /// The next row of the oldest chunk and the changes to apply, once its emission has started.
    pub(super) emission: Option<(usize, RowPatches)>,
}

/// The oldest chunk of an attempt, with the changes that apply to its rows.
pub(super) struct ChunkEmission<'a> {
    pub(super) table: TableOid,
    pub(super) chunk: &'a Chunk,
    pub(super) tail: &'a ChangeTail,
    pub(super) patches: &'a mut RowPatches,
}

impl ReadAttempt {
    /// Begins an attempt to read `tables`, or returns `None` if there are no tables.
    pub(super) fn new(tables: BTreeSet<TableOid>) -> Option<Self> {
        (!tables.is_empty()).then(|| Self { tables, ..Self::default() })
    }

    /// The number of chunks that have been emitted or discarded.
    pub(super) fn emitted(&self) -> u64 {
        self.received - self.chunks.len() as u64
    }

    /// Returns the oldest chunk with the changes to apply to it, or `None` until
    /// [`super::ChunkMerger::start_emission`] has indexed the tail.
    pub(super) fn emission(&mut self) -> Option<ChunkEmission<'_>> {
        let (_, patches) = self.emission.as_mut()?;
        let chunk = self.chunks.front()?;
        Some(ChunkEmission { table: chunk.table(), chunk, tail: &self.tail, patches })
    }

    /// Retains a change if a chunk may need it. Returns `false` if the tail is now too large.
    pub(super) fn observe(&mut self, change: &StreamedChange<'_>) -> bool {
        !self.tables.contains(&change.table) || self.tail.push(change, self.horizon.as_ref())
    }

    /// Records the transactions that every chunk read from now on is certain to see.
    pub(super) fn expect(&mut self, visibility: Visibility) {
        self.horizon = Some(visibility);
        self.advance_horizon();
    }

    pub(super) fn push(&mut self, chunks: Vec<Chunk>) {
        self.received += chunks.len() as u64;
        self.chunks.extend(chunks.into_iter().filter(|chunk| self.tables.contains(&chunk.table())));
        self.advance_horizon();
    }

    /// Ends the emission of the oldest chunk.
    pub(super) fn pop(&mut self) {
        self.chunks.pop_front();
        self.emission = None;
        self.advance_horizon();
    }

    /// Discards the chunks and the changes of a table.
    pub(super) fn remove(&mut self, table: TableOid) {
        if !self.tables.remove(&table) {
            return;
        }
        if self.chunks.front().is_some_and(|chunk| chunk.table() == table) {
            self.emission = None;
        }
        self.chunks.retain(|chunk| chunk.table() != table);
        self.advance_horizon();
    }

    /// Sets the horizon to what all waiting chunks see, and drops the changes that no chunk needs.
    /// The oldest chunk alone does not decide, because chunks that were read at the same time have
    /// their snapshots in any order.
    fn advance_horizon(&mut self) {
        let mut waiting = self.chunks.iter().map(|chunk| &chunk.visibility);
        if let Some(oldest) = waiting.next() {
            let others = waiting.filter(|visibility| *visibility != oldest);
            self.horizon = Some(others.fold(oldest.clone(), Visibility::intersection));
        }
        // Do not prune during an emission, whose patches refer to the tail by index.
        if self.emission.is_none() {
            self.tail.prune(&self.tables, self.horizon.as_ref());
        }
    }
}

//! Folds the changes of unread rows into the snapshot of a table that has a changelog.
//!
//! A key is *unread* while it is after the cursor and not after the end of the scan. Only the
//! server can order keys, so the merger asks for that with an [`OrderRequest`].

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::{RowKey, ScanRange, TableOid, TableScan};

use super::{ChunkMerger, ReadAttempt};
use crate::snapshot::{Chunk, ChunkKind, StreamedChange};
use crate::tables::table_state::{TableEvent, TableStates};

type RowsByKey = BTreeMap<RowKey, Vec<u8>>;

/// A range of keys with an exclusive lower bound and an inclusive upper bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyInterval {
    /// The key before the first, or `None` for no lower bound.
    pub after: Option<RowKey>,
    /// The last key.
    pub last: RowKey,
}

/// Asks the server which of `keys` are in `interval`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderRequest {
    /// The scan whose order applies.
    pub range: ScanRange,
    /// The interval.
    pub interval: KeyInterval,
    /// The keys.
    pub keys: BTreeSet<RowKey>,
}

/// The server's answer to an [`OrderRequest`]: the request, and its keys that are inside the
/// interval.
#[derive(Debug)]
pub(super) struct OrderResponse {
    request: OrderRequest,
    inside: BTreeSet<RowKey>,
}

/// A subset of a table's key space.
enum Region {
    Nothing,
    All,
    Inside(KeyInterval),
    Outside(KeyInterval),
}

impl Region {
    /// The keys that `scan` has yet to read. These are all keys until the scan has its final range.
    fn unread(scan: Option<&TableScan>) -> Self {
        let Some(scan) = scan.filter(|scan| has_final_range(scan.checked_pages)) else {
            return Self::All;
        };
        match scan.range.upper.clone() {
            Some(last) if !scan.scanned => {
                Self::Inside(KeyInterval { after: scan.cursor.clone(), last })
            }
            _ => Self::Nothing,
        }
    }

    /// The keys that cease to be unread with a chunk that continues `scan`.
    fn read_by(chunk: &Chunk, scan: Option<&TableScan>) -> Self {
        match &chunk.kind {
            ChunkKind::Table => Self::All,
            ChunkKind::Bounds if has_final_range(chunk.checked_pages) => {
                match chunk.range.upper.clone() {
                    Some(last) => Self::Outside(KeyInterval { after: None, last }),
                    None => Self::All,
                }
            }
            ChunkKind::Rows(_) if chunk.scanned => Self::unread(scan),
            ChunkKind::Rows(Some(cursor)) => {
                let after = scan.and_then(|scan| scan.cursor.clone());
                Self::Inside(KeyInterval { after, last: cursor.clone() })
            }
            _ => Self::Nothing,
        }
    }
}

/// Whether a scan has its final range, which is the case unless an index check is in progress. An
/// index check advances by some heap pages at a time, and begins a new range each time.
fn has_final_range(checked_pages: u64) -> bool {
    matches!(checked_pages, 0 | TableScan::CHECKED)
}

impl ChunkMerger {
    /// Returns what the server must answer before `change` is admitted.
    pub(crate) fn order_request(
        &self,
        states: &TableStates,
        change: &StreamedChange<'_>,
    ) -> Option<OrderRequest> {
        if !states.is_folding(change.table) {
            return None;
        }
        let scan = states.scans.get(&change.table)?;
        self.unanswered(
            &scan.range,
            Region::unread(Some(scan)),
            change.keys(&scan.range.key)?.into(),
        )
    }

    /// Returns what the server must answer before the [due](Self::due) chunk is emitted.
    pub(crate) fn chunk_order_request(&self, states: &TableStates) -> Option<OrderRequest> {
        let (chunk, region, rows) = self.unseen_rows(states)?;
        self.unanswered(&chunk.range, region, rows.into_keys().collect())
    }

    /// Supplies the keys of `request` that are in its interval, or `None` if they cannot be
    /// ordered.
    pub(crate) fn provide_order(
        &mut self,
        states: &mut TableStates,
        request: OrderRequest,
        inside: Option<BTreeSet<RowKey>>,
    ) {
        let table = request.range.relation;
        self.key_orders.retain(|table, _| states.is_folding(*table));
        match inside {
            Some(inside) => {
                self.key_orders.insert(table, OrderResponse { request, inside });
            }
            None => self.start_over(states, table, "its keys could not be ordered"),
        }
    }

    /// Returns whether the old and the new key of a change are unread.
    pub(crate) fn unread_keys(
        &mut self,
        states: &mut TableStates,
        change: &StreamedChange<'_>,
    ) -> [bool; 2] {
        let Some(scan) = states.scans.get(&change.table) else { return [true; 2] };
        let region = Region::unread(Some(scan));
        let keys = change.keys(&scan.range.key);
        let unread = keys.map(|keys| keys.map(|key| self.contains(&scan.range, &region, &key)));
        if let Some([Some(old), Some(new)]) = unread {
            return [old, new];
        }
        self.start_over(states, change.table, "a change does not contain its key");
        [true; 2]
    }

    /// Returns the rows whose keys are in the oldest chunk's range, but which got those keys after
    /// the chunk was read. The changes of those rows were not delivered, and no later chunk covers
    /// their keys.
    pub(super) fn folded_rows(&self, states: &TableStates) -> Vec<Vec<u8>> {
        let Some((chunk, region, mut rows)) = self.unseen_rows(states) else { return Vec::new() };
        rows.retain(|key, _| self.contains(&chunk.range, &region, key) == Some(true));
        rows.into_values().collect()
    }

    /// Returns the oldest chunk of a folding scan, the keys that the chunk covers, and the new rows
    /// that the chunk's read did not see. Returns `None` once the chunk's emission has begun.
    fn unseen_rows(&self, states: &TableStates) -> Option<(&Chunk, Region, RowsByKey)> {
        let ReadAttempt { tail, chunks, emission, .. } = self.attempt.as_ref()?;
        let chunk = chunks.front()?;
        let table = chunk.table();
        if emission.is_some() || !states.is_folding(table) || chunk.range.key.is_empty() {
            return None;
        }
        // If the tail cannot be applied, `start_emission` removes the table from the attempt.
        let patches = tail.patches(chunk)?;
        Some((
            chunk,
            Region::read_by(chunk, states.scans.get(&table)),
            tail.new_rows(chunk, &patches),
        ))
    }

    /// Removes the table from the attempt if changes cannot be folded into a scan that begins at
    /// this new range: the topic already has rows of the table, or the scan is not in key order.
    pub(super) fn prepare_folding(
        &mut self,
        states: &mut TableStates,
        table: TableOid,
        range: &ScanRange,
    ) {
        if !states.is_folding(table) {
            return;
        }
        if states.has_records(table) {
            self.discard_scan(states, table);
        } else if range.key.is_empty() {
            self.discard_scan(states, table);
            states.apply(table, TableEvent::ChangelogBroken("it cannot be read in key order"));
            states.apply(table, TableEvent::ChangelogDisabled);
        }
    }

    /// Returns a request for `keys`, unless it is already known for each whether `region` contains
    /// it.
    fn unanswered(
        &self,
        range: &ScanRange,
        region: Region,
        keys: BTreeSet<RowKey>,
    ) -> Option<OrderRequest> {
        let is_answered = keys.iter().all(|key| self.contains(range, &region, key).is_some());
        match region {
            Region::Inside(interval) | Region::Outside(interval) if !is_answered => {
                Some(OrderRequest { range: range.clone(), interval, keys })
            }
            _ => None,
        }
    }

    /// Whether `region` contains `key`. Returns `None` if the server has not been asked about the
    /// key.
    fn contains(&self, range: &ScanRange, region: &Region, key: &RowKey) -> Option<bool> {
        let is_inside = |interval: &KeyInterval| {
            let OrderResponse { request, inside } = self.key_orders.get(&range.relation)?;
            let is_current = request.range.order == range.order && request.interval == *interval;
            (is_current && request.keys.contains(key)).then(|| inside.contains(key))
        };
        match region {
            Region::Nothing => Some(false),
            Region::All => Some(true),
            Region::Inside(interval) => is_inside(interval),
            Region::Outside(interval) => is_inside(interval).map(|inside| !inside),
        }
    }
}

impl OrderRequest {
    /// Adds the keys of a later change, if the change belongs to the request's table.
    pub(crate) fn add(&mut self, change: &StreamedChange<'_>) {
        if change.table == self.range.relation {
            self.keys.extend(change.keys(&self.range.key).into_iter().flatten());
        }
    }
}

//! Puts the TOAST values that updates omit into the stream, before it is decoded
//! (docs/development/fetched-values.md).
//!
//! The table has the value of a change if no later change has set it. The stream is therefore read
//! ahead of the first *partial* change, while the rows of such changes are looked up. A value is
//! used only if every change up to the row's version has arrived, and none of them touched it.
//! Filters, masks and size limits then apply to it as to any other.
//!
//! Each batch of frames passes twice: through [`Lookahead::observe`] when it arrives, and through
//! [`Lookahead::push`] when it is about to be delivered. The caller stores it in between.

mod cache;
mod history;
mod layout;
mod partial;
mod recent;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tidewire_delivery::memory::MemoryShare;
use tidewire_shared::{Lsn, RowKey, TableOid, Xid};

use self::cache::ValueCache;
use self::history::{StreamHistory, has_unchanged_value};
use self::layout::RelationLayout;
use self::partial::{LookupOutcome, PartialChange};
use super::DecoderOptions;
use super::frames::{self, FrameParse, ReplicationFrame};
use crate::snapshot::{Chunk, ChunkKind, RowImages, SentColumns};
use crate::stream::table_set::TableSet;
use crate::tables::table_rules::TableRule;
use crate::values::pgoutput::{self, PgoutputMessage};

/// The size of the queued frames at which `wants_batch` returns `false`.
const MAX_QUEUE_BYTES: u64 = 1 << 20;
/// The most writes and commits that are remembered, at about 40 bytes each. Reading ahead stops at
/// this limit.
const MAX_HISTORY_ENTRIES: usize = 400_000;
/// The size at which `pop` stops adding frames to its result.
const OUTPUT_BYTES: usize = 1 << 20;
/// The most changes that one request serves, and the intended size of their values.
const MAX_REQUEST_CHANGES: usize = 1_000;
const REQUEST_BYTES: usize = 4 << 20;
/// The assumed size of a row until one has been looked up.
const FIRST_ROW_BYTES: usize = 64 << 10;

/// The part of the stream that waits for TOAST values.
#[derive(Debug)]
pub struct Lookahead {
    history: StreamHistory,
    /// The batches that have been observed and not pushed.
    observed: VecDeque<ObservedBatch>,
    queue: VecDeque<Segment>,
    /// The number of bytes that have been observed, pushed and popped.
    observed_bytes: u64,
    pushed_bytes: u64,
    popped_bytes: u64,
    last_lookups: HashMap<TableOid, LastLookup>,
}

#[derive(Debug)]
struct ObservedBatch {
    /// The transaction that is open at the start of the batch.
    open: Option<Xid>,
    has_partial_changes: bool,
}

#[derive(Debug)]
struct LastLookup {
    /// The average size of the rows that the lookup returned.
    row_bytes: usize,
    /// The offset of the last change that the lookup was for.
    last_offset: u64,
}

#[derive(Debug)]
enum Segment {
    Frames(Bytes),
    Partial(PartialChange),
}

/// The rows to look up for the oldest partial changes of one table.
#[derive(Debug)]
pub struct ValueRequest {
    /// The table's OID.
    pub table: TableOid,
    /// The keys whose values are not cached. The lookup must run even if this list is empty,
    /// because a cached value is used only if the lookup's snapshot sees the change's transaction.
    pub keys: Vec<RowKey>,
    /// The columns whose values are needed.
    pub columns: BTreeSet<String>,
    /// The intended size of the response.
    pub bytes: usize,
    layout: Arc<RelationLayout>,
    /// The stream offset of the last change that the request is for.
    last_offset: u64,
}

impl ValueRequest {
    /// The columns of the keys.
    #[must_use]
    pub fn key_columns(&self) -> Vec<String> {
        self.layout.key.iter().map(|at| self.layout.columns[*at].clone()).collect()
    }

    /// The table's settings.
    #[must_use]
    pub fn rule(&self) -> &Arc<TableRule> {
        &self.layout.rule
    }

    fn covers(&self, change: &PartialChange) -> bool {
        change.outcome.is_pending() && Arc::ptr_eq(&change.layout, &self.layout)
    }
}

/// Why some requested values cannot be used yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LookupShortfall {
    /// The lookup did not see a change's transaction, which may be waiting for a synchronous
    /// standby.
    NotVisible,
    /// The lookup may have seen changes that have not been received.
    StreamBehind,
}

impl Lookahead {
    /// Creates the lookahead for a decoder with these options. It caches values in `memory`.
    #[must_use]
    pub fn new(options: &DecoderOptions, memory: MemoryShare<'static>) -> Self {
        Self {
            history: StreamHistory::new(options, ValueCache::new(memory)),
            observed: VecDeque::new(),
            queue: VecDeque::new(),
            observed_bytes: 0,
            pushed_bytes: 0,
            popped_bytes: 0,
            last_lookups: HashMap::new(),
        }
    }

    /// Adds a batch of complete frames that has just arrived to the history. Returns whether the
    /// batch has any frame other than a keepalive.
    pub fn observe(&mut self, batch: &[u8]) -> bool {
        let mut has_messages = false;
        let open = self.history.open;
        let mut at = 0;
        while let FrameParse::Frame(frame, length) = frames::next(&batch[at..]) {
            has_messages |= matches!(frame, ReplicationFrame::XLogData { .. });
            self.history.observe(frame, self.observed_bytes + at as u64);
            at += length;
        }
        let has_partial_changes = self.history.last_partial >= Some(self.observed_bytes);
        self.observed.push_back(ObservedBatch { open, has_partial_changes });
        self.observed_bytes += batch.len() as u64;
        has_messages
    }

    /// Applies the rules of `set` to the batches that arrive from now on. Returns the tables whose
    /// rules have changed. Their waiting changes pass without their values.
    pub fn change_tables(&mut self, set: Arc<TableSet>) -> Vec<TableOid> {
        self.history.change_tables(set, self.observed_bytes.saturating_sub(1))
    }

    /// All transactions that committed before this LSN have been observed.
    #[must_use]
    pub fn lsn(&self) -> Lsn {
        self.history.lsn
    }

    /// Whether no more of the stream may be observed.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.history.len() >= MAX_HISTORY_ENTRIES
    }

    /// Whether another batch may be pushed.
    #[must_use]
    pub fn wants_batch(&self) -> bool {
        self.pushed_bytes - self.popped_bytes < MAX_QUEUE_BYTES
    }

    /// Queues a batch for delivery. It must be the oldest batch that has been observed and not
    /// pushed.
    pub fn push(&mut self, batch: &Bytes) {
        let mut queued = 0;
        if let Some(ObservedBatch { mut open, has_partial_changes: true }) =
            self.observed.pop_front()
        {
            let mut at = 0;
            while let FrameParse::Frame(frame, length) = frames::next(&batch[at..]) {
                let offset = self.pushed_bytes + at as u64;
                if let Some(mut change) = self.partial_change(frame, offset, &mut open) {
                    if queued < at {
                        self.queue.push_back(Segment::Frames(batch.slice(queued..at)));
                    }
                    queued = at + length;
                    change.frame = batch.slice(at..queued);
                    self.queue.push_back(Segment::Partial(change));
                }
                at += length;
            }
        }

        if queued < batch.len() {
            self.queue.push_back(Segment::Frames(batch.slice(queued..)));
        }
        self.pushed_bytes += batch.len() as u64;
    }

    /// Returns the change in `frame` if it lacks TOAST values. The caller fills in the change's
    /// `frame` field. For a Begin message, sets `open` to the transaction's ID.
    fn partial_change(
        &self,
        frame: ReplicationFrame<'_>,
        offset: u64,
        open: &mut Option<Xid>,
    ) -> Option<PartialChange> {
        let ReplicationFrame::XLogData { payload: payload @ [b'B' | b'I' | b'U', ..], .. } = frame
        else {
            return None;
        };

        match pgoutput::parse(payload).ok()? {
            PgoutputMessage::Begin { xid, .. } => {
                *open = Some(xid);
                None
            }
            PgoutputMessage::Insert { relation, rows }
            | PgoutputMessage::Update { relation, rows }
                if has_unchanged_value(rows) =>
            {
                let layout = self.history.layout(relation, offset)?;
                let images = RowImages::parse(rows.remaining())?;
                let change = PartialChange {
                    frame: Bytes::new(),
                    xid: (*open)?,
                    offset,
                    key: images.new_key(&layout.key)?,
                    omitted: layout.omitted(&images),
                    layout: Arc::clone(layout),
                    outcome: LookupOutcome::Pending,
                };
                (!change.omitted.is_empty()).then_some(change)
            }
            _ => None,
        }
    }

    /// Takes the next frames for the decoder, unless the oldest one waits for a value.
    pub fn pop(&mut self) -> Option<Bytes> {
        let frames = self.join_settled();
        self.history.release(self.popped_bytes);
        (!frames.is_empty()).then_some(frames)
    }

    fn join_settled(&mut self) -> Bytes {
        let mut output = Vec::new();
        while output.len() < OUTPUT_BYTES
            && let Some(segment) = self.pop_settled()
        {
            match segment {
                Segment::Frames(frames) if output.is_empty() && self.queue.is_empty() => {
                    return frames;
                }
                Segment::Frames(frames) => output.extend_from_slice(&frames),
                Segment::Partial(change) => change.write(&mut output),
            }
        }
        output.into()
    }

    fn pop_settled(&mut self) -> Option<Segment> {
        let frames = match self.queue.front()? {
            Segment::Partial(change) if self.waits_for_value(change) => return None,
            Segment::Partial(change) => &change.frame,
            Segment::Frames(frames) => frames,
        };
        self.popped_bytes += frames.len() as u64;
        self.queue.pop_front()
    }

    /// Whether a lookup can still supply what `change` lacks.
    fn waits_for_value(&self, change: &PartialChange) -> bool {
        change.outcome.is_pending() && self.history.keeps_values(change)
    }

    /// Returns the rows to look up next, or `None` if more of the stream is needed.
    #[must_use]
    pub fn request(&self) -> Option<ValueRequest> {
        let Segment::Partial(oldest) = self.queue.front()? else { return None };
        let layout = &oldest.layout;
        let table = layout.table;
        // Each other table whose values wait in the queue makes the response smaller.
        let waiting =
            self.last_lookups.values().filter(|lookup| lookup.last_offset > oldest.offset);
        let bytes = REQUEST_BYTES / (waiting.count() + 1);
        let row_bytes =
            self.last_lookups.get(&table).map_or(FIRST_ROW_BYTES, |lookup| lookup.row_bytes);

        let mut rows = BTreeSet::new();
        let mut keys = BTreeSet::new();
        let mut columns = BTreeSet::new();
        let mut last_offset = None;
        let partial = self.queue.iter().filter_map(|segment| match segment {
            Segment::Partial(change) => Some(change),
            Segment::Frames(_) => None,
        });
        // Stop at the transaction that is still being received.
        let ended = partial.take_while(|change| self.history.open != Some(change.xid));
        for change in ended.take(MAX_REQUEST_CHANGES) {
            if change.layout.table != table || !self.waits_for_value(change) {
                continue;
            }
            if self.history.cache.get(table, &change.key, &change.omitted).is_none() {
                keys.insert(&change.key);
            }
            rows.insert(&change.key);
            columns.extend(change.omitted.iter().copied());
            last_offset = Some(change.offset);
            if rows.len() * row_bytes >= bytes {
                break;
            }
        }

        Some(ValueRequest {
            table,
            keys: keys.into_iter().cloned().collect(),
            columns: columns.into_iter().map(|at| layout.columns[at].clone()).collect(),
            bytes,
            layout: Arc::clone(layout),
            last_offset: last_offset?,
        })
    }

    /// Discards the cached values of a table whose definition has changed.
    pub fn forget_values(&mut self, table: TableOid) {
        self.history.cache.remove_table(table);
    }

    /// Decides for each change of `request` whether it gets its missing values, from `response` and
    /// the stream so far. Returns why some changes must still wait. The caller must ensure that no
    /// DDL has changed the table's values since those changes, or since [`Self::forget_values`].
    pub fn supply(&mut self, request: &ValueRequest, response: &Chunk) -> Option<LookupShortfall> {
        let sent = SentColumns::of(&response.shape, request.layout.hash);
        let (Some(sent), ChunkKind::Lookup(answered)) = (sent, &response.kind) else {
            self.give_up(request);
            return None;
        };
        if let Some(row_bytes) = response.rows.size().checked_div(response.len()) {
            let last_offset = request.last_offset;
            self.last_lookups.insert(request.table, LastLookup { row_bytes, last_offset });
        }

        let key: Vec<_> = request.layout.key.iter().map(|index| sent.read_index(*index)).collect();
        let rows = rows_by_key(response, answered, &key);
        let mut shortfall = None;
        for change in requested(&mut self.queue, request) {
            let answer = rows.get(&change.key).copied();
            shortfall = shortfall.max(settle(change, &mut self.history, response, sent, answer));
        }
        self.history.cache.shrink();
        shortfall
    }

    /// Releases all queued changes that still wait, without their missing values. Used when the
    /// stream cannot be read ahead to the end of their transaction.
    pub fn give_up_transaction(&mut self) {
        for change in partial_changes(&mut self.queue).filter(|change| change.outcome.is_pending())
        {
            change.outcome = LookupOutcome::Unknown;
        }
    }

    /// Lets the unsettled changes of `request` pass without their values.
    pub fn give_up(&mut self, request: &ValueRequest) {
        for change in requested(&mut self.queue, request) {
            change.outcome = LookupOutcome::Unknown;
        }
    }
}

/// Decides the outcome of `change`, or returns why the decision has to wait. `answer` is what
/// `response` has for the key of `change`: the index of a row, `Some(None)` if no row has the key,
/// or `None` if the response was cut short.
fn settle(
    change: &mut PartialChange,
    history: &mut StreamHistory,
    response: &Chunk,
    sent: SentColumns,
    answer: Option<Option<usize>>,
) -> Option<LookupShortfall> {
    let table = change.layout.table;
    if !history.keeps_values(change) {
        change.outcome = LookupOutcome::Unknown;
        return None;
    }
    // Even a cached value is used only if the lookup sees the transaction, which may have run DDL.
    if !response.visibility.sees(change.xid) {
        return Some(LookupShortfall::NotVisible);
    }
    if let Some(values) = history.cache.get(table, &change.key, &change.omitted) {
        change.outcome = LookupOutcome::Found(values);
        return None;
    }
    let Some(row) = answer? else {
        change.outcome = LookupOutcome::Unknown;
        return None;
    };
    // The row's version can be used once the stream has shown every change up to it: either the
    // commit of the transaction that wrote it has arrived, or the stream has passed the lookup.
    let has_version = response.rows.xmin(row).is_some_and(|xmin| history.has_commit(xmin, change));
    if !has_version && history.lsn < response.fence {
        return Some(LookupShortfall::StreamBehind);
    }

    let values = change.values_in(response, sent, row);
    for (column, value) in change.omitted.iter().zip(values.iter().flatten()) {
        history.cache.insert(table, &change.key, *column, value.clone());
    }
    change.outcome = values.map_or(LookupOutcome::Unknown, LookupOutcome::Found);
    None
}

/// Maps each answered key to the index of its row in `response`, or to `None` if no row has it.
fn rows_by_key(
    response: &Chunk,
    answered: &[RowKey],
    key_columns: &[usize],
) -> HashMap<RowKey, Option<usize>> {
    let mut rows: HashMap<_, _> = answered.iter().map(|key| (key.clone(), None)).collect();
    for row in 0..response.len() {
        if let Some(key) = response.rows.cursor(row, key_columns) {
            rows.insert(key, Some(row));
        }
    }
    rows
}

/// Returns the changes that still wait for the response to `request`.
fn requested<'a>(
    queue: &'a mut VecDeque<Segment>,
    request: &'a ValueRequest,
) -> impl Iterator<Item = &'a mut PartialChange> {
    partial_changes(queue)
        .take_while(|change| change.offset <= request.last_offset)
        .filter(|change| request.covers(change))
}

fn partial_changes(queue: &mut VecDeque<Segment>) -> impl Iterator<Item = &mut PartialChange> {
    queue.iter_mut().filter_map(|segment| match segment {
        Segment::Partial(change) => Some(change),
        Segment::Frames(_) => None,
    })
}

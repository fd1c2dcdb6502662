//! Puts the TOAST values that updates omit into the stream, before it is decoded
//! (docs/concepts/complete-rows.md).
//!
//! The table has the value of a change if no later change has set it. The stream is therefore read ahead
//! of the first *partial* change, while the rows of such changes are looked up. A value is used only if
//! every change up to the row's version has arrived, and none of them touched it. Filters, masks and size
//! limits then apply to it as to any other.

mod partial;
mod table;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tidewire_shared::spec::TableName;
use tidewire_shared::{Lsn, RowKey, TableOid, Xid};

use self::partial::{Outcome, PartialChange};
use self::table::{Layout, Table};
use super::frames::{self, Frame, Next};
use super::hypertables::DescribedChunks;
use super::{Charset, Options};
use crate::cdc::change::Operation;
use crate::cdc::facts::Hypertable;
use crate::cdc::pgoutput::{self, Message, RelationMessage};
use crate::cdc::snapshot::{Chunk, ChunkKind, layout_hash};
use crate::cdc::table_rules::{TableMatch, TableRule, TaskTables};

/// The size beyond which the stream is not read further ahead.
const MAX_BYTES: usize = 16 << 20;
/// The memory that a partial change takes besides its frame.
const PARTIAL_CHANGE_BYTES: usize = 250;
/// The size at which output ends.
const OUTPUT_BYTES: usize = 1 << 20;
/// The most changes that one request serves.
const MAX_REQUEST_CHANGES: usize = 1_000;

/// The part of the stream that waits for TOAST values.
#[derive(Debug)]
pub struct Lookahead {
    rules: TaskTables,
    names: HashMap<TableOid, TableName>,
    hypertables: Vec<Hypertable>,
    chunks: DescribedChunks,
    charset: Option<Charset>,
    /// The described tables whose values can be fetched.
    tables: HashMap<TableOid, Table>,
    queue: VecDeque<Segment>,
    bytes: usize,
    /// Numbers the row messages.
    serial: u64,
    /// The transaction that is being received.
    open: Option<Xid>,
    /// All transactions that committed before this LSN have been received.
    lsn: Lsn,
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
    /// The keys.
    pub keys: Vec<RowKey>,
    /// The columns whose values are needed.
    pub columns: BTreeSet<String>,
    layout: Arc<Layout>,
    /// The last change that the request is for.
    last_serial: u64,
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
pub enum Shortfall {
    /// The lookup did not see a change's transaction, which may be waiting for a synchronous standby.
    NotVisible,
    /// The lookup may have seen changes that have not been received.
    StreamBehind,
}

impl Lookahead {
    /// Creates the lookahead for a decoder with these options.
    #[must_use]
    pub fn new(options: &Options) -> Self {
        Self {
            rules: options.tables.clone(),
            names: options.names.clone(),
            hypertables: options.hypertables.clone(),
            chunks: DescribedChunks::default(),
            charset: options.charset.clone(),
            tables: HashMap::new(),
            queue: VecDeque::new(),
            bytes: 0,
            serial: 0,
            open: None,
            lsn: options.start,
        }
    }

    /// Appends complete frames. Malformed ones pass through, for the decoder to report.
    pub fn push(&mut self, bytes: &Bytes) {
        let mut queued = 0;
        let mut at = 0;
        while let Next::Frame(frame, length) = frames::next(&bytes[at..]) {
            if let Some(mut change) = self.observe(frame) {
                if queued < at {
                    self.queue.push_back(Segment::Frames(bytes.slice(queued..at)));
                }
                change.frame = bytes.slice(at..at + length);
                self.queue.push_back(Segment::Partial(change));
                self.bytes += PARTIAL_CHANGE_BYTES;
                queued = at + length;
            }
            at += length;
        }

        if queued < bytes.len() {
            self.queue.push_back(Segment::Frames(bytes.slice(queued..)));
        }
        self.bytes += bytes.len();
    }

    /// Returns the frame's change if it is partial.
    fn observe(&mut self, frame: Frame<'_>) -> Option<PartialChange> {
        let payload = match frame {
            Frame::XLogData { payload, .. } => payload,
            Frame::Keepalive { wal_end, .. } => {
                if self.open.is_none() {
                    self.lsn = self.lsn.max(wal_end);
                }
                return None;
            }
        };

        let converted = self.charset.as_ref().and_then(|it| it.convert_names(payload));
        let message = pgoutput::parse(converted.as_deref().unwrap_or(payload)).ok()?;
        let (operation, table, rows) = match message {
            Message::Insert { relation, rows } => (Operation::Insert, relation, rows),
            Message::Update { relation, rows } => (Operation::Update, relation, rows),
            Message::Delete { relation, rows } => (Operation::Delete, relation, rows),
            other => {
                self.observe_other(&other);
                return None;
            }
        };

        self.serial += 1;
        let table = self.chunks.table_of(table);
        self.tables.get_mut(&table)?.observe(operation, rows, self.open?, self.serial)
    }

    fn observe_other(&mut self, message: &Message<'_>) {
        match message {
            Message::Begin { xid, .. } => self.open = Some(*xid),
            Message::Commit { end_lsn, .. } => {
                self.open = None;
                self.lsn = *end_lsn;
            }
            Message::Relation(relation) => self.describe(relation),
            Message::Truncate(truncate) => {
                for oid in truncate.relations() {
                    if let Some(table) = self.tables.get_mut(&self.chunks.table_of(oid)) {
                        table.forget_rows();
                    }
                }
            }
            _ => {}
        }
    }

    fn describe(&mut self, message: &RelationMessage<'_>) {
        let hypertable = self.chunks.describe(message, &self.hypertables);
        let message = hypertable.as_ref().unwrap_or(message);
        let name = self.names.get(&message.oid).cloned().unwrap_or_else(|| message.table_name());
        let layout = match self.rules.match_table(&name) {
            Ok(TableMatch::Included(rule)) => Layout::new(message, rule),
            _ => None,
        };
        let Some(layout) = layout else {
            self.tables.remove(&message.oid);
            return;
        };

        let is_unchanged = self.tables.get(&message.oid).is_some_and(|it| it.has(&layout));
        if !is_unchanged {
            self.tables.insert(message.oid, Table::new(layout));
        }
    }

    /// Whether the stream must not be read further ahead.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES
    }

    /// Takes the next frames for the decoder, unless the oldest one waits for a value.
    pub fn pop(&mut self) -> Option<Bytes> {
        let mut output = Vec::new();
        while output.len() < OUTPUT_BYTES
            && let Some(segment) = self.pop_settled()
        {
            match segment {
                Segment::Frames(frames) if output.is_empty() && self.queue.is_empty() => {
                    return Some(frames);
                }
                Segment::Frames(frames) => output.extend_from_slice(&frames),
                Segment::Partial(change) => change.write(&mut output),
            }
        }
        (!output.is_empty()).then(|| output.into())
    }

    fn pop_settled(&mut self) -> Option<Segment> {
        if let Segment::Partial(change) = self.queue.front()?
            && self.waits_for_value(change)
        {
            return None;
        }

        let segment = self.queue.pop_front()?;
        match &segment {
            Segment::Frames(frames) => self.bytes -= frames.len(),
            Segment::Partial(change) => {
                if let Some(table) = self.tables.get_mut(&change.layout.table) {
                    table.release(change);
                }
                self.bytes -= change.frame.len() + PARTIAL_CHANGE_BYTES;
            }
        }
        Some(segment)
    }

    /// Whether a lookup can still supply what `change` lacks.
    fn waits_for_value(&self, change: &PartialChange) -> bool {
        // Nothing can be proved about a transaction whose end is out of reach.
        let is_too_large = self.is_full() && self.open == Some(change.xid);
        if is_too_large || !change.outcome.is_pending() {
            return false;
        }

        let table = self.tables.get(&change.layout.table);
        table.is_some_and(|table| table.last_writer(change).is_some())
    }

    /// Returns the rows to look up next, about `bytes` of them, or `None` if more of the stream is needed.
    #[must_use]
    pub fn request(&self, bytes: usize) -> Option<ValueRequest> {
        let Segment::Partial(oldest) = self.queue.front()? else { return None };
        let layout = &oldest.layout;
        let table = self.tables.get(&layout.table)?;

        let mut keys = BTreeSet::new();
        let mut columns = BTreeSet::new();
        let mut last_serial = None;
        let partial = self.queue.iter().filter_map(|segment| match segment {
            Segment::Partial(change) => Some(change),
            Segment::Frames(_) => None,
        });
        let ended = partial.take_while(|change| self.open != Some(change.xid));
        for change in ended.take(MAX_REQUEST_CHANGES) {
            if change.outcome.is_pending() && table.last_writer(change).is_some() {
                keys.insert(&change.key);
                columns.extend(change.omitted.iter().copied());
                last_serial = Some(change.serial);
            }
            if keys.len() * table.row_bytes >= bytes {
                break;
            }
        }

        Some(ValueRequest {
            table: layout.table,
            keys: keys.into_iter().cloned().collect(),
            columns: columns.into_iter().map(|at| layout.columns[at].clone()).collect(),
            layout: Arc::clone(layout),
            last_serial: last_serial?,
        })
    }

    /// Settles the changes of `request` as far as its `response` and the stream so far allow. No DDL may
    /// have changed the table's values since those changes.
    pub fn supply(&mut self, request: &ValueRequest, response: &Arc<Chunk>) -> Option<Shortfall> {
        let has_same_layout = layout_hash(&response.shape.message()) == request.layout.hash;
        if !has_same_layout {
            self.give_up(request);
            return None;
        }
        let table = self.tables.get_mut(&request.table);
        let (Some(table), ChunkKind::Lookup(answered)) = (table, &response.kind) else {
            self.give_up(request);
            return None;
        };
        table.row_bytes = response.rows.size().div_ceil(response.len().max(1)).max(1);

        let rows = rows_by_key(response, answered, &request.layout);
        let has_all_changes = self.lsn >= response.fence;
        let mut shortfall = None;
        for change in requested(&mut self.queue, request) {
            let Some(last_writer) = table.last_writer(change) else {
                change.outcome = Outcome::Unknown;
                continue;
            };
            let Some(answer) = rows.get(&change.key) else {
                // The response was cut short.
                continue;
            };
            if !response.visibility.sees(change.xid) {
                shortfall = shortfall.max(Some(Shortfall::NotVisible));
                continue;
            }
            let Some(row) = *answer else {
                change.outcome = Outcome::Unknown;
                continue;
            };

            let is_received =
                |xmin| (xmin == change.xid || xmin == last_writer) && self.open != Some(xmin);
            if has_all_changes || response.rows.xmin(row).is_some_and(is_received) {
                change.outcome = Outcome::Found(Arc::clone(response), row);
            } else {
                shortfall = Some(Shortfall::StreamBehind);
            }
        }
        shortfall
    }

    /// Lets the unsettled changes of `request` pass without their values.
    pub fn give_up(&mut self, request: &ValueRequest) {
        for change in requested(&mut self.queue, request) {
            change.outcome = Outcome::Unknown;
        }
    }
}

/// Maps each answered key to the index of its row in `response`, or to `None` if no row has it.
fn rows_by_key(
    response: &Chunk,
    answered: &[RowKey],
    layout: &Layout,
) -> HashMap<RowKey, Option<usize>> {
    let mut rows: HashMap<_, _> = answered.iter().map(|key| (key.clone(), None)).collect();
    for row in 0..response.len() {
        if let Some(key) = response.rows.cursor(row, &layout.key) {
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
    let partial = queue.iter_mut().filter_map(|segment| match segment {
        Segment::Partial(change) => Some(change),
        Segment::Frames(_) => None,
    });
    partial
        .take_while(|change| change.serial <= request.last_serial)
        .filter(|it| request.covers(it))
}

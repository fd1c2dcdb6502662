//! Decodes the replication stream into batches, tracking the connection's relations, the open
//! transaction and its sequence numbers.

mod catalog;
mod changelog;
mod changes;
mod messages;
mod needs;
mod replacement;
mod restrictions;
mod snapshot;
mod truncate;
mod verify;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::positions::position::InTransaction;
use tidewire_shared::{Lsn, TableOid, Xid};

pub use self::needs::{DecoderNeed, FeedOutcome, TableLookup, TopicRequest};
use self::restrictions::SourceName;
pub use self::truncate::{TruncateOutcome, TruncatedTable};
use super::frames::{self, Frame, Next};
use super::hypertables::DescribedChunks;
use super::relations::Relations;
use super::{Charset, DecodeError, Options, StreamType};
use crate::stream::batch::ChangeBatch;
use crate::stream::tracker::TableTracker;
use crate::tables::relation::Relation;
use crate::values::change::{Operation, Origin, Transaction, TransactionKind};
use crate::values::facts::{TableFacts, TypeFacts};
use crate::values::pgoutput::{self, Message, RelationMessage};

/// The maximum number of row messages in a transaction that [`Options::hold`] keeps in one batch.
const HOLD_CHANGES: u64 = 1_000;
/// The maximum size of a held transaction's row messages, which bounds memory for wide rows.
const HOLD_BYTES: u64 = 32 << 20;

/// The maximum number of tables in one catalog lookup.
const MAX_TABLES_AHEAD: usize = 500;

/// Decodes the stream of one replication connection. Each connection needs a new decoder.
#[derive(Debug)]
pub struct Decoder {
    options: Options,
    /// The size at which a batch is full. It never exceeds `options.batch_bytes`.
    batch_bytes: usize,
    relations: Relations,
    chunks: DescribedChunks,
    /// A Relation message that is waiting for catalog metadata.
    pending: Option<PendingRelation>,
    /// Set once a change has been left out for lack of its topic.
    topic_request: Option<TopicRequest>,
    /// The relation of the last Relation message, until a change follows it.
    described: Option<(TableOid, TableName)>,
    warnings: Vec<String>,
    open: Option<OpenTransaction>,
    /// Whether a transaction that began in an earlier batch has just ended.
    split_ended: bool,
    /// The durable part of the first transaction; cleared at its commit.
    resume: Option<InTransaction>,
    lsn: Lsn,
    /// The end LSN of the last transaction with replicated changes.
    taken: Lsn,
    previous_commit: Option<Lsn>,
    /// Stands in for the table of logical decoding messages.
    message_relation: Option<Arc<Relation>>,
    last_commit_time_us: i64,
    server_wal_end: Lsn,
    tracker: TableTracker,
    snapshot_table: Option<snapshot::SnapshotTable>,
    /// The tables of the next message, a truncate, whose deletes have been attempted.
    cleared_tables: Vec<TableOid>,
    replacement: Option<Box<replacement::Replacement>>,
    /// The tables for which [`Self::remove_predecessor`] has been called.
    examined_replacements: BTreeSet<TableOid>,
}

#[derive(Debug)]
struct PendingRelation {
    payload: Vec<u8>,
    need: TableLookup,
    looked_up: bool,
}

/// The transaction that is being received.
#[derive(Debug)]
struct OpenTransaction {
    transaction: Transaction,
    /// Row messages so far.
    sequence: u64,
    /// The number of deletes generated for this transaction's truncates so far. These deletes have
    /// sequence numbers, but no row messages.
    truncate_deletes: u64,
    /// The LSN of the latest message.
    lsn: Lsn,
    /// Whether the latest row message is already durable.
    is_replaying: bool,
    /// Heartbeat rows and messages so far.
    heartbeats: u64,
    /// The total size of all row messages so far.
    bytes: u64,
    /// The transaction's cached index in a batch; validated before use.
    batch_index: Option<u32>,
    /// Whether all changes that were not already durable are in one batch.
    in_one_batch: bool,
}

impl OpenTransaction {
    fn new(transaction: Transaction) -> Self {
        Self {
            lsn: transaction.final_lsn,
            is_replaying: false,
            transaction,
            sequence: 0,
            truncate_deletes: 0,
            heartbeats: 0,
            bytes: 0,
            batch_index: None,
            in_one_batch: true,
        }
    }

    /// Whether the transaction is small enough to keep in one batch.
    fn holdable(&self) -> bool {
        self.sequence <= HOLD_CHANGES && self.bytes <= HOLD_BYTES
    }

    /// Returns the transaction's index in `batch`, adding it if necessary.
    #[inline]
    fn index_in(&mut self, batch: &mut ChangeBatch) -> u32 {
        let same = |t: &Transaction| t.final_lsn == self.transaction.final_lsn;
        if let Some(batch_index) = self.batch_index {
            if batch.transactions.get(batch_index as usize).is_some_and(same) {
                return batch_index;
            }
            self.in_one_batch = false;
        }
        // A batch has no more transactions than changes, which are also indexed by u32.
        let batch_index = u32::try_from(batch.transactions.len()).unwrap_or(u32::MAX);
        batch.transactions.push(self.transaction.clone());
        self.batch_index = Some(batch_index);
        batch_index
    }
}

impl Decoder {
    /// Creates a decoder for a new stream.
    #[must_use]
    pub fn new(mut options: Options) -> Self {
        Self {
            relations: Relations::new(&mut options),
            batch_bytes: options.batch_bytes,
            chunks: DescribedChunks::default(),
            described: None,
            warnings: Vec::new(),
            pending: None,
            topic_request: None,
            open: None,
            split_ended: false,
            resume: options.resume,
            lsn: options.start,
            taken: Lsn::ZERO,
            previous_commit: options.previous_commit,
            message_relation: None,
            last_commit_time_us: 0,
            server_wal_end: Lsn::ZERO,
            tracker: TableTracker::new(std::mem::take(&mut options.table_positions)),
            snapshot_table: None,
            cleared_tables: Vec::new(),
            replacement: None,
            examined_replacements: BTreeSet::new(),
            options,
        }
    }

    /// Decodes complete frames from the start of `bytes` and appends their changes to `batch`.
    ///
    /// # Errors
    /// Fails if the stream is malformed or does not continue from the durable position, or if a
    /// table cannot be replicated as configured. The decoder must not be used after an error.
    pub fn feed(
        &mut self,
        bytes: &[u8],
        batch: &mut ChangeBatch,
    ) -> Result<FeedOutcome, DecodeError> {
        self.tracker.merger.note_position(self.current_lsn());

        let mut consumed = 0;
        let need = loop {
            if let Some(request) = &self.topic_request {
                batch.clear();
                return Ok(FeedOutcome { consumed, need: DecoderNeed::Topic(request.clone()) });
            }
            let rest = bytes.get(consumed..).unwrap_or_default();
            if let Some(need) = self.need_before(rest, batch)? {
                break need;
            }

            match frames::next(rest) {
                Next::Frame(frame, length) => {
                    if let Frame::XLogData { start, payload: payload @ [b'T', ..], .. } = frame {
                        let truncated = self.tables_to_clear(start, payload);
                        if !truncated.is_empty() {
                            break DecoderNeed::TruncatedRows(truncated);
                        }
                    }
                    self.frame(frame, batch)?;
                    consumed += length;
                }
                Next::Partial if self.holds(batch) => break DecoderNeed::RestOfTransaction,
                Next::Partial => break DecoderNeed::Input,
                Next::Malformed(reason) => {
                    return Err(DecodeError::malformed(self.current_lsn(), reason));
                }
            }
        };

        self.write_end(batch);
        Ok(FeedOutcome { consumed, need })
    }

    /// Returns what the decoder needs before it can decode the first frame of `rest`, if anything.
    #[inline]
    fn need_before(
        &mut self,
        rest: &[u8],
        batch: &mut ChangeBatch,
    ) -> Result<Option<DecoderNeed>, DecodeError> {
        let lookup = self.retry_pending()?;
        if self.open.is_none() && self.resume.is_none() {
            self.tracker.apply_due_observation(self.lsn);
        }
        if let Some(lookup) = lookup {
            return Ok(Some(DecoderNeed::Table(lookup)));
        }

        let is_full =
            !self.holds(batch) && (std::mem::take(&mut self.split_ended) || self.is_full(batch));
        if let Some(chunk) = self.due_chunk() {
            if batch.is_empty()
                && self.follows_replacement(chunk)
                && let Some(need) = self.remove_predecessor(batch)?
            {
                return Ok(Some(need));
            }
            return Ok(Some(match self.tracker.chunk_order_request() {
                Some(request) => DecoderNeed::KeyOrder(request),
                None if batch.is_empty() => DecoderNeed::SnapshotRows,
                None => DecoderNeed::NextBatch,
            }));
        }
        if is_full {
            return Ok(Some(DecoderNeed::NextBatch));
        }
        if self.tracker.needs_key_order() {
            return Ok(self.order_request(rest).map(DecoderNeed::KeyOrder));
        }
        Ok(None)
    }

    /// Supplies the catalog metadata requested by [`DecoderNeed::Table`], or `None` if the table
    /// was dropped. Metadata may also be supplied in advance. The table's next Relation message
    /// consumes it.
    pub fn provide(&mut self, oid: TableOid, facts: Option<TableFacts>) {
        if let Some(pending) = &mut self.pending {
            pending.looked_up |= pending.need.oid == oid;
        }
        self.relations.provide(oid, facts);
    }

    /// Supplies the types of [`TableLookup::types`] that PostgreSQL's catalog still has, by
    /// declared OID.
    pub fn provide_types(&mut self, types: HashMap<u32, TypeFacts>) {
        self.relations.types.remember(types);
    }

    /// Scans the unconsumed input `bytes` and returns the OIDs of up to 500 tables whose metadata
    /// will be needed, so that the caller can fetch them in one lookup.
    #[must_use]
    pub fn tables_ahead(&self, mut bytes: &[u8]) -> Vec<TableOid> {
        let mut ahead = Vec::new();
        while let Next::Frame(frame, length) = frames::next(bytes) {
            bytes = bytes.get(length..).unwrap_or_default();
            let Frame::XLogData { payload: payload @ [b'R', ..], .. } = frame else { continue };
            let converted =
                self.options.charset.as_ref().and_then(|charset| charset.convert_names(payload));
            let payload = converted.as_deref().unwrap_or(payload);
            let Ok(Message::Relation(relation)) = pgoutput::parse(payload) else { break };
            let included = self.relations.needs_lookup(&relation, &self.options.tables);
            if included && !ahead.contains(&relation.oid) {
                ahead.push(relation.oid);
            }
            if ahead.len() == MAX_TABLES_AHEAD {
                break;
            }
        }
        ahead
    }

    /// The encoding of the stream's text; `None` for UTF-8.
    #[must_use]
    pub fn charset(&self) -> Option<&Charset> {
        self.options.charset.as_ref()
    }

    /// The current stream position, for error messages.
    fn current_lsn(&self) -> Lsn {
        self.open.as_ref().map_or(self.lsn, |open| open.transaction.final_lsn)
    }

    #[inline]
    fn holds(&self, batch: &ChangeBatch) -> bool {
        let holdable = |open: &OpenTransaction| {
            open.in_one_batch && open.batch_index.is_some() && open.holdable()
        };
        self.options.hold && !batch.is_empty() && self.open.as_ref().is_some_and(holdable)
    }

    /// Makes batches smaller than the options allow, or restores their size.
    pub fn limit_batches(&mut self, bytes: Option<u64>) {
        let bytes = bytes.and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX);
        self.batch_bytes = self.options.batch_bytes.min(bytes);
    }

    #[inline]
    fn is_full(&self, batch: &ChangeBatch) -> bool {
        batch.changes.len() >= self.options.batch_changes || batch.bytes.len() >= self.batch_bytes
    }

    fn write_end(&mut self, batch: &mut ChangeBatch) {
        batch.tables = self.tracker.take_changed().or_else(|| batch.tables.take());
        batch.warned_tables.append(&mut self.tracker.take_warned_tables());
        let end = &mut batch.end;
        end.lsn = self.lsn;
        end.taken = self.taken;
        end.inside = self.inside();
        end.last_commit_time_us = self.last_commit_time_us;
        end.server_wal_end = self.server_wal_end;
    }

    /// Returns the position within the current transaction. A transaction with only filtered rows
    /// has none, and is treated like idle WAL.
    fn inside(&self) -> Option<InTransaction> {
        let Some(open) = &self.open else { return self.resume };
        // The deletes of a truncate precede the truncate message, which may be the transaction's
        // first message. The batch can therefore have changes while `sequence` is still 0.
        let taken = (open.batch_index.is_some() && open.sequence > 0).then_some(open.sequence);
        let sequence = taken.max(self.resume.map(|resume| resume.sequence))?;
        let Transaction { final_lsn, xid, .. } = open.transaction;
        Some(InTransaction { final_lsn, xid, sequence })
    }

    #[inline]
    fn frame(&mut self, frame: Frame<'_>, batch: &mut ChangeBatch) -> Result<(), DecodeError> {
        match frame {
            Frame::XLogData { start, wal_end, payload } => {
                if let Some(open) = &mut self.open {
                    open.lsn = start;
                }
                self.server_wal_end = self.server_wal_end.max(wal_end);
                let converted = self
                    .options
                    .charset
                    .as_ref()
                    .and_then(|charset| charset.convert_names(payload));
                let payload = converted.as_deref().unwrap_or(payload);
                let message = pgoutput::parse(payload)
                    .map_err(|reason| DecodeError::malformed(self.current_lsn(), reason))?;
                self.message(message, (start, payload), batch)
            }
            Frame::Keepalive { wal_end, reply_requested } => {
                self.server_wal_end = self.server_wal_end.max(wal_end);
                batch.end.reply_requested |= reply_requested;
                self.keepalive(wal_end)
            }
        }
    }

    /// Advances to a keepalive's position if no transaction is open, because all earlier WAL has
    /// then been received.
    fn keepalive(&mut self, wal_end: Lsn) -> Result<(), DecodeError> {
        match self.resume {
            _ if self.open.is_some() => {}
            Some(resume) if wal_end > resume.final_lsn => {
                return Err(DecodeError::history(
                    resume.final_lsn,
                    "the server did not resend the partially delivered transaction",
                ));
            }
            Some(_) => {}
            None => self.lsn = self.lsn.max(wal_end),
        }
        Ok(())
    }

    #[inline]
    fn message(
        &mut self,
        message: Message<'_>,
        (start, payload): (Lsn, &[u8]),
        batch: &mut ChangeBatch,
    ) -> Result<(), DecodeError> {
        let length = payload.len() as u64;
        match message {
            Message::Insert { relation, rows } => {
                self.row(Operation::Insert, relation, rows, length, batch)
            }
            Message::Update { relation, rows } => {
                self.row(Operation::Update, relation, rows, length, batch)
            }
            Message::Delete { relation, rows } => {
                self.row(Operation::Delete, relation, rows, length, batch)
            }
            Message::Begin { final_lsn, commit_time_us, xid } => {
                let transaction = Transaction::new(
                    TransactionKind::Committed,
                    final_lsn,
                    commit_time_us,
                    self.previous_commit,
                );
                self.begin(Transaction { xid, begin_lsn: start, ..transaction })
            }
            Message::Commit { commit_lsn, end_lsn, .. } => self.commit(commit_lsn, end_lsn, batch),
            Message::Relation(relation) => {
                self.described = Some((relation.oid, relation.table_name()));
                self.relation(&relation, payload, false)
            }
            Message::Truncate(truncate) => self.truncate(truncate, length, batch),
            Message::Type { oid, schema, name } => {
                let schema = if schema.is_empty() { "pg_catalog" } else { schema }.to_owned();
                self.relations.types.announce(StreamType { oid, schema, name: name.to_owned() });
                Ok(())
            }
            Message::Origin { lsn, name } => {
                if let Some(OpenTransaction { transaction, .. }) = &mut self.open {
                    // A Begin message that precedes an Origin message has no LSN, so use the LSN of
                    // the Origin message.
                    transaction.begin_lsn = transaction.begin_lsn.max(start);
                    transaction.origin = Some(Arc::new(Origin { name: name.to_owned(), lsn }));
                }
                Ok(())
            }
            Message::Logical(message) => self.logical_message(message, length, batch),
        }
    }

    fn begin(&mut self, transaction: Transaction) -> Result<(), DecodeError> {
        let Transaction { final_lsn, xid, .. } = transaction;
        if self.open.is_some() {
            return Err(DecodeError::malformed(
                self.current_lsn(),
                "Begin message inside an open transaction",
            ));
        }
        if final_lsn < self.lsn {
            return Err(DecodeError::history(
                final_lsn,
                "the server resent a transaction that was already delivered",
            ));
        }

        if let Some(resume) = self.resume
            && (resume.final_lsn, resume.xid) != (final_lsn, xid)
        {
            return Err(DecodeError::history(
                resume.final_lsn,
                format!(
                    "expected the partially delivered transaction, but received another \
                     transaction at {final_lsn}"
                ),
            ));
        }

        self.last_commit_time_us = transaction.commit_time_us;
        let durable = self.tracker.tables().truncate_deletes;
        let truncate_deletes = if durable.final_lsn == final_lsn { durable.count } else { 0 };
        self.open = Some(OpenTransaction { truncate_deletes, ..OpenTransaction::new(transaction) });
        Ok(())
    }

    fn commit(
        &mut self,
        commit_lsn: Lsn,
        end_lsn: Lsn,
        batch: &mut ChangeBatch,
    ) -> Result<(), DecodeError> {
        let at = self.current_lsn();
        let Some(mut open) = self.open.take() else {
            return Err(DecodeError::malformed(at, "Commit message without an open transaction"));
        };
        let Transaction { final_lsn, .. } = open.transaction;
        if commit_lsn != final_lsn || end_lsn <= final_lsn {
            return Err(DecodeError::malformed(
                at,
                "Commit message does not match the LSN of its transaction",
            ));
        }

        let resume = self.resume.take();
        if resume.is_some_and(|resume| resume.sequence > open.sequence) {
            return Err(DecodeError::history(
                at,
                "the resent transaction has fewer changes than were already delivered",
            ));
        }

        if self.options.hold && open.batch_index.is_some() {
            let in_batch = open
                .batch_index
                .and_then(|batch_index| batch.transactions.get_mut(batch_index as usize));
            match in_batch
                .filter(|transaction| transaction.final_lsn == final_lsn && open.in_one_batch)
            {
                Some(transaction) if open.holdable() => {
                    transaction.size = open.sequence + open.truncate_deletes
                }
                Some(_) => {}
                None => self.split_ended = true,
            }
        }

        self.lsn = end_lsn;
        if open.batch_index.is_some() || resume.is_some() {
            self.taken = end_lsn;
        }
        if self.options.counts_changes && open.batch_index.is_some() {
            let index = open.index_in(batch) as usize;
            batch.transactions[index].end_lsn = Some(end_lsn);
        }

        let heartbeat = open.heartbeats > 0 && open.heartbeats == open.sequence;
        batch.end.transactions += u64::from(!heartbeat);
        if !heartbeat {
            self.previous_commit = Some(end_lsn);
        }
        Ok(())
    }

    fn relation(
        &mut self,
        message: &RelationMessage<'_>,
        payload: &[u8],
        looked_up: bool,
    ) -> Result<(), DecodeError> {
        let at = self.current_lsn();
        let hypertable = self.chunks.describe(message, &self.options.hypertables);
        let message = hypertable.as_ref().unwrap_or(message);
        let actual = message.table_name();
        let renamed = self.options.names.get(&message.oid).map(|name| RelationMessage {
            schema: &name.schema,
            name: &name.table,
            ..message.clone()
        });
        let message = renamed.as_ref().unwrap_or(message);

        let source_name = if at < self.options.catalog_lsn {
            SourceName::BeforeStartup(&actual)
        } else {
            SourceName::SinceStartup(&actual)
        };
        let refusal = self.restriction_of(message, source_name);
        if self.must_store_name(message, &actual, refusal.is_some()) {
            restrictions::add_name(&mut self.tracker, message.oid, &actual, actual.clone());
        }
        if let Some(reason) = refusal {
            let warning = self.needs_its_changes(message.oid).then_some(reason);
            self.relations.restrict(message, warning);
            return Ok(());
        }

        let xid = self.open.as_ref().map_or(Xid::INVALID, |open| open.transaction.xid);
        let catalog = self.tracker.catalog();
        if !self.relations.describe(message, &self.options, catalog, (at, xid), looked_up)? {
            let need = TableLookup {
                oid: message.oid,
                schema: message.schema.to_owned(),
                name: message.name.to_owned(),
                xid,
                types: self.relations.unresolved_types(message).cloned().collect(),
            };
            self.pending =
                Some(PendingRelation { payload: payload.to_vec(), need, looked_up: false });
        }
        Ok(())
    }

    /// Processes the pending Relation message, or returns the lookup that it still needs.
    #[inline]
    fn retry_pending(&mut self) -> Result<Option<TableLookup>, DecodeError> {
        let Some(pending) = self.pending.take() else { return Ok(None) };
        if let Ok(Message::Relation(message)) = pgoutput::parse(&pending.payload) {
            self.relation(&message, &pending.payload, pending.looked_up)?;
        }
        Ok(self.pending.as_ref().map(|pending| pending.need.clone()))
    }
}

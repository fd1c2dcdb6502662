//! Decodes the replication stream into batches, tracking the connection's relations, the open
//! transaction and its sequence numbers.
//!
//! A change is *durable* once its records are committed in the target. After a restart within a
//! transaction, the server sends the whole transaction again, and `resume` says how much of it is
//! durable.

mod catalog;
mod changelog;
mod changes;
mod describe;
mod messages;
mod needs;
mod replacement;
mod restrictions;
mod review;
mod snapshot;
mod table_set;
mod transaction;
mod truncate;
mod verify;

use std::collections::BTreeSet;
use std::sync::Arc;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::positions::position::InTransaction;
use tidewire_shared::{Lsn, TableOid};

use self::describe::PendingRelation;
pub use self::needs::{DecoderNeed, FeedOutcome, TableLookup, UnresolvedTable};
use self::transaction::IncomingTransaction;
pub use self::truncate::{TruncateOutcome, TruncatedTable};
use super::frames::{self, FrameParse, ReplicationFrame};
use super::hypertables::DescribedChunks;
use super::relations::Relations;
use super::{Charset, DecodeError, DecoderOptions, StreamType};
use crate::stream::batch::ChangeBatch;
use crate::stream::table_set::{TableSet, TableSetQueue};
use crate::stream::tracker::TableTracker;
use crate::tables::relation::Relation;
use crate::values::change::{ChangeOperation, ReplicationOrigin, Transaction, TransactionKind};
use crate::values::pgoutput::{self, PgoutputMessage};

/// Decodes the stream of one replication connection. Each connection needs a new decoder.
#[derive(Debug)]
pub struct ChangeDecoder {
    options: DecoderOptions,
    /// The sizes at which a batch is full. They never exceed those of `options`.
    batch_changes: usize,
    batch_bytes: usize,
    relations: Relations,
    chunks: DescribedChunks,
    /// A Relation message that is waiting for catalog metadata.
    pending: Option<PendingRelation>,
    /// The table sets that wait for the stream.
    queued_sets: TableSetQueue,
    /// The set that has taken effect since the end of a batch was last written.
    new_set: Option<Arc<TableSet>>,
    /// The relation of the last Relation message, until a change follows it.
    described: Option<(TableOid, TableName)>,
    warnings: Vec<String>,
    open: Option<IncomingTransaction>,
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
    replacement: Option<Box<replacement::TableReplacement>>,
    /// The tables for which [`Self::remove_predecessor`] has been called.
    examined_replacements: BTreeSet<TableOid>,
}

impl ChangeDecoder {
    /// Creates a decoder for a new stream.
    #[must_use]
    pub fn new(mut options: DecoderOptions) -> Self {
        Self {
            relations: Relations::new(&options),
            batch_changes: options.batch_changes,
            batch_bytes: options.batch_bytes,
            chunks: DescribedChunks::default(),
            described: None,
            warnings: Vec::new(),
            pending: None,
            queued_sets: TableSetQueue::default(),
            new_set: None,
            open: None,
            split_ended: false,
            resume: options.resume,
            lsn: options.start,
            taken: Lsn::ZERO,
            previous_commit: options.previous_commit,
            message_relation: None,
            last_commit_time_us: 0,
            server_wal_end: Lsn::ZERO,
            tracker: TableTracker::new(
                Arc::clone(&options.set),
                std::mem::take(&mut options.table_positions),
            ),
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
            let rest = bytes.get(consumed..).unwrap_or_default();
            if let Some(need) = self.need_before(rest, batch)? {
                break need;
            }

            match frames::next(rest) {
                FrameParse::Frame(frame, length) => {
                    if self.relations.has_unprepared()
                        && let Some(need) = self.prepare_tables_of(frame)?
                    {
                        break need;
                    }
                    if let ReplicationFrame::XLogData {
                        start, payload: payload @ [b'T', ..], ..
                    } = frame
                    {
                        let truncated = self.tables_to_clear(start, payload);
                        if !truncated.is_empty() {
                            break DecoderNeed::TruncatedRows(truncated);
                        }
                    }
                    self.decode_frame(frame, batch)?;
                    consumed += length;
                }
                FrameParse::Partial if self.must_hold_batch(batch) => {
                    break DecoderNeed::RestOfTransaction;
                }
                FrameParse::Partial => break DecoderNeed::Input,
                FrameParse::Malformed(reason) => {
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
        if !self.queued_sets.is_empty() && lookup.is_none() {
            self.apply_due_sets();
        }
        if self.open.is_none() && self.resume.is_none() {
            self.tracker.apply_due_observation(self.lsn);
        }
        if let Some(lookup) = lookup {
            return Ok(Some(DecoderNeed::Table(lookup)));
        }

        let mut is_full = false;
        if !self.must_hold_batch(batch) {
            // A transaction that spans batches must be the last one in its final batch.
            is_full = self.split_ended || self.is_full(batch);
            self.split_ended = false;
        }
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

    /// The encoding of the stream's text; `None` for UTF-8.
    #[must_use]
    pub fn charset(&self) -> Option<&Charset> {
        self.options.charset.as_ref()
    }

    /// The current stream position, for error messages.
    fn current_lsn(&self) -> Lsn {
        self.open.as_ref().map_or(self.lsn, |open| open.transaction.final_lsn)
    }

    /// Whether `batch` must stay open until the current transaction commits, because
    /// `DecoderOptions::hold` keeps a small transaction in one batch.
    #[inline]
    fn must_hold_batch(&self, batch: &ChangeBatch) -> bool {
        let Some(open) = &self.open else { return false };
        self.options.hold
            && !batch.is_empty()
            && open.in_one_batch
            && open.batch_index.is_some()
            && open.holdable()
    }

    /// Makes batches smaller than the options allow, or restores their size.
    pub fn limit_batches(&mut self, changes: Option<u64>, bytes: Option<u64>) {
        let [changes, bytes] = [changes, bytes]
            .map(|limit| limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX));
        self.batch_changes = self.options.batch_changes.min(changes);
        self.batch_bytes = self.options.batch_bytes.min(bytes);
    }

    #[inline]
    fn is_full(&self, batch: &ChangeBatch) -> bool {
        batch.changes.len() >= self.batch_changes || batch.bytes.len() >= self.batch_bytes
    }

    /// Writes the decoder's position, and any changed state of the tables, to `batch`.
    fn write_end(&mut self, batch: &mut ChangeBatch) {
        batch.tables = self.tracker.take_changed().or_else(|| batch.tables.take());
        batch.set = self.new_set.take().or_else(|| batch.set.take());
        batch.warned_tables.append(&mut self.tracker.take_warned_tables());
        let end = &mut batch.end;
        end.lsn = self.lsn;
        end.taken = self.taken;
        end.inside = self.position_in_transaction();
        end.last_commit_time_us = self.last_commit_time_us;
        end.server_wal_end = self.server_wal_end;
    }

    /// Returns the position within the current transaction. A transaction with only filtered rows
    /// has none, and is treated like idle WAL.
    fn position_in_transaction(&self) -> Option<InTransaction> {
        let Some(open) = &self.open else { return self.resume };
        // The deletes of a truncate precede the truncate message, which may be the transaction's
        // first message. The batch can therefore have changes while `sequence` is still 0.
        let decoded = (open.batch_index.is_some() && open.sequence > 0).then_some(open.sequence);
        let sequence = decoded.max(self.resume.map(|resume| resume.sequence))?;
        let Transaction { final_lsn, xid, .. } = open.transaction;
        Some(InTransaction { final_lsn, xid, sequence })
    }

    #[inline]
    fn decode_frame(
        &mut self,
        frame: ReplicationFrame<'_>,
        batch: &mut ChangeBatch,
    ) -> Result<(), DecodeError> {
        match frame {
            ReplicationFrame::XLogData { start, wal_end, payload } => {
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
                self.decode_message(message, start, payload, batch)
            }
            ReplicationFrame::Keepalive { wal_end, reply_requested } => {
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
    fn decode_message(
        &mut self,
        message: PgoutputMessage<'_>,
        start: Lsn,
        payload: &[u8],
        batch: &mut ChangeBatch,
    ) -> Result<(), DecodeError> {
        let length = payload.len() as u64;
        match message {
            PgoutputMessage::Insert { relation, rows } => {
                self.decode_row(ChangeOperation::Insert, relation, rows, length, batch)
            }
            PgoutputMessage::Update { relation, rows } => {
                self.decode_row(ChangeOperation::Update, relation, rows, length, batch)
            }
            PgoutputMessage::Delete { relation, rows } => {
                self.decode_row(ChangeOperation::Delete, relation, rows, length, batch)
            }
            PgoutputMessage::Begin { final_lsn, commit_time_us, xid } => {
                let transaction = Transaction::new(
                    TransactionKind::Committed,
                    final_lsn,
                    commit_time_us,
                    self.previous_commit,
                );
                self.begin(Transaction { xid, begin_lsn: start, ..transaction })
            }
            PgoutputMessage::Commit { commit_lsn, end_lsn, .. } => {
                self.commit(commit_lsn, end_lsn, batch)
            }
            PgoutputMessage::Relation(relation) => {
                self.described = Some((relation.oid, relation.table_name()));
                self.describe_relation(&relation, payload, false)
            }
            PgoutputMessage::Truncate(truncate) => self.truncate(truncate, length, batch),
            PgoutputMessage::Type { oid, schema, name } => {
                let schema = if schema.is_empty() { "pg_catalog" } else { schema }.to_owned();
                self.relations.types.announce(StreamType { oid, schema, name: name.to_owned() });
                Ok(())
            }
            PgoutputMessage::Origin { lsn, name } => {
                if let Some(IncomingTransaction { transaction, .. }) = &mut self.open {
                    // A Begin message that precedes an Origin message has no LSN, so use the LSN of
                    // the Origin message.
                    transaction.begin_lsn = transaction.begin_lsn.max(start);
                    transaction.origin =
                        Some(Arc::new(ReplicationOrigin { name: name.to_owned(), lsn }));
                }
                Ok(())
            }
            PgoutputMessage::Logical(message) => self.logical_message(message, length, batch),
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
        // A resent transaction continues its sequence numbers after its durable truncate deletes.
        let stored = self.tracker.tables().truncate_deletes;
        let truncate_deletes = if stored.final_lsn == final_lsn { stored.count } else { 0 };
        self.open =
            Some(IncomingTransaction { truncate_deletes, ..IncomingTransaction::new(transaction) });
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

        // `batch_index` is set once the transaction has a replicated change. Its size is recorded
        // only if it was held in this batch. If it began in an earlier batch, it ends this one.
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

        let has_only_heartbeats = open.heartbeats > 0 && open.heartbeats == open.sequence;
        if !has_only_heartbeats {
            batch.end.transactions += 1;
            self.previous_commit = Some(end_lsn);
        }
        Ok(())
    }
}

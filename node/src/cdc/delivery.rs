//! Delivery for PostgreSQL tasks. Sends encoded changes to Kafka and confirms durable LSNs to the
//! source.
//!
//! A position is durable once it is committed in the target, and persisted once the shard's next
//! owner would resume from it. The two differ only with at_least_once, whose positions the
//! coordinators store.

mod sent;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_cdc::catalog::SchemaChange;
use tidewire_cdc::encode::{EncodeError, EncodedBatch, EncodedRecord};
use tidewire_cdc::replication::progress::{CdcProgress, StreamPosition};
use tidewire_cdc::snapshot::awaits_reconnect;
use tidewire_cdc::stream::table_set::{TableSet, TargetTopic};
use tidewire_cdc::tables::objects::topic_patterns;
use tidewire_delivery::pacing::{MAX_COMMIT_INTERVAL, SourceLag};
use tidewire_kafka::{ProducerHeaders, ProducerRecord};
use tidewire_postgres::Feedback;
use tidewire_shared::status::report::{Counters, PositionHint};
use tidewire_shared::{Fault, FaultKind, Lsn, PgPosition, TableActivity, TableOid, WallTime};
use tokio::sync::{Notify, watch};

use self::sent::SentRecords;
use super::dead_letters::DeadLetterReporter;
use super::monitor::WalEnd;
use super::snapshot::TableStatus;
use super::state::ShardContext;
use crate::clock::wall_now;
use crate::runtime::delivery::{BatchOutcome, RouteWriter, TransactionWriter};
use crate::runtime::exit::RestartReason;
use crate::runtime::pool::BatchPool;
use crate::runtime::status::CommitStats;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::monitor::WatchedPins;
use crate::target::positions::SealedPosition;
use crate::target::sink::{OutgoingRecord, Sink};
use crate::target::startup::SinkTopic;

/// How long a reading of the source's WAL end stays valid. It is polled every second.
const WAL_END_MAX_AGE: Duration = Duration::from_millis(2_500);

/// The low bits of a record's tag are the index of its topic, and the others its partition.
const TOPIC_BITS: u32 = u16::BITS;

/// Writes encoded PostgreSQL changes to the sink.
pub(crate) struct PostgresWriter {
    progress: CdcProgress,
    /// The source incarnation for identity headers, or `None` for the first incarnation.
    incarnation: Option<String>,
    feedback: Feedback,
    /// Publishes the latest received LSN to the source heartbeat task.
    stream_lsn: watch::Sender<Lsn>,
    /// The end of the source's WAL at the monitor's last poll.
    source_end: watch::Receiver<WalEnd>,
    context: ShardContext,
    tables: TableStatus,
    pool: BatchPool<Box<EncodedBatch>>,
    dead_letters: DeadLetterReporter,
    /// Statistics of the uncommitted records.
    pending: Pending,
    sent: SentRecords,
    /// Whether source transactions are delivered atomically.
    atomic: bool,
    /// The commit LSN of a source transaction that has already been delivered in part.
    split_lsn: Option<Lsn>,
    /// The latest LSN received, whether or not it produced records.
    received: Lsn,
    /// The latest commit time that was reported for a transaction without output.
    complete_until_us: i64,
    server_end: Lsn,
    /// The serial and the LSN of each committed position that may not be persisted yet, oldest
    /// first. The lease bounds the queue: while it is valid, the coordinators receive a position
    /// every few seconds.
    unpersisted: VecDeque<(u64, Lsn)>,
    persisted: Lsn,
    schema_topic: Option<usize>,
    topics: Arc<[TargetTopic]>,
    watched_pins: WatchedPins,
    awaited_commit: Arc<Notify>,
}

#[derive(Default)]
struct Pending {
    counters: Counters,
    activity: BTreeMap<TableOid, TableActivity>,
    last_commit_time_us: i64,
    /// The error of the first uncommitted dead letter.
    first_error: Option<Box<EncodeError>>,
    /// Whether any of the records are snapshot rows.
    has_snapshot_rows: bool,
    /// Whether any of the records are changes from the stream.
    has_changes: bool,
    /// Whether the decode stage waits for the commit of the records.
    is_awaited: bool,
    /// The last table set that has taken effect among the records.
    set: Option<Arc<TableSet>>,
}

/// The inputs of [`PostgresWriter::new`].
pub(crate) struct PostgresWriterParts {
    pub(crate) progress: CdcProgress,
    pub(crate) feedback: Feedback,
    pub(crate) stream_lsn: watch::Sender<Lsn>,
    pub(crate) source_end: watch::Receiver<WalEnd>,
    pub(crate) context: ShardContext,
    pub(crate) tables: TableStatus,
    pub(crate) pool: BatchPool<Box<EncodedBatch>>,
    pub(crate) dead_letters: DeadLetterReporter,
    pub(crate) atomic: bool,
    /// The LSN that has already been confirmed to the source as persisted.
    pub(crate) persisted: Lsn,
    /// The index of the topic for schema changes.
    pub(crate) schema_topic: Option<usize>,
    /// The sink's topics.
    pub(crate) topics: Arc<[TargetTopic]>,
    /// Receives the pins of further topics.
    pub(crate) watched_pins: WatchedPins,
    /// Notified when a batch that the decode stage waits for has become durable.
    pub(crate) awaited_commit: Arc<Notify>,
}

impl PostgresWriter {
    pub(crate) fn new(parts: PostgresWriterParts) -> Self {
        let start = parts.progress.durable().position();
        Self {
            received: start.lsn,
            complete_until_us: 0,
            atomic: parts.atomic,
            split_lsn: start.inside.map(|inside| inside.final_lsn),
            incarnation: (start.incarnation > 0).then(|| start.incarnation.to_string()),
            progress: parts.progress,
            feedback: parts.feedback,
            stream_lsn: parts.stream_lsn,
            source_end: parts.source_end,
            context: parts.context,
            tables: parts.tables,
            pool: parts.pool,
            dead_letters: parts.dead_letters,
            pending: Pending::default(),
            sent: SentRecords::default(),
            server_end: Lsn::ZERO,
            unpersisted: VecDeque::new(),
            persisted: parts.persisted,
            schema_topic: parts.schema_topic,
            topics: parts.topics,
            watched_pins: parts.watched_pins,
            awaited_commit: parts.awaited_commit,
        }
    }

    /// Sends an encoded record to the sink. `headers` is a buffer that the caller reuses.
    fn send<'b>(
        &'b self,
        batch: &'b EncodedBatch,
        record: &EncodedRecord,
        headers: &mut Vec<(&'b str, Option<&'b [u8]>)>,
        writer: &mut TransactionWriter,
    ) -> Result<(), Fault> {
        let topic = usize::from(record.topic);
        let value = batch.buf.get(record.value.clone()).ok_or_else(invalid_index)?;
        let key = record.key.clone().and_then(|range| batch.buf.get(range));
        let partition = u32::try_from(record.partition).map_err(|_| invalid_index())?;
        headers.clear();
        headers.extend(batch.headers(record));
        let texts =
            (batch.identity_headers || record.dead_letter).then(|| record.identity.headers());
        let with_identity: Option<Vec<_>> = texts.as_ref().map(|texts| {
            let identity = texts.iter().map(|(name, text)| (*name, Some(text.as_bytes())));
            let incarnation =
                self.incarnation.as_ref().map(|text| ("tw.inc", Some(text.as_bytes())));
            identity.chain(incarnation).chain(headers.iter().copied()).collect()
        });
        let headers = ProducerHeaders::Pairs(with_identity.as_ref().unwrap_or(headers));
        let value = (!record.tombstone).then_some(value);
        let tag = Some((partition as usize) << TOPIC_BITS | topic);
        let record =
            ProducerRecord { partition, key, value, headers, tag, ..ProducerRecord::default() };
        writer.send(&OutgoingRecord { topic, record })
    }

    /// Registers the topics that are new or have grown, so that their pins commit with their next
    /// records.
    fn set_topics(&mut self, topics: &Arc<[TargetTopic]>, sink: &mut Sink) -> Result<(), Fault> {
        let mut grown = Vec::new();
        for (index, TargetTopic { pin, adopted, .. }) in topics.iter().enumerate() {
            match self.topics.get(index) {
                Some(known) if known.pin == *pin => continue,
                Some(_) => grown.push((pin.name.as_str(), pin.partitions)),
                None => sink.add_topic(&SinkTopic { name: pin.name.clone(), compression: None }),
            }
            sink.note_pin(&pin.name, adopted.clone());
            self.context.telemetry.target_logs.lock().add(pin);
            self.progress.set_pin(pin.clone());
            self.watched_pins.set(pin.clone());
        }
        self.topics = Arc::clone(topics);
        sink.expect_partitions(&grown)
    }

    /// Notes a table set, whose marks become part of the next position.
    fn set_tables(&mut self, set: &Arc<TableSet>, sink: &mut Sink) {
        self.progress.set_publications(Arc::clone(&set.marks));
        sink.set_topic_patterns(topic_patterns(set.rules.rules(), set.rules.database()));
        self.pending.set = Some(Arc::clone(set));
    }

    /// Advances the pending position to the end of a batch. Returns whether to commit it
    /// immediately.
    fn advance_position(
        &mut self,
        batch: &EncodedBatch,
        writer: &mut TransactionWriter,
    ) -> Result<bool, Fault> {
        let end = &batch.end;
        self.progress.advance_slot_restart(self.source_end.borrow().slot_restart);
        self.progress.note_rejections(&batch.warned_tables, &batch.rejected_tables);
        let has_advanced = end.lsn > self.received || end.filtered > 0;
        self.received = self.received.max(end.lsn);
        self.server_end = self.server_end.max(end.server_wal_end);

        let inside_before = self.progress.accepted().position().inside;
        let records = u64::try_from(batch.records.len()).unwrap_or(u64::MAX);
        let has_output = records > 0 || batch.tables.is_some();
        // Output counts as progress only once it is committed.
        if has_advanced && !has_output && writer.is_committed() {
            self.context.telemetry.status.mark_progress();
        }

        // The batch ends at the same point of a source transaction, so the position stays.
        if !has_output && end.inside.is_some() && end.inside == inside_before {
            return Ok(false);
        }
        // The batch has only WAL without changes for the task, which counts as a keepalive.
        if !has_output && end.inside.is_none() && inside_before.is_none() {
            self.context.telemetry.status.update(|report| {
                report.counters.transactions += end.transactions;
                report.counters.filtered += end.filtered;
            });
            // Count only a newer commit time as progress. A batch can repeat the previous time, for
            // example after a catalog comparison.
            if end.last_commit_time_us > self.complete_until_us && !self.progress.has_unsealed() {
                self.complete_until_us = end.last_commit_time_us;
                let committed_at = WallTime::from_millis(end.last_commit_time_us / 1_000);
                self.context.telemetry.status.complete_until(committed_at);
            }
            let is_urgent = end.reply_requested || self.feedback.is_closing();
            return Ok(self.progress.keepalive(end.lsn, is_urgent, writer.elapsed()));
        }

        self.pending.has_snapshot_rows |= batch.has_snapshot_rows;
        self.pending.has_changes |= records > 0 && !batch.has_snapshot_rows;
        // Attribute the records to the first position that advances. `end.taken` ends the last
        // transaction with replicated changes, and the WAL from there to `end.lsn` produced none.
        let mut unattributed = records;
        for lsn in [end.taken, end.lsn] {
            if lsn > self.progress.accepted().position().lsn {
                self.progress
                    .accept(StreamPosition::End(lsn), std::mem::take(&mut unattributed))?;
            }
        }
        if end.inside != inside_before
            && let Some(inside) = end.inside
        {
            self.progress
                .accept(StreamPosition::Inside(inside), std::mem::take(&mut unattributed))?;
        }

        self.progress.accept_version(batch.last_version);
        if let Some(tables) = &batch.tables {
            self.progress.accept_tables(Arc::clone(tables), unattributed);
        } else {
            self.progress.accept_records(unattributed);
        }

        if !self.progress.has_unsealed() {
            return Ok(false);
        }
        writer.ensure_open()?;
        self.pending.counters += batch.counters;
        for (table, activity) in &batch.activity {
            *self.pending.activity.entry(*table).or_default() += *activity;
        }
        let newest = self.pending.last_commit_time_us.max(end.last_commit_time_us);
        self.pending.last_commit_time_us = newest;
        Ok(false)
    }

    /// Notes the target offsets of a transaction's records, which reveal a truncated log and other
    /// producers.
    fn take_acknowledged(&self, sink: &Sink) {
        let mut logs = self.context.telemetry.target_logs.lock();
        for (tag, offsets) in sink.queue().take_acknowledged() {
            let topic = &self.topics[tag % (1 << TOPIC_BITS)].pin.name;
            if let Ok(partition) = u32::try_from(tag >> TOPIC_BITS) {
                logs.acknowledge(topic, partition, offsets);
            }
        }
        if matches!(sink, Sink::Fenced(_)) {
            logs.end_transaction();
        }
    }

    fn log_dead_letters(&mut self) {
        if let Some(line) = self.dead_letters.take_summary(Instant::now()) {
            self.context.telemetry.log.notice(line);
        }
    }

    /// Confirms the latest persisted LSN to the source, which can then release WAL.
    fn confirm(&mut self, writer: &TransactionWriter) -> Result<(), Fault> {
        if let Some((newest, _)) = self.unpersisted.back() {
            let serial = writer.sink.persisted_serial(*newest);
            while let Some((_, lsn)) =
                self.unpersisted.pop_front_if(|(pending, _)| *pending <= serial)
            {
                self.persisted = self.persisted.max(lsn);
            }
        }
        let confirmed = self.progress.confirm(self.persisted)?.lsn();
        self.feedback.report(confirmed);
        self.context.telemetry.status.update(|report| report.confirmed_lsn = confirmed);
        Ok(())
    }

    /// Reports whether everything up to the last polled WAL end is durable.
    fn report_caught_up(&self, writer: &TransactionWriter) {
        let WalEnd { lsn: source_end, read_at, .. } = *self.source_end.borrow();
        let inside = self.progress.accepted().position().inside.is_some();
        // The WAL end is unknown before the first poll and while the source is unresponsive.
        let is_fresh = wall_now().since(read_at) <= WAL_END_MAX_AGE;
        let caught_up = is_fresh && writer.is_committed() && !inside && self.received >= source_end;
        let newest = source_end.max(self.server_end);
        if caught_up {
            self.context.telemetry.status.complete_until(read_at);
        }
        self.context.telemetry.status.update(|report| {
            report.caught_up = caught_up;
            report.source_lsn = newest;
        });
    }
}

/// Returns the error for an encoded record that refers to something outside its batch or topic.
fn invalid_index() -> Fault {
    Fault::new(FaultKind::Internal, "record", "has no topic or no value")
}

impl RouteWriter for PostgresWriter {
    type Batch = Box<EncodedBatch>;
    type Position = PgPosition;

    fn write_batch(
        &mut self,
        batch: Box<EncodedBatch>,
        writer: &mut TransactionWriter,
    ) -> Result<BatchOutcome, Fault> {
        if let Some(topics) = &batch.topics {
            self.set_topics(topics, &mut writer.sink)?;
        }
        if let Some(set) = &batch.set {
            self.set_tables(set, &mut writer.sink);
        }
        for (SchemaChange { key, value }, topic) in
            batch.schema_changes.iter().zip(self.schema_topic.into_iter().cycle())
        {
            let record = ProducerRecord {
                key: Some(key.as_bytes()),
                value: Some(value.as_bytes()),
                ..ProducerRecord::default()
            };
            writer.send(&OutgoingRecord { topic, record })?;
        }
        let mut headers = Vec::new();
        for record in &batch.records {
            self.send(&batch, record, &mut headers, writer)?;
        }
        self.sent.add(&batch.records);
        if let Some(first_error) = &batch.first_rejection {
            self.pending.first_error.get_or_insert_with(|| first_error.clone());
        }
        let mut commit_now = self.advance_position(&batch, writer)?;
        if batch.end.is_awaited && writer.is_committed() {
            self.awaited_commit.notify_one();
        } else if batch.end.is_awaited {
            self.pending.is_awaited = true;
            commit_now = true;
        }
        // A table that joins or leaves is shown as soon as possible.
        if batch.set.is_some() && batch.tables.is_some() && !writer.is_committed() {
            commit_now |= !self.in_atomic_transaction();
        } else if !commit_now && writer.is_committed() && self.pending.set.is_some() {
            self.tables.committed(self.progress.durable().position(), self.pending.set.take());
        }

        let Counters { insert, update, delete, truncate, bytes, .. } = batch.counters;
        let rows = insert + update + delete + truncate;
        // Notify only if the LSN advanced. Replies to status requests must not postpone the
        // heartbeat.
        let received = self.received;
        self.stream_lsn
            .send_if_modified(|stream_lsn| std::mem::replace(stream_lsn, received) != received);
        self.report_caught_up(writer);
        self.pool.put(batch);
        Ok(BatchOutcome { bytes, rows, commit_now })
    }

    fn telemetry(&self) -> &ShardTelemetry {
        &self.context.telemetry
    }

    fn backlog(&self) -> SourceLag {
        // Use catch-up mode for a snapshot only while no streamed changes are pending, so that
        // changes do not wait for that mode's large transactions.
        if self.pending.has_snapshot_rows && !self.pending.has_changes {
            return SourceLag::CatchUp;
        }
        let source_end = self.server_end.max(self.source_end.borrow().lsn);
        SourceLag::between(self.received, source_end)
    }

    fn in_atomic_transaction(&self) -> bool {
        let inside = self.progress.accepted().position().inside;
        self.atomic && inside.is_some_and(|inside| Some(inside.final_lsn) != self.split_lsn)
    }

    fn split_transaction(&mut self) {
        let Some(inside) = self.progress.accepted().position().inside else { return };
        self.split_lsn = Some(inside.final_lsn);
        self.context.telemetry.log.notice(format!(
            "transaction {} (commit at {}) is taking longer than {} s to write; consumers will \
             receive it in parts",
            inside.xid,
            inside.final_lsn,
            MAX_COMMIT_INTERVAL.as_secs()
        ));
    }

    fn seal(&mut self) -> Result<(), Fault> {
        let mut logs = self.context.telemetry.target_logs.lock();
        self.sent.drain(|topic, partition, records| {
            logs.expect(&self.topics[topic].pin.name, partition, records);
        });
        self.progress.seal().map(drop)
    }

    fn sealed(&self) -> Option<SealedPosition<'_, PgPosition>> {
        self.progress.sealed().map(Into::into)
    }

    /// Changes no position, but waits for the offsets of the transaction's records and notes them.
    fn amend(&mut self, sink: &mut Sink) -> Result<bool, Fault> {
        sink.wait_for_delivery()?;
        self.take_acknowledged(sink);
        Ok(false)
    }

    fn abandoned(&mut self, sink: &Sink) {
        self.take_acknowledged(sink);
    }

    fn committed(
        &mut self,
        at: Option<PositionHint>,
        writer: &TransactionWriter,
    ) -> Result<(), Fault> {
        let pending = std::mem::take(&mut self.pending);
        let position = self.progress.committed(writer.elapsed())?.position();
        self.tables.committed(position, pending.set);
        if pending.is_awaited {
            self.awaited_commit.notify_one();
        }
        if awaits_reconnect(position) {
            self.context.kill.restart(RestartReason::JoinedTable);
        }
        let lsn = position.lsn;
        let last_commit_at = (pending.last_commit_time_us > 0)
            .then(|| WallTime::from_millis(pending.last_commit_time_us / 1_000));
        let durable = CommitStats {
            position: at,
            last_commit_at,
            counters: pending.counters,
            duration: writer.commit_duration(),
        };
        self.context.telemetry.status.add_table_activity(pending.activity);
        self.context.telemetry.status.record_commit(&durable, |report| report.durable_lsn = lsn);
        self.dead_letters.record(pending.counters.dead_letters, pending.first_error);
        self.log_dead_letters();
        self.unpersisted.push_back((self.progress.serial(), lsn));
        self.report_caught_up(writer);
        self.confirm(writer)
    }

    fn idle(&mut self, writer: &TransactionWriter) -> Result<bool, Fault> {
        self.log_dead_letters();
        self.confirm(writer)?;
        let commit_now = writer.is_committed()
            && self.progress.keepalive(self.received, false, writer.elapsed());
        self.report_caught_up(writer);
        Ok(commit_now)
    }
}

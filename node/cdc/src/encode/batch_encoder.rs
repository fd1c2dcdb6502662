//! Encodes a batch in one format. Adds heartbeats and transaction boundaries, and leaves out the
//! records that were already delivered.

mod pool;

use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::Arc;

use tidewire_shared::documents::spec::{
    DebeziumOptions, KeyChange, LsnMode, RecordKey, SnapshotMarker, TableName,
};
use tidewire_shared::{Lsn, TableOid};

use super::columns::JsonColumns;
use super::dead_letter::DeadLetterWriter;
use super::delivered::{DeliveredFilter, FilterProgress, WrittenRecords};
use super::format::RecordFormat;
use super::found::RecordSubject;
use super::marker::{EventCounts, MarkerRecord};
use super::partitioner::Partitioner;
use super::rejection::RowRejection;
use super::row::OutputRow;
use super::writer::{RecordWriter, TablePlan};
use super::{
    EncodeConfig, EncodeError, EncodeInterruption, EncodedBatch, EncoderOutput, SchemaRequest,
    TopicLimits,
};
use crate::stream::batch::ChangeBatch;
use crate::stream::transform::TopicRouter;
use crate::tables::relation::Relation;
use crate::tables::table_rules::TaskTables;
use crate::values::change::{ChangeOperation, SourceChange, Transaction, TransactionKind};
use crate::values::hash::JavaHash;

/// Erases the format type of a [`BatchEncoder`].
pub(super) trait EncodeBatch: Debug + Send {
    fn encode(
        &mut self,
        batch: &ChangeBatch,
        now_us: i64,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption>;
    fn provide_schema(&mut self, request: &SchemaRequest, id: u32);
    fn take_warnings(&mut self) -> Vec<String>;
    fn set_topics(&mut self, rules: &TaskTables, partitions: &[i32], limits: &[TopicLimits]);
}

#[derive(Debug)]
pub(super) struct BatchEncoder<F: RecordFormat> {
    writer: RecordWriter<F>,
    identity_headers: bool,
    marks_snapshots: bool,
    database: String,
    options: DebeziumOptions,
    transaction_topic: Option<u16>,
    /// The topic index and the interval in microseconds of heartbeat records, if the task writes
    /// any.
    heartbeats: Option<(u16, i64)>,
    delivered: DeliveredFilter,
    state: State,
    /// The latest plan of each table, by OID.
    plans: HashMap<TableOid, Arc<TablePlan<F>>>,
    /// The tables that had snapshot rows in the last batch with such rows.
    read_tables: BTreeSet<TableOid>,
    /// The plans for the current batch, indexed like its relations.
    batch_plans: Vec<Arc<TablePlan<F>>>,
    helpers: Vec<pool::EncoderHelper<F>>,
}

/// The encoder's state between batches. It is rolled back if a batch cannot be encoded.
#[derive(Clone, Debug, Default)]
struct State {
    next_ordinal: u64,
    last_version: u64,
    /// The number of whole intervals since 1970 at the last heartbeat.
    last_heartbeat: i64,
    /// The `final_lsn` of the last transaction whose start was written.
    begun: Lsn,
    seen: FilterProgress,
}

impl<F: RecordFormat> EncodeBatch for BatchEncoder<F> {
    fn encode(
        &mut self,
        batch: &ChangeBatch,
        now_us: i64,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        self.plan(batch)?;
        self.writer.format.begin_batch(now_us);
        out.next_ordinal = self.state.next_ordinal;
        out.last_version = self.state.last_version;
        out.end = batch.end;
        let before = (self.state.clone(), self.writer.counts.clone());
        if let Err(error) = self.write_records(batch, now_us, out) {
            (self.state, self.writer.counts) = before;
            return Err(error);
        }
        self.state.next_ordinal = out.next_ordinal;
        self.state.last_version = out.last_version;
        out.tables.clone_from(&batch.tables);
        out.set.clone_from(&batch.set);
        out.schema_changes.clone_from(&batch.schema_changes);
        out.warned_tables.clone_from(&batch.warned_tables);
        out.identity_headers = self.identity_headers;
        out.counters.records = out.records.len() as u64;
        out.counters.bytes = out.buf.len() as u64;
        out.counters.transactions = batch.end.transactions;
        out.counters.filtered = batch.end.filtered;
        Ok(())
    }

    fn provide_schema(&mut self, request: &SchemaRequest, id: u32) {
        self.formats().for_each(|format| format.provide_schema(request, id));
    }

    fn take_warnings(&mut self) -> Vec<String> {
        self.formats().flat_map(F::take_warnings).collect()
    }

    fn set_topics(&mut self, rules: &TaskTables, partitions: &[i32], limits: &[TopicLimits]) {
        let writer = &mut self.writer;
        writer.partitions = partitions.to_vec();
        writer.topic_limits = limits.to_vec();
        writer.router = TopicRouter::new(rules);
        if let Some(dead_letters) = &mut writer.dead_letters {
            dead_letters.partitions = partitions[usize::from(dead_letters.destination.topic)];
        }
        self.delivered.index_topics(rules.topics());
        for helper in &mut self.helpers {
            helper.encoder.set_topics(rules, partitions, limits);
        }
    }
}

impl<F: RecordFormat> BatchEncoder<F> {
    pub(super) fn new(format: F, config: EncodeConfig, partitions: Vec<i32>) -> Self {
        let options = &config.format.debezium;
        let topics = config.context.tables.topics();
        let index =
            |topic: &String| u16::try_from(topics.iter().position(|name| name == topic)?).ok();
        let transaction_topic =
            options.transactions.as_ref().and_then(|transactions| index(&transactions.topic));
        let heartbeats = options.heartbeats.as_ref().and_then(|heartbeats| {
            let topic = index(&heartbeats.topic)?;
            let interval_us = i64::try_from(heartbeats.interval.duration().as_micros()).ok()?;
            Some((topic, interval_us.max(1)))
        });

        let partitioner = Partitioner {
            policy: config.partition,
            record_key: config.format.key,
            key_splits: F::SPLITS_ON_KEY_CHANGE,
        };
        let record_bytes = usize::try_from(config.record_bytes).unwrap_or(usize::MAX);
        let dead_letters = config.dead_letters.map(|destination| {
            let partitions = partitions.get(usize::from(destination.topic)).copied().unwrap_or(1);
            let limits = config.context.topic_limits.get(usize::from(destination.topic));
            let record_bytes =
                limits.and_then(|limits| limits.record_bytes).unwrap_or(record_bytes);
            DeadLetterWriter { destination, partitions, partitioner, record_bytes }
        });

        Self {
            writer: RecordWriter {
                format,
                partitioner,
                partitions,
                router: TopicRouter::new(&config.context.tables),
                key_change: config.key_change,
                record_bytes,
                topic_limits: config.context.topic_limits,
                writes_values: config.context.output != EncoderOutput::Addresses,
                dead_letters,
                counts: transaction_topic.map(|_| EventCounts::default()),
                counts_messages: config
                    .format
                    .debezium
                    .debezium_version
                    .is_none_or(|version| version.major >= 3),
                keeps_versions: config.format.debezium.lsn == LsnMode::Rising,
                reproduces_debezium: config.format.debezium.debezium_version.is_some(),
            },
            identity_headers: config.format.identity_headers,
            marks_snapshots: match config.snapshot_marker {
                SnapshotMarker::Auto => F::MARKS_SNAPSHOTS,
                marker => marker == SnapshotMarker::Init,
            },
            database: config.database,
            transaction_topic,
            heartbeats,
            delivered: DeliveredFilter::new(
                config.context.already_delivered,
                config.context.found_records,
                topics,
            ),
            options: config.format.debezium,
            state: State {
                next_ordinal: config.next_ordinal,
                last_version: config.context.last_version,
                ..State::default()
            },
            plans: HashMap::new(),
            read_tables: BTreeSet::new(),
            batch_plans: Vec::new(),
            helpers: Vec::new(),
        }
    }

    pub(super) fn splits_key_changes(&self) -> bool {
        self.writer.key_change == KeyChange::Split && self.writer.partitioner.may_split()
    }

    /// Whether the changes of a transaction must be counted from its start: for transaction
    /// records, or to recognize what another tool has delivered.
    pub(super) fn counts_changes(&self) -> bool {
        self.transaction_topic.is_some() || self.delivered.reaches(Lsn::ZERO)
    }

    /// Looks up or builds the plan for each relation in the batch.
    fn plan(&mut self, batch: &ChangeBatch) -> Result<(), EncodeInterruption> {
        self.drop_plans_of_read_tables(batch);
        self.batch_plans.clear();
        for decoded in batch.relations() {
            let known =
                self.plans.get(&decoded.oid).filter(|plan| Arc::ptr_eq(&plan.decoded, decoded));
            if let Some(plan) = known {
                self.batch_plans.push(Arc::clone(plan));
                continue;
            }
            let rekeyed = decoded.rekeyed(&self.options).map_err(|error| EncodeError {
                remedy: Relation::REKEY_REMEDY,
                ..internal_error(Some(decoded.name.clone()), batch.end.lsn, &error.message)
            })?;
            let relation = rekeyed.map_or_else(|| Arc::clone(decoded), Arc::new);
            let plan = Arc::new(TablePlan {
                decoded: Arc::clone(decoded),
                table_hash: JavaHash::of(&format!("{}.{}", self.database, relation.name)),
                key: JsonColumns::key(&relation),
                format: self.writer.format.plan(&self.database, &relation),
                relation,
            });
            self.plans.insert(decoded.oid, Arc::clone(&plan));
            self.batch_plans.push(plan);
        }
        Ok(())
    }

    /// Drops the plans of the tables that a snapshot has left behind. Most of thousands of tables
    /// are idle, and a plan takes several kilobytes.
    fn drop_plans_of_read_tables(&mut self, batch: &ChangeBatch) {
        if !batch.transactions().iter().any(Transaction::is_snapshot) {
            return;
        }
        let runs = batch
            .changes()
            .chunk_by(|a, b| (a.transaction, a.relation) == (b.transaction, b.relation));
        let read =
            runs.filter(|run| batch.transaction(&run[0]).is_some_and(Transaction::is_snapshot));
        let tables: BTreeSet<_> =
            read.filter_map(|run| Some(batch.relation(&run[0])?.oid)).collect();
        for table in self.read_tables.difference(&tables) {
            self.plans.remove(table);
        }
        self.read_tables = tables;
    }

    /// Writes the records of the batch's changes, and a heartbeat if a new interval has begun.
    fn write_records(
        &mut self,
        batch: &ChangeBatch,
        now_us: i64,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        if self.can_divide(batch) {
            self.divide(batch, now_us, out)?;
        } else {
            self.write_transactions(batch, out)?;
        }
        if let Some((topic, interval)) = self.heartbeats
            && self.state.last_heartbeat != now_us / interval
        {
            self.state.last_heartbeat = now_us / interval;
            self.write_marker(&MarkerRecord::Heartbeat, topic, out)?;
        }
        Ok(())
    }

    fn write_transactions(
        &mut self,
        batch: &ChangeBatch,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        let mut changes = batch.changes().iter().peekable();
        for (index, transaction) in (0..).zip(batch.transactions()) {
            self.writer.format.begin_transaction(transaction);
            while let Some(change) = changes.next_if(|change| change.transaction == index) {
                if self.transaction_topic.is_some()
                    && transaction.kind == TransactionKind::Committed
                    && self.state.begun != transaction.final_lsn
                {
                    self.state.begun = transaction.final_lsn;
                    // If the first change was delivered before a restart, so was the start record.
                    if !change.is_replayed {
                        self.write_boundary(transaction, transaction.begin_lsn, None, out)?;
                    }
                }
                self.write_change(batch, transaction, change, out)?;
            }
            if let Some((end, counts)) = transaction.end_lsn.zip(self.writer.counts.as_mut()) {
                let counts = std::mem::take(counts);
                self.write_boundary(transaction, end, Some(&counts), out)?;
            }
        }
        if let Some(change) = changes.next() {
            return Err(orphaned_change(batch, change).into());
        }
        Ok(())
    }

    /// Writes the records of one change. A change that may have been delivered, before a restart or
    /// by another tool, is written too, so that it counts in its transaction. Its delivered records
    /// are then removed again.
    #[inline]
    fn write_change(
        &mut self,
        batch: &ChangeBatch,
        transaction: &Transaction,
        change: &SourceChange,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        let plan = self
            .batch_plans
            .get(change.relation as usize)
            .ok_or_else(|| orphaned_change(batch, change))?;

        let is_snapshot = transaction.is_snapshot();
        // A snapshot row has no position in a source transaction, so its ordinal is its sequence
        // number.
        let numbered = SourceChange { sequence: out.next_ordinal, ..*change };
        let change = if is_snapshot { &numbered } else { change };
        // The rows of a chunk have different keys, so they can share one version. That keeps
        // versions close to the LSN.
        let previous = if is_snapshot { self.state.last_version } else { out.last_version };
        let version = transaction.final_lsn.0.max(previous + 1);
        let row = OutputRow {
            version,
            operation: change.operation,
            old: batch.old_image(change),
            new: batch.new_image(change),
            relation: &plan.relation,
            change,
            transaction,
            ordinal: out.next_ordinal,
            marked: self.marks_snapshots
                && is_snapshot
                && change.operation == ChangeOperation::Insert,
            topic: plan.relation.topic,
            is_keyed: self.writer.partitioner.record_key == RecordKey::Json,
            order: None,
        };

        out.has_snapshot_rows |= is_snapshot;
        let commit_time_ms = if is_snapshot { 0 } else { transaction.commit_time_us / 1_000 };
        if is_snapshot || !(change.is_replayed || self.delivered.reaches(change.lsn)) {
            out.count(plan.relation.oid, change.operation, commit_time_ms);
            return match batch.addresses.get(&change.old) {
                Some(address) => self.writer.write_at(plan, &row, address, out),
                None => self.writer.write(plan, &row, out),
            };
        }

        let first = out.records.len();
        let counters = out.counters;
        self.writer.write(plan, &row, out)?;
        let lsn = change.lsn;
        let records = out.records.len() - first;
        let seen = &mut self.state.seen;
        let is_delivered =
            self.delivered.covers_change(seen, transaction, lsn, records) || change.is_replayed;

        let subject = match change.operation {
            ChangeOperation::Truncate => RecordSubject::Table,
            ChangeOperation::Insert
                if plan.relation.key.is_empty() || plan.relation.is_rekeyed() =>
            {
                RecordSubject::Row
            }
            _ => RecordSubject::Key,
        };
        let written = WrittenRecords { transaction, lsn, subject, first, is_delivered };
        self.delivered.remove(seen, written, out);

        if out.records.len() == first {
            out.counters = counters;
        } else {
            out.count(plan.relation.oid, change.operation, commit_time_ms);
        }
        Ok(())
    }

    /// Writes the record that begins a transaction or, with `counts`, ends it, unless another tool
    /// has delivered that record.
    fn write_boundary(
        &mut self,
        transaction: &Transaction,
        lsn: Lsn,
        counts: Option<&EventCounts>,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        let Some(topic) = self.transaction_topic else { return Ok(()) };
        self.write_marker(&MarkerRecord::Boundary { transaction, lsn, counts }, topic, out)?;
        // Limit the LSN to `final_lsn`, because the record that ends a transaction has the LSN
        // after the commit record.
        if !self.delivered.reaches(lsn.min(transaction.final_lsn)) {
            return Ok(());
        }
        let seen = &mut self.state.seen;
        let is_delivered = self.delivered.covers_boundary(transaction, lsn);
        let first = out.records.len() - 1;
        self.delivered.remove(
            seen,
            WrittenRecords { transaction, lsn, subject: RecordSubject::Key, first, is_delivered },
            out,
        );
        Ok(())
    }

    fn write_marker(
        &mut self,
        marker: &MarkerRecord<'_>,
        topic: u16,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        self.writer.marker(marker, topic, out).map_err(|rejection| {
            let message = "a heartbeat or transaction record cannot be written";
            let error = Box::new(internal_error(None, out.end.lsn, message));
            match rejection {
                RowRejection::Needs(need) => EncodeInterruption::Needs(need, error),
                _ => EncodeInterruption::Failed(error),
            }
        })
    }
}

/// Reports a change whose table or transaction is missing from its batch, which indicates a decoder
/// bug.
#[cold]
fn orphaned_change(batch: &ChangeBatch, change: &SourceChange) -> EncodeError {
    let table = batch.relation(change).map(|relation| relation.name.clone());
    EncodeError {
        sequence: change.sequence,
        ..internal_error(
            table,
            batch.end.lsn,
            "the change's table or transaction is missing from its batch",
        )
    }
}

/// Creates an error that concerns no particular row.
fn internal_error(table: Option<TableName>, lsn: Lsn, message: &str) -> EncodeError {
    EncodeError {
        table,
        lsn,
        sequence: 0,
        key_hash: 0,
        message: message.to_owned(),
        remedy: "report this as a bug",
    }
}

//! Selects a task's output format and encodes batches with it.
//!
//! The format is dispatched once per batch. Everything below that is compiled for each format.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;

use tidewire_shared::spec::{
    Format, FormatKind, KeyChange, PartitionPolicy, SnapshotMarker, TableName,
};
use tidewire_shared::{Fault, FaultKind};

use super::columns::Columns;
use super::dead_letter::{DeadLetterTopic, DeadLetterWriter};
use super::format::{CanalJson, DebeziumJson, DtsAvro, RecordFormat, ShareplexJson};
use super::partition::JavaHash;
use super::partitioner::Partitioner;
use super::row::Row;
use super::writer::{RecordWriter, TablePlan};
use super::{EncodeError, EncodedBatch};
use crate::cdc::batch::ChangeBatch;
use crate::cdc::change::{Change, Operation};

/// The task settings that an [`Encoder`] needs.
#[derive(Clone, Debug)]
pub struct EncodeConfig {
    /// The output format and its options.
    pub format: Format,
    /// Name of the source database.
    pub database: String,
    /// `server_version` of the source, as text.
    pub server_version: String,
    /// The partitioning policy.
    pub partition: PartitionPolicy,
    /// How to encode an update that changes the partitioning columns.
    pub key_change: KeyChange,
    /// How to mark the records of snapshot rows.
    pub snapshot_marker: SnapshotMarker,
    /// Partition counts, by topic index of [`crate::cdc::schema::TaskTables::topics`].
    pub partitions: Vec<u32>,
    /// The maximum record size in bytes, counting both key and value.
    pub record_bytes: u64,
    /// Ordinal of the next record, from the durable position.
    pub next_ordinal: u64,
    /// The topic for changes that cannot be encoded. If `None`, such a change is an error.
    pub dead_letters: Option<DeadLetterTopic>,
}

/// Turns changes into records.
#[derive(Debug)]
pub struct Encoder {
    inner: Box<dyn EncodeBatch>,
    needs_transaction_size: bool,
    splits_key_changes: bool,
}

impl Encoder {
    /// Creates an encoder for one run of a shard.
    ///
    /// # Errors
    /// Fails if a topic has no partitions or more than `i32::MAX`.
    pub fn new(config: EncodeConfig) -> Result<Self, Fault> {
        let format = &config.format;
        match format.kind {
            FormatKind::DtsAvro => Self::with(
                DtsAvro::new(format.source_timestamp_unit, &config.server_version),
                config,
            ),
            FormatKind::ShareplexJson => Self::with(ShareplexJson::default(), config),
            FormatKind::CanalJson => Self::with(CanalJson::default(), config),
            FormatKind::DebeziumJson => Self::with(DebeziumJson::new(&format.debezium), config),
        }
    }

    fn with<F: RecordFormat>(format: F, config: EncodeConfig) -> Result<Self, Fault> {
        let counts = config.partitions.iter().map(|count| {
            i32::try_from(*count).ok().filter(|count| *count > 0).ok_or_else(|| {
                Fault::new(FaultKind::TargetState, "topic", format!("has {count} partitions"))
                    .remedy("create the task's target topics")
            })
        });
        let partitions = counts.collect::<Result<Vec<_>, _>>()?;
        let partitioner = Partitioner {
            policy: config.partition,
            record_key: config.format.key,
            key_splits: F::SPLITS_ON_KEY_CHANGE,
        };
        let record_bytes = usize::try_from(config.record_bytes).unwrap_or(usize::MAX);
        let dead_letters = config.dead_letters.map(|destination| {
            let partitions = partitions.get(usize::from(destination.topic)).copied().unwrap_or(1);
            DeadLetterWriter { destination, partitions, partitioner, record_bytes }
        });
        let key_change = config.key_change;
        let inner = Box::new(BatchEncoder {
            writer: RecordWriter { format, partitioner, key_change, record_bytes, dead_letters },
            identity_headers: config.format.identity_headers,
            marks_snapshots: match config.snapshot_marker {
                SnapshotMarker::Auto => F::MARKS_SNAPSHOTS,
                marker => marker == SnapshotMarker::Init,
            },
            partitions,
            database: config.database,
            next_ordinal: config.next_ordinal,
            plans: HashMap::new(),
            batch_plans: Vec::new(),
        });
        let splits_key_changes = key_change == KeyChange::Split && partitioner.may_split();
        Ok(Self { inner, needs_transaction_size: F::NEEDS_TRANSACTION_SIZE, splits_key_changes })
    }

    /// Whether an update that changes the key becomes a delete and an insert.
    #[must_use]
    pub fn splits_key_changes(&self) -> bool {
        self.splits_key_changes
    }

    /// Whether the decoder must hold each transaction until its commit, to count its changes.
    #[must_use]
    pub fn needs_transaction_size(&self) -> bool {
        self.needs_transaction_size
    }

    /// Clears `out` and encodes `batch` into it. `now_us` is the current time in Unix microseconds.
    ///
    /// # Errors
    /// Fails if a record is too large or cannot be represented, unless there is a dead-letter
    /// topic. On error, `out` is empty and the next ordinal is unchanged.
    pub fn encode(
        &mut self,
        batch: &ChangeBatch,
        now_us: i64,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeError> {
        out.clear();
        self.inner.encode(batch, now_us, out).inspect_err(|_| out.clear())
    }
}

/// Erases the format type of a [`BatchEncoder`].
trait EncodeBatch: Debug + Send {
    fn encode(
        &mut self,
        batch: &ChangeBatch,
        now_us: i64,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeError>;
}

#[derive(Debug)]
struct BatchEncoder<F: RecordFormat> {
    writer: RecordWriter<F>,
    identity_headers: bool,
    marks_snapshots: bool,
    partitions: Vec<i32>,
    database: String,
    next_ordinal: u64,
    /// The latest plan of each table, by OID.
    plans: HashMap<u32, Arc<TablePlan<F>>>,
    /// The plans for the current batch, indexed like its relations.
    batch_plans: Vec<Arc<TablePlan<F>>>,
}

impl<F: RecordFormat> EncodeBatch for BatchEncoder<F> {
    fn encode(
        &mut self,
        batch: &ChangeBatch,
        now_us: i64,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeError> {
        self.plan(batch);
        self.writer.format.begin_batch(now_us);
        out.next_ordinal = self.next_ordinal;
        let mut current = None;
        for change in batch.changes() {
            let plan = self.batch_plans.get(change.relation as usize);
            let (plan, transaction) = plan
                .zip(batch.transaction(change))
                .ok_or_else(|| orphaned_change(batch, change))?;
            if current.replace(change.transaction) != Some(change.transaction) {
                self.writer.format.begin_transaction(transaction);
            }
            let numbered;
            let change = if transaction.is_snapshot() {
                numbered = Change { sequence: out.next_ordinal, ..*change };
                &numbered
            } else {
                change
            };
            let row = Row {
                operation: change.operation,
                old: batch.old_image(change),
                new: batch.new_image(change),
                relation: &plan.relation,
                change,
                transaction,
                ordinal: out.next_ordinal,
                marked: self.marks_snapshots
                    && transaction.is_snapshot()
                    && change.operation == Operation::Insert,
            };
            self.writer.write(plan, &row, out)?;
        }
        self.next_ordinal = out.next_ordinal;
        out.end = batch.end;
        out.tables.clone_from(&batch.tables);
        out.schema_changes.clone_from(&batch.schema_changes);
        out.identity_headers = self.identity_headers;
        out.counters.records = out.records.len() as u64;
        out.counters.bytes = out.buf.len() as u64;
        out.counters.transactions = batch.end.transactions;
        out.counters.filtered = batch.end.filtered;
        Ok(())
    }
}

impl<F: RecordFormat> BatchEncoder<F> {
    /// Looks up or builds the plan for each relation in the batch.
    fn plan(&mut self, batch: &ChangeBatch) {
        self.batch_plans.clear();
        for relation in batch.relations() {
            let build = || {
                Arc::new(TablePlan {
                    relation: Arc::clone(relation),
                    table_hash: JavaHash::of(&format!("{}.{}", self.database, relation.name)),
                    partitions: self
                        .partitions
                        .get(usize::from(relation.topic))
                        .copied()
                        .unwrap_or(0),
                    key: Columns::key(relation),
                    format: self.writer.format.plan(&self.database, relation),
                })
            };
            let plan = self.plans.entry(relation.oid).or_insert_with(build);
            if !Arc::ptr_eq(&plan.relation, relation) {
                *plan = build();
            }
            self.batch_plans.push(Arc::clone(plan));
        }
    }
}

/// Reports a change whose table or transaction is missing from its batch, which indicates a decoder
/// bug.
#[cold]
fn orphaned_change(batch: &ChangeBatch, change: &Change) -> EncodeError {
    let nameless = TableName { schema: String::new(), table: String::new() };
    EncodeError {
        table: batch.relation(change).map_or(nameless, |relation| relation.name.clone()),
        lsn: batch.end.lsn,
        sequence: change.sequence,
        key_hash: 0,
        message: "the change's table or transaction is missing from its batch".to_owned(),
        remedy: "report this as a bug",
    }
}

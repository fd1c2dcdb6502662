//! Selects a task's output format and encodes batches with it.
//!
//! The format is dispatched once per batch. Everything below that is compiled for each format.

use tidewire_shared::documents::spec::{
    Delivered, Format, FormatKind, KeyChange, PartitionPolicy, SnapshotMarker,
};
use tidewire_shared::{Fault, FaultKind};

use super::batch_encoder::{BatchEncoder, EncodeBatch};
use super::dead_letter::DeadLetterTopic;
use super::format::{CanalJson, DebeziumJson, DtsAvro, RecordFormat, ShareplexJson};
use super::{EncodeError, EncodeOutcome, EncodedBatch, FoundRecords, SchemaRequest};
use crate::stream::batch::ChangeBatch;
use crate::stream::table_set::TableSet;
use crate::tables::table_rules::TaskTables;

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
    /// Partition counts, by topic index of [`crate::tables::table_rules::TaskTables::topics`].
    pub partitions: Vec<u32>,
    /// The maximum record size in bytes, counting both key and value.
    pub record_bytes: u64,
    /// Ordinal of the next record, from the durable position.
    pub next_ordinal: u64,
    /// The topic for changes that cannot be encoded. If `None`, such a change is an error.
    pub dead_letters: Option<DeadLetterTopic>,
    /// What only some formats and options need.
    pub context: EncodeContext,
}

/// The topics, earlier deliveries and run-time settings that an [`Encoder`] needs for some formats
/// and options.
#[derive(Clone, Debug, Default)]
pub struct EncodeContext {
    /// The task's tables and topics. The encoder uses them to route records that do not go to a
    /// table's own topic, such as transaction boundaries.
    pub tables: TaskTables,
    /// What each topic accepts, by its index. May be empty.
    pub topic_limits: Vec<TopicLimits>,
    /// What another tool has delivered.
    pub already_delivered: Vec<Delivered>,
    /// The records at the offsets that `already_delivered` names.
    pub found_records: FoundRecords,
    /// The highest version of an earlier record, from the durable position.
    pub last_version: u64,
    /// A UUID for this run of the pipeline.
    pub run_id: String,
    /// What the records are for.
    pub output: EncoderOutput,
    /// The number of further threads that encode the rows of snapshots.
    pub helper_threads: usize,
}

/// The limits that a topic imposes on its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicLimits {
    /// The topic's limit on the size of a record, if it is below the task's limit.
    pub record_bytes: Option<usize>,
    /// Whether the topic is compacted, and therefore requires a key in each record.
    pub needs_key: bool,
}

/// What an [`Encoder`] writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EncoderOutput {
    /// The task's records.
    #[default]
    Records,
    /// The expected side of a verification. It is JSON, and keeps the values that a schema would
    /// lose.
    Values,
    /// The task's records without their values.
    Addresses,
}

/// Turns changes into records.
#[derive(Debug)]
pub struct Encoder {
    inner: Box<dyn EncodeBatch>,
    needs_transaction_size: bool,
    splits_key_changes: bool,
    counts_changes: bool,
}

impl Encoder {
    /// Creates an encoder for one run of a shard.
    ///
    /// # Errors
    /// Fails if a topic has no partitions or more than `i32::MAX`.
    pub fn new(config: EncodeConfig) -> Result<Self, Fault> {
        match config.format.kind {
            FormatKind::DtsAvro => Self::with(config, |config| {
                DtsAvro::new(config.format.source_timestamp_unit, &config.server_version)
            }),
            FormatKind::ShareplexJson => Self::with(config, |_| ShareplexJson::default()),
            FormatKind::CanalJson => Self::with(config, |_| CanalJson::default()),
            FormatKind::DebeziumJson => Self::with(config, |config| {
                let EncodeContext { run_id, output, .. } = &config.context;
                DebeziumJson::new(&config.format.debezium, run_id, *output == EncoderOutput::Values)
            }),
        }
    }

    fn with<F: RecordFormat>(
        config: EncodeConfig,
        format: fn(&EncodeConfig) -> F,
    ) -> Result<Self, Fault> {
        let partitions = partition_counts(config.partitions.iter().copied())?;
        let encoder =
            |config: EncodeConfig| BatchEncoder::new(format(&config), config, partitions.clone());
        let helpers: Vec<_> =
            (0..config.context.helper_threads).map(|_| encoder(config.clone())).collect();
        let mut inner = Box::new(encoder(config));
        for helper in helpers {
            inner.add_helper(helper);
        }

        let splits_key_changes = inner.splits_key_changes();
        let counts_changes = inner.counts_changes();
        Ok(Self {
            inner,
            needs_transaction_size: F::NEEDS_TRANSACTION_SIZE,
            splits_key_changes,
            counts_changes,
        })
    }

    /// Whether the decoder must pass on the changes that were delivered before a restart, and each
    /// commit.
    #[must_use]
    pub fn counts_changes(&self) -> bool {
        self.counts_changes
    }

    /// Supplies the ID that [`EncodeOutcome::NeedsSchema`] asked for. The caller then encodes the
    /// batch again.
    pub fn provide_schema(&mut self, request: &SchemaRequest, id: u32) {
        self.inner.provide_schema(request, id);
    }

    /// Continues with the topics of `set`, which must begin with the earlier ones.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn set_topics(&mut self, set: &TableSet) -> Result<(), Fault> {
        let partitions = partition_counts(set.topics.iter().map(|topic| topic.pin.partitions))?;
        let limits: Vec<_> = set.topics.iter().map(|topic| topic.limits).collect();
        self.inner.set_topics(&set.rules, &partitions, &limits);
        Ok(())
    }

    /// Takes the warnings for the task's log that encoding has produced since the last call.
    pub fn take_warnings(&mut self) -> Vec<String> {
        self.inner.take_warnings()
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
    /// topic. On error, `out` is empty and the encoder is as before.
    pub fn encode(
        &mut self,
        batch: &ChangeBatch,
        now_us: i64,
        out: &mut EncodedBatch,
    ) -> Result<EncodeOutcome, EncodeError> {
        out.clear();
        let Err(interruption) = self.inner.encode(batch, now_us, out) else {
            return Ok(EncodeOutcome::Complete);
        };
        out.clear();
        interruption.into_result()
    }
}

fn partition_counts(counts: impl Iterator<Item = u32>) -> Result<Vec<i32>, Fault> {
    let checked = counts.map(|count| {
        i32::try_from(count).ok().filter(|count| *count > 0).ok_or_else(|| {
            Fault::new(FaultKind::TargetState, "topic", format!("has {count} partitions"))
                .remedy("create the task's target topics")
        })
    });
    checked.collect()
}

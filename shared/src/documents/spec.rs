//! Task specifications, validated and with all defaults filled in.
//!
//! Each field declares a document key, with its description, default and constraints (see
//! [`crate::documents::schema`]). These types are stored as JSON in the Raft log, so new fields
//! need a default and fields must never be renamed.

mod compare;
mod debezium;
mod endpoints;
mod format;
mod kafka_task;
mod login;
mod name_regex;
mod objects;
mod postgres_task;
mod snapshot;
mod source;
mod target;
mod transform;

use std::ops::RangeInclusive;

pub use debezium::{
    AddedField, DebeziumVersion, Encoding, Flatten, FlattenedDelete, HeartbeatRecords,
    MessageRecords, NameAdjustment, SchemaRegistry, TransactionRecords,
};
pub use format::{
    BinaryMode, DebeziumOptions, DecimalMode, Format, FormatKind, HstoreMode, IntervalMode,
    LsnMode, RecordKey, TimeMode, TimestampUnit,
};
pub use kafka_task::{
    BadCopyRecord, ExistingData, KafkaSource, KafkaStart, KafkaTask, NewTopics, Schemas, Shards,
    StartOffset, SyncConfigs, SyncGroups, TopicRule, is_internal, rule_of, target_of,
};
pub use login::{
    AwsIam, Kerberos, OAuth, Sasl, SaslKeys, SaslMechanism, SaslPassword, TokenSource,
};
pub use name_regex::{
    InvalidRegex, MatchError, MatchFailure, NameRegex, RegexBudget, fill, try_any, try_filter,
    try_find,
};
pub use objects::{
    ColumnChoice, NamePattern, ObjectRule, Operations, Rename, TableName, TablePattern,
    glob_matches, quote_identifier,
};
pub use postgres_task::{
    BadRecord, Delivered, KeyChange, PartitionPolicy, PartitionedTables, PostgresTask,
    SchemaChanges, StartAt, UnpublishableTables,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use snapshot::{OnDrift, Snapshot, SnapshotMarker, SnapshotMethod, SnapshotMode};
pub use source::{
    AtLimit, CatchUpMode, FilterOn, Flavor, Heartbeat, HeartbeatMode, Managed, OnSlotLoss,
    PostgresSource, ReadFrom, SlotFailover, Tls, TlsMode, UnchangedValues, WalBudget, WalState,
};
pub use target::{
    Compression, CreateTopics, KafkaSecurity, KafkaTarget, SecurityProtocol, TopicChange,
};
pub use transform::{HashAlgorithm, Mask, MaskHash, Outbox, OutboxColumn, TopicRewrite};

use crate::TaskKind;
use crate::documents::alert::AlertRule;
use crate::documents::schema::between;
use crate::documents::unit::{ByteSize, Period};
use crate::id::{ConnectionName, TaskName};

/// The specification of a CDC or copy task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "both variants have about a kilobyte")]
pub enum TaskSpec {
    /// Replicates PostgreSQL changes into Kafka.
    PostgresToKafka(PostgresTask),
    /// Copies topics between Kafka clusters.
    KafkaToKafka(KafkaTask),
}

impl TaskSpec {
    /// `postgres_to_kafka` or `kafka_to_kafka`, as documents write it.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::PostgresToKafka(_) => TaskKind::PostgresToKafka.as_str(),
            Self::KafkaToKafka(_) => TaskKind::KafkaToKafka.as_str(),
        }
    }

    /// Returns the task name.
    #[must_use]
    pub fn name(&self) -> &TaskName {
        match self {
            Self::PostgresToKafka(task) => &task.name,
            Self::KafkaToKafka(task) => &task.name,
        }
    }

    /// Returns the spec under another name.
    #[must_use]
    pub fn renamed(mut self, name: TaskName) -> Self {
        match &mut self {
            Self::PostgresToKafka(task) => task.name = name,
            Self::KafkaToKafka(task) => task.name = name,
        }
        self
    }

    /// Returns the free-text display name.
    #[must_use]
    pub fn display_name(&self) -> &str {
        match self {
            Self::PostgresToKafka(task) => &task.display_name,
            Self::KafkaToKafka(task) => &task.display_name,
        }
    }

    /// The registered connection of the source.
    #[must_use]
    pub fn source_connection(&self) -> Option<&ConnectionName> {
        match self {
            Self::PostgresToKafka(task) => task.source.connection.as_ref(),
            Self::KafkaToKafka(task) => task.source.connection.as_ref(),
        }
    }

    /// Returns the target settings.
    #[must_use]
    pub fn target(&self) -> &KafkaTarget {
        match self {
            Self::PostgresToKafka(task) => &task.target,
            Self::KafkaToKafka(task) => &task.target,
        }
    }

    /// Returns the target settings mutably.
    pub fn target_mut(&mut self) -> &mut KafkaTarget {
        match self {
            Self::PostgresToKafka(task) => &mut task.target,
            Self::KafkaToKafka(task) => &mut task.target,
        }
    }

    /// Returns the delivery guarantee.
    #[must_use]
    pub fn delivery(&self) -> Delivery {
        match self {
            Self::PostgresToKafka(task) => task.delivery,
            Self::KafkaToKafka(task) => task.delivery,
        }
    }

    /// Whether the task's topics are compared without a request.
    #[must_use]
    pub fn has_schedule(&self) -> bool {
        match self {
            Self::PostgresToKafka(task) => task.snapshot.verify_interval.is_some(),
            Self::KafkaToKafka(task) => task.has_schedule(),
        }
    }

    /// Returns the requested data path.
    #[must_use]
    pub fn data_path(&self) -> DataPath {
        match self {
            Self::PostgresToKafka(task) => task.data_path,
            Self::KafkaToKafka(task) => task.data_path,
        }
    }

    /// Returns the retry time limits.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::PostgresToKafka(task) => task.retry,
            Self::KafkaToKafka(task) => task.retry,
        }
    }

    /// Returns the record size and rate limits.
    #[must_use]
    pub fn limits(&self) -> Limits {
        match self {
            Self::PostgresToKafka(task) => task.limits,
            Self::KafkaToKafka(task) => task.limits,
        }
    }

    /// Returns the alert rules.
    #[must_use]
    pub fn alerts(&self) -> &[AlertRule] {
        match self {
            Self::PostgresToKafka(task) => &task.alerts,
            Self::KafkaToKafka(task) => &task.alerts,
        }
    }

    /// Returns the alert rules mutably.
    pub fn alerts_mut(&mut self) -> &mut Vec<AlertRule> {
        match self {
            Self::PostgresToKafka(task) => &mut task.alerts,
            Self::KafkaToKafka(task) => &mut task.alerts,
        }
    }

    /// Returns the number of shards, which is at least 1.
    #[must_use]
    pub fn shards(&self) -> u32 {
        match self {
            // A CDC task reads one replication slot, so it has one shard.
            Self::PostgresToKafka(_) => 1,
            Self::KafkaToKafka(task) => task.shards.count(),
        }
    }

    /// Returns the copy task, if this is one.
    #[must_use]
    pub fn as_copy(&self) -> Option<&KafkaTask> {
        match self {
            Self::PostgresToKafka(_) => None,
            Self::KafkaToKafka(task) => Some(task),
        }
    }

    /// Whether the task creates its own replication slot.
    #[must_use]
    pub fn has_managed_slot(&self) -> bool {
        self.as_postgres().is_some_and(|task| task.source.slot == Managed::Managed)
    }

    /// Returns the CDC task, if this is one.
    #[must_use]
    pub fn as_postgres(&self) -> Option<&PostgresTask> {
        match self {
            Self::PostgresToKafka(task) => Some(task),
            Self::KafkaToKafka(_) => None,
        }
    }
}

impl From<PostgresTask> for TaskSpec {
    fn from(task: PostgresTask) -> Self {
        Self::PostgresToKafka(task)
    }
}

impl From<KafkaTask> for TaskSpec {
    fn from(task: KafkaTask) -> Self {
        Self::KafkaToKafka(task)
    }
}

/// The delivery guarantee of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Delivery {
    /// `read_committed` consumers see each change exactly once.
    #[default]
    ExactlyOnce,
    /// Consumers see every change, possibly with duplicates.
    AtLeastOnce,
}

/// The Kafka clients that carry a task's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DataPath {
    /// `batch` wherever it applies, and otherwise `librdkafka`.
    #[default]
    Auto,
    /// Tidewire's clients for whole record batches. They need `exactly_once` and Kafka 2.5 or
    /// later.
    Batch,
    /// librdkafka, which handles each record separately.
    Librdkafka,
}

impl DataPath {
    /// Whether this is the default, which stored documents omit.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::Auto
    }
}

/// How long transient errors are retried before the task fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Retry {
    /// Time limit for connection failures.
    #[schemars(transform = between(Retry::CONNECTION_BOUNDS))]
    pub connection: Period,
    /// Time limit for other transient errors. At most `connection`.
    #[schemars(transform = between(Retry::OTHER_BOUNDS))]
    pub other: Period,
}

impl Retry {
    /// Inclusive bounds of [`Retry::connection`].
    pub const CONNECTION_BOUNDS: RangeInclusive<Period> = Period::from_mins(10)..=DAY;
    /// Inclusive bounds of [`Retry::other`].
    pub const OTHER_BOUNDS: RangeInclusive<Period> = Period::from_mins(1)..=DAY;
}

const DAY: Period = Period::from_mins(1440);

impl Default for Retry {
    fn default() -> Self {
        Self { connection: Period::from_mins(720), other: Period::from_mins(10) }
    }
}

/// Record size and rate limits for writes to the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// Largest record (key and value) that is written. A copy task ignores the default, and copies
    /// records of up to 256 MiB.
    #[schemars(transform = between(ByteSize(1)..=Limits::MAX_RECORD_BYTES))]
    pub record_bytes: ByteSize,
    /// Maximum bytes of keys and values per second. Zero means unlimited.
    pub bytes_per_second: ByteSize,
    /// Maximum records per second. Zero means unlimited.
    pub rows_per_second: u64,
}

impl Limits {
    /// Largest [`Limits::record_bytes`].
    pub const MAX_RECORD_BYTES: ByteSize = ByteSize(256 << 20);

    /// Returns the `max.message.bytes` that a topic needs for the largest record plus batch
    /// overhead.
    #[must_use]
    pub fn message_bytes(&self) -> u64 {
        self.record_bytes.0.saturating_add(16 << 10)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self { record_bytes: ByteSize(1 << 20), bytes_per_second: ByteSize(0), rows_per_second: 0 }
    }
}

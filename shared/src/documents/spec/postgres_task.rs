//! The specification of `postgres_to_kafka` (CDC) tasks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    DataPath, Delivery, Format, KafkaTarget, Limits, Managed, ObjectRule, PostgresSource, Retry,
    Snapshot,
};
use crate::documents::alert::AlertRule;
use crate::documents::schema::{Topic, needs, non_empty};
use crate::id::TaskName;
use crate::positions::lsn::Lsn;

/// A task that replicates changes from one PostgreSQL database into Kafka.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PostgresTask {
    /// Task name: up to 64 characters from a-z, 0-9 and `-`.
    pub name: TaskName,
    /// Free text shown next to the name.
    #[serde(default)]
    #[schemars(length(min = 0))]
    pub display_name: String,
    /// Source database.
    pub source: PostgresSource,
    /// Target cluster.
    pub target: KafkaTarget,
    /// Rules that map tables to topics.
    #[schemars(transform = non_empty())]
    pub objects: Vec<ObjectRule>,
    /// Record format.
    #[serde(default)]
    pub format: Format,
    /// Partitioning policy.
    #[serde(default)]
    pub partition: PartitionPolicy,
    /// How to emit an update that changes the partitioning columns.
    #[serde(default)]
    pub key_change: KeyChange,
    /// Delivery guarantee.
    #[serde(default)]
    pub delivery: Delivery,
    /// The Kafka clients that carry the records.
    #[serde(default, skip_serializing_if = "DataPath::is_default")]
    #[schemars(!skip_serializing_if)]
    pub data_path: DataPath,
    /// Whether each source transaction becomes visible to consumers atomically.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub atomic: bool,
    /// Initial position.
    #[serde(default)]
    pub start: StartAt,
    /// Changes after the initial position that another tool has delivered. `tidewire import` finds
    /// them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub already_delivered: Vec<Delivered>,
    /// Under which name patterns select the rows of a partitioned table.
    #[serde(default, skip_serializing_if = "PartitionedTables::is_auto")]
    #[schemars(!skip_serializing_if)]
    pub partitioned_tables: PartitionedTables,
    /// What happens to a table that a pattern matches, but that has no usable replica identity or
    /// is missing from an existing publication.
    #[serde(default, skip_serializing_if = "UnpublishableTables::is_default")]
    #[schemars(!skip_serializing_if)]
    pub unpublishable_tables: UnpublishableTables,
    /// Delivery of the rows that tables already have.
    #[serde(default, skip_serializing_if = "Snapshot::is_default")]
    #[schemars(!skip_serializing_if)]
    pub snapshot: Snapshot,
    /// Announces each change to the columns, key or name with which a table is delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema_changes: Option<SchemaChanges>,
    /// How to handle a record that cannot be written.
    #[serde(default)]
    pub on_bad_record: BadRecord,
    /// How long transient errors are retried.
    #[serde(default)]
    pub retry: Retry,
    /// Record size and rate limits.
    #[serde(default)]
    pub limits: Limits,
    /// Alert rules.
    #[serde(default)]
    #[schemars(length(max = AlertRule::MAX_PER_TASK))]
    pub alerts: Vec<AlertRule>,
}

impl PostgresTask {
    /// The topics that the task writes to besides those of its tables.
    pub fn auxiliary_topics(&self) -> impl Iterator<Item = &str> {
        let dead_letters = match &self.on_bad_record {
            BadRecord::Stop => None,
            BadRecord::DeadLetter(topic) => Some(topic.as_str()),
        };
        let options = &self.format.debezium;
        let others = [
            self.schema_changes.as_ref().map(|changes| &changes.topic),
            options.heartbeats.as_ref().map(|heartbeats| &heartbeats.topic),
            options.transactions.as_ref().map(|transactions| &transactions.topic),
            options.messages.as_ref().map(|messages| &messages.topic),
        ];
        dead_letters.into_iter().chain(others.into_iter().flatten().map(String::as_str))
    }

    /// Debezium's `topic.prefix`, which `debezium_json` records have as `source.name`.
    #[must_use]
    pub fn topic_prefix(&self) -> &str {
        self.format.debezium.topic_prefix.as_deref().unwrap_or_else(|| self.name.as_str())
    }

    /// Whether the task reproduces Debezium's records from a slot that it did not create, as after
    /// a takeover.
    #[must_use]
    pub fn replaces_debezium(&self) -> bool {
        self.format.debezium.debezium_version.is_some() && self.source.slot != Managed::Managed
    }

    /// Whether patterns select leaf partitions instead of partitioned tables. `publishes_roots` is
    /// whether the server can publish a partitioned table under its own name.
    #[must_use]
    pub fn selects_leaves(&self, publishes_roots: bool) -> bool {
        match self.partitioned_tables {
            PartitionedTables::Auto => {
                !publishes_roots || self.format.debezium.debezium_version.is_some()
            }
            choice => choice == PartitionedTables::Leaves,
        }
    }
}

/// Under which name patterns select the rows of a partitioned table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PartitionedTables {
    /// `leaves` on PostgreSQL 11 and 12 or with `format.debeziumVersion`, and otherwise `root`.
    #[default]
    Auto,
    /// The name of the partitioned table.
    Root,
    /// The name of each leaf partition, which gets its own topic.
    Leaves,
}

impl PartitionedTables {
    fn is_auto(&self) -> bool {
        *self == Self::Auto
    }
}

/// How far another tool has delivered the source's changes. The first rewind discards this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Delivered {
    /// The topic of the partition that this applies to. By default, it applies to all partitions.
    #[schemars(with = "Option<Topic>", transform = needs("partition"))]
    pub topic: Option<String>,
    /// The partition number.
    #[schemars(transform = needs("topic"))]
    pub partition: Option<u32>,
    /// All transactions that committed before this LSN are delivered.
    pub before: Option<Lsn>,
    /// The ID of a later transaction that is delivered in part.
    #[schemars(transform = needs("lsn"))]
    pub xid: Option<u32>,
    /// The changes of that transaction before this LSN are delivered.
    #[schemars(transform = needs("xid"))]
    pub lsn: Option<Lsn>,
    /// How many are delivered at that LSN: records of the partition, or else changes.
    pub count: u64,
    /// The first offset of the other tool's records. A record then counts as delivered only if the
    /// task finds it in the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(transform = needs("toOffset"), transform = needs("topic"), transform = needs("before"))]
    pub from_offset: Option<i64>,
    /// The offset after the other tool's last record.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(transform = needs("fromOffset"))]
    pub to_offset: Option<i64>,
}

/// What happens to a table that a pattern matches, but that cannot be published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UnpublishableTables {
    /// Without a replica identity, it fails the precheck or makes the task degraded.
    #[default]
    Wait,
    /// It is shown as left out, and joins the task once it can.
    LeaveOut,
}

impl UnpublishableTables {
    /// Whether this is the default value.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Where a task announces schema changes (docs/guides/schema-changes.md).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SchemaChanges {
    /// The topic, which gets one JSON record per change. No table may use it.
    #[schemars(with = "Topic")]
    pub topic: String,
}

/// How records are assigned to partitions (docs/formats/keys-and-partitions.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PartitionPolicy {
    /// Everything to partition 0.
    #[schemars(rename = "all_to_partition_0")]
    AllToPartition0,
    /// One partition per table.
    ByTable,
    /// Hashes the key column values.
    #[default]
    ByPrimaryKey,
    /// Hashes the record key, as Kafka's own clients do.
    ByRecordKey,
}

/// How to emit an update that changes the partitioning columns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyChange {
    /// A DELETE of the old key, then an INSERT of the new row.
    #[default]
    Split,
    /// One UPDATE, to the new partition.
    Keep,
}

/// The initial position of a CDC task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StartAt {
    /// The creation point of a managed slot, or the current position of an existing one.
    #[default]
    Now,
    /// An LSN that an existing slot still retains.
    Lsn(Lsn),
}

/// How to handle a record that is too large or that the format cannot represent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BadRecord {
    /// Stops the task with an error that identifies the record.
    #[default]
    Stop,
    /// Writes a dead letter to this topic in the same transaction, and counts it.
    #[schemars(rename = "deadLetterTopic", with = "Topic")]
    DeadLetter(String),
}

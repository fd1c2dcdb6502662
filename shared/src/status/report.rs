//! Shard status reports, which nodes send with each heartbeat.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::documents::spec::DataPath;
use crate::errors::fault::Fault;
use crate::id::ShardId;
use crate::positions::epoch::Epoch;
use crate::positions::lsn::Lsn;
use crate::positions::topic_id::TopicId;
use crate::status::bottleneck::DelayCause;
use crate::status::problem::Problem;
use crate::status::table_report::TableReport;

/// The status of a shard, as reported by its owner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShardReport {
    /// Shard ID.
    pub shard: ShardId,
    /// The owner's epoch.
    pub epoch: Epoch,
    /// The newest assignment that the owner has received under this epoch. `None` for a node of
    /// release 0.7.0, which ignores all but the first.
    pub received: Option<AssignmentVersion>,
    /// The revision of the document that is in force, or 0 before the shard first streams.
    pub revision: u64,
    /// Pipeline phase.
    pub phase: ShardPhase,
    /// What a starting shard is doing. Empty while it streams.
    pub startup_step: String,
    /// Why it is retrying or failed, or else the obstacle that holds back its data.
    pub fault: Option<Fault>,
    /// Set while retrying.
    pub retry: Option<RetryWindow>,
    /// Newest position the source is known to have.
    pub source_lsn: Lsn,
    /// Everything before it is durable at the target.
    pub durable_lsn: Lsn,
    /// Everything before it was confirmed to the source.
    pub confirmed_lsn: Lsn,
    /// Location of the latest durable position record, if there is one.
    pub position: Option<PositionHint>,
    /// For at_least_once tasks, the latest durable position record as protobuf, which only the
    /// coordinators store. Empty for exactly_once.
    pub record: Vec<u8>,
    /// Whether everything that was durable at the source at the last poll is durable at the target.
    pub caught_up: bool,
    /// Now minus commit time of the last durable record, milliseconds; 0 when caught up.
    pub delay_ms: u64,
    /// Totals since the shard was assigned to this node.
    pub counters: Counters,
    /// Recent throughput.
    pub records_per_second: f64,
    /// Bytes of WAL retained by the slot.
    pub wal_retained_bytes: u64,
    /// Estimated milliseconds for another node to take over and reach this position.
    pub predicted_failover_ms: u64,
    /// Pipeline restarts since the shard was assigned to this node.
    pub restarts: u32,
    /// Progress per partition. Empty unless this is a copy shard.
    pub partitions: Vec<PartitionProgress>,
    /// The state of each table. Empty unless this is a CDC shard.
    pub tables: Vec<TableReport>,
    /// ID of the last snapshot request that `tables` reflects, or 0.
    pub snapshot_request: u64,
    /// The errors and warnings of single topics. Empty unless this is a copy shard.
    pub topic_problems: Vec<TopicProblem>,
    /// The path in use, which is `Auto` until the shard first streams.
    pub data_path: DataPath,
    /// Whether a CDC shard is reading a backlog by SQL instead of streaming.
    pub reads_by_sql: bool,
    /// Whether the task would survive a failover of its source. Set once a streaming CDC shard has
    /// inspected the hosts of its source.
    pub source_failover: Option<SourceFailover>,
    /// The shards of a copy task that have no partitions, counted from its first current shard.
    pub empty_shards: Vec<u32>,
    /// Why the shard is behind its source. Set only while it streams and is behind.
    pub delay_cause: Option<DelayCause>,
    /// The open transaction that keeps the slot of a CDC shard from releasing delivered WAL, and
    /// how to end it.
    pub wal_holder: Option<Fault>,
    /// The problems that the node has found in the source's settings and catalog.
    pub problems: Vec<Problem>,
    /// When the shard last asked for a comparison of each source topic, in Unix milliseconds. Empty
    /// unless this is a copy shard.
    pub suspected_topics: BTreeMap<String, u64>,
}

impl ShardReport {
    /// The report of a shard that has just been assigned.
    #[must_use]
    pub fn initial(shard: ShardId, epoch: Epoch) -> Self {
        Self {
            shard,
            epoch,
            received: None,
            revision: 0,
            phase: ShardPhase::Initializing,
            startup_step: String::new(),
            fault: None,
            retry: None,
            source_lsn: Lsn::ZERO,
            durable_lsn: Lsn::ZERO,
            confirmed_lsn: Lsn::ZERO,
            position: None,
            record: Vec::new(),
            caught_up: false,
            delay_ms: 0,
            counters: Counters::default(),
            records_per_second: 0.0,
            wal_retained_bytes: 0,
            predicted_failover_ms: 0,
            restarts: 0,
            partitions: Vec::new(),
            tables: Vec::new(),
            snapshot_request: 0,
            topic_problems: Vec::new(),
            data_path: DataPath::Auto,
            reads_by_sql: false,
            source_failover: None,
            empty_shards: Vec::new(),
            delay_cause: None,
            wal_holder: None,
            problems: Vec::new(),
            suspected_topics: BTreeMap::new(),
        }
    }
}

/// Tells the assignments of one epoch apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentVersion {
    /// The revision of the document.
    pub revision: u64,
    /// ID of the last snapshot or repair request, or 0.
    pub last_request: u64,
}

impl AssignmentVersion {
    /// Whether an assignment of this version has everything that one of `other` has.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        self.revision >= other.revision && self.last_request >= other.last_request
    }
}

/// Whether a CDC task would continue without a gap if a standby of its source were promoted now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceFailover {
    /// Whether the task would survive the failover.
    pub survives: Survival,
    /// The reasons for `no` or `unknown`, each with its fix.
    pub problems: Vec<Fault>,
}

impl SourceFailover {
    /// Whether it has problems that the task's own list lacks. That list has only the reasons for
    /// `no`.
    #[must_use]
    pub fn has_unlisted_problems(&self) -> bool {
        !self.problems.is_empty() && self.survives != Survival::No
    }
}

/// The answer of a [`SourceFailover`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Survival {
    /// The task would continue, whichever standby is promoted.
    Yes,
    /// The task would not continue with at least one of the standbys.
    No,
    /// No standby is known, or not all could be inspected.
    #[default]
    Unknown,
}

/// Copy progress of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionProgress {
    /// Source topic.
    pub topic: String,
    /// Partition number.
    pub partition: u32,
    /// The last known high watermark of the source partition.
    pub source: i64,
    /// All records below this source offset are durable at the target.
    pub durable: i64,
}

/// An error or a warning that concerns one topic of a copy task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicProblem {
    /// Source topic.
    pub topic: String,
    /// The affected partition, or `None` if the problem concerns the whole topic.
    pub partition: Option<u32>,
    /// Whether copying has stopped. Otherwise this is a warning.
    pub blocked: bool,
    /// The cause and the fix.
    pub fault: Fault,
}

/// The phase of a shard's pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ShardPhase {
    /// Starting up.
    Initializing,
    /// Replicating changes.
    Synchronizing,
    /// A transient error is being retried.
    Retrying,
    /// Stopped by an error that requires operator action.
    Failed,
}

/// The retry schedule for a transient error, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryWindow {
    /// When the errors began.
    pub since_ms: i64,
    /// When the task fails unless the shard recovers first.
    pub until_ms: i64,
    /// When the next attempt is made.
    pub next_attempt_ms: i64,
}

impl RetryWindow {
    /// Shifts the window to a clock that is `ms` ahead.
    #[must_use]
    pub fn shifted(self, ms: i64) -> Self {
        let Self { since_ms, until_ms, next_attempt_ms } = self;
        Self {
            since_ms: since_ms.saturating_add(ms),
            until_ms: until_ms.saturating_add(ms),
            next_attempt_ms: next_attempt_ms.saturating_add(ms),
        }
    }
}

/// The location of a shard's position record in the positions topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PositionHint {
    /// ID of the positions topic, which is unknown if the brokers have no topic IDs.
    pub topic_id: TopicId,
    /// Partition of the positions topic.
    pub partition: u32,
    /// Offset of the record.
    pub offset: i64,
    /// Serial of the record, from 1.
    pub serial: u64,
}

/// Replication counters. They only increase while the shard keeps its owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Records written to the target.
    pub records: u64,
    /// Bytes of keys and values, before compression.
    pub bytes: u64,
    /// Rows inserted.
    pub insert: u64,
    /// Rows updated.
    pub update: u64,
    /// Rows deleted.
    pub delete: u64,
    /// Tables truncated.
    pub truncate: u64,
    /// Source transactions.
    pub transactions: u64,
    /// Changes excluded by the task's filters, or records that a copy task skipped.
    pub filtered: u64,
    /// Changes that went to the dead-letter topic.
    #[serde(default)]
    pub dead_letters: u64,
    /// Records with timestamp 0, which the Kafka client replaces with the current time.
    #[serde(default)]
    pub restamped: u64,
}

impl std::ops::AddAssign for Counters {
    fn add_assign(&mut self, other: Self) {
        let Self {
            records,
            bytes,
            insert,
            update,
            delete,
            truncate,
            transactions,
            filtered,
            dead_letters,
            restamped,
        } = other;
        self.records += records;
        self.bytes += bytes;
        self.insert += insert;
        self.update += update;
        self.delete += delete;
        self.truncate += truncate;
        self.transactions += transactions;
        self.filtered += filtered;
        self.dead_letters += dead_letters;
        self.restamped += restamped;
    }
}

//! A node's session with the leader, and the shard reports that arrive over it.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_shared::status::report::AssignmentVersion;
use tidewire_shared::{
    DelayCause, Epoch, Fault, Lsn, MonotonicTime, Problem, ShardId, SourceFailover, TableReport,
    TopicProblem,
};

use super::node_clock::NodeClock;
use crate::state::task::lifecycle::is_missing_resource;
use crate::state::task::shard::StoredPositionHint;

/// The location that a node reports for itself. Only for display.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeLocation {
    /// Its rack or availability zone.
    pub rack: Option<String>,
    /// The IP addresses of its network interfaces.
    pub ip_addresses: Vec<String>,
}

/// A node's open or recently closed control stream to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSession {
    /// The instance ID of the node process.
    pub instance: u64,
    /// The newest cluster version that the process supports.
    pub supported_version: u32,
    /// Where the node is.
    pub location: NodeLocation,
    /// The node's wall clock.
    pub clock: NodeClock,
    /// When the session opened.
    pub opened_at: MonotonicTime,
    /// Start of the node's current run of short-lived sessions. Equals `opened_at` if the previous
    /// session was stable.
    pub flapping_since: MonotonicTime,
    /// When the session closed.
    pub closed_at: Option<MonotonicTime>,
    /// Whether the way in which it closed shows that the node's process has exited.
    pub has_exited: bool,
    /// When the last heartbeat arrived, or when the session opened if none has.
    pub last_heartbeat_at: MonotonicTime,
    /// The shard reports in the latest heartbeat. `None` before the first heartbeat.
    pub shards: Option<BTreeMap<ShardId, ShardObservation>>,
}

/// Why a session has closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCause {
    /// Its connection broke, and led to the node's own socket rather than to a proxy.
    DirectConnectionLost,
    /// One side ended the session, or a proxy may have.
    Other,
}

/// A node's latest report about a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardObservation {
    /// The epoch under which the shard runs.
    pub epoch: Epoch,
    /// The newest assignment that the owner has received under this epoch. `None` if the owner
    /// takes no live updates.
    pub received: Option<AssignmentVersion>,
    /// The revision that is in force, or 0 if the owner has reported none.
    pub revision: u64,
    /// ID of the last snapshot or repair request that `tables` reflects, or 0.
    pub snapshot_request: u64,
    /// The shard's phase.
    pub phase: ObservedShardPhase,
    /// Why the shard is retrying or has failed.
    pub fault: Option<Fault>,
    /// Whether the shard is caught up, or has delivered records under this epoch.
    pub has_progressed: bool,
    /// Delay of the last durable record, or zero when caught up.
    pub delay: Duration,
    /// Bytes of WAL retained by the slot, as last measured while streaming.
    pub wal_bytes: u64,
    /// The shard's progress, as defined by [`Checkpoint::lsn`](crate::Checkpoint::lsn).
    pub durable_lsn: Lsn,
    /// The location of the latest durable position record. The serial is 0 until one exists.
    pub hint: StoredPositionHint,
    /// The latest durable position record of an at_least_once task. Empty otherwise.
    pub record: Vec<u8>,
    /// The state of each table. Empty unless this is a CDC shard.
    pub tables: Vec<TableReport>,
    /// The problems of single topics. Empty unless this is a copy shard.
    pub topic_problems: Vec<TopicProblem>,
    /// The shards of a copy task that have no partitions. Their numbers are relative to the first
    /// shard of the task's current generation.
    pub empty_shards: Vec<u32>,
    /// What the node has found out for the task's list of problems.
    pub diagnosis: Box<ShardDiagnosis>,
}

/// The parts of a report that explain problems, and on which no decision depends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardDiagnosis {
    /// Why the shard is behind. `None` while the shard keeps up.
    pub delay_cause: Option<DelayCause>,
    /// The open transaction that keeps the slot from releasing WAL.
    pub wal_holder: Option<Fault>,
    /// The problems that the node has found in the source's settings and catalog.
    pub problems: Vec<Problem>,
    /// Whether a CDC shard would survive a failover of its source.
    pub source_failover: Option<SourceFailover>,
}

impl ShardObservation {
    /// Whether the shard cannot write because of its node's clock.
    pub(crate) fn has_wrong_clock(&self) -> bool {
        self.fault.as_ref().is_some_and(Fault::is_wrong_clock)
    }

    /// Whether the shard has failed because its node lacks a resource.
    pub(crate) fn misses_resource(&self) -> bool {
        self.phase == ObservedShardPhase::Failed
            && self.fault.as_ref().is_some_and(is_missing_resource)
    }
}

/// The phase of a shard on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedShardPhase {
    /// The shard is starting up.
    Initializing,
    /// The shard is replicating.
    Synchronizing,
    /// A transient error is being retried.
    Retrying,
    /// The shard has failed permanently on this node.
    Failed,
}

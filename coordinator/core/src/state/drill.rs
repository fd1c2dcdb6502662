//! The replicated record of failover drills.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::status::drill::DrillFault;
use tidewire_shared::{DrillStage, Epoch, NodeName, ShardId, TaskId, TaskName};

use super::collections::Ring;
use super::request::RequestId;

/// Maximum number of stored drills.
pub const MAX_DRILLS: usize = 100;

/// The stored drills, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Drills(pub(crate) Ring<StoredDrill>);

/// A drill as JSON text, so that later releases can add fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredDrill(#[serde(with = "crate::state::spec_text")] pub(crate) Arc<Drill>);

/// A running drill, or the report of a finished one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drill {
    /// The drill's sequence number, starting at 1.
    pub id: u64,
    /// The request that started it.
    pub request_id: RequestId,
    /// The caller that started it.
    pub by: String,
    /// The fault and the participants.
    pub plan: DrillPlan,
    /// The longest interruption of delivery with which the drill still passes.
    pub max_interruption_ms: u64,
    /// Start time, in Unix milliseconds.
    pub started_at_ms: i64,
    /// How far it has progressed.
    pub stage: DrillStage,
    /// What it has found so far.
    pub report: DrillReport,
}

/// The participants of a drill and their state before the fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillPlan {
    /// The fault.
    pub fault: DrillFault,
    /// The measured task.
    pub task: TaskId,
    /// Its name, which the report keeps after the task is deleted.
    pub task_name: TaskName,
    /// Its delivery guarantee.
    pub delivery: Delivery,
    /// The process that suffers the fault.
    pub victim: DrillVictim,
    /// The node that reads the target.
    pub observer: NodeName,
    /// The Raft term in which the drill was planned.
    pub term: u64,
    /// The epoch of each measured shard, by number.
    pub shards: BTreeMap<u32, Epoch>,
    /// Streaming shards of other tasks on the victim, which must also recover.
    pub other_shards: Vec<ShardId>,
}

impl DrillPlan {
    /// Returns the IDs of the measured shards.
    pub fn shard_ids(&self) -> impl Iterator<Item = ShardId> {
        self.shards.keys().map(|index| ShardId { task: self.task.clone(), index: *index })
    }
}

/// The process that suffers a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillVictim {
    /// A node, with the instance ID of its process.
    Node(NodeName, u64),
    /// The coordinator that leads when the drill starts, with the instance ID of its process.
    Leader(String, u64),
}

impl DrillVictim {
    /// Returns the node's or coordinator's name.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Node(name, _) => name.as_str(),
            Self::Leader(name, _) => name,
        }
    }

    /// Returns the name if the victim is a node.
    #[must_use]
    pub fn node(&self) -> Option<&NodeName> {
        match self {
            Self::Node(name, _) => Some(name),
            Self::Leader(..) => None,
        }
    }
}

/// The measurements and checks of a drill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DrillReport {
    /// When the fault was injected, in Unix milliseconds.
    pub injected_at_ms: Option<i64>,
    /// When the drill ended, in Unix milliseconds.
    pub finished_at_ms: Option<i64>,
    /// The takeover as the leader saw it.
    pub takeover: TakeoverTimes,
    /// The longest interruption of any measured shard.
    pub interruption: Option<DeliveryInterruption>,
    /// Number of records that the shards had to deliver.
    pub records: Option<u64>,
    /// The checks made so far.
    pub checks: Vec<DrillCheck>,
    /// Whether an operator has also drained the victim of `drain-node`, which then stays drained.
    /// Only the state machine sets it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drained_by_operator: bool,
}

/// The progress of a takeover, in milliseconds since the fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeoverTimes {
    /// When the victim had been replaced.
    pub replaced_ms: u64,
    /// When every measured shard was reported as streaming.
    pub streaming_ms: u64,
    /// Whether any measured shard got a new epoch.
    pub restarted: bool,
}

/// How long delivery was interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryInterruption {
    /// The length.
    pub ms: u64,
    /// Whether `ms` measures a pause between records at the target, rather than the duration of the
    /// takeover.
    pub between_records: bool,
}

/// The result of one condition that a drill must meet to pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillCheck {
    /// The stable name.
    pub name: String,
    /// Whether the condition is known to hold.
    pub passed: bool,
    /// What was observed.
    pub detail: String,
}

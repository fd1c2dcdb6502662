//! Shards, with their owners and checkpoints.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidewire_shared::{Epoch, Lsn, NodeName};

/// The unit of work that is assigned to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    pub(crate) assignment: Option<ShardOwner>,
    pub(crate) epoch: Epoch,
    pub(crate) ordinal: u64,
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) crashed_on: BTreeSet<NodeName>,
    pub(crate) wanted_on: Option<NodeName>,
}

impl Shard {
    /// Returns the current assignment.
    #[must_use]
    pub fn assignment(&self) -> Option<&ShardOwner> {
        self.assignment.as_ref()
    }

    /// Returns the latest epoch, or 0 if the shard was never assigned.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the shard's ordinal in the positions topic, which is unique in the cluster.
    #[must_use]
    pub fn ordinal(&self) -> u64 {
        self.ordinal
    }

    /// Returns the latest replicated checkpoint.
    #[must_use]
    pub fn checkpoint(&self) -> Option<&Checkpoint> {
        self.checkpoint.as_ref()
    }

    /// Returns the nodes on which the shard has crashed since it last made progress.
    #[must_use]
    pub fn crashed_on(&self) -> &BTreeSet<NodeName> {
        &self.crashed_on
    }

    /// Returns the destination of a pending move.
    #[must_use]
    pub fn move_target(&self) -> Option<&NodeName> {
        self.wanted_on.as_ref()
    }

    /// Returns whether the shard is assigned to this node.
    #[must_use]
    pub fn is_on(&self, node: &NodeName) -> bool {
        self.assignment.as_ref().is_some_and(|owner| owner.node == *node)
    }
}

/// The owner of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardOwner {
    /// The node.
    pub node: NodeName,
    /// The instance ID of the node process.
    pub instance: u64,
    /// Time of the assignment, in Unix milliseconds.
    pub since_ms: i64,
    /// The revisions of the spec with which the epoch began. Only the owner's report tells whether
    /// a live update has brought it a later revision of the task.
    pub given: SpecRevisions,
}

impl ShardOwner {
    /// Makes the leader reassign the shard to this owner under the next epoch, which restarts it.
    /// The request is stored as a `given` of all zeros, because task revisions start at 1.
    pub(crate) fn request_restart(&mut self) {
        self.given = SpecRevisions::default();
    }

    /// Returns whether a restart was requested, and the shard has not been reassigned since.
    pub(crate) fn awaits_restart(&self) -> bool {
        self.given == SpecRevisions::default()
    }
}

/// The revisions from which the spec sent to a shard's owner was resolved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecRevisions {
    /// Revision of the task.
    pub task: u64,
    /// Revision of the source connection, or 0 if the source is defined inline.
    pub source: u64,
    /// Revision of the target connection, or 0 if the target is defined inline.
    pub target: u64,
}

/// A shard's progress as stored in the Raft log. It lags the position in the target, which is
/// authoritative.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// All changes before this LSN are durable in the target. For a copy task, this is instead the
    /// number of records that the owner has durably written.
    pub lsn: Lsn,
    /// The location of the latest known position record.
    pub hint: StoredPositionHint,
    /// Report time, in Unix milliseconds.
    pub at_ms: i64,
    /// The position record of an at_least_once task, which is stored only here. Empty otherwise.
    pub record: Vec<u8>,
}

/// The location of a position record in the positions topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPositionHint {
    /// High half of the topic ID. Both halves are 0 if the brokers do not support topic IDs.
    pub topic_id_high: i64,
    /// Low half of the topic ID.
    pub topic_id_low: i64,
    /// Partition of the topic.
    pub partition: u32,
    /// Offset in the partition.
    pub offset: i64,
    /// Serial number of the record, starting at 1.
    pub serial: u64,
}

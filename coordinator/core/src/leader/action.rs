//! The actions that reconciliation asks the leader to execute.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use tidewire_shared::{Acknowledgement, Epoch, NodeName, ShardId, TaskId, TaskSpec};

use super::routes::RoundId;
use crate::state::command::{CommandKind, RaftCommand};
use crate::state::task::generation::Generation;
use crate::state::task::shard::StoredPositionHint;

/// An action for the leader to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderAction {
    /// Propose a command to the Raft log.
    Propose(RaftCommand),
    /// Send a directive over a node's session.
    Send(NodeName, Directive),
    /// Send a work order to a node, then propose its result.
    Order {
        /// The work to do.
        kind: WorkKind,
        /// The revision of the pending draft, or 0. Tells the orders for successive drafts apart.
        draft: u64,
        /// The task.
        task: TaskId,
        /// The node.
        node: NodeName,
        /// The instance ID of the node process.
        instance: u64,
    },
    /// Have nodes connect to a task's source and target, and pass their results to
    /// [`Observed::probe_done`](crate::ObservedCluster::probe_done).
    Probe {
        /// The round that the results belong to.
        round: RoundId,
        /// The task.
        task: TaskId,
        /// The nodes.
        nodes: BTreeSet<NodeName>,
    },
}

impl LeaderAction {
    /// Returns the key by which repetitions are recognized: the destination and the description.
    pub(crate) fn key(&self) -> (Option<NodeName>, String) {
        match self {
            Self::Propose(_) | Self::Probe { .. } => (None, self.to_string()),
            // A live update is no repetition of the assignment before it.
            Self::Send(node, Directive::Assign { revision, last_request, .. }) => {
                (Some(node.clone()), format!("{self} at {revision}/{last_request}"))
            }
            Self::Send(node, _) | Self::Order { node, .. } => {
                (Some(node.clone()), self.to_string())
            }
        }
    }
}

/// An instruction sent to a node over its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Directive {
    /// Run this shard under this epoch, replacing any lower epoch that still runs on the node.
    /// If the shard already runs under this epoch, it takes the new revision and requests.
    Assign {
        /// The shard.
        shard: ShardId,
        /// The epoch of the assignment.
        epoch: Epoch,
        /// The resolved task spec.
        spec: Arc<TaskSpec>,
        /// The revision of the spec.
        revision: u64,
        /// ID of the task's last snapshot or repair request, or 0.
        last_request: u64,
        /// The shard's ordinal in the positions topic.
        ordinal: u64,
        /// The number of the first shard in this generation.
        first: u32,
        /// The number of shards in this generation.
        count: u32,
        /// The generations from which to inherit positions, newest first. Empty once the shard has
        /// a checkpoint.
        predecessors: Vec<Generation>,
        /// The location of the latest known position record.
        hint: Option<StoredPositionHint>,
        /// The latest position record of an at_least_once task. Empty until one exists.
        record: Vec<u8>,
        /// What a user has accepted by resuming the task, newest first.
        acknowledgements: Vec<Acknowledgement>,
    },
    /// Stop this shard cleanly if it runs under this epoch or a lower one. Confirm the release even
    /// if it is not running.
    Revoke {
        /// The shard.
        shard: ShardId,
        /// The epoch to stop.
        epoch: Epoch,
    },
    /// Prepare for an upcoming assignment of this shard.
    Prepare {
        /// The shard.
        shard: ShardId,
        /// The resolved task spec.
        spec: Arc<TaskSpec>,
        /// The shard's current epoch.
        epoch: Epoch,
        /// Why the cluster moves the shard, for the task's log. `None` for a planned move.
        reason: Option<String>,
    },
    /// The node has no assignments and will receive none, so its process may exit.
    Dismissed,
}

/// The kind of a work order, a one-off job that a node runs in addition to its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkKind {
    /// Prechecks a task.
    Precheck,
    /// Drops the objects that a deleted task created.
    CleanUp,
    /// Prechecks a task's draft revision.
    Revision,
    /// Retries dropping the leftovers of a removed task.
    Sweep,
}

/// Describes the action without timestamps or specs. Used in logs and as the deduplication key.
impl fmt::Display for LeaderAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Propose(command) => write!(f, "propose {}", CommandSummary(&command.kind)),
            Self::Send(node, directive) => write!(f, "send to {node}: {directive}"),
            Self::Order { kind, draft, task, node, .. } => match kind {
                WorkKind::Precheck => write!(f, "ask {node} to precheck {task}"),
                WorkKind::CleanUp => write!(f, "ask {node} to clean up {task}"),
                WorkKind::Revision => {
                    write!(f, "ask {node} to precheck {task} with revision {draft}")
                }
                WorkKind::Sweep => write!(f, "ask {node} to sweep {task}"),
            },
            Self::Probe { round, task, nodes } => {
                let nodes: Vec<_> = nodes.iter().map(NodeName::as_str).collect();
                write!(f, "ask {} to probe {task} in round {}", nodes.join(", "), round.number)
            }
        }
    }
}

impl fmt::Display for Directive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Assign { shard, epoch, .. } => write!(f, "run {shard} under {epoch}"),
            Self::Revoke { shard, epoch } => write!(f, "stop {shard} under {epoch}"),
            Self::Prepare { shard, .. } => write!(f, "prepare {shard}"),
            Self::Dismissed => f.write_str("dismissed"),
        }
    }
}

/// Formats a short description of a command that reconciliation proposes.
struct CommandSummary<'c>(&'c CommandKind);

impl fmt::Display for CommandSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            CommandKind::ForgetNode { node } => write!(f, "forget {node}"),
            CommandKind::RecordPrecheck { task, .. } => write!(f, "precheck of {task}"),
            CommandKind::Assign { shard, node, instance, expect_epoch } => {
                write!(f, "{shard} to {node} ({instance:x}) after {expect_epoch}")
            }
            CommandKind::RaiseEpoch { shard, above } => write!(f, "{shard} above {above}"),
            CommandKind::Release { shard, epoch } => write!(f, "release {shard} {epoch}"),
            CommandKind::Checkpoints { .. } => f.write_str("checkpoints"),
            CommandKind::TaskFailed { shard, epoch, .. }
            | CommandKind::TaskAwaitsAcknowledgement { shard, epoch, .. } => {
                write!(f, "{shard} {epoch} failed")
            }
            CommandKind::RemoveTask { task, .. } => write!(f, "remove {task}"),
            CommandKind::RecordRevision { task, revision, .. } => {
                write!(f, "precheck of {task} with revision {revision}")
            }
            CommandKind::MoveShard { shard, node } => write!(f, "move {shard} to {node}"),
            CommandKind::ClearFault { task } => write!(f, "retry {task}"),
            CommandKind::Reshard { task } => write!(f, "reshard {task}"),
            // Other commands can hold secrets, so their fields are not printed.
            other => write!(f, "{:?}", std::mem::discriminant(other)),
        }
    }
}

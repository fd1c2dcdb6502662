//! The replicated state, which every coordinator derives from the Raft log.
//!
//! It uses only ordered maps, so the same log serializes to the same bytes on every member. Node
//! liveness is not replicated. The leader tracks it in [`crate::Observed`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rpds::{QueueSync, RedBlackTreeMapSync};
use serde::{Deserialize, Serialize};
use tidewire_shared::precheck::{ClusterIds, PrecheckReport, Waivers};
use tidewire_shared::{
    ClusterId, ConnectionName, Desired, Epoch, Fault, NodeName, SecretName, ShardId,
    SnapshotRequest, TaskId, TaskName, TaskSpec,
};

use crate::activity::Activity;
use crate::alert::Alerts;
use crate::command::{Checkpoint, DrainCause, RequestId};
use crate::connection::{Registered, SpecRevisions};
use crate::drill::Drills;
use crate::generation::Generation;
use crate::indicators::Indicators;
use crate::outcome::{Outcome, Rejection};
use crate::restore::Restored;
use crate::revision::{Document, Draft, Revision, TaskHistoryEntry};
use crate::revocation::Revocations;
use crate::ring::Ring;
use crate::token::Tokens;
use crate::topic_holds::TopicHolds;
use crate::vault::Sealed;

/// A task is quarantined after a shard crashes on this many different nodes.
pub const QUARANTINE_NODES: usize = 3;

/// Maximum number of request outcomes kept for deduplication.
pub const MAX_REQUEST_OUTCOMES: usize = 10_000;

/// Maximum number of audit log entries.
pub const MAX_AUDIT_ENTRIES: usize = 1_000;

/// Maximum number of removed tasks whose cleanup result is kept.
pub const MAX_REMOVED_TASKS: usize = 1_000;

/// Maximum number of removed tasks whose cleanup is retried. On overflow the oldest is abandoned.
pub const MAX_LEFTOVERS: usize = 1_000;

/// An ordered map whose clones share unchanged entries. It is serialized like a `BTreeMap`.
///
/// The state is cloned for each batch of log entries, so that must not cost time per task.
pub(crate) type SharedMap<K, V> = RedBlackTreeMapSync<K, V>;

/// The complete replicated state. See [`crate::stored`] before changing a field at any depth.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) cluster_version: u32,
    pub(crate) nodes: BTreeMap<NodeName, Node>,
    pub(crate) tasks: SharedMap<TaskId, Task>,
    pub(crate) requests: Requests,
    pub(crate) removed: Ring<RemovedTask>,
    pub(crate) connections: BTreeMap<ConnectionName, Registered>,
    pub(crate) leftovers: BTreeMap<TaskId, Leftovers>,
    pub(crate) audit: Ring<AuditEntry>,
    pub(crate) alerts: Alerts,
    pub(crate) secrets: BTreeMap<SecretName, Registered<Sealed>>,
    pub(crate) clusters: SharedMap<TaskId, ClusterIds>,
    pub(crate) activity: Activity,
    pub(crate) tokens: Tokens,
    pub(crate) drills: Drills,
    pub(crate) restored: Option<Restored>,
    /// Keyed by name, so that placement finds them from a spec. They are removed with their task.
    pub(crate) snapshot_requests: BTreeMap<TaskName, Vec<SnapshotRequest>>,
    /// Keyed and removed like `snapshot_requests`. No entry is empty.
    pub(crate) topic_holds: BTreeMap<TaskName, TopicHolds>,
    pub(crate) revocations: Revocations,
    pub(crate) last_backup_ms: Option<i64>,
}

impl ClusterState {
    /// Returns the cluster ID, or `None` before bootstrap.
    #[must_use]
    pub fn cluster_id(&self) -> Option<&ClusterId> {
        self.cluster_id.as_ref()
    }

    /// Returns the [version](tidewire_shared::version) that every coordinator supports.
    #[must_use]
    pub fn cluster_version(&self) -> u32 {
        self.cluster_version
    }

    /// Returns when the last backup was taken, in Unix milliseconds.
    #[must_use]
    pub fn last_backup_ms(&self) -> Option<i64> {
        self.last_backup_ms
    }

    /// Returns all registered nodes, ordered by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    /// Returns the node with this name.
    #[must_use]
    pub fn node(&self, name: &NodeName) -> Option<&Node> {
        self.nodes.get(name)
    }

    /// Returns all tasks, ordered by ID.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.values()
    }

    /// Returns the task with this ID.
    #[must_use]
    pub fn task(&self, id: &TaskId) -> Option<&Task> {
        self.tasks.get(id)
    }

    /// Returns the task with this name.
    #[must_use]
    pub fn task_named(&self, name: &TaskName) -> Option<&Task> {
        self.tasks.values().find(|task| task.spec.name() == name)
    }

    /// Changes the tasks that `select` accepts.
    pub(crate) fn update_tasks(
        &mut self,
        select: impl Fn(&Task) -> bool,
        mut change: impl FnMut(&mut Task),
    ) {
        for (id, _) in self.tasks.clone().iter().filter(|(_, task)| select(task)) {
            if let Some(task) = self.tasks.get_mut(id) {
                change(task);
            }
        }
    }

    /// Returns the shard with this ID.
    #[must_use]
    pub fn shard(&self, id: &ShardId) -> Option<&Shard> {
        self.tasks.get(&id.task).and_then(|task| task.shards.get(&id.index))
    }

    /// Returns the shards of all tasks.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, &Task, &Shard)> {
        self.tasks.values().flat_map(|task| task.shards().map(move |(id, shard)| (id, task, shard)))
    }

    /// Returns the number of shards assigned to a node.
    #[must_use]
    pub fn load_of(&self, node: &NodeName) -> u32 {
        let shards = self.tasks.values().flat_map(|task| task.shards.values());
        let owned = shards.filter(|shard| shard.is_on(node)).count();
        u32::try_from(owned).unwrap_or(u32::MAX)
    }

    /// Returns the number of shards assigned to each node that has any, in one pass over the shards.
    #[must_use]
    pub fn loads(&self) -> BTreeMap<&NodeName, u32> {
        let shards = self.tasks.values().flat_map(|task| task.shards.values());
        let mut loads = BTreeMap::new();
        for owner in shards.filter_map(Shard::assignment) {
            *loads.entry(&owner.node).or_default() += 1;
        }
        loads
    }

    /// Returns whether this node process owns the shard under exactly this epoch.
    #[must_use]
    pub fn owns(&self, node: &NodeName, instance: u64, shard: &ShardId, epoch: Epoch) -> bool {
        self.shard(shard).is_some_and(|shard| {
            shard.epoch == epoch
                && shard
                    .assignment
                    .as_ref()
                    .is_some_and(|owner| owner.node == *node && owner.instance == instance)
        })
    }

    /// Returns the record of a removed task, unless it has been evicted.
    #[must_use]
    pub fn removed(&self, id: &TaskId) -> Option<&RemovedTask> {
        self.removed.iter().find(|removed| removed.id == *id)
    }

    /// Returns the leftovers of removed tasks that still await cleanup, ordered by task ID.
    pub fn leftovers(&self) -> impl Iterator<Item = (&TaskId, &Leftovers)> {
        self.leftovers.iter()
    }

    /// Returns the leftovers of one removed task.
    #[must_use]
    pub fn leftovers_of(&self, id: &TaskId) -> Option<&Leftovers> {
        self.leftovers.get(id)
    }

    /// Returns the outcome of an applied request, unless it has been evicted.
    #[must_use]
    pub fn outcome_of(&self, request: &RequestId) -> Option<&Result<Outcome, Rejection>> {
        self.requests.outcomes.get(request)
    }

    /// Returns a task's source and target cluster IDs, if a node has reported them.
    #[must_use]
    pub fn clusters_of(&self, id: &TaskId) -> Option<&ClusterIds> {
        self.clusters.get(id)
    }

    /// Returns the audit log, oldest first.
    pub fn audit(&self) -> impl Iterator<Item = &AuditEntry> {
        self.audit.iter()
    }
}

/// A registered node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub(crate) name: NodeName,
    pub(crate) instance: u64,
    pub(crate) capacity: u32,
    pub(crate) version: String,
    pub(crate) host: String,
    pub(crate) pid: u32,
    pub(crate) asked_to_drain: bool,
    pub(crate) leaving: bool,
    pub(crate) registered_at_ms: i64,
}

impl Node {
    /// Returns the node name.
    #[must_use]
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// Returns the instance ID of the most recently registered process.
    #[must_use]
    pub fn instance(&self) -> u64 {
        self.instance
    }

    /// Returns the maximum number of shards that the node accepts.
    #[must_use]
    pub fn capacity(&self) -> u32 {
        self.capacity
    }

    /// Returns the node's release version.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns the host name, for display only.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the process ID, for display only.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns why the node is draining, or `None` if it is not.
    #[must_use]
    pub fn drain(&self) -> Option<DrainCause> {
        match (self.leaving, self.asked_to_drain) {
            (true, _) => Some(DrainCause::Leaving),
            (false, true) => Some(DrainCause::Asked),
            (false, false) => None,
        }
    }

    /// Returns whether the node is draining.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.leaving || self.asked_to_drain
    }

    /// Returns when the current process registered, in Unix milliseconds.
    #[must_use]
    pub fn registered_at_ms(&self) -> i64 {
        self.registered_at_ms
    }
}

/// A task. Deleting and recreating it under the same name yields a new ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub(crate) id: TaskId,
    #[serde(with = "crate::spec_text")]
    pub(crate) spec: Arc<TaskSpec>,
    pub(crate) revision: u64,
    pub(crate) desired: Desired,
    pub(crate) created_at_ms: i64,
    pub(crate) updated_at_ms: i64,
    pub(crate) clearance: PrecheckState,
    pub(crate) precheck: Option<Arc<PrecheckReport>>,
    pub(crate) waivers: Waivers,
    pub(crate) failure: Option<Failure>,
    /// The highest revision number allocated so far.
    pub(crate) newest_revision: u64,
    pub(crate) draft: Option<Draft>,
    pub(crate) revisions: Ring<Revision>,
    pub(crate) deeds: Ring<TaskHistoryEntry>,
    pub(crate) indicators: Ring<Indicators>,
    /// The next unused shard number.
    pub(crate) shard_numbers: u32,
    /// The current generation.
    pub(crate) shards: BTreeMap<u32, Shard>,
    /// Generations whose positions the current shards may still need, newest first.
    pub(crate) predecessors: Vec<Generation>,
    /// Ordinals of retired shards that have run, keyed by shard number.
    pub(crate) retired: BTreeMap<u32, u64>,
}

impl Task {
    /// Returns the task ID.
    #[must_use]
    pub fn id(&self) -> &TaskId {
        &self.id
    }

    /// Returns the user-facing name.
    #[must_use]
    pub fn name(&self) -> &TaskName {
        self.spec.name()
    }

    /// Returns the current spec.
    #[must_use]
    pub fn spec(&self) -> &Arc<TaskSpec> {
        &self.spec
    }

    /// Returns the current revision number, which starts at 1.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the desired state last requested by a user.
    #[must_use]
    pub fn desired(&self) -> Desired {
        self.desired
    }

    /// Returns the creation time, in Unix milliseconds.
    #[must_use]
    pub fn created_at_ms(&self) -> i64 {
        self.created_at_ms
    }

    /// Returns when a user or a failure last changed the task, in Unix milliseconds.
    #[must_use]
    pub fn updated_at_ms(&self) -> i64 {
        self.updated_at_ms
    }

    /// Returns whether the precheck allows the task to run.
    #[must_use]
    pub fn precheck_state(&self) -> PrecheckState {
        self.clearance
    }

    /// Returns the latest precheck report.
    #[must_use]
    pub fn precheck(&self) -> Option<&PrecheckReport> {
        self.precheck.as_deref()
    }

    /// Returns the precheck items that users ignored or overrode.
    #[must_use]
    pub fn waivers(&self) -> &Waivers {
        &self.waivers
    }

    /// Returns the draft revision, which is either pending or rejected by its precheck.
    #[must_use]
    pub fn draft(&self) -> Option<&Draft> {
        self.draft.as_ref()
    }

    /// Returns the draft revision if its precheck is pending.
    #[must_use]
    pub fn unchecked_draft(&self) -> Option<&Draft> {
        self.draft.as_ref().filter(|draft| draft.refused.is_none())
    }

    /// Returns the revision history, oldest first.
    pub fn revisions(&self) -> impl DoubleEndedIterator<Item = &Revision> {
        self.revisions.iter()
    }

    /// Returns the action history, oldest first.
    pub fn history(&self) -> impl DoubleEndedIterator<Item = &TaskHistoryEntry> {
        self.deeds.iter()
    }

    /// Returns the recent per-minute metrics, oldest first.
    pub fn indicators(&self) -> impl DoubleEndedIterator<Item = &Indicators> {
        self.indicators.iter()
    }

    /// Returns the failure details if the task has failed.
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// Returns the error if the task has failed.
    #[must_use]
    pub fn fault(&self) -> Option<&Fault> {
        self.failure.as_ref().map(|failure| &failure.fault)
    }

    /// Returns whether the task has ever had a durable position, in which case its slot and
    /// publication must exist.
    #[must_use]
    pub fn started_before(&self) -> bool {
        self.shards.values().any(|shard| shard.checkpoint.is_some())
            || self
                .predecessors
                .iter()
                .flat_map(Generation::shards)
                .any(|it| it.checkpoint.is_some())
    }

    /// Returns whether the task may retain WAL at its source even while it is not streaming: it has
    /// run or was started, and is not being deleted. A slot retains WAL as soon as its creation
    /// begins.
    #[must_use]
    pub fn may_hold_wal(&self) -> bool {
        let was_started = matches!(self.desired, Desired::Running | Desired::Paused);
        self.spec.as_postgres().is_some()
            && (self.started_before() || was_started)
            && self.desired != Desired::Deleted
    }

    /// Returns whether the task's shards should be assigned to nodes.
    #[must_use]
    pub fn may_run(&self) -> bool {
        self.desired == Desired::Running
            && self.clearance == PrecheckState::Granted
            && self.failure.is_none()
            && !self.needs_reshard()
    }

    /// Returns the shards, ordered by number.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        self.shards
            .iter()
            .map(|(index, shard)| (ShardId { task: self.id.clone(), index: *index }, shard))
    }
}

/// Whether the precheck allows a task to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PrecheckState {
    /// No precheck has run.
    None,
    /// The task was started and its precheck is pending.
    Wanted,
    /// The precheck failed.
    Refused,
    /// The precheck passed.
    Granted,
}

/// Details of a task failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The error.
    pub fault: Fault,
    /// The shard that failed.
    pub shard: ShardId,
    /// The node on which it last failed.
    pub node: NodeName,
    /// Whether the task was stopped after repeated crashes, to protect the remaining nodes.
    pub quarantined: bool,
    /// Time of the failure, in Unix milliseconds.
    pub at_ms: i64,
}

/// The unit of work that is assigned to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    pub(crate) assignment: Option<Assignment>,
    pub(crate) epoch: Epoch,
    pub(crate) ordinal: u64,
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) crashed_on: BTreeSet<NodeName>,
    pub(crate) wanted_on: Option<NodeName>,
}

impl Shard {
    /// Returns the current assignment.
    #[must_use]
    pub fn assignment(&self) -> Option<&Assignment> {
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
pub struct Assignment {
    /// The node.
    pub node: NodeName,
    /// The instance ID of the node process.
    pub instance: u64,
    /// Time of the assignment, in Unix milliseconds.
    pub since_ms: i64,
    /// The revisions of the spec sent to the owner.
    pub given: SpecRevisions,
}

/// A task that was deleted and cleaned up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedTask {
    /// The task ID.
    pub id: TaskId,
    /// The task name.
    pub name: TaskName,
    /// Objects that could not be dropped, each with instructions for dropping it manually.
    pub left: Vec<String>,
    /// Time of the removal, in Unix milliseconds.
    pub at_ms: i64,
}

/// Objects left behind by a removed task. Cleanup is retried until it succeeds or an operator
/// abandons it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftovers {
    /// The task's last spec, which locates the objects.
    pub document: Document,
    /// The number and ordinal of every shard that the task ever had.
    pub shards: Vec<(u32, u64)>,
    /// Objects that could not be dropped, each with instructions for dropping it manually.
    pub left: Vec<String>,
    /// When the task was removed, in Unix milliseconds.
    pub since_ms: i64,
}

/// An audit log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Time of the command, in Unix milliseconds.
    pub at_ms: i64,
    /// The ID of the client request. `None` for the cluster's own actions.
    pub request_id: Option<RequestId>,
    /// `token:NAME`, or a self-reported name. Empty for the cluster's own actions.
    pub by: String,
    /// The affected object, such as `task orders` or `node node-1`.
    pub object: String,
    /// The action.
    pub action: String,
    /// The rejection message, or `None` if the command succeeded.
    pub refused: Option<String>,
}

/// Recent request outcomes, evicted oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Requests {
    order: QueueSync<RequestId>,
    outcomes: SharedMap<RequestId, Result<Outcome, Rejection>>,
}

impl Requests {
    pub(crate) fn outcome(&self, id: &RequestId) -> Option<&Result<Outcome, Rejection>> {
        self.outcomes.get(id)
    }

    pub(crate) fn record(&mut self, id: RequestId, outcome: Result<Outcome, Rejection>) {
        if !self.outcomes.contains_key(&id) {
            self.order.enqueue_mut(id.clone());
        }
        self.outcomes.insert_mut(id, outcome);
        while let Some(oldest) =
            self.order.peek().filter(|_| self.order.len() > MAX_REQUEST_OUTCOMES)
        {
            self.outcomes.remove_mut(oldest);
            self.order.dequeue_mut();
        }
    }

    pub(crate) fn is_consistent(&self) -> bool {
        self.order.len() <= MAX_REQUEST_OUTCOMES
            && self.order.len() == self.outcomes.size()
            && self.order.iter().all(|id| self.outcomes.contains_key(id))
    }
}

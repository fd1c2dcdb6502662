//! The root of the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::status::precheck::ClusterIds;
use tidewire_shared::{
    ClusterId, ConnectionName, DrillStage, Epoch, NodeName, SecretName, ShardId, SnapshotRequest,
    TaskId, TaskName, TopicHold,
};

use super::activity::TaskActivity;
use super::alert::Alerts;
use super::audit::AuditEntry;
use super::collections::{Ring, SharedMap};
use super::drill::{Drill, Drills};
use super::node::RegisteredNode;
use super::outcome::{CommandOutcome, CommandRejection};
use super::registered::RegisteredResource;
use super::request::{RecentRequests, RequestDigest, RequestId};
use super::revocation::Revocations;
use super::table_summary::TableSummary;
use super::task::Task;
use super::task::removed::{Leftovers, RemovedTask};
use super::task::shard::Shard;
use super::token::Tokens;
use super::vault::Sealed;
use super::verdicts::CopyVerdicts;

/// The complete replicated state. See [`super::stored`] before changing a field at any depth.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) cluster_version: u32,
    pub(crate) nodes: BTreeMap<NodeName, RegisteredNode>,
    pub(crate) tasks: SharedMap<TaskId, Task>,
    pub(crate) requests: RecentRequests,
    pub(crate) removed: Ring<RemovedTask>,
    pub(crate) connections: BTreeMap<ConnectionName, RegisteredResource>,
    pub(crate) leftovers: BTreeMap<TaskId, Leftovers>,
    pub(crate) audit: Ring<AuditEntry>,
    pub(crate) alerts: Alerts,
    pub(crate) secrets: BTreeMap<SecretName, RegisteredResource<Sealed>>,
    pub(crate) clusters: SharedMap<TaskId, ClusterIds>,
    pub(crate) activity: TaskActivity,
    pub(crate) tokens: Tokens,
    pub(crate) drills: Drills,
    pub(crate) restored: Option<Restored>,
    /// Each task's snapshot requests, keyed by task name so that placement finds them from a spec.
    /// They are removed with their task.
    pub(crate) snapshot_requests: BTreeMap<TaskName, Vec<SnapshotRequest>>,
    /// Each task's held topics, keyed by task name and removed with the task. No entry is empty.
    pub(crate) topic_holds: BTreeMap<TaskName, TopicHolds>,
    pub(crate) revocations: Revocations,
    pub(crate) last_backup_ms: Option<i64>,
    /// Each task's repair requests, keyed by task name and removed with the task. They share a
    /// sequence of IDs with the snapshot requests.
    pub(crate) repair_requests: BTreeMap<TaskName, Vec<SnapshotRequest>>,
    /// What was last reported about each task's tables. Stored by
    /// [`StateV10`](super::stored::StateV10).
    #[serde(skip)]
    pub(crate) table_summaries: BTreeMap<TaskId, Arc<TableSummary>>,
    /// Each copy's total of rejected records when a user last dismissed them. Stored by
    /// [`StateV12`](super::stored::StateV12).
    #[serde(skip)]
    pub(crate) dismissed_records: BTreeMap<TaskId, u64>,
    /// The verdicts of each copy. Stored by [`StateV13`](super::stored::StateV13).
    #[serde(skip)]
    pub(crate) verdicts: SharedMap<TaskId, CopyVerdicts>,
    /// The revision at which each copy was cut over as a whole. The holds cannot show this, because
    /// a pattern may select further topics. Stored by [`StateV13`](super::stored::StateV13).
    #[serde(skip)]
    pub(crate) cutovers: BTreeMap<TaskId, u64>,
}

impl ClusterState {
    /// Returns what was last reported about a task's tables.
    #[must_use]
    pub fn table_summary(&self, task: &TaskId) -> Option<&TableSummary> {
        self.table_summaries.get(task).map(Arc::as_ref)
    }

    /// Returns the verdicts on a copy's topics, if any has been compared.
    #[must_use]
    pub fn verdicts(&self, task: &TaskId) -> Option<&CopyVerdicts> {
        self.verdicts.get(task)
    }

    /// Returns how many records a copy has skipped or turned into dead letters since the last
    /// dismissal.
    #[must_use]
    pub fn undismissed_records(&self, task: &TaskId) -> u64 {
        let dismissed = self.dismissed_records.get(task).copied().unwrap_or(0);
        self.activity.task_totals(task).rejected_records().saturating_sub(dismissed)
    }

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
    pub fn nodes(&self) -> impl Iterator<Item = &RegisteredNode> {
        self.nodes.values()
    }

    /// Returns the node with this name.
    #[must_use]
    pub fn node(&self, name: &NodeName) -> Option<&RegisteredNode> {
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

    /// Returns the number of shards assigned to each node that has any, in one pass over the
    /// shards.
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
    pub fn outcome_of(
        &self,
        request: &RequestId,
    ) -> Option<&Result<CommandOutcome, CommandRejection>> {
        self.requests.outcome(request)
    }

    /// Returns the digest of the request that has claimed an ID, unless it has been evicted.
    #[must_use]
    pub fn digest_of(&self, request: &RequestId) -> Option<RequestDigest> {
        self.requests.digests.get(request).copied()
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

    /// Returns the alerting state.
    #[must_use]
    pub fn alerts(&self) -> &Alerts {
        &self.alerts
    }

    /// Returns the replicated totals and log lines, which trail the leader's own.
    #[must_use]
    pub fn activity(&self) -> &TaskActivity {
        &self.activity
    }

    /// Returns the API tokens and join tokens.
    #[must_use]
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// Returns the stored drills, oldest first.
    pub fn drills(&self) -> impl DoubleEndedIterator<Item = &Drill> {
        self.drills.0.iter().map(|stored| stored.0.as_ref())
    }

    /// Returns the drill that has not finished, if any.
    #[must_use]
    pub fn running_drill(&self) -> Option<&Drill> {
        self.drills().next_back().filter(|drill| drill.stage != DrillStage::Finished)
    }

    /// Returns the revoked identities.
    #[must_use]
    pub fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// Returns the latest restore, if the cluster was ever restored.
    #[must_use]
    pub fn restored(&self) -> Option<Restored> {
        self.restored
    }
}

/// The latest restore of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The time of the restore, in Unix milliseconds. It also identifies the restore.
    pub at_ms: i64,
    /// The time of the last change that the backup contains, in Unix milliseconds.
    pub backup_at_ms: i64,
}

impl Restored {
    /// Returns the number from which epochs and member IDs continue after the restore, which is its
    /// time in milliseconds. Epochs and IDs grow by far less than one per millisecond, so this
    /// number exceeds all that the lost cluster or an earlier restore issued.
    #[must_use]
    pub fn counter_floor(self) -> u64 {
        self.at_ms.unsigned_abs()
    }
}

/// The held topics of one task, by source name.
pub type TopicHolds = BTreeMap<String, TopicHold>;

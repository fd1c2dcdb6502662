//! Counts the shards that use a node's capacity. A copy shard without partitions uses none once it
//! has started.

use std::collections::BTreeMap;

use tidewire_shared::{NodeName, ShardId};

use super::ObservedCluster;
use crate::leader::session::ShardObservation;
use crate::state::cluster::ClusterState;
use crate::state::outcome::CommandRejection;
use crate::state::task::Task;
use crate::state::task::shard::Shard;

impl ObservedCluster {
    /// Returns the load of each node that has any. The shards of a node's earlier process do not
    /// count, because a full node could otherwise never take them back.
    #[must_use]
    pub fn loads<'s>(&self, state: &'s ClusterState) -> BTreeMap<&'s NodeName, u32> {
        let mut loads = BTreeMap::new();
        for (id, task, shard) in state.shards() {
            if let Some(owner) = shard.assignment()
                && state.node(&owner.node).is_some_and(|node| node.instance() == owner.instance)
                && !self.runs_empty(task, &id, shard)
            {
                *loads.entry(&owner.node).or_default() += 1;
            }
        }
        loads
    }

    /// Returns the number of shards that run empty on each node that has any.
    #[must_use]
    pub fn empty_shards<'s>(&self, state: &'s ClusterState) -> BTreeMap<&'s NodeName, u32> {
        let empty = state.shards().filter(|(id, task, shard)| self.runs_empty(task, id, shard));
        let mut counts = BTreeMap::new();
        for owner in empty.filter_map(|(_, _, shard)| shard.assignment()) {
            *counts.entry(&owner.node).or_default() += 1;
        }
        counts
    }

    /// Whether the shard's owner reports that it has no partitions.
    pub(crate) fn runs_empty(&self, task: &Task, id: &ShardId, shard: &Shard) -> bool {
        self.owner_report(id, shard).is_some_and(|report| lists_as_empty(report, task, id))
    }

    /// Whether any shard of the task reports that shard `id` has no partitions.
    pub(crate) fn is_known_empty(&self, task: &Task, id: &ShardId) -> bool {
        let mut reports = task.shards().filter_map(|(id, shard)| self.owner_report(&id, shard));
        reports.any(|report| lists_as_empty(report, task, id))
    }

    /// Checks that a shard may be moved to a node.
    ///
    /// # Errors
    /// `Refused` if the node is full.
    pub fn check_capacity(
        &self,
        state: &ClusterState,
        id: &ShardId,
        node: &NodeName,
    ) -> Result<(), CommandRejection> {
        let load = self.loads(state).get(node).copied().unwrap_or(0);
        let is_full = state.node(node).is_some_and(|node| load >= node.capacity());
        let is_new = state
            .shard(id)
            .is_some_and(|shard| !shard.is_on(node) && shard.move_target() != Some(node));
        let is_empty = state.task(&id.task).is_some_and(|task| self.is_known_empty(task, id));
        if is_full && is_new && !is_empty { Err(CommandRejection::full_node(node)) } else { Ok(()) }
    }
}

fn lists_as_empty(report: &ShardObservation, task: &Task, id: &ShardId) -> bool {
    id.index.checked_sub(task.first_shard()).is_some_and(|rank| report.empty_shards.contains(&rank))
}

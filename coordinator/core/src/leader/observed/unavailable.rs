//! Explains why live nodes do not take a shard that has no owner.

use tidewire_shared::{Fault, MonotonicTime, NodeName, Remedy, counted};

use super::ObservedCluster;
use crate::leader::liveness::NodeLiveness;
use crate::state::cluster::ClusterState;
use crate::state::node::DrainCause;

/// The most nodes that one error names.
const MAX_NAMED_NODES: usize = 5;

/// A node that sends heartbeats, but accepts no shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UnavailableNode {
    name: NodeName,
    reason: Unavailability,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unavailability {
    Drained,
    Stopping,
    Full { capacity: u32 },
}

impl ObservedCluster {
    /// Notes the live nodes that accept no shard, while a shard lacks an owner.
    pub(super) fn update_unavailable_nodes(&mut self, state: &ClusterState, now: MonotonicTime) {
        self.unavailable_nodes.clear();
        if self.health.values().all(|health| health.unowned_since.is_none()) {
            return;
        }

        let loads = self.loads(state);
        for node in state.nodes() {
            let load = loads.get(node.name()).copied().unwrap_or(0);
            let reason = match node.drain() {
                _ if self.liveness(node.name(), now) != NodeLiveness::Live => continue,
                Some(DrainCause::Asked) => Unavailability::Drained,
                Some(DrainCause::Leaving) => Unavailability::Stopping,
                None if load >= node.capacity() => {
                    Unavailability::Full { capacity: node.capacity() }
                }
                None => continue,
            };
            self.unavailable_nodes.push(UnavailableNode { name: node.name().clone(), reason });
        }
    }

    /// Adds to the error of a shard without an owner why the live nodes do not take it.
    pub(super) fn explain_unavailable_nodes(&self, mut fault: Fault) -> Fault {
        let nodes = &self.unavailable_nodes;
        let (named, others) = nodes.split_at(nodes.len().min(MAX_NAMED_NODES));
        for UnavailableNode { name, reason } in named {
            let condition = match reason {
                Unavailability::Drained => "is drained".to_owned(),
                Unavailability::Stopping => "is shutting down".to_owned(),
                Unavailability::Full { capacity } => format!("is at its capacity of {capacity}"),
            };
            fault.message = format!("{}; node {name} {condition}", fault.message);
        }
        if !others.is_empty() {
            let others = counted(others.len(), "further node");
            fault.message = format!("{}; {others} cannot take shards either", fault.message);
        }

        if let Some(drained) = nodes.iter().find(|node| node.reason == Unavailability::Drained) {
            let name = &drained.name;
            let resume = Remedy::run(
                format!("let node {name} take shards again"),
                format!("tidewire nodes resume {name}"),
            );
            fault.remedy = resume.or(&fault.remedy);
        }
        fault
    }
}

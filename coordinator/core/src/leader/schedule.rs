//! Deterministic shard placement. Among the nodes with free capacity, a shard goes to the one with
//! the fewest shards of its task, and then to the least loaded.
//!
//! Placement is sticky because shards with a live owner are not considered here. A rendezvous hash
//! breaks ties between equally loaded nodes, so that shards do not all prefer the same node.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;

use tidewire_shared::{MonotonicTime, NodeName, ShardId};

use super::liveness::NodeLiveness;
use super::observed::ObservedCluster;
use crate::state::cluster::ClusterState;

/// How many shards without partitions may be starting on a node beyond its capacity. The number is
/// limited because such a shard holds connections until it has started.
const EMPTY_SHARD_STARTS: u32 = 8;

/// A node that accepts shards, with its planned load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CandidateNode {
    /// The node.
    pub node: NodeName,
    /// The instance ID of the node process.
    pub instance: u64,
    /// Maximum number of shards.
    pub capacity: u32,
    /// Number of shards assigned or about to be assigned, excluding shards that the node reports as
    /// having no partitions.
    pub load: u32,
}

impl CandidateNode {
    /// Compares load relative to capacity, without division.
    fn cmp_utilization(&self, other: &Self) -> Ordering {
        let left = u64::from(self.load) * u64::from(other.capacity);
        let right = u64::from(other.load) * u64::from(self.capacity);
        left.cmp(&right)
    }
}

/// Returns the nodes that accept shards: live, not draining, and connected with their registered
/// process. They are ordered by name.
#[must_use]
pub fn candidates(
    state: &ClusterState,
    observed: &ObservedCluster,
    now: MonotonicTime,
) -> Vec<CandidateNode> {
    let loads = observed.loads(state);
    state
        .nodes()
        .filter(|node| !node.is_draining())
        .filter(|node| observed.liveness(node.name(), now) == NodeLiveness::Live)
        .filter(|node| {
            observed.session(node.name()).is_some_and(|session| session.instance == node.instance())
        })
        .map(|node| CandidateNode {
            node: node.name().clone(),
            instance: node.instance(),
            capacity: node.capacity(),
            load: loads.get(node.name()).copied().unwrap_or(0),
        })
        .collect()
}

/// A shard that needs a node.
#[derive(Clone, Debug)]
pub struct Placement<'a> {
    /// The shard.
    pub shard: &'a ShardId,
    /// Whether the shard is known to have no partitions.
    pub is_empty: bool,
    /// The nodes of the same task's other non-empty shards, with one entry per shard.
    pub siblings: Vec<&'a NodeName>,
}

impl<'a> Placement<'a> {
    /// Creates the placement of a non-empty shard, ignoring where the task's other shards run.
    #[must_use]
    pub fn of(shard: &'a ShardId) -> Self {
        Self { shard, is_empty: false, siblings: Vec::new() }
    }
}

/// Returns the best node for a shard, or `None` if all are full or in `avoid`.
#[must_use]
pub fn choose<'c>(
    candidates: impl IntoIterator<Item = &'c CandidateNode>,
    placement: &Placement<'_>,
    avoid: &BTreeSet<NodeName>,
) -> Option<&'c CandidateNode> {
    let extra = if placement.is_empty { EMPTY_SHARD_STARTS } else { 0 };
    let siblings = |candidate: &CandidateNode| {
        placement.siblings.iter().filter(|node| ***node == candidate.node).count()
    };
    candidates
        .into_iter()
        .filter(|candidate| {
            candidate.load < candidate.capacity.saturating_add(extra)
                && candidate.capacity > 0
                && !avoid.contains(&candidate.node)
        })
        .min_by(|a, b| {
            let weight =
                |candidate: &CandidateNode| Reverse(weight(placement.shard, &candidate.node));
            siblings(a)
                .cmp(&siblings(b))
                .then_with(|| a.cmp_utilization(b))
                .then_with(|| weight(a).cmp(&weight(b)))
                .then_with(|| a.node.cmp(&b.node))
        })
}

/// Computes the rendezvous weight: FNV-1a over both names, with a final mix because FNV diffuses
/// its last bytes poorly.
fn weight(shard: &ShardId, node: &NodeName) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let index = shard.index.to_be_bytes();
    let bytes = shard.task.as_str().bytes().chain(index).chain(node.as_str().bytes());
    let hash = bytes.fold(OFFSET_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(PRIME));
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^ (hash >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(name: &str, load: u32, capacity: u32) -> CandidateNode {
        CandidateNode { node: name.parse().expect("name"), instance: 1, capacity, load }
    }

    fn shard(index: u32) -> ShardId {
        ShardId { task: "k3v9".parse().expect("id"), index }
    }

    #[test]
    fn lowest_utilization_wins() {
        let nodes = [candidate("small", 2, 4), candidate("large", 10, 100)];
        let chosen =
            choose(&nodes, &Placement::of(&shard(0)), &BTreeSet::new()).expect("an eligible node");
        assert_eq!(chosen.node.as_str(), "large");
    }

    #[test]
    fn full_and_avoided_nodes_are_skipped() {
        let nodes = [candidate("full", 4, 4), candidate("crashed", 0, 4)];
        let avoid = BTreeSet::from(["crashed".parse().expect("name")]);
        assert_eq!(choose(&nodes, &Placement::of(&shard(0)), &avoid), None);
        assert_eq!(
            choose(&[candidate("none", 0, 0)], &Placement::of(&shard(0)), &BTreeSet::new()),
            None
        );
    }

    #[test]
    fn ties_spread_over_all_nodes_and_do_not_depend_on_order() {
        let nodes = ["a", "b", "c"].map(|name| candidate(name, 0, 100));
        let mut reversed = nodes.clone();
        reversed.reverse();
        let mut chosen = std::collections::BTreeMap::<NodeName, u32>::new();
        for index in 0..300 {
            let first = choose(&nodes, &Placement::of(&shard(index)), &BTreeSet::new())
                .expect("an eligible node");
            let again = choose(&reversed, &Placement::of(&shard(index)), &BTreeSet::new())
                .expect("an eligible node");
            assert_eq!(first.node, again.node);
            *chosen.entry(first.node.clone()).or_default() += 1;
        }
        assert_eq!(chosen.len(), 3);
        assert!(chosen.values().all(|count| (60..=140).contains(count)), "{chosen:?}");
    }
}

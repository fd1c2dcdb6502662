//! Finds the shard that makes its owners die, for example by exhausting their memory.
//!
//! A process that is killed reports nothing, and its shards move together. A shard is a suspect if
//! its owner died before the shard had made progress. Suspects start one at a time on each node, so
//! that harmless shards make progress and only the shard that causes the deaths stays a suspect.
//!
//! A shard that makes some progress each time can be the cause too. The last death therefore counts
//! against a suspect only if no other shard has started on its node recently.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_shared::{Epoch, Fault, FaultKind, MonotonicTime, NodeName, Remedy, ShardId};

use super::ObservedCluster;
use crate::leader::liveness::NodeLiveness;
use crate::state::cluster::ClusterState;
use crate::state::task::shard::{Shard, ShardOwner};

/// After this many of its owners have died in a row, a shard starts only where no other shard is
/// starting.
const DEATHS_TO_START_ALONE: usize = 2;
/// A task fails after this many owners have died while one of its shards was the only suspect on
/// the node. Fewer deaths can have other causes, such as a host that restarts repeatedly.
const DEATHS_TO_FAIL: u32 = 5;
/// For how long after its assignment a shard counts as recently started.
const START_PERIOD: Duration = Duration::from_secs(20);
/// A shard that has run on one owner for this long is no longer a suspect, even without progress.
const CLEAR_AFTER: Duration = Duration::from_mins(5);

/// What is known about a shard's owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OwnerHistory {
    /// The nodes that have died since the shard last made progress, in order.
    deaths: Vec<NodeName>,
    /// The number of entries in `deaths` for which this shard was the only suspect on the node.
    sole_deaths: u32,
    epoch: Option<Epoch>,
    /// When the leader first saw the shard's current epoch.
    since: MonotonicTime,
    status: Status,
}

impl OwnerHistory {
    fn is_recent(&self, now: MonotonicTime) -> bool {
        now.since(self.since) < START_PERIOD
    }
}

/// The status of a shard under its current epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Status {
    /// The shard has made no progress yet.
    #[default]
    Starting,
    /// An error explains why the shard makes no progress.
    Waiting,
    /// The shard has made progress.
    Cleared,
    /// The shard's owner has died, and the death has been counted.
    Counted,
}

impl ObservedCluster {
    /// Counts the death of an owner against each shard that was still starting on it. If there is
    /// only one such shard, the death also counts towards failing its task.
    pub(super) fn update_suspects(&mut self, state: &ClusterState, now: MonotonicTime) {
        let mut histories = std::mem::take(&mut self.owner_histories);
        histories.retain(|id, _| {
            state.shard(id).is_some()
                && state.task(&id.task).is_some_and(|task| self.should_run(task))
        });

        let mut suspects_by_node = BTreeMap::<&NodeName, Vec<ShardId>>::new();
        for (id, _, shard) in state.shards().filter(|(_, task, _)| self.should_run(task)) {
            let Some(owner) = shard.assignment() else { continue };
            let history = histories.entry(id.clone()).or_default();
            self.follow_owner(history, &id, shard, now);
            if history.status == Status::Starting && self.has_died(state, owner, now) {
                history.status = Status::Counted;
                history.deaths.push(owner.node.clone());
                suspects_by_node.entry(&owner.node).or_default().push(id);
            }
        }

        self.owner_histories = histories;

        for (node, suspects) in suspects_by_node {
            let [only] = &suspects[..] else { continue };
            let may_have_other_cause =
                self.is_last_attempt(only) && self.busy_nodes(state, only, now).contains(node);
            if !may_have_other_cause && let Some(history) = self.owner_histories.get_mut(only) {
                history.sole_deaths += 1;
            }
        }
    }

    /// Updates a shard's status from its owner's report. A new epoch starts as `Starting`, and
    /// progress clears the counted deaths.
    fn follow_owner(
        &self,
        history: &mut OwnerHistory,
        id: &ShardId,
        shard: &Shard,
        now: MonotonicTime,
    ) {
        if history.epoch != Some(shard.epoch()) {
            history.epoch = Some(shard.epoch());
            history.since = now;
            history.status = Status::Starting;
        }
        if history.status == Status::Cleared {
            return;
        }
        let Some(report) = self.owner_report(id, shard) else { return };

        let has_lasted = now.since(history.since) >= CLEAR_AFTER && self.has_live_owner(shard, now);
        if report.has_progressed || has_lasted {
            history.status = Status::Cleared;
            history.deaths.clear();
            history.sole_deaths = 0;
        } else if history.status != Status::Counted {
            history.status =
                if report.fault.is_some() { Status::Waiting } else { Status::Starting };
        }
    }

    /// Whether the owner's process has ended without notice. Silence alone may be a network fault.
    fn has_died(&self, state: &ClusterState, owner: &ShardOwner, now: MonotonicTime) -> bool {
        let Some(node) = state.node(&owner.node) else { return false };
        let has_closed =
            self.session(&owner.node).is_some_and(|session| session.closed_at.is_some())
                && self.liveness(&owner.node, now) == NodeLiveness::Gone;
        node.instance() != owner.instance || (has_closed && !node.is_draining())
    }

    /// Whether the shard may start only on a node where no other shard is starting.
    pub(crate) fn must_start_alone(&self, id: &ShardId) -> bool {
        self.owner_histories
            .get(id)
            .is_some_and(|history| history.deaths.len() >= DEATHS_TO_START_ALONE)
    }

    /// Whether one more death with this shard as the only suspect would fail its task.
    fn is_last_attempt(&self, id: &ShardId) -> bool {
        self.owner_histories
            .get(id)
            .is_some_and(|history| history.sole_deaths + 1 >= DEATHS_TO_FAIL)
    }

    /// Returns the nodes on which a shard other than `suspect` has started recently, and could
    /// therefore be the cause if the node dies.
    pub(crate) fn busy_nodes<'s>(
        &self,
        state: &'s ClusterState,
        suspect: &ShardId,
        now: MonotonicTime,
    ) -> BTreeSet<&'s NodeName> {
        let is_last_attempt = self.is_last_attempt(suspect);
        let others = self.owner_histories.iter().filter(|(id, history)| {
            let may_be_cause = match history.status {
                Status::Starting => true,
                Status::Cleared | Status::Waiting => is_last_attempt,
                Status::Counted => false,
            };
            *id != suspect && may_be_cause && history.is_recent(now)
        });
        others.filter_map(|(id, _)| Some(&state.shard(id)?.assignment()?.node)).collect()
    }

    /// Whether a shard was assigned recently and has made no progress yet.
    pub(crate) fn has_starting_shard(&self, now: MonotonicTime) -> bool {
        self.owner_histories
            .values()
            .any(|history| history.status == Status::Starting && history.is_recent(now))
    }

    /// Returns the error of a shard whose owners keep dying, unless it reports an error itself.
    pub(super) fn suspicion(&self, id: &ShardId) -> Option<Fault> {
        if !self.must_start_alone(id) || self.owner_histories[id].status == Status::Waiting {
            return None;
        }

        let nodes: Vec<_> = self.owner_histories[id].deaths.iter().map(NodeName::as_str).collect();
        let message = format!(
            "its last {} owners died before it made progress ({})",
            nodes.len(),
            nodes.join(", ")
        );
        Some(
            Fault::new(FaultKind::Internal, format!("shard {}", id.index), message).remedy(
                Remedy::from("check the logs of those nodes and of their kernel").then(
                    "if the nodes ran out of memory, give them more or lower limits.recordBytes",
                ),
            ),
        )
    }

    /// Returns the error with which to fail the task, once the shard was the only suspect in
    /// [`DEATHS_TO_FAIL`] deaths.
    pub(crate) fn reason_to_quarantine(&self, id: &ShardId) -> Option<Fault> {
        let is_cause = self.owner_histories.get(id)?.sole_deaths >= DEATHS_TO_FAIL;
        if is_cause { self.suspicion(id) } else { None }
    }
}

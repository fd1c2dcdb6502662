//! Rebalances shards, one at a time, from the most loaded node to the least loaded.
//!
//! Moving an exactly_once shard briefly interrupts it. No shard is therefore moved for a load
//! difference of one, during another move, or before the cluster has been stable for a while. A
//! flapping node receives no shards and delays rebalancing only for a limited time.

use std::cmp::Reverse;
use std::time::Duration;

use tidewire_shared::{NodeName, ShardId, WallTime};

use super::plan::ReconcilePlan;
use crate::leader::schedule::CandidateNode;
use crate::leader::session::ObservedShardPhase;
use crate::leader::timing::STABLE_INTERVAL;
use crate::state::command::CommandKind;
use crate::state::task::Task;
use crate::state::task::shard::Shard;

/// How long a flapping node may delay rebalancing among the other nodes.
const FLAPPING_TIMEOUT: Duration = Duration::from_mins(5);

/// Minimum load difference, in shards, that justifies a move.
const MIN_IMBALANCE: u32 = 2;

pub(super) fn reconcile(plan: &mut ReconcilePlan<'_>) {
    let highest = plan.candidates().iter().map(|candidate| candidate.load).max().unwrap_or(0);
    let is_underloaded = |candidate: &CandidateNode| {
        candidate.load < candidate.capacity
            && candidate.load.saturating_add(MIN_IMBALANCE) <= highest
    };
    if !plan.candidates().iter().any(is_underloaded) || !is_stable(plan) {
        return;
    }

    let mut destinations: Vec<&CandidateNode> = plan
        .candidates()
        .iter()
        .filter(|candidate| is_underloaded(candidate) && !is_flapping(plan, candidate))
        .collect();
    destinations.sort_by_cached_key(|candidate| {
        (candidate.load, is_new(plan, candidate), candidate.node.clone())
    });

    // Wait for a less loaded new node to become eligible. Otherwise a shard could move twice.
    let mut ready = destinations.into_iter().take_while(|candidate| !is_new(plan, candidate));
    let movable = movable_shards(plan);
    let moved = ready.find_map(|to| Some((shard_to_move(plan, &movable, to)?, to.node.clone())));
    if let Some((shard, node)) = moved {
        plan.propose(CommandKind::MoveShard { shard, node });
    }
}

/// Whether the node's session is too recent for the node to take part in rebalancing.
fn is_new(plan: &ReconcilePlan<'_>, candidate: &CandidateNode) -> bool {
    plan.observed
        .session(&candidate.node)
        .is_none_or(|session| plan.now.monotonic.since(session.opened_at) < STABLE_INTERVAL)
}

/// Whether the node has had only short sessions for so long that rebalancing no longer waits for
/// it.
fn is_flapping(plan: &ReconcilePlan<'_>, candidate: &CandidateNode) -> bool {
    let Some(session) = plan.observed.session(&candidate.node) else { return false };
    let flapping_for = plan.now.monotonic.since(session.flapping_since);
    is_new(plan, candidate) && flapping_for >= FLAPPING_TIMEOUT
}

/// A shard that may be moved, with the load of its owner.
struct Movable<'s> {
    id: ShardId,
    task: &'s Task,
    shard: &'s Shard,
    owner_load: u32,
}

impl Movable<'_> {
    /// How many more shards of this task the owner has than `node`.
    fn surplus_over(&self, node: &NodeName, plan: &ReconcilePlan<'_>) -> usize {
        let siblings = plan.placement(self.task, &self.id).siblings;
        let count = |node| siblings.iter().filter(|sibling| **sibling == node).count();
        // The siblings do not include this shard itself.
        let shards_on_owner = self.shard.assignment().map_or(0, |owner| count(&owner.node) + 1);
        shards_on_owner.saturating_sub(count(node))
    }
}

/// Returns the shards that may be moved: from the most loaded node first, then the
/// longest-assigned.
fn movable_shards<'s>(plan: &ReconcilePlan<'s>) -> Vec<Movable<'s>> {
    let shards = plan.state.shards().filter(|(id, task, shard)| {
        may_move(plan, id, shard) && !plan.observed.runs_empty(task, id, shard)
    });
    let mut movable: Vec<_> = shards
        .filter_map(|(id, task, shard)| {
            let owner_load = plan.candidate(&shard.assignment()?.node)?.load;
            Some(Movable { id, task, shard, owner_load })
        })
        .collect();
    movable.sort_by_key(|entry| {
        (Reverse(entry.owner_load), entry.shard.assignment().map(|owner| owner.since_ms))
    });
    movable
}

/// Picks a shard that `to` can run and whose move would reduce the imbalance. Among the shards of
/// the most loaded nodes, it prefers the task that is spread least evenly, because one task may
/// have all the work.
fn shard_to_move(
    plan: &ReconcilePlan<'_>,
    movable: &[Movable<'_>],
    to: &CandidateNode,
) -> Option<ShardId> {
    movable
        .iter()
        .take_while(|entry| entry.owner_load >= to.load.saturating_add(MIN_IMBALANCE))
        .filter(|entry| plan.supports(&to.node, entry.task.spec()))
        .filter(|entry| !plan.avoided(&entry.id, entry.shard).contains(&to.node))
        .min_by_key(|entry| Reverse((entry.owner_load, entry.surplus_over(&to.node, plan))))
        .map(|entry| entry.id.clone())
}

/// Returns whether no move is in progress and every runnable shard has a live owner.
fn is_stable(plan: &ReconcilePlan<'_>) -> bool {
    // Wait for starting shards, because a shard without partitions counts as load until it has
    // started.
    if plan.observed.has_starting_shard(plan.now.monotonic) {
        return false;
    }
    plan.state.shards().all(|(id, task, shard)| match shard.assignment() {
        Some(owner) => {
            task.may_run()
                && shard.move_target().is_none()
                && !plan.observed.prepared.contains_key(&id)
                && !plan.is_lost(task, owner)
        }
        None => !plan.observed.should_run(task),
    })
}

/// Whether the shard streams, and has had its assignment for at least [`STABLE_INTERVAL`].
fn may_move(plan: &ReconcilePlan<'_>, id: &ShardId, shard: &Shard) -> bool {
    let streams = plan
        .observed
        .owner_report(id, shard)
        .is_some_and(|report| report.phase == ObservedShardPhase::Synchronizing);
    let assigned_at =
        shard.assignment().map_or(plan.now.wall, |owner| WallTime::from_millis(owner.since_ms));
    streams && plan.now.wall.since(assigned_at) >= STABLE_INTERVAL
}

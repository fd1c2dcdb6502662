//! Rebalances shards, one at a time, from the most loaded node to the least loaded.
//!
//! Moving an exactly_once shard briefly interrupts it. No shard is therefore moved for a load
//! difference of one, during another move, or before the cluster has been stable for a while. A
//! flapping node receives no shards and delays rebalancing only for a limited time.

use std::cmp::Reverse;

use tidewire_shared::{NodeName, ShardId};

use super::plan::Plan;
use crate::command::CommandKind;
use crate::observed::ShardPhase;
use crate::schedule::Candidate;
use crate::state::Shard;

/// Minimum age of a node's session and a shard's assignment before they take part in rebalancing.
pub(crate) const STABLE_INTERVAL_MS: u64 = 30_000;

/// How long a flapping node may delay rebalancing among the other nodes.
const FLAPPING_TIMEOUT_MS: u64 = 300_000;

/// Minimum load difference, in shards, that justifies a move.
const MIN_IMBALANCE: u32 = 2;

pub(super) fn reconcile(plan: &mut Plan<'_>) {
    if !is_stable(plan) {
        return;
    }
    let since = |at_ms: u64| plan.now.mono_ms.saturating_sub(at_ms);
    let session = |it: &Candidate| plan.observed.session(&it.node);
    let is_new =
        |it: &Candidate| session(it).is_none_or(|it| since(it.opened_ms) < STABLE_INTERVAL_MS);
    let is_flapping = |it: &Candidate| {
        is_new(it)
            && session(it).is_some_and(|it| since(it.flapping_since_ms) >= FLAPPING_TIMEOUT_MS)
    };
    let mut destinations: Vec<&Candidate> =
        plan.candidates().iter().filter(|it| it.load < it.capacity && !is_flapping(it)).collect();
    destinations.sort_by_cached_key(|it| (it.load, is_new(it), it.node.clone()));
    // Wait for a less loaded new node to become eligible. Otherwise a shard could move twice.
    let mut ready = destinations.into_iter().take_while(|it| !is_new(it));
    let moved = ready.find_map(|to| Some((shard_to_move(plan, to)?, to.node.clone())));
    if let Some((shard, node)) = moved {
        plan.propose(CommandKind::MoveShard { shard, node });
    }
}

/// Picks the longest-assigned shard on the most loaded node that has a shard eligible to move to
/// `to`.
fn shard_to_move(plan: &Plan<'_>, to: &Candidate) -> Option<ShardId> {
    let load_at = |shard: &Shard| {
        let from = plan.candidates().iter().find(|it| shard.is_on(&it.node))?;
        (from.load >= to.load.saturating_add(MIN_IMBALANCE)).then_some(from.load)
    };
    let since = |shard: &Shard| shard.assignment().map(|owner| owner.since_ms);
    let shards = plan.state.shards().filter(|(id, task, shard)| {
        plan.supports(&to.node, task.spec()) && may_move(plan, id, shard, &to.node)
    });
    let first = shards
        .filter_map(|(id, _, shard)| Some((Reverse(load_at(shard)?), since(shard), id)))
        .min()?;
    Some(first.2)
}

/// Returns whether no move is in progress and every runnable shard has a live owner.
fn is_stable(plan: &Plan<'_>) -> bool {
    plan.state.shards().all(|(id, task, shard)| match shard.assignment() {
        Some(owner) => {
            task.may_run()
                && shard.move_target().is_none()
                && !plan.observed.prepared.contains_key(&id)
                && !plan.is_lost(task, owner)
        }
        None => !task.may_run(),
    })
}

fn may_move(plan: &Plan<'_>, id: &ShardId, shard: &Shard, to: &NodeName) -> bool {
    let streams = plan
        .observed
        .owner_report(id, shard)
        .is_some_and(|report| report.phase == ShardPhase::Synchronizing);
    let since_ms = shard.assignment().map_or(plan.now.wall_ms, |owner| owner.since_ms);
    let age_ms = u64::try_from(plan.now.wall_ms.saturating_sub(since_ms)).unwrap_or(0);
    streams && age_ms >= STABLE_INTERVAL_MS && !plan.avoided(id, shard).contains(to)
}

//! Moves stalled shards off a node that cannot reach their source or target while another node can.
//!
//! A stall only starts probes. A shard moves when they prove its owner isolated, and only to a node
//! that has connected. If no node connects, the shard stays and its retry limit keeps running.
//!
//! A *route* is a pair of a source and a target. In a round of probes, the *suspects* are the
//! owners of the route's stalled shards, and the *witnesses* are other nodes that probe for
//! comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_shared::{NodeName, ShardId};

use super::plan::ReconcilePlan;
use crate::leader::action::LeaderAction;
use crate::leader::liveness::NodeLiveness;
use crate::leader::routes::{RoundId, RouteId, RouteProbes};
use crate::leader::schedule::choose;
use crate::state::command::CommandKind;
use crate::state::task::Task;
use crate::state::task::shard::Shard;

/// How long a shard must be stalled before its route is probed.
const STALL_THRESHOLD: Duration = Duration::from_secs(2);
/// The pause between two rounds of probes of a route.
const PAUSE: Duration = Duration::from_secs(5);
/// The pause before the round that confirms an isolation.
const CONFIRMATION_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of nodes that probe in a round in addition to the suspected ones.
const MAX_WITNESSES: usize = 3;
/// Maximum number of routes that are probed at once, and therefore of probes per node.
const MAX_RUNNING_ROUNDS: usize = 32;

/// A stalled shard and its owner.
struct Stalled<'r> {
    id: &'r ShardId,
    task: &'r Task,
    shard: &'r Shard,
    owner: &'r NodeName,
}

pub(super) fn reconcile(plan: &mut ReconcilePlan<'_>) {
    let probed = &plan.observed.routes.probes;
    let mut routes = stalled_routes(plan);
    // An isolated node keeps probing after it has lost its shards, to show when it has recovered.
    for (route, _) in probed.iter().filter(|(_, probes)| probes.isolated_nodes().next().is_some()) {
        routes.entry(*route).or_default();
    }
    let mut due = Vec::new();
    for (route, stalled) in &routes {
        let probes = probed.get(route);
        if let Some(probes) = probes {
            move_shards(plan, probes, stalled);
        }
        let is_confirmation =
            probes.is_some_and(|probes| !unconfirmed_witnesses(probes, stalled).is_empty());
        let pause = if is_confirmation { CONFIRMATION_PAUSE } else { PAUSE };
        let due_at = probes.map(|probes| probes.ended_at + pause).unwrap_or_default();
        if due_at <= plan.now.monotonic && !probes.is_some_and(RouteProbes::is_running) {
            // Confirmations come first, and then the routes that have been due for longest.
            let priority = (!is_confirmation, due_at);
            due.push((priority, *route, stalled));
        }
    }
    due.sort_by_key(|(priority, ..)| *priority);
    let running = probed.values().filter(|probes| probes.is_running()).count();
    let rounds = due.into_iter().filter_map(|(_, route, stalled)| next_round(plan, route, stalled));
    let rounds: Vec<_> = rounds.take(MAX_RUNNING_ROUNDS.saturating_sub(running)).collect();
    for round in rounds {
        plan.push(round);
    }
}

/// Returns the stalled shards of the nodes that can probe, by route.
fn stalled_routes<'r>(plan: &ReconcilePlan<'r>) -> BTreeMap<RouteId, Vec<Stalled<'r>>> {
    let mut routes = BTreeMap::<_, Vec<_>>::new();
    for (owner, stalls) in
        plan.observed.routes.stalls.iter().filter(|(node, _)| is_live(plan, node))
    {
        for (id, since) in stalls {
            if plan.now.monotonic.since(*since) >= STALL_THRESHOLD
                && let Some((task, shard)) = plan.state.task(&id.task).zip(plan.state.shard(id))
                && task.may_run()
                && shard.is_on(owner)
            {
                let stalled = Stalled { id, task, shard, owner };
                routes.entry(RouteId::of(task.spec())).or_default().push(stalled);
            }
        }
    }
    routes
}

fn is_live(plan: &ReconcilePlan<'_>, node: &NodeName) -> bool {
    plan.liveness(node) == NodeLiveness::Live
}

fn owners<'r>(stalled: &[Stalled<'r>]) -> BTreeSet<&'r NodeName> {
    stalled.iter().map(|stall| stall.owner).collect()
}

/// Returns the nodes that connected in the last round of probes while a stalled shard's owner could
/// not. Skips the owners whose isolation two rounds have already confirmed.
fn unconfirmed_witnesses<'p>(
    probes: &'p RouteProbes,
    stalled: &[Stalled<'_>],
) -> BTreeSet<&'p NodeName> {
    let suspects = owners(stalled).into_iter();
    let suspects = suspects.filter(|owner| probes.confirmed_witnesses(owner).is_empty());
    suspects.flat_map(|owner| probes.latest_witnesses(owner)).collect()
}

/// Requests a move for each shard whose owner is proven to be isolated.
fn move_shards(plan: &mut ReconcilePlan<'_>, probes: &RouteProbes, stalled: &[Stalled<'_>]) {
    for Stalled { id, task, shard, owner } in stalled {
        if probes.obstacle_of(owner).is_none() {
            continue;
        }
        let is_moving = shard.move_target().is_some_and(|to| plan.accepts(to, task.spec()));
        if is_moving {
            continue;
        }
        let witnesses = probes.confirmed_witnesses(owner).into_iter();
        let capable = witnesses.filter(|node| plan.supports(node, task.spec()));
        let candidates = capable.filter_map(|node| plan.candidate(node));
        if let Some(next) =
            choose(candidates, &plan.placement(task, id), &plan.failed_on(id, shard))
        {
            let node = next.node.clone();
            plan.add_load(&node);
            plan.propose(CommandKind::MoveShard { shard: (*id).clone(), node });
        }
    }
}

/// Returns the action that starts a route's next round of probes, or `None` if no result could move
/// a shard or show that an isolated node has recovered.
fn next_round(
    plan: &ReconcilePlan<'_>,
    route: RouteId,
    stalled: &[Stalled<'_>],
) -> Option<LeaderAction> {
    let probes = plan.observed.routes.probes.get(&route);
    let number = probes.map_or(0, |probes| probes.rounds) + 1;
    let mut witnesses =
        probes.map(|probes| unconfirmed_witnesses(probes, stalled)).unwrap_or_default();
    // The tasks of a route take turns in providing the spec for the probes, so that a task with
    // invalid credentials cannot block the others. A confirming round uses the same task as the
    // round that it confirms.
    let previous = probes.and_then(|probes| plan.state.task(&probes.task));
    let previous = previous.filter(|task| RouteId::of(task.spec()) == route);
    let in_turn = number.checked_rem(stalled.len()).map(|index| stalled[index].task);
    let is_confirmation = !witnesses.is_empty();
    let task = if is_confirmation { previous.or(in_turn) } else { in_turn.or(previous) }?;

    let is_capable = |node: &&NodeName| is_live(plan, node) && plan.supports(node, task.spec());
    let spare = plan.candidates().iter().filter(|candidate| candidate.load < candidate.capacity);
    let spare: Vec<_> = spare.map(|candidate| &candidate.node).filter(is_capable).collect();
    // Probe an owner only if another node has the capacity to take its shards.
    let mut suspects = owners(stalled);
    suspects.retain(|owner| spare.iter().any(|node| node != owner));
    let all_connected =
        suspects.iter().all(|owner| probes.is_some_and(|probes| probes.has_connected(owner)));
    // Add witnesses only while a suspect is not known to connect. Successive rounds take the spare
    // nodes in turn.
    if !is_confirmation && !all_connected {
        let others: Vec<_> = spare.into_iter().filter(|node| !suspects.contains(node)).collect();
        let first = (number * MAX_WITNESSES).checked_rem(others.len()).unwrap_or(0);
        witnesses.extend(others.into_iter().cycle().skip(first).take(MAX_WITNESSES));
    }

    let isolated = probes.into_iter().flat_map(RouteProbes::isolated_nodes);
    let nodes = witnesses.into_iter().take(MAX_WITNESSES).chain(suspects).chain(isolated);
    let nodes: BTreeSet<_> = nodes.filter(is_capable).cloned().collect();
    let round = RoundId { route, number };
    let task = task.id().clone();
    (!nodes.is_empty()).then_some(LeaderAction::Probe { round, task, nodes })
}

//! Chooses a drill's victim and observer, or refuses a fault that the cluster could not survive.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::status::drill::DrillFault;
use tidewire_shared::{NodeName, Remedy};

use super::view::LeaderView;
use crate::leader::phase::phase_of;
use crate::leader::schedule::{CandidateNode, Placement, candidates, choose};
use crate::leader::timing::LeaderTiming;
use crate::state::drill::{DrillPlan, DrillVictim};
use crate::state::node::RegisteredNode;
use crate::state::outcome::{CommandRejection, RejectionCode};
use crate::state::task::Task;

/// The interruption that a takeover may cause by default.
const DEFAULT_INTERRUPTION: Duration = Duration::from_secs(5);
/// The interruption that a takeover may cause by default if the cluster first has to prove that the
/// owner is isolated.
const ISOLATION_INTERRUPTION: Duration = Duration::from_secs(30);
/// How long a node stays frozen after its shards may be reassigned.
const FREEZE_MARGIN: Duration = Duration::from_secs(4);

/// The voters of the Raft group, including the leader.
#[derive(Clone, Copy, Debug)]
pub struct RaftVoters {
    /// Number of voters.
    pub voters: usize,
    /// Number of voters that have just answered a probe.
    pub healthy: usize,
}

/// Plans a drill on a task. A node fault hits the node that runs most of the task's shards.
///
/// # Errors
/// `Refused` if the task is not streaming, the fault would cost the quorum, the remaining nodes
/// could not run all of the victim's shards, or none of them can observe.
pub fn plan(
    view: LeaderView<'_>,
    coordinators: RaftVoters,
    fault: DrillFault,
    task: &Task,
) -> Result<DrillPlan, CommandRejection> {
    let LeaderView { state, observed, now, .. } = view;
    let owner = main_owner(view, task)?;

    let mut survivors = candidates(state, observed, now.monotonic);
    let victim = if fault == DrillFault::KillLeader {
        check_quorum(coordinators)?;
        DrillVictim::Leader(view.leader.to_owned(), view.instance)
    } else {
        survivors.retain(|candidate| candidate.node != *owner.name());
        place_shards(view, owner, &mut survivors)?;
        DrillVictim::Node(owner.name().clone(), owner.instance())
    };

    let measured =
        task.shards().filter(|(_, shard)| victim.node().is_none_or(|node| shard.is_on(node)));
    let others = state.shards().filter(|(id, other, shard)| {
        other.id() != task.id()
            && victim.node().is_some_and(|node| shard.is_on(node))
            && view.streaming(id).is_some()
    });
    Ok(DrillPlan {
        fault,
        task: task.id().clone(),
        task_name: task.name().clone(),
        delivery: task.spec().delivery(),
        observer: observer(view, task, &survivors)?,
        term: view.term,
        shards: measured.map(|(id, shard)| (id.index, shard.epoch())).collect(),
        other_shards: others.map(|(id, ..)| id).collect(),
        victim,
    })
}

fn refused(
    object: impl std::fmt::Display,
    message: &str,
    remedy: impl Into<Remedy>,
) -> CommandRejection {
    CommandRejection::new(RejectionCode::Refused, object, message).with_remedy(remedy)
}

/// Returns the node with most of the task's shards, provided that all of them stream.
fn main_owner<'a>(
    view: LeaderView<'a>,
    task: &Task,
) -> Result<&'a RegisteredNode, CommandRejection> {
    let streams = task.may_run() && view.observed.is_streaming(task, view.now.monotonic);
    let owner = view.state.nodes().min_by_key(|node| {
        let owned_shards = task.shards().filter(|(_, shard)| shard.is_on(node.name())).count();
        Reverse(owned_shards)
    });
    if task.may_run()
        && let Some(obstacle) = view.observed.shard_fault(task, view.now.monotonic)
    {
        let message = format!("is degraded, so a drill could not measure it: {obstacle}");
        let remedy = obstacle.of_task(task.name()).remedy;
        return Err(refused(format_args!("task {}", task.name()), &message, remedy));
    }
    if streams && let Some(owner) = owner {
        return Ok(owner);
    }

    let name = task.name();
    let phase = phase_of(task, view.observed);
    Err(refused(
        format_args!("task {name}"),
        &format!("is not streaming (phase {phase}), so a drill could not measure it"),
        Remedy::run("check its state", format!("tidewire task get {name}"))
            .then("start or resume it"),
    ))
}

/// Checks that a majority of the voters would still be healthy without the leader.
fn check_quorum(RaftVoters { voters, healthy }: RaftVoters) -> Result<(), CommandRejection> {
    let remaining = healthy.saturating_sub(1);
    if remaining * 2 > voters {
        return Ok(());
    }
    Err(refused(
        "cluster",
        &format!("would lose its quorum: {remaining} of {voters} coordinators would remain"),
        "run at least three coordinators, and start those that are down",
    ))
}

/// Places the victim's shards on the survivors as the scheduler would.
fn place_shards(
    view: LeaderView<'_>,
    victim: &RegisteredNode,
    survivors: &mut [CandidateNode],
) -> Result<(), CommandRejection> {
    let LeaderView { state, observed, .. } = view;
    let name = victim.name();
    let object = format!("node {name}");
    if victim.is_draining() {
        let remedy = Remedy::from("wait for its shards to move")
            .or(Remedy::run("end the drain", format!("tidewire nodes resume {name}")));
        return Err(refused(object, "is already draining", remedy));
    }

    for (id, task, shard) in
        state.shards().filter(|(_, task, shard)| task.may_run() && shard.is_on(name))
    {
        if observed.runs_empty(task, &id, shard) {
            continue;
        }

        let feature = task.spec().newest_feature();
        let capable =
            survivors.iter().filter(|survivor| observed.supports(&survivor.node, feature));
        let avoid = shard.crashed_on().iter().chain(observed.nodes_missing_resource(task.id()));
        let chosen = choose(capable, &Placement::of(&id), &avoid.cloned().collect())
            .map(|survivor| survivor.node.clone());

        let Some(next) =
            survivors.iter_mut().find(|survivor| Some(&survivor.node) == chosen.as_ref())
        else {
            let message = format!(
                "no other live node has the capacity to take over shard {} of task {}",
                id.index,
                task.name()
            );
            return Err(refused(object, &message, "start or resume a node, or raise --capacity"));
        };
        next.load += 1;
    }
    Ok(())
}

/// Returns the least loaded survivor that can read the task's target.
fn observer(
    view: LeaderView<'_>,
    task: &Task,
    survivors: &[CandidateNode],
) -> Result<NodeName, CommandRejection> {
    let unable: BTreeSet<_> = view.observed.nodes_missing_resource(task.id()).collect();
    survivors
        .iter()
        .filter(|candidate| !unable.contains(&candidate.node))
        .min_by_key(|candidate| candidate.load)
        .map(|candidate| candidate.node.clone())
        .ok_or_else(|| {
            refused("cluster", "no surviving node can observe the target", "start a node")
        })
}

impl DrillPlan {
    /// Returns the longest interruption with which the drill passes, if the caller sets no limit.
    #[must_use]
    pub fn default_max_interruption(&self, timing: &LeaderTiming) -> Duration {
        match self.fault {
            DrillFault::IsolateNode => ISOLATION_INTERRUPTION,
            _ => DEFAULT_INTERRUPTION + self.lease_wait(timing),
        }
    }

    /// Returns how long to freeze the victim so that its shards have been reassigned when it wakes
    /// up.
    #[must_use]
    pub fn freeze_duration(&self, timing: &LeaderTiming) -> Duration {
        timing.gone_after_silence.max(self.lease_wait(timing)) + FREEZE_MARGIN
    }

    fn lease_wait(&self, timing: &LeaderTiming) -> Duration {
        match self.delivery {
            Delivery::ExactlyOnce => Duration::ZERO,
            Delivery::AtLeastOnce => timing.reassign,
        }
    }
}

//! Decides when the cluster has recovered from a drill's fault, and whether the fault happened.
//!
//! An `Err` in this module describes what has not happened yet. The leader polls until a timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_shared::status::drill::DrillFault;
use tidewire_shared::{NodeName, ShardId, WallTime, whole_millis};

use super::view::LeaderView;
use crate::leader::routes::is_unreachable;
use crate::state::drill::{Drill, DrillPlan, DrillVictim, TakeoverTimes};
use crate::state::task::shard::Shard;

/// Follows the shards from the fault until they deliver again.
#[derive(Debug, Default)]
pub struct RecoveryTracker {
    replaced_after: Option<Duration>,
    streaming_after: Option<Duration>,
    /// Each shard's position serial when it was first seen streaming.
    serials: BTreeMap<u32, u64>,
}

impl RecoveryTracker {
    /// Returns the takeover and its description once every measured shard has committed again or
    /// is caught up, and the victim's other shards stream.
    ///
    /// # Errors
    /// Describes what is still missing.
    pub fn observe(
        &mut self,
        drill: &Drill,
        view: LeaderView<'_>,
        is_caught_up: impl Fn(&NodeName, &ShardId) -> bool,
    ) -> Result<(TakeoverTimes, String), String> {
        let plan = &drill.plan;
        let injected_at_ms = drill.report.injected_at_ms.unwrap_or(drill.started_at_ms);
        let elapsed = view.now.wall.since(WallTime::from_millis(injected_at_ms));
        if !is_replaced(plan, view) {
            return Err(format!("{} was not replaced", plan.victim.name()));
        }
        let replaced_ms = whole_millis(*self.replaced_after.get_or_insert(elapsed));

        let mut owners = BTreeSet::new();
        let mut restarted = false;
        let mut stalled = None;
        for (id, epoch) in plan.shard_ids().zip(plan.shards.values()) {
            let (owner, report) = view.streaming(&id).ok_or_else(|| view.not_streaming(&id))?;
            let first_serial = *self.serials.entry(id.index).or_insert(report.hint.serial);
            if report.hint.serial <= first_serial && !is_caught_up(owner, &id) {
                stalled = Some(id.index);
            }
            restarted |= report.epoch != *epoch;
            owners.insert(owner.as_str());
        }

        let streaming_ms = whole_millis(*self.streaming_after.get_or_insert(elapsed));
        if let Some(shard) = stalled {
            return Err(format!("shard {shard} is behind its source and commits nothing"));
        }

        for id in &plan.other_shards {
            // Skip the other tasks that an operator has paused or deleted during the drill.
            let is_wanted = view
                .state
                .task(&id.task)
                .is_some_and(|task| task.may_run() || task.failure().is_some());
            if is_wanted && !is_streaming_and_connected(view, id) {
                return Err(view.not_streaming(id));
            }
        }

        let owners = owners.into_iter().collect::<Vec<_>>().join(", ");
        let detail = format!("reported as streaming on {owners} {streaming_ms} ms after the fault");
        Ok((TakeoverTimes { replaced_ms, streaming_ms, restarted }, detail))
    }
}

fn is_streaming_and_connected(view: LeaderView<'_>, id: &ShardId) -> bool {
    view.streaming(id).is_some_and(|(_, report)| !report.fault.as_ref().is_some_and(is_unreachable))
}

/// Whether another process leads, or other processes own all measured shards, in place of the
/// victim.
fn is_replaced(plan: &DrillPlan, view: LeaderView<'_>) -> bool {
    let (node, instance) = match &plan.victim {
        DrillVictim::Node(node, instance) => (node, instance),
        DrillVictim::Leader(_, instance) => return view.instance != *instance,
    };
    plan.shard_ids().all(|id| {
        let owner = view.state.shard(&id).and_then(Shard::assignment);
        owner.is_some_and(|owner| (&owner.node, &owner.instance) != (node, instance))
    })
}

/// What a victim that survives its fault has measured.
#[derive(Clone, Copy, Debug, Default)]
pub struct VictimReport {
    /// How long the victim was frozen.
    pub frozen_for: Duration,
    /// Number of connections that its isolation broke or refused.
    pub cut_connections: u64,
}

/// Describes the evidence that the fault happened.
///
/// # Errors
/// Describes the evidence that is missing.
pub fn fault_evidence(
    plan: &DrillPlan,
    view: LeaderView<'_>,
    VictimReport { frozen_for, cut_connections }: VictimReport,
) -> Result<String, String> {
    let name = plan.victim.name();
    let DrillVictim::Node(node, instance) = &plan.victim else {
        let LeaderView { leader, term, .. } = view;
        if !is_replaced(plan, view) {
            return Err(format!("{name} still leads"));
        }
        if term == plan.term {
            return Ok(format!(
                "{name} exited, and a new process resumed its term before an election"
            ));
        }
        return Ok(format!("{name} exited in term {}; {leader} leads in term {term}", plan.term));
    };

    let session = view.observed.session(node).ok_or_else(|| format!("{name} has no session"))?;
    let runs_old_epoch = session.shards.as_ref().is_none_or(|reports| {
        let mut before = plan.shard_ids().zip(plan.shards.values());
        before.any(|(id, epoch)| reports.get(&id).is_some_and(|report| report.epoch <= *epoch))
    });
    match plan.fault {
        DrillFault::DrainNode if view.state.load_of(node) > 0 => {
            Err(format!("{name} still owns shards"))
        }
        DrillFault::DrainNode => Ok(format!("{name} handed over all of its shards")),
        DrillFault::FreezeNode if frozen_for < view.observed.timing().gone_after_silence => {
            Err(format!("{name} stopped for only {} ms", frozen_for.as_millis()))
        }
        DrillFault::IsolateNode if cut_connections == 0 => Err(format!("{name} cut no connection")),
        DrillFault::FreezeNode | DrillFault::IsolateNode if runs_old_epoch => {
            Err(format!("{name} still runs a shard that it no longer owns"))
        }
        DrillFault::FreezeNode => Ok(format!(
            "{name} stopped for {} ms, woke up and gave up its former shards",
            frozen_for.as_millis()
        )),
        DrillFault::IsolateNode => Ok(format!(
            "{name} cut {cut_connections} connections to the source and target, kept running and \
             gave up its former shards"
        )),
        _ if session.instance != *instance => {
            Ok(format!("{name} exited and has registered again as a new process"))
        }
        _ if session.closed_at.is_some() => {
            Ok(format!("{name} dropped its connections and has not been restarted yet"))
        }
        _ => Err(format!("{name} is still connected")),
    }
}

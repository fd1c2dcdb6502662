//! Derives the phase that users see from the replicated state and the nodes' reports.

use tidewire_shared::{Fault, Phase};

use super::observed::ObservedCluster;
use super::session::{ObservedShardPhase, ShardObservation};
use crate::state::task::Task;
use crate::state::task::lifecycle::{is_crash, is_missing_resource, settled_phase};

/// Returns the phase shown to users, which combines the replicated state with the latest node
/// reports.
///
/// A stopping task shows its running phase until its last shard is released.
#[must_use]
pub fn phase_of(task: &Task, observed: &ObservedCluster) -> Phase {
    let settled = settled_phase(task);
    let assigned = task.shards().any(|(_, shard)| shard.assignment().is_some());
    // The replicated state shows every running task as `Initializing`. Only the reports tell the
    // phases of a running task apart.
    match settled {
        Phase::Initializing if observed.files().holds(task) => Phase::Modifying,
        Phase::Initializing if is_rolling_out(task, observed) => {
            match running_phase(task, observed) {
                Phase::Initializing | Phase::Synchronizing => Phase::Modifying,
                unhealthy => unhealthy,
            }
        }
        Phase::Initializing => running_phase(task, observed),
        Phase::Paused | Phase::Terminated if assigned => running_phase(task, observed),
        Phase::NotStarted
        | Phase::Prechecking
        | Phase::PrecheckFailed
        | Phase::Ready
        | Phase::Synchronizing
        | Phase::Retrying
        | Phase::Paused
        | Phase::Modifying
        | Phase::Failed
        | Phase::Terminated => settled,
    }
}

/// Returns whether an owner has to restart or still runs an earlier revision, or resharding is
/// pending.
fn is_rolling_out(task: &Task, observed: &ObservedCluster) -> bool {
    task.needs_reshard()
        || task.shards().any(|(id, shard)| {
            let Some(owner) = shard.assignment() else { return false };
            let report = observed.owner_report(&id, shard);
            let is_updated = report.is_some_and(|report| report.revision == task.revision());
            owner.awaits_restart() || (owner.given.task != task.revision() && !is_updated)
        })
}

/// Returns the worst phase among the task's shards.
fn running_phase(task: &Task, observed: &ObservedCluster) -> Phase {
    task.shards()
        .map(|(id, shard)| match observed.owner_report(&id, shard) {
            _ if observed.is_stranded(&id) => Phase::Retrying,
            None => Phase::Initializing,
            Some(report) => reported_phase(report),
        })
        .max_by_key(|phase| severity(*phase))
        .unwrap_or(Phase::Initializing)
}

fn severity(phase: Phase) -> u8 {
    match phase {
        Phase::Retrying => 2,
        Phase::Initializing => 1,
        _ => 0,
    }
}

/// Maps a shard report to a task phase. A crash or a missing resource shows as `Retrying`, because
/// the shard moves to another node.
///
/// Any other failure counts as no report until the Raft log records it. Before that, a client that
/// saw `Failed` could not resume or rewind the task.
pub(crate) fn reported_phase(report: &ShardObservation) -> Phase {
    match report.phase {
        ObservedShardPhase::Initializing => Phase::Initializing,
        ObservedShardPhase::Synchronizing => Phase::Synchronizing,
        ObservedShardPhase::Retrying => Phase::Retrying,
        ObservedShardPhase::Failed
            if report
                .fault
                .as_ref()
                .is_some_and(|fault| is_crash(fault) || is_missing_resource(fault)) =>
        {
            Phase::Retrying
        }
        ObservedShardPhase::Failed => Phase::Initializing,
    }
}

/// Returns the error of a shard report, unless it is a failure that the Raft log has not recorded
/// yet. Such a failure is shown later, together with the phase `Failed`.
pub(crate) fn shown_fault(report: &ShardObservation) -> Option<&Fault> {
    if report.phase == ObservedShardPhase::Failed && reported_phase(report) != Phase::Retrying {
        return None;
    }
    report.fault.as_ref()
}

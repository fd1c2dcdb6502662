//! The task lifecycle: how a task's phase is derived, and which user actions each phase allows.
//!
//! | phase | start | pause | resume | terminate | delete |
//! |---|---|---|---|---|---|
//! | NotStarted, PrecheckFailed, Ready | yes | | | yes | yes |
//! | Prechecking, Initializing, Synchronizing, Retrying | | yes | | yes | yes |
//! | Paused | | | yes | yes | yes |
//! | Modifying | | | | yes | yes |
//! | Failed | yes | | yes | yes | yes |
//! | Terminated | | | | | yes |
//!
//! `start` runs the precheck again. `resume` continues from the task's position without one.

use std::fmt;

use serde::{Deserialize, Serialize};
use tidewire_shared::{Desired, Fault, FaultKind, Phase};

use crate::observed::{Observed, ShardObservation, ShardPhase};
use crate::state::{PrecheckState, Shard, Task};

/// A lifecycle action that a user can request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TaskAction {
    /// Runs the precheck, then the task.
    Start,
    /// Stops the task and keeps its position.
    Pause,
    /// Continues from the stored position.
    Resume,
    /// Stops the task permanently. Keeps its slot and position records.
    Terminate,
    /// Removes the task and cleans up the objects that it created.
    Delete,
}

impl TaskAction {
    /// All actions.
    pub const ALL: [Self; 5] =
        [Self::Start, Self::Pause, Self::Resume, Self::Terminate, Self::Delete];

    /// Returns the CLI verb.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Terminate => "terminate",
            Self::Delete => "delete",
        }
    }

    /// Returns the task's desired state after this action.
    #[must_use]
    pub fn desired(self) -> Desired {
        match self {
            Self::Start | Self::Resume => Desired::Running,
            Self::Pause => Desired::Paused,
            Self::Terminate => Desired::Terminated,
            Self::Delete => Desired::Deleted,
        }
    }
}

impl fmt::Display for TaskAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Returns the actions allowed in a phase, in the order of [`TaskAction::ALL`].
#[must_use]
pub fn allowed_actions(phase: Phase) -> &'static [TaskAction] {
    match phase {
        Phase::NotStarted | Phase::PrecheckFailed | Phase::Ready => {
            &[TaskAction::Start, TaskAction::Terminate, TaskAction::Delete]
        }
        Phase::Prechecking | Phase::Initializing | Phase::Synchronizing | Phase::Retrying => {
            &[TaskAction::Pause, TaskAction::Terminate, TaskAction::Delete]
        }
        Phase::Paused => &[TaskAction::Resume, TaskAction::Terminate, TaskAction::Delete],
        Phase::Modifying => &[TaskAction::Terminate, TaskAction::Delete],
        Phase::Failed => {
            &[TaskAction::Start, TaskAction::Resume, TaskAction::Terminate, TaskAction::Delete]
        }
        Phase::Terminated => &[TaskAction::Delete],
    }
}

/// Returns the phase that the task is in or converging to, from the replicated state alone.
///
/// User actions are validated against this phase, so that a task can be resumed while its nodes are
/// still pausing it.
#[must_use]
pub fn settled_phase(task: &Task) -> Phase {
    match task.desired() {
        Desired::Terminated | Desired::Deleted => Phase::Terminated,
        _ if task.unchecked_draft().is_some() => Phase::Modifying,
        _ if task.failure().is_some() => Phase::Failed,
        Desired::Paused => Phase::Paused,
        Desired::Stopped => match task.precheck_state() {
            PrecheckState::None => Phase::NotStarted,
            PrecheckState::Wanted => Phase::Prechecking,
            PrecheckState::Refused => Phase::PrecheckFailed,
            PrecheckState::Granted => Phase::Ready,
        },
        Desired::Running => match task.precheck_state() {
            PrecheckState::None | PrecheckState::Wanted => Phase::Prechecking,
            PrecheckState::Refused => Phase::PrecheckFailed,
            PrecheckState::Granted => Phase::Initializing,
        },
    }
}

/// Returns the phase shown to users, which combines the replicated state with the latest node
/// reports.
///
/// A stopping task shows its running phase until its last shard is released.
#[must_use]
pub fn phase_of(task: &Task, observed: &Observed) -> Phase {
    let settled = settled_phase(task);
    let assigned = task.shards().any(|(_, shard)| shard.assignment().is_some());
    match settled {
        Phase::Initializing if is_rolling_out(task) => match running_phase(task, observed) {
            Phase::Initializing | Phase::Synchronizing => Phase::Modifying,
            unhealthy => unhealthy,
        },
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

/// Returns whether an owner still has an earlier revision or resharding is pending.
fn is_rolling_out(task: &Task) -> bool {
    let assigned_revision = |shard: &Shard| shard.assignment().map(|owner| owner.given.task);
    task.needs_reshard()
        || task
            .shards()
            .any(|(_, shard)| assigned_revision(shard).is_some_and(|it| it != task.revision()))
}

/// Returns the worst phase among the task's shards.
fn running_phase(task: &Task, observed: &Observed) -> Phase {
    let severity = |phase: &Phase| match phase {
        Phase::Retrying => 2,
        Phase::Initializing => 1,
        _ => 0,
    };
    task.shards()
        .map(|(id, shard)| match observed.owner_report(&id, shard) {
            _ if observed.is_stranded(&id) => Phase::Retrying,
            None => Phase::Initializing,
            Some(report) => reported_phase(report),
        })
        .max_by_key(severity)
        .unwrap_or(Phase::Initializing)
}

/// Returns whether a failure may have been caused by the node. Such a shard is retried on other
/// nodes before the task fails.
///
/// Other failures are either a resource missing on the node, or a problem with the source, target
/// or spec that would recur on any node.
#[must_use]
pub fn is_crash(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::Internal | FaultKind::Fenced)
}

/// Returns whether the node is missing something that the task needs, such as a secret. The task
/// fails only if every node is missing it.
#[must_use]
pub fn is_missing_resource(fault: &Fault) -> bool {
    fault.kind == FaultKind::NodeState
}

/// Maps a shard report to a task phase. A crash or a missing resource shows as `Retrying`, because
/// the shard moves to another node.
///
/// Any other failure counts as no report until the Raft log records it. Before that, a client that
/// saw `Failed` could not resume or rewind the task.
pub(crate) fn reported_phase(report: &ShardObservation) -> Phase {
    match report.phase {
        ShardPhase::Initializing => Phase::Initializing,
        ShardPhase::Synchronizing => Phase::Synchronizing,
        ShardPhase::Retrying => Phase::Retrying,
        ShardPhase::Failed
            if report.fault.as_ref().is_some_and(|it| is_crash(it) || is_missing_resource(it)) =>
        {
            Phase::Retrying
        }
        ShardPhase::Failed => Phase::Initializing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_actions_match_module_doc_table() {
        let source = include_str!("lifecycle.rs");
        let rows = source.lines().filter_map(|line| line.strip_prefix("//! | ")).skip(1);
        let mut checked = 0;
        for row in rows {
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            let (phases, marks) = cells.split_first().expect("a row");
            let allowed: Vec<TaskAction> = TaskAction::ALL
                .into_iter()
                .zip(marks)
                .filter(|(_, mark)| **mark == "yes")
                .map(|(action, _)| action)
                .collect();
            for name in phases.split(", ") {
                let phase = Phase::ALL.into_iter().find(|phase| phase.as_str() == name);
                assert_eq!(allowed_actions(phase.expect(name)), allowed, "{name}");
                checked += 1;
            }
        }
        assert_eq!(checked, Phase::ALL.len());
    }
}

//! Derives a task's phase from the replicated state, and interprets its failures.

use std::time::Duration;

use tidewire_shared::documents::spec::OnSlotLoss;
use tidewire_shared::{Acknowledgement, Desired, Fault, FaultKind, Phase, WallTime};

use super::history::TaskEvent;
use super::{PrecheckState, Task};

/// A resume acknowledges at most this many failures, the newest ones.
const MAX_ACKNOWLEDGEMENTS: usize = 8;

/// Maximum number of automatic recoveries of a task within [`RECOVERY_PERIOD`].
/// `atLimit: drop_slot` and recoveries could otherwise alternate without a pause.
const MAX_RECOVERIES: usize = 3;
const RECOVERY_PERIOD: Duration = Duration::from_hours(24);
/// How long a task stays failed before an automatic recovery, so that its alert rules fire.
const RECOVERY_DELAY: Duration = Duration::from_secs(3);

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

impl Task {
    /// Returns the failures that a user has acknowledged, newest first. Resuming or starting a task
    /// acknowledges the failures that came before.
    #[must_use]
    pub fn acknowledgements(&self) -> Vec<Acknowledgement> {
        let events = self.history().rev().filter_map(|entry| entry.event.as_ref());
        let before_resume = events.skip_while(|event| **event != TaskEvent::Resumed);
        let failures = before_resume.filter_map(|event| match event {
            TaskEvent::Failed(acknowledgement) => Some(acknowledgement.clone()),
            TaskEvent::Resumed | TaskEvent::Rewound => None,
        });
        failures.take(MAX_ACKNOWLEDGEMENTS).collect()
    }

    /// Returns whether `onSlotLoss: repair` applies to the task's failure. Only a node can tell
    /// whether the slot is lost.
    #[must_use]
    pub fn awaits_recovery(&self, now: WallTime) -> bool {
        let recovers = self
            .spec()
            .as_postgres()
            .is_some_and(|task| task.source.on_slot_loss == OnSlotLoss::Repair);
        // A `SourceHistory` failure is not recovered from, because a restored server looks
        // continuous once its WAL has passed the task's position.
        let has_failed = self.failure().is_some_and(|failure| {
            failure.fault.kind == FaultKind::SourceState
                && now.since(failure.at()) >= RECOVERY_DELAY
        });
        if !recovers || !has_failed || self.desired() != Desired::Running {
            return false;
        }
        // An automatic recovery appears in the history as a rewind without a requester.
        let recoveries = self.history().filter(|entry| {
            let is_recent = now.since(WallTime::from_millis(entry.at_ms)) < RECOVERY_PERIOD;
            is_recent && entry.by.is_empty() && entry.event == Some(TaskEvent::Rewound)
        });
        let events = self.history().rev().filter_map(|entry| entry.event.as_ref());
        // Do not recover after a restore conflict, because a recovery would replace the position
        // records that show the conflict.
        let has_restore_conflict =
            events.take_while(|event| **event != TaskEvent::Resumed).any(|event| {
                matches!(event, TaskEvent::Failed(Acknowledgement::RestoreConflict { .. }))
            });
        recoveries.count() < MAX_RECOVERIES && !has_restore_conflict
    }

    /// Returns whether a user has rewound the task, backwards or forwards, since it failed.
    #[must_use]
    pub fn is_rewound(&self) -> bool {
        self.history().next_back().is_some_and(|entry| entry.event == Some(TaskEvent::Rewound))
    }
}

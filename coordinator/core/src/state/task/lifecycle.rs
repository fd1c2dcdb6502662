//! Derives a task's phase from the replicated state, and classifies its failures.

use tidewire_shared::{Desired, Fault, FaultKind, Phase};

use super::action::TaskAction;
use super::history::{FAILURE_PREFIX, REWIND_PREFIX};
use super::{PrecheckState, Task};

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
    /// Returns the errors after which a user resumed or started the task, newest first, as `OBJECT:
    /// MESSAGE`. Resuming a task acknowledges the error that stopped it.
    #[must_use]
    pub fn resumed_over(&self) -> Vec<String> {
        let is_resume = |what: &str| {
            [TaskAction::Resume, TaskAction::Start].iter().any(|it| it.as_str() == what)
        };
        let newest_first =
            self.history().rev().skip_while(|history_entry| !is_resume(&history_entry.what));
        let errors = newest_first.filter_map(|history_entry| {
            let (_node, error) =
                history_entry.what.strip_prefix(FAILURE_PREFIX)?.split_once(": ")?;
            Some(error.to_owned())
        });
        errors.take(MAX_ACKNOWLEDGED_ERRORS).collect()
    }

    /// Returns whether a user has rewound the task, backwards or forwards, since it failed.
    #[must_use]
    pub fn is_rewound(&self) -> bool {
        self.history()
            .next_back()
            .is_some_and(|history_entry| history_entry.what.starts_with(REWIND_PREFIX))
    }
}

/// Maximum number of acknowledged errors sent to a node. The node continues past a problem that
/// matches one of them.
const MAX_ACKNOWLEDGED_ERRORS: usize = 8;

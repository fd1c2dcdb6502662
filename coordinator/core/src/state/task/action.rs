//! The lifecycle actions that a user can request, and the phases that allow them.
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
use tidewire_shared::{Desired, Phase, TaskOperation};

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

    /// Returns this action as one of all the things that a user can do with a task.
    #[must_use]
    pub fn operation(self) -> TaskOperation {
        match self {
            Self::Start => TaskOperation::Start,
            Self::Pause => TaskOperation::Pause,
            Self::Resume => TaskOperation::Resume,
            Self::Terminate => TaskOperation::Terminate,
            Self::Delete => TaskOperation::Delete,
        }
    }

    /// Returns the CLI verb.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.operation().as_str()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_actions_match_module_doc_table() {
        let source = include_str!("action.rs");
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

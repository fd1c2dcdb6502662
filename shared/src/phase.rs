//! The observed phase and the desired state of a task.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The user-visible lifecycle phase of a task.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
pub enum Phase {
    /// Created, never started.
    NotStarted,
    /// A node is running the precheck.
    Prechecking,
    /// The last precheck found problems that prevent a start.
    PrecheckFailed,
    /// The precheck passed, and the task can start.
    Ready,
    /// Assigned to a node, which is starting the pipeline.
    Initializing,
    /// Replicating changes.
    Synchronizing,
    /// A transient error is being retried.
    Retrying,
    /// Paused by the user. Keeps its position.
    Paused,
    /// Switching to a new revision.
    Modifying,
    /// Stopped by an error that requires operator action.
    Failed,
    /// Ended by its user; cannot be restarted.
    Terminated,
}

impl Phase {
    /// All phases, in lifecycle order.
    pub const ALL: [Self; 11] = [
        Self::NotStarted,
        Self::Prechecking,
        Self::PrecheckFailed,
        Self::Ready,
        Self::Initializing,
        Self::Synchronizing,
        Self::Retrying,
        Self::Paused,
        Self::Modifying,
        Self::Failed,
        Self::Terminated,
    ];

    /// The name used in JSON, tables and commands.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotStarted => "NotStarted",
            Self::Prechecking => "Prechecking",
            Self::PrecheckFailed => "PrecheckFailed",
            Self::Ready => "Ready",
            Self::Initializing => "Initializing",
            Self::Synchronizing => "Synchronizing",
            Self::Retrying => "Retrying",
            Self::Paused => "Paused",
            Self::Modifying => "Modifying",
            Self::Failed => "Failed",
            Self::Terminated => "Terminated",
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A string is not the name of a phase.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a phase of a task")]
pub struct UnknownPhase(String);

impl FromStr for Phase {
    type Err = UnknownPhase;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|phase| phase.as_str() == text);
        found.ok_or_else(|| UnknownPhase(text.to_owned()))
    }
}

/// The state that the user last requested for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Desired {
    /// The task has not been started.
    Stopped,
    /// The task should run.
    Running,
    /// The task should pause.
    Paused,
    /// The task should stop permanently.
    Terminated,
    /// The task should be deleted, with the objects it manages.
    Deleted,
}

impl Desired {
    /// The name used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Terminated => "terminated",
            Self::Deleted => "deleted",
        }
    }
}

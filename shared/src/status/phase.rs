//! The observed phase and the desired state of a task.

use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The user-visible lifecycle phase of a task.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::IntoStaticStr,
    strum::Display,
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
        self.into()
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
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    strum::EnumString,
    strum::IntoStaticStr,
)]
#[strum(serialize_all = "lowercase")]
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
    /// Returns the lowercase name in the `desired` field of the admin API, such as `running`. The
    /// serde form of this type is the variant's name instead, such as `Running`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

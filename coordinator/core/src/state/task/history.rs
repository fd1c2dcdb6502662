//! A task's history of actions and failures.

use serde::{Deserialize, Serialize};

/// Maximum number of actions in a task's history.
pub const MAX_TASK_HISTORY: usize = 200;

/// An action recorded in a task's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskHistoryEntry {
    /// Time of the action, in Unix milliseconds.
    pub at_ms: i64,
    /// The requester, as in the audit log. Empty for the cluster's own actions.
    pub by: String,
    /// The action, such as `start`, `pause` or `rewind to 0/16B3748`.
    pub what: String,
}

/// Prefix of the history entry for a failure. Stored entries are parsed, so it must not change.
pub(crate) const FAILURE_PREFIX: &str = "failed on ";

/// Prefix of the history entry for a rewind. Stored entries are parsed, so it must not change.
pub(crate) const REWIND_PREFIX: &str = "rewind ";

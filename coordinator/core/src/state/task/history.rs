//! A task's history of actions and failures.

use serde::{Deserialize, Serialize};
use tidewire_shared::Acknowledgement;

/// Maximum number of actions in a task's history.
pub const MAX_TASK_HISTORY: usize = 200;

/// An action recorded in a task's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskHistoryEntry {
    /// Time of the action, in Unix milliseconds.
    pub at_ms: i64,
    /// The requester, as in the audit log. Empty for the cluster's own actions.
    pub by: String,
    /// The action as shown to users, such as `start`, `pause` or `rewind to 0/16B3748`.
    pub what: String,
    /// The action in machine-readable form. Set only if later decisions depend on the action.
    pub event: Option<TaskEvent>,
}

/// An action that later decisions depend on. Only append variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskEvent {
    /// A shard failed. The next resume acknowledges this.
    Failed(Acknowledgement),
    /// A user resumed or started the task.
    Resumed,
    /// A user rewound the task, backwards or forwards.
    Rewound,
}

//! What remains of a task after its removal.

use serde::{Deserialize, Serialize};
use tidewire_shared::{TaskId, TaskName};

use super::revision::StoredSpec;

/// Maximum number of removed tasks whose cleanup result is kept.
pub const MAX_REMOVED_TASKS: usize = 1_000;

/// Maximum number of removed tasks whose cleanup is retried. On overflow the oldest is abandoned.
pub const MAX_LEFTOVERS: usize = 1_000;

/// A task that was deleted and cleaned up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedTask {
    /// The task ID.
    pub id: TaskId,
    /// The task name.
    pub name: TaskName,
    /// Objects that could not be dropped, each with instructions for dropping it manually.
    pub left: Vec<String>,
    /// Time of the removal, in Unix milliseconds.
    pub at_ms: i64,
}

/// Objects left behind by a removed task. Cleanup is retried until it succeeds or an operator
/// abandons it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftovers {
    /// The task's last spec, which locates the objects.
    pub document: StoredSpec,
    /// The number and ordinal of every shard that the task ever had.
    pub shards: Vec<(u32, u64)>,
    /// Objects that could not be dropped, each with instructions for dropping it manually.
    pub left: Vec<String>,
    /// When the task was removed, in Unix milliseconds.
    pub since_ms: i64,
}

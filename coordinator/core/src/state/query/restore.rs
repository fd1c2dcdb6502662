//! Tells which tasks have not run since the cluster was restored from a backup.

use crate::state::cluster::ClusterState;
use crate::state::task::{PrecheckState, Task};

impl ClusterState {
    /// Whether a task was rebuilt from its position records, and has passed no precheck since.
    #[must_use]
    pub fn is_continued(&self, task: &Task) -> bool {
        self.restored.is_some()
            && task.started_before()
            && task.precheck_state() != PrecheckState::Granted
            && self.clusters_of(task.id()).is_none()
    }

    /// Returns the tasks that come from the restored backup and have never had a position.
    pub fn unstarted_in_backup(&self) -> impl Iterator<Item = &Task> {
        self.tasks().filter(|task| self.is_idle_since_restore(task) && !task.started_before())
    }

    /// Returns whether a task comes from the restored backup and has had no checkpoint since.
    pub(crate) fn is_idle_since_restore(&self, task: &Task) -> bool {
        let checkpoints = task.shards.values().filter_map(|shard| shard.checkpoint());
        let mut times = checkpoints.map(|checkpoint| checkpoint.at_ms).chain([task.created_at_ms]);
        self.restored.is_some_and(|restored| times.all(|at_ms| at_ms <= restored.backup_at_ms))
    }
}

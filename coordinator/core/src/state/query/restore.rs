//! Tells which tasks have not run since the cluster was restored from a backup.

use crate::state::cluster::ClusterState;
use crate::state::task::Task;

impl ClusterState {
    /// Returns the tasks that come from the restored backup and have never had a position.
    pub fn unstarted_in_backup(&self) -> impl Iterator<Item = &Task> {
        self.tasks().filter(|task| self.is_idle_since_restore(task) && !task.started_before())
    }

    /// Returns whether a task comes from the restored backup and has had no checkpoint since.
    pub(crate) fn is_idle_since_restore(&self, task: &Task) -> bool {
        let checkpoints = task.shards.values().filter_map(|shard| shard.checkpoint());
        let mut times = checkpoints.map(|it| it.at_ms).chain([task.created_at_ms]);
        self.restored.is_some_and(|restored| times.all(|at_ms| at_ms <= restored.backup_at_ms))
    }
}

//! The totals and recent log lines of tasks, which outlive nodes and leaders.
//!
//! A leader starts its term with a copy of the replicated [`TaskActivity`], adds what nodes report,
//! and answers requests from that copy. It periodically proposes the difference between the two as
//! an [`ActivityUpdate`] of bounded size. A failed proposal needs no handling: the difference
//! remains.

mod logs;
#[cfg(test)]
mod tests;
mod totals;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::{ShardId, TaskId};

use self::logs::StoredLogs;
use self::totals::ShardTotals;

pub use self::logs::LogLine;
pub use self::totals::{CounterReading, Totals};

/// Maximum number of shards in one update. Further shards follow in later updates, round-robin.
const UPDATE_SHARDS_MAX: usize = 200;

/// The totals and recent log lines of all tasks. Clones share their memory until they change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskActivity {
    /// The totals by task and shard number, including the shards that resharding has retired.
    totals: Arc<BTreeMap<TaskId, BTreeMap<u32, Arc<ShardTotals>>>>,
    logs: Arc<StoredLogs>,
}

/// Totals and log lines that the leader has and the replicated state does not. Applying an update
/// twice changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityUpdate {
    totals: Vec<(ShardId, Arc<ShardTotals>)>,
    /// The new log lines with their sequence numbers, in ascending order.
    lines: Vec<(u64, Arc<LogLine>)>,
}

impl TaskActivity {
    /// Returns the sum over all shards that the task has ever had.
    #[must_use]
    pub fn task_totals(&self, task: &TaskId) -> Totals {
        let shards = self.totals.get(task).into_iter().flat_map(BTreeMap::values);
        shards.map(|shard| shard.totals()).sum()
    }

    /// Returns the sum over all owners that the shard has had.
    #[must_use]
    pub fn shard_totals(&self, shard: &ShardId) -> Totals {
        self.shard(&shard.task, shard.index).map(|shard| shard.totals()).unwrap_or_default()
    }

    /// Returns a task's log lines with their sequence numbers, in the order of their arrival.
    pub fn lines(&self, task: &TaskId) -> impl Iterator<Item = &(u64, Arc<LogLine>)> {
        self.logs.of_task(task)
    }

    /// Drops the totals and log lines of the tasks that `keep` rejects.
    pub fn retain_tasks(&mut self, keep: impl Fn(&TaskId) -> bool) {
        if !self.totals.keys().chain(self.logs.tasks()).all(&keep) {
            Arc::make_mut(&mut self.totals).retain(|task, _| keep(task));
            Arc::make_mut(&mut self.logs).retain_tasks(keep);
        }
    }

    /// Returns the next part of what `stored` is missing, if anything. `cursor` is the last shard
    /// of the previous update, so that busy shards cannot starve the others.
    pub fn next_update(
        &self,
        stored: &Self,
        cursor: &mut Option<ShardId>,
    ) -> Option<ActivityUpdate> {
        let mut totals = Vec::new();
        for (task, shards) in self.totals.iter() {
            for (&index, shard) in shards {
                if stored.shard(task, index) != Some(shard) {
                    totals.push((ShardId { task: task.clone(), index }, Arc::clone(shard)));
                }
            }
        }
        let served = totals.partition_point(|(shard, _)| Some(shard) <= cursor.as_ref());
        totals.rotate_left(served);
        totals.truncate(UPDATE_SHARDS_MAX);
        *cursor = totals.last().map(|(shard, _)| shard.clone());
        let lines = self.logs.next_update(&stored.logs);
        (!totals.is_empty() || !lines.is_empty()).then_some(ActivityUpdate { totals, lines })
    }

    pub(crate) fn add_reading(&mut self, shard: &ShardId, reading: CounterReading) {
        Arc::make_mut(self.shard_mut(shard)).record(reading);
    }

    pub(crate) fn add_line(&mut self, line: LogLine) {
        Arc::make_mut(&mut self.logs).append(line);
    }

    pub(crate) fn merge(&mut self, update: &ActivityUpdate) {
        for (shard, totals) in &update.totals {
            *self.shard_mut(shard) = Arc::clone(totals);
        }
        for (sequence, line) in &update.lines {
            Arc::make_mut(&mut self.logs).insert(*sequence, Arc::clone(line));
        }
    }

    fn shard(&self, task: &TaskId, index: u32) -> Option<&Arc<ShardTotals>> {
        self.totals.get(task)?.get(&index)
    }

    fn shard_mut(&mut self, shard: &ShardId) -> &mut Arc<ShardTotals> {
        let shards = Arc::make_mut(&mut self.totals).entry(shard.task.clone()).or_default();
        shards.entry(shard.index).or_default()
    }
}

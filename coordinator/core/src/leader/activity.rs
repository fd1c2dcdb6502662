//! Adds what nodes report to the leader's copy of the task totals and logs.

use tidewire_shared::ShardId;

use crate::state::activity::{CounterReading, LogLine, TaskActivity};
use crate::state::cluster::ClusterState;

impl TaskActivity {
    /// Records an owner's counters. Ignores shards and epochs that the cluster has not issued.
    pub fn record_reading(
        &mut self,
        state: &ClusterState,
        shard: &ShardId,
        reading: CounterReading,
    ) {
        if state.shard(shard).is_some_and(|stored| reading.epoch <= stored.epoch()) {
            self.add_reading(shard, reading);
        }
    }

    /// Appends a log line, unless it is a duplicate or its task does not exist.
    pub fn record_line(&mut self, state: &ClusterState, line: LogLine) {
        if state.task(&line.shard.task).is_some() {
            self.add_line(line);
        }
    }
}

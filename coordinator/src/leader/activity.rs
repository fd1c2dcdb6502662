//! Receives the log lines of tasks, and writes them and the tasks' totals and table summaries to
//! the Raft log.

use std::time::Duration;

use tidewire_coordinator_core::state::activity::{ActivityUpdate, LogLine};
use tidewire_coordinator_core::{CommandKind, RaftCommand, TableSummary, Task};
use tidewire_proto::node::v1 as pb;
use tidewire_shared::{Epoch, NodeName, ShardId};

use super::LeaderHandle;
use crate::clock;

/// Interval between updates of the totals and log lines. Together with the size limits of an
/// update, it bounds the Raft traffic for any cluster size.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of table summaries that are written in one interval.
const SUMMARIES_MAX: usize = 16;

/// The loop that writes the activity of tasks to the Raft log.
pub(crate) struct ActivityReplicator {
    pub(crate) leader: LeaderHandle,
}

impl ActivityReplicator {
    /// Replicates totals and log lines until the coordinator stops. Idle while this coordinator is
    /// not the leader.
    pub(crate) async fn run(self) {
        let mut cursor = None;
        loop {
            tokio::time::sleep(UPDATE_INTERVAL).await;
            let update = self.next_update(&mut cursor);
            let update = update.map(|update| CommandKind::RecordActivity { update });
            for kind in update.into_iter().chain(self.changed_tables()) {
                let command = RaftCommand::internal(clock::wall_now(), kind);
                if let Err(error) = self.leader.handle.propose(command).await {
                    tracing::debug!(%error, "could not replicate the activity of tasks");
                    break;
                }
            }
        }
    }

    /// Returns a `RecordTables` command for each task whose reported tables differ from its stored
    /// summary, up to [`SUMMARIES_MAX`] commands.
    fn changed_tables(&self) -> Vec<CommandKind> {
        let state = self.leader.handle.state();
        let now = clock::monotonic_now();
        let term = self.leader.lock();
        let Some(term) = term.as_ref() else { return Vec::new() };
        let changed = state.tasks().filter_map(|task| {
            let summary = TableSummary::of(task, term.observed.tables(task, now))?;
            (state.table_summary(task.id()) != Some(&summary)).then(|| CommandKind::RecordTables {
                task: task.id().clone(),
                summary: summary.into(),
            })
        });
        changed.take(SUMMARIES_MAX).collect()
    }

    fn next_update(&self, cursor: &mut Option<ShardId>) -> Option<ActivityUpdate> {
        let number = self.leader.quorum_term()?;
        let mut term = self.leader.lock();
        let activity = &mut term.as_mut().filter(|term| term.number == number)?.activity;
        // Read the state under the lock, so that it has every task that a node has reported.
        let state = self.leader.handle.state();
        activity.retain_tasks(|task| state.task(task).is_some());
        activity.next_update(state.activity(), cursor)
    }
}

impl LeaderHandle {
    /// Appends a node's log lines to their tasks.
    pub(super) fn append_logs(&self, node: &NodeName, instance: u64, lines: Vec<pb::LogLine>) {
        let state = self.handle.state();
        let mut term = self.lock();
        let Some(term) = term.as_mut() else { return };
        for pb::LogLine { serial, at_ms, task_id, shard, epoch, level, text } in lines {
            let Ok(task) = task_id.parse() else { continue };
            let node = node.clone();
            let shard = ShardId { task, index: shard };
            let epoch = Epoch(epoch);
            let line = LogLine { at_ms, node, instance, serial, shard, epoch, level, text };
            term.activity.record_line(&state, line);
        }
        term.logs_appended.send_replace(());
    }

    /// Appends a warning of the leader itself to a task's log.
    pub(super) fn log_warning(&self, task: &Task, text: String) {
        let Some((id, shard)) = task.shards().next() else { return };
        let author = "leader".parse().expect("the name is valid");
        let line = pb::LogLine {
            serial: 1,
            at_ms: clock::wall_now().as_millis(),
            task_id: id.task.to_string(),
            shard: id.index,
            epoch: shard.epoch().0,
            level: "warn".to_owned(),
            text,
        };
        // The line gets a random instance ID, so that deduplication never takes it for a resent
        // line.
        self.append_logs(&author, rand::random(), vec![line]);
    }
}

//! Monitors the WAL retained by the slots of tasks that are not streaming: paused, failed, or
//! waiting for their target.
//!
//! A streaming shard measures its own slot. For other tasks, the leader asks a node to measure each
//! slot every few seconds. At the WAL limit the node applies the task's `atLimit` policy;
//! dropping the slot fails the task.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use tidewire_coordinator_core::{ClusterState, CommandKind, RaftCommand, Task};
use tidewire_proto::node::v1::WeighWal;
use tidewire_shared::{Fault, MonotonicTime, TaskId};
use tokio::time::timeout;

use super::{LeaderHandle, LeaderTerm};
use crate::clock;

/// Pause between rounds of measurements.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for one measurement. An unresponsive source is retried in the next round.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of slots measured at once, so that one unresponsive host does not make the measurements
/// of other tasks stale.
const CONCURRENT_POLLS: usize = 4;
/// A measurement is stale after about three missed rounds.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(15);

fn retains_wal(state: &ClusterState, task: &Task) -> bool {
    task.may_hold_wal() && !state.is_slot_taken_over(task)
}

impl LeaderTerm {
    /// Whether the task may retain WAL that no node is currently measuring.
    pub(crate) fn wal_is_stale(
        &self,
        state: &ClusterState,
        task: &Task,
        now: MonotonicTime,
    ) -> bool {
        let is_recent = self
            .idle_wal_measured_at
            .get(task.id())
            .is_some_and(|at| now.since(*at) < MEASUREMENT_TIMEOUT);
        let polled = self.observed.has_live_node(now) && is_recent;
        retains_wal(state, task) && !polled && !self.observed.is_streaming(task, now)
    }
}

/// The loop that has idle slots measured.
pub(crate) struct IdleWalMonitor {
    pub(crate) leader: LeaderHandle,
}

impl IdleWalMonitor {
    /// Measures idle slots until the coordinator stops. Idle while this coordinator is not the
    /// leader.
    pub(crate) async fn run(self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if !self.leader.is_leader() {
                continue;
            }
            let state = self.leader.handle.state();
            let idle: Vec<&Task> = state
                .tasks()
                .filter(|task| retains_wal(&state, task) && !self.is_streaming(task))
                .collect();
            self.prune_idle_wal(&idle);
            stream::iter(idle)
                .for_each_concurrent(CONCURRENT_POLLS, |task| self.measure_idle_wal(&state, task))
                .await;
        }
    }

    async fn measure_idle_wal(&self, state: &ClusterState, task: &Task) {
        let spec = match self.leader.resolve_spec(&state.idle_slot_spec(task)) {
            Ok(spec) => spec,
            Err(error) => return self.record_wal_error(task.id(), error.to_string()),
        };

        let checkpoints = task.shards().filter_map(|(_, shard)| shard.checkpoint());
        let order = WeighWal {
            spec: Some(spec),
            task_id: task.id().to_string(),
            durable_lsn: checkpoints.map(|checkpoint| checkpoint.lsn.0).min().unwrap_or(0),
        };
        match timeout(POLL_TIMEOUT, self.leader.run_order(order)).await {
            Ok(Ok(measurement)) => {
                self.record_idle_wal(task.id(), measurement.retained_bytes);
                self.record_lost_slot(
                    task.id(),
                    measurement.lost.and_then(|fault| fault.try_into().ok()),
                );
                if let Some(fault) = measurement.dropped.and_then(|fault| fault.try_into().ok()) {
                    self.record_dropped_slot(task, &measurement.node, fault).await;
                }
            }
            Ok(Err(error)) => self.record_wal_error(task.id(), error.to_string()),
            Err(_) => {
                self.record_wal_error(task.id(), format!("no answer within {POLL_TIMEOUT:?}"))
            }
        }
    }

    fn record_wal_error(&self, task: &TaskId, error: String) {
        if let Some(term) = self.leader.lock().as_mut() {
            term.idle_wal_errors.insert(task.clone(), error);
        }
    }

    fn is_streaming(&self, task: &Task) -> bool {
        self.leader
            .lock()
            .as_ref()
            .is_some_and(|term| term.observed.is_streaming(task, clock::monotonic_now()))
    }

    fn record_idle_wal(&self, task: &TaskId, bytes: u64) {
        if let Some(term) = self.leader.lock().as_mut() {
            term.idle_wal.insert(task.clone(), bytes);
            term.idle_wal_errors.remove(task);
            term.idle_wal_measured_at.insert(task.clone(), clock::monotonic_now());
        }
    }

    /// Records a lost slot for display only. A later poll may reach another server or find the slot
    /// again.
    fn record_lost_slot(&self, task: &TaskId, fault: Option<Fault>) {
        if let Some(term) = self.leader.lock().as_mut() {
            match fault {
                Some(fault) => term.lost.insert(task.clone(), fault),
                None => term.lost.remove(task),
            };
        }
    }

    fn prune_idle_wal(&self, idle: &[&Task]) {
        if let Some(term) = self.leader.lock().as_mut() {
            let is_idle = |id: &TaskId| idle.iter().any(|task| task.id() == id);
            term.idle_wal.retain(|id, _| is_idle(id));
            term.idle_wal_measured_at.retain(|id, _| is_idle(id));
            term.idle_wal_errors.retain(|id, _| is_idle(id));
            term.lost.retain(|id, _| is_idle(id));
        }
    }

    async fn record_dropped_slot(&self, task: &Task, node: &str, fault: Fault) {
        let (Some((shard, _)), Ok(node)) = (task.shards().next(), node.parse()) else { return };
        tracing::error!(task = %task.name(), %fault, "the slot was dropped at walBudget.limit");
        let kind = CommandKind::SlotDropped { shard, node, fault };
        if let Err(error) =
            self.leader.handle.propose(RaftCommand::internal(clock::wall_now(), kind)).await
        {
            // The task's next start detects and reports the missing slot.
            tracing::warn!(%error, "could not record the dropped slot in the Raft log");
        }
    }
}

//! The last known tables of PostgreSQL tasks that are paused, failed or terminated.
//!
//! They are only for display, so they stay out of the Raft log and of the core's observations. The
//! leader keeps those of an owner's final report, which needs no reachable target. If it has no
//! such report, as after an election, it has a node read the task's position when a client asks.

use std::time::Duration;

use tidewire_coordinator_core::{ClusterState, Task};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::each;
use tidewire_proto::node::v1::ReadStoredTables;
use tidewire_shared::{
    Desired, Epoch, MonotonicTime, ShardReport, SnapshotProgress, TableReport, TaskId,
};
use tokio::time::timeout;

use super::work::shard_at_rest;
use super::{LeaderHandle, LeaderTerm, WorkError};
use crate::clock;

/// How long a client waits for a read. A slower read serves later calls.
const CLIENT_WAIT: Duration = Duration::from_secs(2);
/// The time after which a read without a response is repeated.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause after a failed read, during which clients do not wait for an unreachable target.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// What the leader knows about the tables of one task.
#[derive(Debug, Default)]
pub(super) struct LastTables {
    /// The epoch that ended with `tables`. `None` until tables are known.
    epoch: Option<Epoch>,
    tables: Vec<TableReport>,
    /// Why the last read has failed.
    error: Option<String>,
    /// No read starts before this time.
    next_read_at: Option<MonotonicTime>,
}

impl LeaderTerm {
    /// Keeps the tables of an owner's final report. A shard that never streamed reports none.
    pub(super) fn keep_final_tables(&mut self, report: &ShardReport) {
        if report.tables.is_empty() {
            return;
        }
        let tables = report.tables.iter().cloned().map(without_running_work).collect();
        let known = LastTables { epoch: Some(report.epoch), tables, ..LastTables::default() };
        self.last_tables.insert(report.shard.task.clone(), known);
    }

    /// Forgets the tables of the tasks that were removed, or that report their tables again.
    pub(super) fn forget_outdated_tables(&mut self, state: &ClusterState, now: MonotonicTime) {
        let observed = &self.observed;
        self.last_tables.retain(|id, _| {
            state.task(id).is_some_and(|task| observed.tables(task, now).is_empty())
        });
    }

    /// Returns the last known tables of a stopped task.
    pub(crate) fn last_known_tables(&self, task: &Task) -> Option<pb::LastKnownTables> {
        let known = self.last_tables.get(task.id())?;
        if !is_stopped(task) || (known.epoch.is_none() && known.error.is_none()) {
            return None;
        }
        let tables = known.tables.iter().map(|table| {
            let fault = table.fault.clone().map(|fault| fault.of_task(task.name()));
            TableReport { fault, ..table.clone() }.into()
        });
        let error = known.error.clone().unwrap_or_default();
        Some(pb::LastKnownTables { tables: tables.collect(), error })
    }

    /// Returns whether to read the position with which `epoch` ended, and notes the read if so.
    fn begin_table_read(&mut self, task: &TaskId, epoch: Epoch, now: MonotonicTime) -> bool {
        let known = self.last_tables.entry(task.clone()).or_default();
        if known.epoch >= Some(epoch) || known.next_read_at.is_some_and(|at| now < at) {
            return false;
        }
        known.next_read_at = Some(now + READ_TIMEOUT);
        true
    }

    fn end_table_read(
        &mut self,
        task: &TaskId,
        epoch: Epoch,
        result: Result<Vec<TableReport>, WorkError>,
    ) {
        let Some(known) = self.last_tables.get_mut(task) else { return };
        if known.epoch >= Some(epoch) {
            return;
        }
        match result {
            Ok(tables) => {
                *known = LastTables { epoch: Some(epoch), tables, ..LastTables::default() };
            }
            Err(error) => {
                // A try without a node costs nothing, and nodes connect soon after an election.
                let was_sent = !matches!(error, WorkError::NoNode);
                known.next_read_at = was_sent.then(|| clock::monotonic_now() + RETRY_INTERVAL);
                known.error = Some(error.to_string());
            }
        }
    }
}

impl LeaderHandle {
    /// Has a node read the tables of a stopped task from its position, unless they are known.
    pub(crate) async fn load_last_tables(&self, id: &TaskId) {
        let state = self.handle.state();
        let Some(task) = state.task(id).filter(|task| is_stopped(task) && task.started_before())
        else {
            return;
        };
        let Some((shard_id, shard)) = task.shards().next() else { return };
        let epoch = shard.epoch();
        let now = clock::monotonic_now();
        if !self.lock().as_mut().is_some_and(|term| term.begin_table_read(id, epoch, now)) {
            return;
        }

        // The result serves all clients, so the read is the leader's own and is not audited.
        let leader = self.on_behalf_of("");
        let order = leader.resolve_spec(task.spec()).map(|spec| ReadStoredTables {
            spec: Some(spec),
            task_id: id.to_string(),
            shard: Some(shard_at_rest(shard_id.index, shard.ordinal(), shard.checkpoint())),
        });
        let read = tokio::spawn(async move {
            let result = async { leader.read_stored_tables(order?).await }.await;
            if let Some(term) = leader.lock().as_mut() {
                term.end_table_read(&shard_id.task, epoch, result);
            }
        });
        // The read continues after the timeout, and stores its own result.
        drop(timeout(CLIENT_WAIT, read).await);
    }

    async fn read_stored_tables(
        &self,
        order: ReadStoredTables,
    ) -> Result<Vec<TableReport>, WorkError> {
        let response = timeout(READ_TIMEOUT, self.run_order(order)).await;
        let stored = response.map_err(|_| WorkError::ResponseLost)??;
        each("tables", stored.tables).map_err(|_| WorkError::UnexpectedResponse)
    }
}

/// Whether this is a PostgreSQL task that no node runs or is about to run.
fn is_stopped(task: &Task) -> bool {
    task.spec().as_postgres().is_some()
        && !task.may_run()
        && task.desired() != Desired::Deleted
        && task.shards().all(|(_, shard)| shard.assignment().is_none())
}

/// Removes what describes work in progress, which has ended with the shard.
fn without_running_work(mut table: TableReport) -> TableReport {
    table.repair_activity.clear();
    table.snapshot =
        table.snapshot.map(|progress| SnapshotProgress { remaining_ms: None, ..progress });
    if let Some(comparison) = &mut table.comparison {
        comparison.is_running = false;
    }
    table
}

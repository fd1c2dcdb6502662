//! Finds the snapshot and repair requests of a task, and tells whether it accepts another.

use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{Phase, SnapshotRequest, TaskName};

use crate::state::cluster::ClusterState;
use crate::state::outcome::{CommandRejection, RejectionCode};
use crate::state::task::Task;
use crate::state::task::lifecycle::settled_phase;

/// What a request asks a task to do with its tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableWork {
    /// Deliver all rows.
    Snapshot,
    /// Deliver the records that make the topic match the table.
    Repair,
}

impl ClusterState {
    /// Returns a task's snapshot requests, oldest first.
    #[must_use]
    pub fn snapshot_requests(&self, task: &TaskName) -> &[SnapshotRequest] {
        self.snapshot_requests.get(task).map_or(&[], Vec::as_slice)
    }

    /// Returns a task's repair requests, oldest first.
    #[must_use]
    pub fn repair_requests(&self, task: &TaskName) -> &[SnapshotRequest] {
        self.repair_requests.get(task).map_or(&[], Vec::as_slice)
    }

    /// Returns the ID of a task's latest snapshot or repair request, or 0.
    #[must_use]
    pub fn last_snapshot_request(&self, task: &TaskName) -> u64 {
        let requests = self.snapshot_requests(task).iter().chain(self.repair_requests(task));
        requests.map(|request| request.id).max().unwrap_or(0)
    }
}

impl Task {
    /// Checks that the task accepts a request to start or `cancel` this work now.
    ///
    /// # Errors
    /// `Refused` unless it is a running `exactly_once` task with a PostgreSQL source. Warnings can
    /// be dismissed in either delivery mode.
    pub fn check_table_request(
        &self,
        work: TableWork,
        cancel: bool,
    ) -> Result<(), CommandRejection> {
        let is_dismissal = work == TableWork::Repair && cancel;
        let subject = match work {
            TableWork::Snapshot => "snapshots",
            TableWork::Repair if is_dismissal => "dismissals",
            TableWork::Repair => "repairs",
        };
        let name = self.name();
        let phase = settled_phase(self);

        let (message, remedy) = if self.spec.as_postgres().is_none() {
            (
                format!("{subject} apply only to PostgreSQL tasks"),
                format!(
                    "to copy records again, pause the task and run `tidewire task rewind {name}`"
                ),
            )
        } else if self.spec.delivery() != Delivery::ExactlyOnce && !is_dismissal {
            (
                format!("{subject} require delivery: exactly_once"),
                "create a task with delivery: exactly_once and snapshot.mode: initial".to_owned(),
            )
        } else if self.may_run() {
            return Ok(());
        } else {
            let remedy = match phase {
                Phase::Paused | Phase::Failed => format!("run `tidewire task resume {name}` first"),
                Phase::NotStarted | Phase::Ready | Phase::PrecheckFailed => {
                    format!("run `tidewire task start {name}` first")
                }
                Phase::Terminated => "create a task with snapshot.mode: initial".to_owned(),
                _ => format!("retry when `tidewire task get {name}` shows Synchronizing"),
            };
            (format!("{subject} require a running task, but the task is {phase}"), remedy)
        };

        Err(CommandRejection::new(RejectionCode::Refused, format!("task {name}"), message)
            .with_remedy(remedy))
    }
}

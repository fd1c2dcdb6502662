//! Finds the snapshot requests of a task, and tells whether it accepts another.

use tidewire_shared::spec::Delivery;
use tidewire_shared::{Phase, SnapshotRequest, TaskName};

use crate::state::cluster::ClusterState;
use crate::state::outcome::{Rejection, RejectionCode};
use crate::state::task::Task;
use crate::state::task::lifecycle::settled_phase;

impl ClusterState {
    /// Returns a task's snapshot requests, oldest first.
    #[must_use]
    pub fn snapshot_requests(&self, task: &TaskName) -> &[SnapshotRequest] {
        self.snapshot_requests.get(task).map_or(&[], Vec::as_slice)
    }

    /// Returns the ID of a task's latest snapshot request, or 0.
    #[must_use]
    pub fn last_snapshot_request(&self, task: &TaskName) -> u64 {
        self.snapshot_requests(task).last().map_or(0, |request| request.id)
    }
}

impl Task {
    /// Checks that the task accepts snapshot requests now.
    ///
    /// # Errors
    /// `Refused` unless it is a running `exactly_once` task with a PostgreSQL source.
    pub fn check_snapshot_request(&self) -> Result<(), Rejection> {
        let (name, phase) = (self.name(), settled_phase(self));
        let (message, remedy) = if self.spec.as_postgres().is_none() {
            (
                "snapshots apply only to PostgreSQL tasks".to_owned(),
                format!(
                    "to copy records again, pause the task and run `tidewire task rewind {name}`"
                ),
            )
        } else if self.spec.delivery() != Delivery::ExactlyOnce {
            (
                "snapshots require delivery: exactly_once".to_owned(),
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
            (format!("snapshots require a running task, but the task is {phase}"), remedy)
        };
        Err(Rejection::new(RejectionCode::Refused, format!("task {name}"), message)
            .with_remedy(remedy))
    }
}

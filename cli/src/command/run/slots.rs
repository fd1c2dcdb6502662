//! Reports the slots of tasks that neither the files nor the data directory know.

use std::time::{Duration, Instant};

use tidewire_node::standalone;
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::{ClusterId, Fault, TaskSpec};

const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The search for abandoned replication slots. It is repeated for as long as it fails or finds an
/// abandoned slot of this cluster.
#[derive(Default)]
pub(super) struct SlotSearch {
    specs: Vec<TaskSpec>,
    due_at: Option<Instant>,
    logged: Vec<Fault>,
    /// The slots that are known to be abandoned.
    pub(super) problems: Vec<Fault>,
}

impl SlotSearch {
    pub(super) fn restart(&mut self, specs: Vec<TaskSpec>) {
        self.specs = specs;
        self.due_at = Some(Instant::now());
    }

    pub(super) fn is_due(&self) -> bool {
        self.due_at.is_some_and(|at| at <= Instant::now())
    }

    pub(super) async fn run(&mut self, cluster: &ClusterId, listed: pb::ListTasksResponse) {
        let leftovers = listed.leftovers.into_iter().map(|leftover| leftover.id);
        let task_ids = listed.tasks.into_iter().map(|task| task.id).chain(leftovers).collect();
        let found = Box::pin(standalone::abandoned_slots(&self.specs, cluster, &task_ids)).await;
        self.due_at = Some(Instant::now() + REPEAT_INTERVAL);
        let slots = match found {
            Ok(slots) => slots,
            Err(fault) => return tracing::info!(%fault, "cannot look for abandoned slots yet"),
        };

        for slot in slots.iter().filter(|slot| !self.logged.contains(&slot.fault)) {
            tracing::warn!(remedy = %slot.fault.remedy, "{}", slot.fault);
        }
        self.logged = slots.iter().map(|slot| slot.fault.clone()).collect();
        self.problems =
            slots.into_iter().filter(|slot| slot.is_certain).map(|slot| slot.fault).collect();
        if self.problems.is_empty() {
            self.due_at = None;
        }
    }
}

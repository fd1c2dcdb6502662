//! Determines which task is responsible for a replication slot. Tasks may use a slot in succession,
//! each resuming where the previous one stopped.

use std::sync::Arc;

use tidewire_shared::documents::spec::{AtLimit, Managed};
use tidewire_shared::{Desired, TaskSpec};

use crate::state::cluster::ClusterState;
use crate::state::task::Task;

impl ClusterState {
    /// Returns the spec whose WAL budget applies while the task is not streaming.
    ///
    /// A restored task does not drop its slot until it has run again, because a task that the
    /// backup does not contain may have adopted the slot.
    #[must_use]
    pub fn idle_slot_spec(&self, task: &Task) -> Arc<TaskSpec> {
        let spec = match task.spec.as_postgres() {
            Some(spec) if self.is_idle_since_restore(task) => spec,
            _ => return Arc::clone(&task.spec),
        };
        let mut spec = spec.clone();
        spec.source.wal_budget.at_limit = AtLimit::Alert;
        Arc::new(spec.into())
    }

    /// Returns whether a terminated task's slot has been taken over, by a task that is either not
    /// terminated or was created later. The terminated task's slot policy then no longer applies.
    #[must_use]
    pub fn is_slot_taken_over(&self, task: &Task) -> bool {
        if task.desired != Desired::Terminated {
            return false;
        }
        let Some(slot) = task.slot() else {
            return false;
        };
        let mut others = self.tasks().filter(|other| other.id != task.id);
        others.any(|other| {
            let takes_over = match other.desired {
                Desired::Stopped | Desired::Running | Desired::Paused => true,
                Desired::Terminated => other.created_at_ms > task.created_at_ms,
                Desired::Deleted => false,
            };
            takes_over && other.slot().as_ref() == Some(&slot) && self.is_same_slot(task, other)
        })
    }

    /// Returns whether two tasks whose slots have the same name use the same slot.
    ///
    /// The name of a managed slot is unique, but many servers have a slot such as `debezium`, so
    /// the tasks must then have a host in common. A server can have several addresses, so a task
    /// that could drop its slot assumes that the other task uses it.
    fn is_same_slot(&self, task: &Task, other: &Task) -> bool {
        // Documents cannot combine `drop_slot` with an existing slot, but a stored spec may.
        let name_decides = task.spec.as_postgres().is_some_and(|spec| {
            spec.source.slot == Managed::Managed
                || spec.source.wal_budget.at_limit == AtLimit::DropSlot
        });
        if name_decides {
            return true;
        }

        // If the hosts are unknown, both tasks keep measuring their slots, which does no harm.
        let (Ok(spec), Ok(other)) = (self.resolve(&task.spec), self.resolve(&other.spec)) else {
            return false;
        };
        spec.as_postgres().zip(other.as_postgres()).is_some_and(|(spec, other)| {
            spec.source.hosts.iter().any(|host| other.source.hosts.contains(host))
        })
    }
}

//! Gathers the evidence for the error and the problems of a task.

use tidewire_coordinator_core::leader::alert::wal_bytes;
use tidewire_coordinator_core::leader::problems::TaskEvidence;
use tidewire_coordinator_core::{ClusterState, LeaderTime, Task};
use tidewire_shared::{Desired, Fault, MonotonicTime, Problem};

use super::LeaderTerm;

impl LeaderTerm {
    /// Returns why a task has failed, or what keeps one of its shards from delivering.
    pub(crate) fn error(&self, task: &Task, now: MonotonicTime) -> Option<Fault> {
        task.explained_fault()
            .or_else(|| self.observed.awaited_upgrade(task, now))
            .or_else(|| self.withheld_spec_fault(task))
            .or_else(|| self.observed.shard_fault(task, now))
            .or_else(|| self.lost_slot_fault(task))
    }

    /// Returns why the spec of a shard that should run cannot be sent to its node.
    fn withheld_spec_fault(&self, task: &Task) -> Option<Fault> {
        task.shards()
            .filter(|(id, shard)| task.may_run() && self.observed.owner_report(id, shard).is_none())
            .find_map(|(id, _)| self.withheld.get(&id).cloned())
    }

    /// Reports a lost slot only for a paused task. A running task detects the loss itself, and may
    /// be waiting for a standby that has the slot.
    fn lost_slot_fault(&self, task: &Task) -> Option<Fault> {
        match task.desired() {
            Desired::Paused => self.lost.get(task.id()).cloned(),
            _ => None,
        }
    }

    /// Returns what is wrong with a task, the most harmful first.
    pub(crate) fn problems(
        &self,
        state: &ClusterState,
        task: &Task,
        now: MonotonicTime,
    ) -> Vec<Problem> {
        let wal_error = self.idle_wal_errors.get(task.id()).map(String::as_str);
        let evidence = TaskEvidence {
            state,
            task,
            observed: &self.observed,
            error: self.error(task, now),
            wal_bytes: wal_bytes(task, &self.observed, &self.idle_wal),
            wal_error: if self.wal_is_stale(state, task, now) { wal_error } else { None },
            now,
        };

        let mut problems = evidence.problems();
        self.observed.problems.add_times(task.id(), &mut problems);
        problems
    }

    /// Notes which problems each task has now.
    pub(crate) fn record_problems(&mut self, state: &ClusterState, now: LeaderTime) {
        self.observed.problems.begin_round(state, now.wall);
        for task in state.tasks() {
            let problems = self.problems(state, task, now.monotonic);
            let is_streaming = task.may_run() && self.observed.is_streaming(task, now.monotonic);
            self.observed.problems.record(task, &problems, is_streaming, now.wall);
        }
    }
}

//! Turns the state in a backup into the initial state of a restored cluster.
//!
//! The lost cluster kept running after the backup, and nothing here knows what it did. Exactly-once
//! tasks find out from their position records when they start. Whatever cannot be checked that way
//! is held for the operator (docs/adr/0024-restore-into-a-new-lineage.md).

use std::mem;

use serde::Serialize;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{Desired, Epoch, Fault, FaultKind, Remedy, TaskName, WallTime, version};

use crate::state::audit::{AuditEntry, MAX_AUDIT_ENTRIES};
use crate::state::cluster::{ClusterState, Restored};
use crate::state::task::history::{MAX_TASK_HISTORY, TaskHistoryEntry};
use crate::state::task::{Task, TaskFailure};
use crate::state::token::{MAX_IMPORTS, TokenHash};

/// The operator's choices for a restore.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreOptions {
    /// Pause every running task.
    pub pause: bool,
    /// Keep the backup's tokens, including any that were revoked after it.
    pub keep_tokens: bool,
}

/// A task that needs the operator's attention after a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RestoreNotice {
    /// The task.
    pub task: TaskName,
    /// Why it does not continue.
    pub message: String,
    /// What to do.
    pub remedy: Remedy,
}

impl ClusterState {
    /// Prepares this state to start a restored cluster. Returns the tasks that were held back.
    pub fn restore(&mut self, now: WallTime, options: RestoreOptions) -> Vec<RestoreNotice> {
        let backup_at_ms = self.last_change_ms();
        // The restore must be later than everything in the backup, even if this machine's clock is
        // behind. See `Restored::counter_floor`.
        let at_ms = now.as_millis().max(backup_at_ms.saturating_add(1));
        let restored = Restored { at_ms, backup_at_ms };
        self.restored = Some(restored);
        self.cluster_version = self.cluster_version.max(version::OLDEST);
        if !options.keep_tokens {
            self.tokens.revoke_all();
        }
        let mut notices = Vec::new();
        self.update_tasks(|_| true, |task| notices.extend(restore_task(task, restored, options)));
        // Stop cleaning up leftovers, because another task may have adopted those objects since the
        // backup.
        notices.extend(mem::take(&mut self.leftovers).into_values().map(|leftovers| {
            RestoreNotice {
                task: leftovers.document.spec.name().clone(),
                message: "the task was deleted, and its unfinished cleanup is no longer retried"
                    .to_owned(),
                remedy: format!("remove what is still unused: {}", leftovers.left.join("; "))
                    .into(),
            }
        }));
        let entry = AuditEntry {
            at_ms,
            request_id: None,
            by: String::new(),
            object: "cluster".to_owned(),
            action: "restore".to_owned(),
            refused: None,
        };
        self.audit.push(entry, MAX_AUDIT_ENTRIES);
        notices
    }

    /// Prevents the import of a configured admin token hash. Only a restore may call this, because
    /// the change bypasses the Raft log.
    pub fn block_token_import(&mut self, hash: &TokenHash) {
        if !self.tokens.imported.iter().any(|imported| imported == hash) {
            self.tokens.imported.push(hash.clone(), MAX_IMPORTS);
        }
    }

    fn last_change_ms(&self) -> i64 {
        let checkpoints = self.shards().filter_map(|(_, _, shard)| shard.checkpoint());
        let times = self
            .audit()
            .map(|entry| entry.at_ms)
            .chain(checkpoints.map(|checkpoint| checkpoint.at_ms));
        let times = times.chain(self.tasks().map(Task::created_at_ms));
        times.chain(self.restored.map(|restored| restored.at_ms)).max().unwrap_or_default()
    }
}

/// Unassigns a task's shards and raises their epochs. If the operator has to decide whether the
/// task continues, fails or terminates it and returns a notice.
fn restore_task(
    task: &mut Task,
    restored: Restored,
    options: RestoreOptions,
) -> Option<RestoreNotice> {
    // Raise the epoch of every shard. A shard that had never run may have run since the backup.
    for shard in task.shards.values_mut() {
        shard.epoch = shard.epoch.max(Epoch(restored.counter_floor()));
        shard.assignment = None;
        shard.wanted_on = None;
    }

    let at_ms = restored.at_ms;
    let entry =
        TaskHistoryEntry { at_ms, by: String::new(), what: "restore".to_owned(), event: None };
    task.deeds.push(entry, MAX_TASK_HISTORY);

    let hold = reason_to_hold(task);
    match task.desired {
        Desired::Deleted => task.desired = Desired::Terminated,
        Desired::Running if options.pause => task.desired = Desired::Paused,
        Desired::Running | Desired::Paused | Desired::Stopped | Desired::Terminated => {}
    }

    let (message, remedy) = hold?;
    let fault = Fault::new(FaultKind::SourceHistory, "restored cluster", message);
    let fault = fault.remedy(remedy).of_task(task.name());
    if matches!(task.desired, Desired::Running | Desired::Paused) {
        let shard = task.shards().next()?.0;
        let node = TaskFailure::RESTORE_NODE.parse().ok()?;
        let mut fault = fault.clone();
        // Keep an earlier error in the message. One resume acknowledges both that error and the
        // restore, so the operator has to see both.
        match task.fault() {
            Some(held) if held.message.starts_with(message) => fault = held.clone(),
            Some(earlier) => fault.message = format!("{message}; it had also failed: {earlier}"),
            None => {}
        }
        task.failure = Some(TaskFailure { fault, shard, node, quarantined: false, at_ms });
    }
    Some(RestoreNotice { task: task.name().clone(), message: fault.message, remedy: fault.remedy })
}

/// Returns the message and remedy for a task whose position records cannot show that it may
/// continue.
fn reason_to_hold(task: &Task) -> Option<(&'static str, Remedy)> {
    let apply = Remedy::run("apply the task's current document", "tidewire task apply -f FILE");
    Some(match task.desired {
        Desired::Stopped | Desired::Terminated => return None,
        Desired::Deleted => (
            "the task was being deleted, and is now terminated",
            Remedy::run(
                "delete it, unless another task has taken over its slot",
                "tidewire task delete <task>",
            ),
        ),
        _ if !task.started_before() => (
            "the backup has no position for the task, which may have run and been deleted since",
            "check that the task is still wanted".into(),
        ),
        _ if task.spec.delivery() == Delivery::ExactlyOnce => return None,
        _ if task.spec.as_postgres().is_some() => (
            "an at_least_once task has only the position in the backup, and its slot may be ahead",
            apply.then(Remedy::run(
                "rewind to the slot, which loses nothing if only this task has used it",
                "tidewire task rewind <task> --to slot",
            )),
        ),
        _ => (
            "an at_least_once task has only the offsets in the backup, so it would repeat everything \
             that it copied since",
            apply
                .then("accept the repeats")
                .or(Remedy::run("skip them", "tidewire task rewind <task> --to POSITION")),
        ),
    })
}

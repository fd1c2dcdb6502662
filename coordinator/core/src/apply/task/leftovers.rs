//! Tracks the source and target objects of removed tasks until cleanup has dropped them all.

use tidewire_shared::TaskId;

use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::task::Task;
use crate::state::task::removed::{Leftovers, MAX_LEFTOVERS};
use crate::state::task::revision::StoredSpec;

/// Stores the objects that a task's cleanup could not drop.
pub(super) fn insert(state: &mut ClusterState, task: &Task, left: &[String], at_ms: i64) {
    if left.is_empty() {
        return;
    }
    let leftovers = Leftovers {
        document: StoredSpec { spec: std::sync::Arc::clone(&task.spec) },
        shards: task.all_shard_ordinals(),
        left: left.to_vec(),
        since_ms: at_ms,
    };
    state.leftovers.insert(task.id.clone(), leftovers);
    while state.leftovers.len() > MAX_LEFTOVERS {
        let oldest = state.leftovers.iter().min_by_key(|(_, leftover)| leftover.since_ms);
        let Some(oldest) = oldest.map(|(id, _)| id.clone()) else { return };
        state.leftovers.remove(&oldest);
    }
}

pub(crate) fn record(state: &mut ClusterState, id: &TaskId, left: &[String]) -> ApplyResult {
    let entry = state.leftovers.get_mut(id).ok_or_else(|| not_found(id))?;
    if left.is_empty() {
        state.leftovers.remove(id);
    } else {
        entry.left = left.to_vec();
    }
    Ok(CommandOutcome::Done)
}

pub(crate) fn forget(state: &mut ClusterState, id: &TaskId) -> ApplyResult {
    state.leftovers.remove(id).map(|_| CommandOutcome::Done).ok_or_else(|| not_found(id))
}

fn not_found(id: &TaskId) -> CommandRejection {
    CommandRejection::new(
        RejectionCode::NotFound,
        format_args!("task {id}"),
        "no leftovers are recorded for this task",
    )
}

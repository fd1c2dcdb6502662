//! Applies updates of the task totals, logs and table summaries, and dismissals of rejected
//! records.

use std::sync::Arc;

use tidewire_shared::TaskId;

use crate::state::activity::ActivityUpdate;
use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, Outcome, Rejection};
use crate::state::table_summary::TableSummary;

/// Stores the update, except for tasks that were removed after it was proposed.
pub(crate) fn record(state: &mut ClusterState, update: &ActivityUpdate) -> Outcome {
    let ClusterState { activity, tasks, .. } = state;
    activity.merge(update);
    activity.retain_tasks(|task| tasks.contains_key(task));
    Outcome::Done
}

/// Stores the task's current total of rejected records, so that only later ones are a problem.
pub(crate) fn dismiss_rejected(state: &mut ClusterState, task: &TaskId) -> ApplyResult {
    if !state.tasks.contains_key(task) {
        return Err(Rejection::no_task(task));
    }

    let total = state.activity.task_totals(task).rejected_records();
    state.dismissed_records.insert(task.clone(), total);
    Ok(Outcome::Done)
}

/// Stores the summary, unless its task was removed after it was proposed.
pub(crate) fn record_tables(
    state: &mut ClusterState,
    task: &TaskId,
    summary: &Arc<TableSummary>,
) -> Outcome {
    if state.tasks.contains_key(task) {
        state.table_summaries.insert(task.clone(), Arc::clone(summary));
    }
    Outcome::Done
}

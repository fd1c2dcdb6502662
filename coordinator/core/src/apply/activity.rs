//! Applies updates of the task totals, logs, table summaries and verdicts, and the dismissals of
//! a copy.

use std::sync::Arc;

use tidewire_shared::TaskId;

use crate::state::activity::ActivityUpdate;
use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection};
use crate::state::table_summary::TableSummary;
use crate::state::verdicts::CopyVerdicts;

/// Stores the update, except for tasks that were removed after it was proposed.
pub(crate) fn record(state: &mut ClusterState, update: &ActivityUpdate) -> CommandOutcome {
    let ClusterState { activity, tasks, .. } = state;
    activity.merge(update);
    activity.retain_tasks(|task| tasks.contains_key(task));
    CommandOutcome::Done
}

/// Stores the task's current total of rejected records, so that only later ones are a problem, and
/// accepts its verdicts.
pub(crate) fn dismiss_rejected(state: &mut ClusterState, task: &TaskId) -> ApplyResult {
    if !state.tasks.contains_key(task) {
        return Err(CommandRejection::no_task(task));
    }

    let total = state.activity.task_totals(task).rejected_records();
    state.dismissed_records.insert(task.clone(), total);
    if let Some(verdicts) = state.verdicts.get_mut(task) {
        verdicts.dismiss(None);
    }
    Ok(CommandOutcome::Done)
}

/// Changes the verdicts of a copy, unless the task was removed after the command was proposed.
pub(crate) fn edit_verdicts(
    state: &mut ClusterState,
    task: &TaskId,
    change: impl FnOnce(&mut CopyVerdicts),
) -> CommandOutcome {
    if state.tasks.contains_key(task) {
        let mut verdicts = state.verdicts(task).cloned().unwrap_or_default();
        change(&mut verdicts);
        state.verdicts.insert_mut(task.clone(), verdicts);
    }
    CommandOutcome::Done
}

/// Stores the summary, unless its task was removed after it was proposed.
pub(crate) fn record_tables(
    state: &mut ClusterState,
    task: &TaskId,
    summary: &Arc<TableSummary>,
) -> CommandOutcome {
    if state.tasks.contains_key(task) {
        state.table_summaries.insert(task.clone(), Arc::clone(summary));
    }
    CommandOutcome::Done
}

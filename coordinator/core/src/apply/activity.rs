//! Applies updates of the task totals and logs.

use crate::state::activity::ActivityUpdate;
use crate::state::cluster::ClusterState;
use crate::state::outcome::Outcome;

/// Stores the update, except for tasks that were removed after it was proposed.
pub(crate) fn record(state: &mut ClusterState, update: &ActivityUpdate) -> Outcome {
    let ClusterState { activity, tasks, .. } = state;
    activity.merge(update);
    activity.retain_tasks(|task| tasks.contains_key(task));
    Outcome::Done
}

//! Applies a batch of per-minute task metrics from one log entry.

use tidewire_shared::TaskId;

use crate::state::cluster::ClusterState;
use crate::state::outcome::CommandOutcome;
use crate::state::task::indicators::{Indicators, MINUTES_KEPT};

/// Appends each sample to its task. Skips tasks that no longer exist.
pub(crate) fn record(state: &mut ClusterState, minutes: &[(TaskId, Indicators)]) -> CommandOutcome {
    for (id, minute) in minutes {
        if let Some(task) = state.tasks.get_mut(id) {
            task.indicators.push(*minute, MINUTES_KEPT);
        }
    }
    CommandOutcome::Done
}

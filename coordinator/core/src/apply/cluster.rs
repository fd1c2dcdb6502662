//! Applies commands that set the cluster ID and version.

use tidewire_shared::ClusterId;
use tidewire_shared::version::Feature;

use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};

/// The version of a cluster whose log does not raise it.
const FIRST_VERSION: u32 = 1;

pub(super) fn bootstrap(state: &mut ClusterState, cluster: &ClusterId) -> ApplyResult {
    match &state.cluster_id {
        Some(current) if current == cluster => Ok(CommandOutcome::Unchanged),
        Some(current) => Err(CommandRejection::new(
            RejectionCode::Refused,
            "cluster",
            format_args!("already bootstrapped with cluster ID {current}"),
        )),
        None => {
            state.cluster_id = Some(cluster.clone());
            state.cluster_version = state.cluster_version.max(FIRST_VERSION);
            Ok(CommandOutcome::Done)
        }
    }
}

pub(super) fn raise_version(state: &mut ClusterState, version: u32) -> ApplyResult {
    if version <= state.cluster_version {
        return Ok(CommandOutcome::Unchanged);
    }
    let had_live_updates = state.allows(Feature::LIVE_UPDATES);
    state.cluster_version = version;
    // A revision that is still on its way was not checked for whether it needs a restart.
    if !had_live_updates && state.allows(Feature::LIVE_UPDATES) {
        for id in state.tasks.keys().cloned().collect::<Vec<_>>() {
            if let Some(task) = state.tasks.get_mut(&id) {
                task.restart_outdated_owners();
            }
        }
    }
    Ok(CommandOutcome::Done)
}

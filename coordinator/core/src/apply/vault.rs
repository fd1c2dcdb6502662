//! Applies commands that set, reseal and delete secrets stored by the coordinators.

use std::sync::Arc;

use tidewire_shared::{SecretName, TaskId};

use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::registered::RegisteredResource;
use crate::state::task::Task;
use crate::state::vault::{Resealed, Sealed};

/// Creates or replaces a secret. Shards that use it are then reassigned to their owners with the
/// new value.
pub(super) fn set(
    state: &mut ClusterState,
    name: &SecretName,
    sealed: &Arc<Sealed>,
    at_ms: i64,
) -> ApplyResult {
    let current = state.secrets.get(name);
    let Some(changed) = RegisteredResource::updated(current, sealed.as_ref().clone(), at_ms) else {
        return Ok(CommandOutcome::Unchanged);
    };
    state.secrets.insert(name.clone(), changed);
    for task in tasks_using_secret(state, name) {
        let shards =
            state.tasks.get_mut(&task).into_iter().flat_map(|task| task.shards.values_mut());
        for owner in shards.filter_map(|shard| shard.assignment.as_mut()) {
            owner.request_restart();
        }
    }
    Ok(CommandOutcome::Done)
}

/// Replaces ciphertexts. The values are unchanged, so no revision changes and no shard restarts.
pub(super) fn reseal(state: &mut ClusterState, secrets: &[Resealed]) -> CommandOutcome {
    for Resealed { name, revision, sealed } in secrets {
        if let Some(stored) =
            state.secrets.get_mut(name).filter(|secret| secret.revision == *revision)
        {
            stored.document = Arc::clone(sealed);
        }
    }
    CommandOutcome::Done
}

/// Returns the tasks that reference the secret, directly or through a connection.
fn tasks_using_secret(state: &ClusterState, name: &SecretName) -> Vec<TaskId> {
    state
        .tasks()
        .filter(|task| uses_secret(state, task, name))
        .map(|task| task.id().clone())
        .collect()
}

fn uses_secret(state: &ClusterState, task: &Task, name: &SecretName) -> bool {
    state.resolve(task.spec()).is_ok_and(|spec| spec.stored_secrets().any(|used| used == name))
}

pub(super) fn delete(state: &mut ClusterState, name: &SecretName) -> ApplyResult {
    if !state.secrets.contains_key(name) {
        return Err(CommandRejection::no_secret(name));
    }
    let users = state.users_of_secret(name);
    if !users.is_empty() {
        let message = format!("in use by {users}");
        return Err(CommandRejection::new(RejectionCode::InUse, format!("secret {name}"), message)
            .with_remedy("switch them to another secret first"));
    }
    state.secrets.remove(name);
    Ok(CommandOutcome::Done)
}

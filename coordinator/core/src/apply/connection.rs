//! Applies commands that create, update and delete registered connections.

use std::collections::BTreeMap;

use tidewire_shared::{Connection, ConnectionName, TaskName};

use super::secrets::restore_secrets;
use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::query::connection::{connection_names, resolve};
use crate::state::query::secrets::format_names;
use crate::state::registered::RegisteredResource;
use crate::state::task::Task;
use crate::state::task::revision::changed_immutable_key;

/// Creates or updates a connection. Rejects a change that would invalidate a task that uses it.
pub(super) fn apply(state: &mut ClusterState, requested: &Connection, at_ms: i64) -> ApplyResult {
    state.check_secrets_exist(requested.stored_secrets())?;
    let current = state.connections.get(&requested.name);
    let connection =
        with_restored_secrets(requested, current.map(|connection| connection.document.as_ref()))?;
    let Some(changed) = RegisteredResource::updated(current, connection, at_ms) else {
        return Ok(CommandOutcome::Unchanged);
    };

    let name = requested.name.clone();
    let mut connections = state.connections.clone();
    connections.insert(name.clone(), changed);
    if let Some(error) = state.documents().find_map(|spec| resolve(spec, &connections).err()) {
        let users = format_names("tasks", &state.users_of(&name));
        let message = format!("in use by {users}: {}", error.message);
        return Err(CommandRejection::new(RejectionCode::InUse, object(&name), message));
    }
    if let Some((task, key, reason)) = find_immutable_key_change(state, &connections) {
        let message = format!("`{key}` cannot change after task {task} has run: {reason}");
        let rejection = CommandRejection::new(RejectionCode::InUse, object(&name), message);
        return Err(rejection.with_remedy("keep the current value, or register another connection"));
    }

    state.connections = connections;
    // Forget the source and target cluster IDs of the affected tasks, which may now point to other
    // clusters. The next precheck records the IDs again.
    let affected = state
        .tasks
        .values()
        .filter(|task| connection_names(&task.spec).contains(&Some(&name)))
        .map(Task::id);
    for task in affected.cloned().collect::<Vec<_>>() {
        state.clusters.remove_mut(&task);
    }
    Ok(CommandOutcome::Done)
}

/// Finds a task that has run and for which `connections` would change an immutable key. Returns the
/// task, the key and the reason why the key is immutable.
///
/// Includes removed tasks with leftovers, because their cleanup would otherwise run in the wrong
/// database or cluster.
fn find_immutable_key_change(
    state: &ClusterState,
    connections: &BTreeMap<ConnectionName, RegisteredResource>,
) -> Option<(TaskName, String, &'static str)> {
    let ran = state.tasks.values().filter(|task| task.has_run()).map(|task| &task.spec);
    let left = state.leftovers.values().map(|left| &left.document.spec);
    ran.chain(left).find_map(|spec| {
        let current = state.resolve(spec).ok()?;
        let requested = resolve(spec, connections).ok()?;
        if current == requested {
            return None;
        }
        let (key, reason) = changed_immutable_key(&current, &requested)?;
        Some((spec.name().clone(), key, reason))
    })
}

pub(super) fn delete(state: &mut ClusterState, name: &ConnectionName) -> ApplyResult {
    if !state.connections.contains_key(name) {
        return Err(CommandRejection::no_connection(name));
    }
    let users = state.users_of(name);
    if !users.is_empty() && !state.is_used_by_task(name) {
        let message = format!(
            "still needed to clean up the leftovers of deleted {}",
            format_names("tasks", &users)
        );
        return Err(CommandRejection::new(RejectionCode::InUse, object(name), message).with_remedy(
            "wait until `tidewire task list --leftovers` is empty, or abandon the leftovers with \
             `tidewire task delete NAME --forget`",
        ));
    }
    if !users.is_empty() {
        let message = format!("in use by {}", format_names("tasks", &users));
        return Err(CommandRejection::new(RejectionCode::InUse, object(name), message));
    }
    state.connections.remove(name);
    Ok(CommandOutcome::Done)
}

fn object(name: &ConnectionName) -> String {
    format!("connection {name}")
}

/// Replaces redacted secrets with their stored values, provided that the connection has no new
/// host.
fn with_restored_secrets(
    requested: &Connection,
    current: Option<&Connection>,
) -> Result<Connection, CommandRejection> {
    let mut connection = requested.clone();
    let mut current = current.filter(|document| document.kind() == requested.kind()).cloned();
    let known = current.as_ref().map(Connection::destinations).unwrap_or_default();
    let new_address =
        requested.destinations().into_iter().find(|destination| !known.contains(destination));
    let stored = current.as_mut().map(Connection::secrets_mut);
    restore_secrets(
        &object(&requested.name),
        connection.secrets_mut(),
        stored,
        new_address.as_deref(),
    )?;
    Ok(connection)
}

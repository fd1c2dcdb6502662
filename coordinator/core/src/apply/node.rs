//! Applies commands that register, drain, resume and forget nodes.

use tidewire_shared::NodeName;

use crate::state::cluster::ClusterState;
use crate::state::node::{DrainCause, NodeRegistration, RegisteredNode};
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};

/// Stores a node's registration. An operator's drain also applies to a new process of the node. The
/// drain of a process that was shutting down ends with that process.
pub(super) fn register(
    state: &mut ClusterState,
    node: &NodeRegistration,
    at_ms: i64,
) -> ApplyResult {
    let existing = state.nodes.get(&node.name);
    let same_process = existing.is_some_and(|existing| existing.instance == node.instance);
    let registered = RegisteredNode {
        name: node.name.clone(),
        instance: node.instance,
        capacity: node.capacity,
        version: node.version.clone(),
        host: node.host.clone(),
        pid: node.pid,
        asked_to_drain: existing.is_some_and(|existing| existing.asked_to_drain),
        leaving: same_process && existing.is_some_and(|existing| existing.leaving),
        registered_at_ms: match existing {
            Some(existing) if same_process => existing.registered_at_ms,
            _ => at_ms,
        },
    };
    if existing == Some(&registered) {
        return Ok(CommandOutcome::Unchanged);
    }
    state.nodes.insert(node.name.clone(), registered);
    Ok(CommandOutcome::Done)
}

pub(super) fn forget(state: &mut ClusterState, name: &NodeName) -> ApplyResult {
    if !state.nodes.contains_key(name) {
        return Err(CommandRejection::no_node(name));
    }
    let owned = state.load_of(name);
    if owned > 0 {
        return Err(CommandRejection::new(
            RejectionCode::Refused,
            format_args!("node {name}"),
            format_args!("the node still owns {owned} shards; drain it first"),
        ));
    }
    state.nodes.remove(name);
    cancel_moves_to(state, name);
    Ok(CommandOutcome::Done)
}

pub(super) fn drain(state: &mut ClusterState, name: &NodeName, cause: DrainCause) -> ApplyResult {
    if !state.nodes.contains_key(name) {
        return Err(CommandRejection::no_node(name));
    }
    cancel_moves_to(state, name);
    let node = state.nodes.get_mut(name).ok_or_else(|| CommandRejection::no_node(name))?;
    let flag = match cause {
        DrainCause::Asked => &mut node.asked_to_drain,
        DrainCause::Leaving => &mut node.leaving,
    };
    set_flag(flag, true)
}

pub(super) fn resume(state: &mut ClusterState, name: &NodeName) -> ApplyResult {
    let node = state.nodes.get_mut(name).ok_or_else(|| CommandRejection::no_node(name))?;
    set_flag(&mut node.asked_to_drain, false)
}

/// Cancels pending moves to a node that no longer accepts shards. They could never complete, and
/// any pending move blocks rebalancing.
fn cancel_moves_to(state: &mut ClusterState, name: &NodeName) {
    state.update_tasks(
        |task| task.shards.values().any(|shard| shard.move_target() == Some(name)),
        |task| {
            for shard in task.shards.values_mut() {
                shard.wanted_on.take_if(|node| node == name);
            }
        },
    );
}

fn set_flag(flag: &mut bool, value: bool) -> ApplyResult {
    if *flag == value {
        return Ok(CommandOutcome::Unchanged);
    }
    *flag = value;
    Ok(CommandOutcome::Done)
}

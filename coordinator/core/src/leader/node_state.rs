//! Decides whether a node may register, and which status listings show for it.

use tidewire_shared::{MonotonicTime, NodeName, NodeState};

use super::liveness::NodeLiveness;
use super::observed::ObservedCluster;
use crate::state::cluster::ClusterState;
use crate::state::node::{DrainCause, RegisteredNode};
use crate::state::outcome::{CommandRejection, RejectionCode};

/// Checks that a process may register under `name`. Only one process at a time may use a node name.
///
/// # Errors
///
/// [`RejectionCode::AlreadyExists`] if another process has an active session under that name.
pub fn admit(
    observed: &ObservedCluster,
    name: &NodeName,
    instance: u64,
    now: MonotonicTime,
) -> Result<(), CommandRejection> {
    let name_in_use = observed.session(name).is_some_and(|session| {
        session.instance != instance
            && session.closed_at.is_none()
            && observed.liveness(name, now) != NodeLiveness::Gone
    });
    if name_in_use {
        let message = "another process is running under this name; stop it or choose another name";
        return Err(CommandRejection::new(
            RejectionCode::AlreadyExists,
            format_args!("node {name}"),
            message,
        ));
    }
    Ok(())
}

/// Returns the status of a node for listings.
#[must_use]
pub fn node_state(
    state: &ClusterState,
    observed: &ObservedCluster,
    node: &RegisteredNode,
    now: MonotonicTime,
) -> NodeState {
    match (observed.liveness(node.name(), now), node.drain()) {
        (NodeLiveness::Gone, _) => NodeState::Gone,
        (NodeLiveness::Silent, _) => NodeState::Silent,
        (NodeLiveness::Live, None) => NodeState::Ready,
        (NodeLiveness::Live, Some(DrainCause::Asked | DrainCause::Leaving)) => {
            if state.load_of(node.name()) == 0 { NodeState::Drained } else { NodeState::Draining }
        }
    }
}

//! Values derived from a node's status.

use tidewire_proto::admin::v1 as pb;
use tidewire_shared::NodeState;

/// Whether the leader receives no heartbeats from the node.
#[must_use]
pub fn is_absent(node: &pb::Node) -> bool {
    matches!(node.state(), Some(NodeState::Gone | NodeState::Silent))
}

/// Whether a difference from the leader's clock is more than the usual delay of a heartbeat.
#[must_use]
pub fn is_notable_clock_offset(ms: i64) -> bool {
    ms.unsigned_abs() >= 2_000
}

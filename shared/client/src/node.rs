//! Values derived from a node's status.

use tidewire_proto::admin::v1 as pb;

/// Whether the leader receives no heartbeats from the node.
#[must_use]
pub fn is_absent(node: &pb::Node) -> bool {
    matches!(node.state.as_str(), "gone" | "silent")
}

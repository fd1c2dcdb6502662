//! The gRPC message size limit, and clients that apply it.
//!
//! Use these constructors instead of the generated `new`, which rejects messages over 4 MiB.

use tidewire_shared::{Fault, FaultKind, Remedy};
use tonic::Status;
use tonic::transport::Channel;

use crate::admin::v1::admin_service_client::AdminServiceClient;
use crate::convert::detail_of;
use crate::node::v1::node_service_client::NodeServiceClient;
use crate::raft::v1::raft_service_client::RaftServiceClient;

/// The largest message that a client accepts, and the largest request of a cluster member.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Metadata key that marks the error of a coordinator that cannot reach a quorum.
pub const NO_QUORUM_METADATA: &str = "tidewire-no-quorum";

/// The error code for a call with a revoked client certificate.
pub const REVOKED_CODE: &str = "revoked";

/// Returns the reason for a member to stop, if `status` says that its certificate was revoked.
#[must_use]
pub fn revocation_fault(status: &Status) -> Option<Fault> {
    let detail = detail_of(status).filter(|detail| detail.code == REVOKED_CODE)?;
    Some(
        Fault::new(FaultKind::Fenced, detail.object, detail.message)
            .remedy(Remedy::from_text(detail.remedy)),
    )
}

/// Creates an admin API client that accepts messages up to [`MESSAGE_BYTES_MAX`].
#[must_use]
pub fn admin_client(channel: Channel) -> AdminServiceClient<Channel> {
    AdminServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Creates a node API client that accepts messages up to [`MESSAGE_BYTES_MAX`].
#[must_use]
pub fn node_client(channel: Channel) -> NodeServiceClient<Channel> {
    NodeServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Creates a Raft client that accepts messages up to [`MESSAGE_BYTES_MAX`].
#[must_use]
pub fn raft_client(channel: Channel) -> RaftServiceClient<Channel> {
    RaftServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

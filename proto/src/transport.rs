//! The errors of a gRPC connection, its message size limit, and clients that apply the limit.
//!
//! Use these constructors instead of the generated `new`, which rejects messages over 4 MiB.

use std::error::Error;

use tidewire_shared::{Fault, FaultKind, Remedy};
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Status};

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

/// Returns the code of `status`, or `Unknown` if an HTTP/2 error interrupted the call.
///
/// tonic gives some HTTP/2 errors the code of a final answer. For example, the `GOAWAY` of a server
/// that stops becomes `Internal`. Unlike an answer of the server, such a status has a source.
#[must_use]
pub fn effective_code(status: &Status) -> Code {
    match status.code() {
        Code::Internal | Code::ResourceExhausted if status.source().is_some() => Code::Unknown,
        code => code,
    }
}

/// Whether no connection was established, so the call had no effect.
#[must_use]
pub fn never_connected(status: &Status) -> bool {
    has_cause(status, |cause| cause.is::<ConnectError>())
}

/// Whether the connection was refused, so the request was never sent.
#[must_use]
pub fn refused_connection(status: &Status) -> bool {
    has_cause(status, |cause| {
        let io = cause.downcast_ref::<std::io::Error>();
        io.is_some_and(|io| io.kind() == std::io::ErrorKind::ConnectionRefused)
    })
}

fn has_cause(status: &Status, is: fn(&(dyn Error + 'static)) -> bool) -> bool {
    std::iter::successors(status.source(), |&cause| cause.source()).any(is)
}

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

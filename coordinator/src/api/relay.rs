//! Forwards admin calls from a follower to the leader. A call is forwarded at most once.

use std::error::Error;

use tidewire_proto::admin::v1::admin_service_client::AdminServiceClient;
use tidewire_proto::convert::{CALLER_METADATA, detail_of};
use tidewire_proto::transport::admin_client;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Request, Response, Status};

use super::{ApiContext, error};
use crate::leader::Leader;
use crate::raft::Handle;
use crate::raft::network::channel;

/// Metadata key that marks a forwarded call.
const RELAYED_METADATA: &str = "tidewire-relayed";

/// Maximum length of a caller's name, in characters.
const CALLER_MAX: usize = 128;

/// Whether a call has effects, which decides whether it is safe to retry after a lost response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// Calls `handle` if this coordinator is the leader, and otherwise `forward` with a client of the leader.
///
/// # Errors
/// Fails on a follower if no leader is known or the call has already been forwarded.
pub(super) async fn at_leader<In, Out, Handled, Forwarded>(
    context: &ApiContext,
    access: Access,
    mut request: Request<In>,
    handle: impl FnOnce(Leader, In) -> Handled,
    forward: impl FnOnce(AdminServiceClient<Channel>, Request<In>) -> Forwarded,
) -> Result<Response<Out>, Status>
where
    Handled: Future<Output = Result<Out, Status>>,
    Forwarded: Future<Output = Result<Response<Out>, Status>>,
{
    let local = context.leader()?;
    if local.is_leader() {
        let leader = local.on_behalf_of(&caller(&request));
        return Box::pin(handle(leader, request.into_inner())).await.map(Response::new);
    }
    let raft = local.handle();
    let relayed = request.metadata_mut().insert(RELAYED_METADATA, MetadataValue::from_static("1"));
    let leader = raft.leader().filter(|member| member.name != raft.identity().name);
    let (Some(leader), None) = (leader, relayed) else { return Err(error::no_leader(raft).await) };
    let channel = channel(&leader.address)
        .map_err(|_| error::unavailable("leader", "its advertised address is invalid", ""))?;
    let status = match Box::pin(forward(admin_client(channel), request)).await {
        Ok(response) => return Ok(response),
        Err(status) => status,
    };
    Err(relay_failed(raft, &leader.address, access, status).await)
}

/// Returns the caller's self-reported name. It is not authenticated.
fn caller<T>(request: &Request<T>) -> String {
    let claimed = request.metadata().get(CALLER_METADATA).and_then(|name| name.to_str().ok());
    claimed.unwrap_or_default().chars().take(CALLER_MAX).collect()
}

/// Converts the failure of a forwarded call to a status for the client.
///
/// If no connection was established, the call had no effect. If the connection broke during a
/// write, the outcome is unknown.
async fn relay_failed(raft: &Handle, address: &str, access: Access, status: Status) -> Status {
    if detail_of(&status).is_some() || !is_transport(status.code()) {
        return status;
    }
    if access == Access::Write && !never_connected(&status) {
        return error::unknown_outcome("cluster");
    }
    let reachability = raft.reachability().await;
    error::unavailable(
        &format!("leader {address}"),
        &format!("not responding; {reachability}"),
        "wait for an election, or start the coordinators that are down: more than half must be \
         reachable",
    )
}

fn is_transport(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled)
}

fn never_connected(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

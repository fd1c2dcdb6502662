//! Forwards API calls from a follower to the leader. A call is forwarded at most once.

use tidewire_proto::convert::detail_of;
use tidewire_proto::transport::{effective_code, never_connected};
use tidewire_tls::ConnectionInfo;
use tonic::metadata::{AsciiMetadataValue, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::context::read;
use crate::auth::{Caller, RELAYED_METADATA};
use crate::error;
use crate::leader::LeaderHandle;
use crate::raft::RaftHandle;
use crate::startup::ApiContext;

/// Whether a call has effects, which decides whether it is safe to retry after a lost response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallEffect {
    Read,
    Write,
    /// A write whose request has a `request_id`, which is claimed before the handler runs.
    Keyed,
}

/// Calls `handle` if this coordinator is the leader, and otherwise `forward` with a channel to
/// the leader. The forwarded request keeps its metadata, including the caller's token.
///
/// When `handle` runs, the local state includes every write acknowledged before the call.
///
/// # Errors
/// Fails on a follower if no leader is known or the call has already been forwarded.
pub(crate) async fn at_leader<In, Out, Handled, Forwarded>(
    context: &ApiContext,
    access: CallEffect,
    request: Request<In>,
    handle: impl FnOnce(LeaderHandle, In) -> Handled,
    forward: impl FnOnce(Channel, Request<In>) -> Forwarded,
) -> Result<Response<Out>, Status>
where
    Handled: Future<Output = Result<Out, Status>>,
    Forwarded: Future<Output = Result<Response<Out>, Status>>,
{
    let (metadata, extensions, message) = request.into_parts();
    let head = Request::from_parts(metadata, extensions, ());
    match route(context, head).await? {
        Route::Local(leader) => Box::pin(handle(leader, message)).await.map(Response::new),
        Route::Forward { raft, address, channel, head } => {
            let status = match Box::pin(forward(channel, head.map(|()| message))).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            Err(relay_failed(&raft, &address, access, status).await)
        }
    }
}

/// Where a call is handled.
enum Route {
    /// By this coordinator, on behalf of the caller.
    Local(LeaderHandle),
    /// By the leader at `address`.
    Forward { raft: RaftHandle, address: String, channel: Channel, head: Box<Request<()>> },
}

/// Decides where a call is handled. `head` is the request without its message, so that this
/// function is not compiled again for each method.
async fn route(context: &ApiContext, mut head: Request<()>) -> Result<Route, Status> {
    let local = context.leader()?;
    let raft = local.handle();
    if local.is_leader() {
        let caller = Caller::of(&head);
        // Check the token again, because the authorization layer verified it against the local
        // state, which may have been out of date.
        let state = read(&local).await?;
        if let Caller::Bearer(bearer) = &caller {
            bearer.check(&state)?;
        }
        let name = caller.audit_name(&head, raft.dialer().mode());
        return Ok(Route::Local(local.on_behalf_of(&name)));
    }

    // The key marks the call as forwarded, so it needs a value even without a client address.
    let client = client_address(&head).unwrap_or_else(|| MetadataValue::from_static("1"));
    let was_forwarded = head.metadata_mut().insert(RELAYED_METADATA, client).is_some();
    let leader = match raft.leader() {
        Some(leader) if leader.name != raft.identity().name && !was_forwarded => leader,
        _ => return Err(error::no_leader(raft).await),
    };

    let channel = raft
        .dialer()
        .channel(&leader.address)
        .map_err(|_| error::unavailable("leader", "its advertised address is invalid", ""))?;
    Ok(Route::Forward {
        raft: raft.clone(),
        address: leader.address,
        channel,
        head: Box::new(head),
    })
}

/// Returns the client's address as a metadata value, or `None` for a call that this coordinator
/// makes itself.
fn client_address(request: &Request<()>) -> Option<AsciiMetadataValue> {
    let connection = request.extensions().get::<ConnectionInfo>()?;
    connection.remote.ip().to_canonical().to_string().parse().ok()
}

/// Converts the failure of a forwarded call to a status for the client.
///
/// If no connection was established, the call had no effect. If the connection broke during a
/// write, the outcome is unknown.
async fn relay_failed(
    raft: &RaftHandle,
    address: &str,
    access: CallEffect,
    status: Status,
) -> Status {
    if is_answer(&status, access) {
        return status;
    }
    if access != CallEffect::Read && !never_connected(&status) {
        return error::unknown_outcome("cluster");
    }
    error::leader_unresponsive(raft, address).await
}

/// Whether `status` is the leader's answer, and not a failure of the connection.
fn is_answer(status: &Status, access: CallEffect) -> bool {
    match effective_code(status) {
        _ if detail_of(status).is_some() => true,
        Code::Unavailable | Code::Unknown | Code::Cancelled => false,
        // tonic also gives a truncated response this code, and the write may then have succeeded.
        Code::Internal => access == CallEffect::Read,
        _ => true,
    }
}

/// Implements a gRPC service for a type such as `AdminApi(ApiContext)`, by passing every method to
/// [`at_leader`].
///
/// Each entry gives a method's [`CallEffect`], signature and handler. A handler takes the leader,
/// the request and the argument that follows it in the entry, if there is one.
macro_rules! leader_service {
    ($service:ident for $api:ident via $client:ident; $(unary {$(
        $access:ident $method:ident($request:ty) -> $response:ty = $handler:path $(, $arg:expr)?;
    )+})? $(streaming {$(
        $open:ident($query:ty) -> $stream:ident<$item:ty> = $producer:path;
    )+})?) => {const _: () = {
        use tidewire_proto::transport::MESSAGE_BYTES_MAX;
        use tonic::transport::Channel;
        use tonic::{Request, Response};
        use $crate::api::relay::{CallEffect, at_leader};

        type Reply<'a, T> = futures::future::BoxFuture<'a, tonic::Result<Response<T>>>;

        fn leader_client(channel: Channel) -> $client<Channel> {
            $client::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
        }

        impl $service for $api {
            $($(leader_service!(@method $api $access $method($request) -> $response,
                leader_service!(@handler $access $method($request) $handler $(, $arg)?),
                |channel, request| async move { leader_client(channel).$method(request).await }
            );)+)?

            $($(type $stream = futures::stream::BoxStream<'static, tonic::Result<$item>>;

            leader_service!(@method $api Read $open($query) -> <$api as $service>::$stream,
                $producer,
                |channel, request| async move {
                    let response = leader_client(channel).$open(request).await?;
                    Ok(response.map(futures::StreamExt::boxed))
                }
            );)+)?
        }
    };};

    (@handler Keyed $method:ident($request:ty) $handler:path $(, $arg:expr)?) => {
        |leader: $crate::leader::LeaderHandle, request: $request| async move {
            $crate::api::idempotency::claim_request_id(&leader, stringify!($method), &request)
                .await?;
            $handler(leader, request $(, $arg)?).await
        }
    };
    (@handler $access:ident $method:ident($request:ty) $handler:path $(, $arg:expr)?) => {
        |leader, request| $handler(leader, request $(, $arg)?)
    };

    // This is the signature that `async_trait` generates. Under these lifetime bounds, the compiler
    // cannot cache its proofs of `Send`, so the future is boxed in `serve`, which has no such
    // bounds.
    (@method $api:ident $access:ident $method:ident($request:ty) -> $response:ty,
        $handle:expr, $forward:expr) => {
        fn $method<'service: 'future, 'future>(
            &'service self,
            request: Request<$request>,
        ) -> Reply<'future, $response> {
            fn serve(service: &$api, request: Request<$request>) -> Reply<'_, $response> {
                Box::pin(at_leader(&service.0, CallEffect::$access, request, $handle, $forward))
            }
            serve(self, request)
        }
    };
}

pub(crate) use leader_service;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_response_to_a_write_is_no_answer() {
        assert!(!is_answer(&Status::internal("Missing response message."), CallEffect::Write));
        assert!(is_answer(&error::unavailable("node n1", "is gone", ""), CallEffect::Write));
    }
}

//! Refuses requests on a connection that lacks required TLS or exceeds a connection limit.
//!
//! The refusal is a gRPC status instead of a closed socket, so that any client can show the cause.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::Either;
use http::request::Parts;
use http::{Request, Response};
use tidewire_access::TokenlessVerdict;
use tidewire_proto::admin::v1::ErrorDetail;
use tidewire_proto::convert::status;
use tidewire_proto::node::v1::node_service_server::SERVICE_NAME as NODE_SERVICE;
use tidewire_proto::raft::v1::member_service_server::SERVICE_NAME as MEMBER_SERVICE;
use tidewire_proto::raft::v1::raft_service_server::SERVICE_NAME as RAFT_SERVICE;
use tidewire_tls::{CertificateRole, ClusterTlsMode, ConnectionInfo};
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::listener::{LogThrottle, RequestConnection};
use super::slots::ConnectionClass;
use crate::auth::{Caller, RELAYED_METADATA};

/// A tower layer that checks either TLS, before authorization, or the connection limits, after
/// authorization.
#[derive(Clone, Debug)]
pub(super) struct AdmissionLayer {
    check: fn(&Self, &mut Parts, &RequestConnection) -> Result<(), Status>,
    mode: Option<ClusterTlsMode>,
    warnings: Arc<LogThrottle>,
}

impl AdmissionLayer {
    /// The outermost layer. Checks for TLS, and adds the [`ConnectionInfo`] and the
    /// [`TokenlessVerdict`] to requests.
    pub(super) fn transport(mode: Option<ClusterTlsMode>) -> Self {
        Self { check: Self::check_transport, mode, warnings: Arc::default() }
    }

    /// Counts a connection against its limit. This layer follows authorization, so a connection
    /// whose calls are all refused stays pending and times out.
    pub(super) fn limits(mode: Option<ClusterTlsMode>) -> Self {
        Self { check: Self::check_limit, mode, warnings: Arc::default() }
    }

    fn admit(&self, call: &mut Parts) -> Result<(), Status> {
        let origin = call.extensions.get::<RequestConnection>().cloned();
        let origin = origin.ok_or_else(|| Status::internal("the request has no connection"))?;
        (self.check)(self, call, &origin).inspect_err(|status| {
            if self.warnings.allows() {
                let remote = origin.info.remote;
                tracing::warn!(%remote, reason = status.message(), "refused a connection");
            }
        })
    }

    fn check_transport(
        &self,
        call: &mut Parts,
        RequestConnection { info, tokenless, .. }: &RequestConnection,
    ) -> Result<(), Status> {
        if self.mode == Some(ClusterTlsMode::Require) && !info.tls {
            return Err(refusal(
                Code::Unauthenticated,
                "unauthenticated",
                "requires TLS, but the connection is in plaintext",
                "connect with https:// and --ca. Start a node or coordinator either with \
                 --join-token-file, or with --ca, --cert, --key and tls.mode prefer or \
                 require",
            ));
        }
        if self.mode == Some(ClusterTlsMode::Prefer) && !info.tls && self.warnings.allows() {
            let remote = info.remote;
            tracing::warn!(%remote, "served a plaintext request, which tls.mode require will refuse");
        }
        call.extensions.insert(info.clone());
        call.extensions.insert(tokenless.clone());
        Ok(())
    }

    fn check_limit(
        &self,
        call: &mut Parts,
        RequestConnection { info, slot, .. }: &RequestConnection,
    ) -> Result<(), Status> {
        call.extensions.remove::<RequestConnection>();
        match slot.admit(Self::pool(call, info)) {
            Ok(()) => Ok(()),
            // Serve a plaintext `MemberService` call even at the limit, because it may be a
            // member's probe, which looks like a client's call. The connection stays pending.
            Err(_) if service(call) == MEMBER_SERVICE && !info.tls => Ok(()),
            Err(limit) => Err(refusal(
                Code::ResourceExhausted,
                "too_many_connections",
                &format!("too many connections: the limit is {limit}"),
                "close unused connections, use another coordinator, or raise the limit for \
                 clients with --max-connections",
            )),
        }
    }

    /// Returns the class whose limit a connection counts against, judging by its certificate and
    /// this call.
    fn pool(call: &Parts, info: &ConnectionInfo) -> ConnectionClass {
        let tokenless = call.extensions.get::<TokenlessVerdict>();
        let needs_token = tokenless.is_none_or(|verdict| verdict.refusal().is_some());
        match (&info.peer, call.extensions.get::<Caller>()) {
            (Some(peer), Some(Caller::Anonymous | Caller::Bearer(_)))
                if peer.role == CertificateRole::Coordinator
                    && call.headers.contains_key(RELAYED_METADATA) =>
            {
                ConnectionClass::Relayed
            }
            (Some(peer), _) => ConnectionClass::Members(peer.role),
            (None, _) if !info.tls && matches!(service(call), RAFT_SERVICE | NODE_SERVICE) => {
                ConnectionClass::PlaintextMembers
            }
            (None, Some(Caller::Anonymous)) if needs_token => ConnectionClass::HealthChecks,
            (None, _) => ConnectionClass::Clients,
        }
    }
}

fn service(call: &Parts) -> &str {
    call.uri.path().split('/').nth(1).unwrap_or_default()
}

fn refusal(code: Code, label: &str, message: &str, remedy: &str) -> Status {
    let detail = ErrorDetail {
        code: label.to_owned(),
        object: "coordinator".to_owned(),
        message: message.to_owned(),
        remedy: remedy.to_owned(),
        ..ErrorDetail::default()
    };
    status(code, &detail)
}

impl<S> Layer<S> for AdmissionLayer {
    type Service = ConnectionAdmission<S>;

    fn layer(&self, inner: S) -> ConnectionAdmission<S> {
        ConnectionAdmission { layer: self.clone(), inner }
    }
}

/// The service that [`AdmissionLayer`] creates.
#[derive(Clone, Debug)]
pub(super) struct ConnectionAdmission<S> {
    layer: AdmissionLayer,
    inner: S,
}

impl<S, In, Out> Service<Request<In>> for ConnectionAdmission<S>
where
    S: Service<Request<In>, Response = Response<Out>>,
    Out: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        let (mut call, body) = request.into_parts();
        match self.layer.admit(&mut call) {
            Ok(()) => Either::Left(self.inner.call(Request::from_parts(call, body))),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use tidewire_tls::PeerIdentity;

    use super::*;

    #[test]
    fn relayed_client_calls_do_not_count_as_coordinators() {
        let follower = PeerIdentity::new(CertificateRole::Coordinator, "c2");
        let (remote, peer) = (([127, 0, 0, 1], 1).into(), Some(follower.clone()));
        let info = ConnectionInfo { remote, tls: true, peer, certificate: None };
        let pool = |caller: Caller, header: &str| {
            let request = Request::builder().header(header, "1").extension(caller).body(());
            AdmissionLayer::pool(&request.unwrap().into_parts().0, &info)
        };
        assert_eq!(pool(Caller::Anonymous, RELAYED_METADATA), ConnectionClass::Relayed);
        let coordinators = ConnectionClass::Members(CertificateRole::Coordinator);
        assert_eq!(pool(Caller::Anonymous, "other"), coordinators, "a health probe");
        assert_eq!(
            pool(Caller::Member(follower), RELAYED_METADATA),
            coordinators,
            "a token lookup"
        );
    }
}

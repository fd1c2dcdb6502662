//! Refuses requests on a connection that lacks required TLS or exceeds a connection limit.
//!
//! The refusal is a gRPC status instead of a closed socket, so that any client can show the cause.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::Either;
use http::{Request, Response};
use tidewire_proto::admin::v1::ErrorDetail;
use tidewire_proto::convert::status;
use tidewire_proto::node::v1::node_service_server::SERVICE_NAME as NODE_SERVICE;
use tidewire_proto::raft::v1::member_service_server::SERVICE_NAME as MEMBER_SERVICE;
use tidewire_proto::raft::v1::raft_service_server::SERVICE_NAME as RAFT_SERVICE;
use tidewire_tls::TlsMode;
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::listener::{LogThrottle, Origin};
use super::slots::Pool;

/// The outermost layer. Adds [`tidewire_tls::ConnectionInfo`] to the requests that it admits.
#[derive(Clone, Debug)]
pub(super) struct AdmissionLayer {
    mode: Option<TlsMode>,
    warnings: Arc<LogThrottle>,
}

impl AdmissionLayer {
    pub(super) fn new(mode: Option<TlsMode>) -> Self {
        Self { mode, warnings: Arc::default() }
    }

    fn admit<B>(&self, request: &mut Request<B>) -> Result<(), Status> {
        let origin = request.extensions_mut().remove::<Origin>();
        let origin = origin.ok_or_else(|| Status::internal("the request has no connection"))?;
        let service = request.uri().path().split('/').nth(1).unwrap_or_default();
        let remote = origin.info.remote;
        self.check(&origin, service).inspect_err(|status| {
            if self.warnings.allows() {
                tracing::warn!(%remote, reason = status.message(), "refused a connection");
            }
        })?;
        if self.mode == Some(TlsMode::Prefer) && !origin.info.tls && self.warnings.allows() {
            tracing::warn!(%remote, "served a plaintext request, which tls.mode require will refuse");
        }
        request.extensions_mut().insert(origin.info);
        Ok(())
    }

    fn check(&self, Origin { info, slot }: &Origin, service: &str) -> Result<(), Status> {
        if self.mode == Some(TlsMode::Require) && !info.tls {
            return Err(refusal(
                Code::Unauthenticated,
                "unauthenticated",
                "requires TLS, but the connection is in plaintext",
                "connect with https:// and --ca; a node or coordinator needs --ca, --cert and \
                 --key, and tls.mode prefer or require",
            ));
        }
        let pool = match (&info.peer, service) {
            (Some(peer), _) => Pool::Members(peer.role),
            (None, RAFT_SERVICE | NODE_SERVICE) if !info.tls => Pool::PlaintextMembers,
            (None, _) => Pool::Clients,
        };
        match slot.admit(pool) {
            Ok(()) => Ok(()),
            // In plaintext, a member's probe looks like a client's. The connection stays pending.
            Err(_) if service == MEMBER_SERVICE && !info.tls => Ok(()),
            Err(limit) => Err(refusal(
                Code::ResourceExhausted,
                "too_many_connections",
                &format!("too many connections: the limit is {limit}"),
                "close unused connections, use another coordinator, or raise the limit for \
                 clients with --max-connections",
            )),
        }
    }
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
    type Service = Admission<S>;

    fn layer(&self, inner: S) -> Admission<S> {
        Admission { layer: self.clone(), inner }
    }
}

/// The service that [`AdmissionLayer`] creates.
#[derive(Clone, Debug)]
pub(super) struct Admission<S> {
    layer: AdmissionLayer,
    inner: S,
}

impl<S, In, Out> Service<Request<In>> for Admission<S>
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

    fn call(&mut self, mut request: Request<In>) -> Self::Future {
        match self.layer.admit(&mut request) {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}

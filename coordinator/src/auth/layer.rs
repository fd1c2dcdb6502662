//! The tower layer that admits or refuses each gRPC call.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Request, Response};
use tidewire_access::TokenlessVerdict;
use tidewire_proto::token::v1::token_lookup_service_server::TokenLookupService;
use tidewire_tls::{ClusterTlsMode, ConnectionInfo};
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service, ServiceExt};

use super::policy::Requirement;
use super::revocation::while_valid;
use super::verify::TokenVerifier;
use super::{Caller, RELAYED_METADATA, revoked_members};
use crate::config::CoordinatorConfig;
use crate::error;
use crate::raft::RaftHandle;
use crate::startup::ApiContext;

/// Returns whether this coordinator refuses callers without credentials.
pub(crate) fn is_enforced(raft: &RaftHandle) -> bool {
    raft.dialer().mode() == Some(ClusterTlsMode::Require)
}

/// Checks each call against the access policy, and adds its [`Caller`] to the extensions.
#[derive(Clone)]
pub(crate) struct AuthLayer {
    context: ApiContext,
    tls_mode: Option<ClusterTlsMode>,
    verifier: Arc<TokenVerifier>,
}

impl AuthLayer {
    pub(crate) fn new(
        config: &CoordinatorConfig,
        context: ApiContext,
        lookup: impl TokenLookupService,
    ) -> Self {
        let verifier =
            Arc::new(TokenVerifier::new(context.clone(), lookup, config.admin_token_hash.clone()));
        Self { context, tls_mode: config.tls.as_ref().map(|tls| tls.mode), verifier }
    }

    /// Returns the caller if its certificate or, failing that, its token meets the method's
    /// requirement.
    ///
    /// Unless the requirement holds in every mode, a connection that is admitted without a token
    /// needs neither. A coordinator without TLS then also ignores a token that is sent.
    async fn authorize(&self, call: &Parts) -> Result<Caller, Status> {
        let connection = call.extensions.get::<ConnectionInfo>();
        let (connection, tokenless) = connection
            .zip(call.extensions.get::<TokenlessVerdict>())
            .ok_or_else(|| Status::internal("unknown connection"))?;
        if let Some(certificate) = &connection.certificate
            && let Ok(local) = self.context.leader()
        {
            let is_relayed = call.headers.contains_key(RELAYED_METADATA);
            revoked_members::check(local.handle(), certificate, is_relayed)?;
        }

        let (service, method) = call.uri.path().rsplit_once('/').unwrap_or_default();
        let required = Requirement::of(service.strip_prefix('/').unwrap_or_default(), method);
        let required = match (required, self.tls_mode) {
            (Some(required), _) if required.holds_in_every_mode() => required,
            (Some(Requirement::Nothing), _) => return Ok(Caller::Anonymous),
            (_, None) => {
                let Some(refusal) = tokenless.refusal() else { return Ok(Caller::Anonymous) };
                return Err(error::not_allowed(&refusal.object, &refusal.message, &refusal.remedy));
            }
            (Some(required), _) => required,
            (None, _) => return Err(Status::unimplemented("unknown method")),
        };

        if let Some(peer) = &connection.peer
            && required.accepts_certificate(peer.role)
        {
            return Ok(Caller::Member(peer.clone()));
        }

        if let Some(header) = call.headers.get(AUTHORIZATION) {
            let header = header.to_str().unwrap_or_default();
            let bearer = self.verifier.verify(header, connection.remote.ip()).await?;
            let token = &bearer.token;
            if required.accepts_token(token.role) {
                return Ok(Caller::Bearer(bearer));
            }
            let message = format!("has the role {}, but {method} needs {required}", token.role);
            let object = format!("token {}", token.name);
            return Err(error::not_allowed(&object, &message, required.remedy()));
        }

        // While plaintext is accepted, members and clients may not have credentials yet.
        if tokenless.refusal().is_none() && !required.holds_in_every_mode() {
            return Ok(Caller::Anonymous);
        }
        Err(match (&connection.peer, required) {
            (Some(peer), Requirement::Certificate(_)) => {
                let message = format!("belongs to {peer}, but {method} needs {required}");
                error::not_allowed("client certificate", &message, required.remedy())
            }
            _ => {
                let message = format!("{method} needs {required}, and none was sent");
                error::unauthenticated("cluster", &message, required.remedy())
            }
        })
    }
}

impl<S> Layer<S> for AuthLayer {
    type Service = Authorized<S>;

    fn layer(&self, inner: S) -> Authorized<S> {
        Authorized { layer: self.clone(), inner }
    }
}

/// A service behind an [`AuthLayer`].
#[derive(Clone)]
pub(crate) struct Authorized<S> {
    layer: AuthLayer,
    inner: S,
}

impl<S> Service<Request<Body>> for Authorized<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Future: Send> + Clone + Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { layer, inner } = self.clone();
        Box::pin(async move {
            let (mut call, body) = request.into_parts();
            if let Some(header) = call.headers.get_mut(AUTHORIZATION) {
                header.set_sensitive(true);
            }
            let caller = match layer.authorize(&call).await {
                Ok(caller) => caller,
                Err(refusal) => return Ok(refusal.into_http()),
            };
            call.extensions.insert(caller.clone());
            let response = inner.oneshot(Request::from_parts(call, body)).await?;
            let Caller::Bearer(bearer) = caller else { return Ok(response) };
            Ok(match layer.context.leader() {
                Ok(it) => response.map(|body| while_valid(body, bearer, it.handle().watch_state())),
                Err(unavailable) => unavailable.into_http(),
            })
        })
    }
}

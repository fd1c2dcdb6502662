//! Admin API client that fails over between coordinators.
//!
//! Retries reuse the request ID. The cluster applies each ID once, so a retry never repeats a
//! change.

mod attempts;
mod follow;
mod probe;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_proto::convert::CALLER_METADATA;
use tokio::sync::Mutex;
use tokio::time;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use self::attempts::CallAttempts;
use crate::{CommandError, GrpcClient};

/// Delay before retrying after all coordinators have failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Default of `--timeout` for most commands.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Repeatable,
    Once,
    Stream,
}

/// A client for the configured coordinator endpoints.
#[derive(Clone, Debug)]
pub struct AdminClient {
    /// Each endpoint with its channel.
    coordinators: Vec<(String, Channel)>,
    /// The cluster ID and the order in which endpoints are tried. The first call determines both.
    /// The order is determined again after a call that no coordinator answered.
    routing: Arc<Mutex<Option<probe::Routing>>>,
    /// Whether to query the endpoints' cluster IDs, which a join token may not do.
    checks_endpoints: bool,
    names: String,
    timeout: Duration,
    /// Whether the user chose `timeout`.
    pub timeout_is_explicit: bool,
    /// The token and the caller's name, sent with every call.
    metadata: MetadataMap,
}

impl AdminClient {
    /// Creates a client whose calls time out after `timeout`, including retries. `channels` pairs
    /// each endpoint with its channel. A cluster without tokens records `caller` in its audit log.
    #[must_use]
    pub fn new(channels: Vec<(String, Channel)>, caller: &str, timeout: Option<Duration>) -> Self {
        let mut metadata = MetadataMap::new();
        if let Ok(caller) = caller.parse() {
            metadata.insert(CALLER_METADATA, caller);
        }
        let names: Vec<_> = channels.iter().map(|(url, _)| url.as_str()).collect();
        Self {
            names: names.join(", "),
            coordinators: channels,
            routing: Arc::default(),
            checks_endpoints: true,
            timeout: timeout.unwrap_or(CALL_TIMEOUT),
            timeout_is_explicit: timeout.is_some(),
            metadata,
        }
    }

    /// Returns a client that sends `token` with every call.
    ///
    /// # Errors
    /// If the token cannot be sent in a header.
    pub fn with_token(&self, token: &str) -> Result<Self, CommandError> {
        let mut value = AsciiMetadataValue::try_from(format!("Bearer {token}")).map_err(|_| {
            CommandError::invalid("token", "contains control characters")
                .remedy("copy the token as one line")
        })?;
        value.set_sensitive(true);
        let mut client = Self { routing: Arc::default(), ..self.clone() };
        client.metadata.insert("authorization", value);
        Ok(client)
    }

    /// Whether every endpoint uses TLS.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.coordinators.iter().all(|(url, _)| url.starts_with("https://"))
    }

    /// Returns the endpoints as `HOST:PORT`.
    pub fn addresses(&self) -> Vec<&str> {
        self.coordinators.iter().filter_map(|(url, _)| url.rsplit("://").next()).collect()
    }

    /// Returns a client that times out after `default`, unless the user chose a timeout.
    pub fn with_default_timeout(&self, default: Duration) -> Self {
        self.with_timeout(if self.timeout_is_explicit { self.timeout } else { default })
    }

    /// Returns a client that times out after `timeout`.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns the deadline for a call that starts now.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Sends a request to the first coordinator that can serve it. `object` names the subject in
    /// errors.
    pub async fn call<S: GrpcClient, M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, CommandError> {
        Box::pin(self.route(CallKind::Repeatable, object, message, send)).await
    }

    /// Like [`AdminClient::call`], for requests whose response differs when repeated. Retries only
    /// if the request certainly had no effect.
    pub async fn call_once<S: GrpcClient, M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, CommandError> {
        Box::pin(self.route(CallKind::Once, object, message, send)).await
    }

    /// Like [`AdminClient::call`], for a stream. The timeout applies only to opening it.
    pub async fn stream<S: GrpcClient, M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, CommandError> {
        Box::pin(self.route(CallKind::Stream, object, message, send)).await
    }

    /// Makes attempts until one succeeds. Callers box the future, which holds several copies of the
    /// message.
    async fn route<S: GrpcClient, M: Clone, R>(
        &self,
        kind: CallKind,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, CommandError> {
        let mut attempts = CallAttempts::begin(self, kind, object).await?;
        loop {
            let (channel, head) = attempts.next().await?;
            let mut service = S::on(channel);
            let called = Box::pin(send(&mut service, head.map(|()| message.clone())));
            let status = match time::timeout_at(attempts.deadline, called).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("the request timed out"),
            };
            attempts.record_error(status).await?;
        }
    }
}

/// Generates a unique request ID.
pub fn request_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

//! Admin API client that fails over between coordinators.
//!
//! Retries reuse the request ID. The cluster applies each ID once, so a retry never repeats a
//! change.

mod follow;
mod probe;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_proto::cluster_id::{request_with, set_cluster};
use tidewire_proto::convert::{CALLER_METADATA, detail_of};
use tidewire_proto::transport::{effective_code, never_connected, refused_connection};
use tidewire_tls::handshake_fault;
use tokio::sync::Mutex;
use tokio::time;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::{Exit, Failure, Service};

/// Delay before retrying after all coordinators have failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The error code of a coordinator that has reached its connection limit.
const AT_CAPACITY: &str = "too_many_connections";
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
pub struct Client {
    /// Each endpoint with its channel.
    coordinators: Vec<(String, Channel)>,
    /// Determined by the first call, and again after a call that no coordinator answered.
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

impl Client {
    /// Creates a client whose calls time out after `timeout`, including retries. `channels` pairs each
    /// endpoint with its channel. A cluster without tokens records `caller` in its audit log.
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
    pub fn with_token(&self, token: &str) -> Result<Self, Failure> {
        let mut value = AsciiMetadataValue::try_from(format!("Bearer {token}")).map_err(|_| {
            Failure::invalid("token", "contains control characters")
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
    pub async fn call<S: Service, M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        self.route(CallKind::Repeatable, object, message, send).await
    }

    /// Like [`Client::call`], for requests whose response differs when repeated. Retries only if
    /// the request certainly had no effect.
    pub async fn call_once<S: Service, M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        self.route(CallKind::Once, object, message, send).await
    }

    /// Like [`Client::call`], for a stream. The timeout applies only to opening it.
    pub async fn stream<S: Service, M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        self.route(CallKind::Stream, object, message, send).await
    }

    async fn route<S: Service, M: Clone, R>(
        &self,
        kind: CallKind,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        let deadline = time::Instant::now() + self.timeout;
        let routing = self.routing().await?;
        // The future holds several copies of the message, so it is kept out of every caller's.
        let attempts =
            Box::pin(self.try_endpoints(&routing, deadline, kind, object, message, send));
        let result = attempts.await;
        if result.as_ref().is_err_and(|failure| failure.exit == Exit::Unreachable) {
            // The first endpoint may have frozen, and would time out every later call too.
            self.routing.lock().await.iter_mut().for_each(|routing| routing.is_outdated = true);
        }
        result
    }

    async fn try_endpoints<S: Service, M: Clone, R>(
        &self,
        routing: &probe::Routing,
        deadline: time::Instant,
        kind: CallKind,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        let should_retry = if kind == CallKind::Once { had_no_effect } else { is_retryable };
        let is_last_round = || time::Instant::now() + RETRY_INTERVAL >= deadline;
        // The latest error that a coordinator explained.
        let mut explained = None;
        loop {
            let mut last = None;
            let mut reached = false;
            for coordinator in &routing.channels {
                let mut request = request_with(&self.metadata, message.clone());
                set_cluster(&mut request, routing.cluster.as_ref());
                if kind != CallKind::Stream {
                    request.set_timeout(deadline - time::Instant::now());
                }
                let mut service = S::on(coordinator.clone());
                let called = Box::pin(send(&mut service, request));
                let status = match time::timeout_at(deadline, called).await {
                    Ok(Ok(response)) => return Ok(response.into_inner()),
                    Ok(Err(status)) => status,
                    Err(_) => Status::deadline_exceeded("the request timed out"),
                };
                if detail_of(&status).is_some() {
                    explained = Some(status.clone());
                } else if is_timeout(&status) && is_last_round() {
                    // The earlier error says why, but this attempt may still take effect.
                    let failure = Failure::from_status(&explained.unwrap_or(status), object);
                    return Err(Failure { code: "unknown_outcome".to_owned(), ..failure });
                }
                if !should_retry(&status) {
                    return Err(Failure::from_status(&mark_unknown_outcome(status), object));
                }
                // A coordinator's error is more informative than a rejected connection, and that more
                // than a closed port.
                let rejected = rejected_connection(&status);
                let answered = !rejected && !refused_connection(&status);
                if answered || (rejected && !reached) {
                    last = Some(status);
                }
                reached |= answered;
            }
            // Without any connection, there is no election to wait for.
            if !reached || is_last_round() {
                return Err(self.final_error(object, last));
            }
            time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn final_error(&self, object: &str, last: Option<Status>) -> Failure {
        match last {
            Some(status) => Failure::from_status(&status, object),
            None => Failure::new(
                Exit::Unreachable,
                "unreachable",
                object,
                format_args!("no coordinator is listening at {}", self.names),
            )
            .remedy(
                "start `tidewire run -f FILE` or a coordinator, or point --endpoint or TIDEWIRE_ENDPOINT at a running one",
            ),
        }
    }
}

/// tonic reports the expiry of a request's timeout as `Cancelled`.
fn is_timeout(status: &Status) -> bool {
    matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
}

/// Whether a retry on this or another coordinator may succeed.
fn is_retryable(status: &Status) -> bool {
    match detail_of(status) {
        Some(detail) => {
            matches!(detail.code.as_str(), "unavailable" | "unknown_outcome" | AT_CAPACITY)
        }
        None => matches!(
            effective_code(status),
            Code::Unavailable | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled
        ),
    }
}

/// Whether a failed call certainly changed nothing.
fn had_no_effect(status: &Status) -> bool {
    match detail_of(status) {
        Some(detail) => matches!(detail.code.as_str(), "unavailable" | AT_CAPACITY),
        None => never_connected(status),
    }
}

/// Maps a connection lost during a call to `Unknown`, because the call may have taken effect.
fn mark_unknown_outcome(status: Status) -> Status {
    match (detail_of(&status), status.code()) {
        (None, Code::Unavailable | Code::Cancelled) => Status::unknown(status.message()),
        _ => status,
    }
}

/// Whether the TLS handshake failed, or the coordinator has no capacity for the connection.
fn rejected_connection(status: &Status) -> bool {
    handshake_fault(status).is_some() || detail_of(status).is_some_and(|it| it.code == AT_CAPACITY)
}

/// Generates a unique request ID.
pub fn request_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

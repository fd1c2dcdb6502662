//! Admin API client that fails over between coordinators.
//!
//! Retries reuse the request ID. The cluster applies each ID once, so a retry never repeats a
//! change.

mod connect;
mod probe;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tidewire_proto::admin::v1::admin_service_client::AdminServiceClient;
use tidewire_proto::cluster_id::{request_with, set_cluster};
use tidewire_proto::convert::detail_of;
use tidewire_tls::handshake_fault;
use tokio::sync::OnceCell;
use tokio::time;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Request, Response, Status};

use crate::failure::{Exit, Failure};

/// Delay before retrying after all coordinators have failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The error code of a coordinator that has reached its connection limit.
const AT_CAPACITY: &str = "too_many_connections";
/// Default of `--timeout` for most commands.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A generated gRPC client. Its methods select the RPC in [`Client::call`].
pub(crate) trait Service {
    fn on(channel: Channel) -> Self;
}

/// Implements [`Service`] for a generated client.
macro_rules! service {
    ($client:ty) => {
        impl $crate::client::Service for $client {
            fn on(channel: tonic::transport::Channel) -> Self {
                Self::new(channel)
                    .max_decoding_message_size(tidewire_proto::transport::MESSAGE_BYTES_MAX)
            }
        }
    };
}
pub(crate) use service;

pub(crate) type Admin = AdminServiceClient<Channel>;
service!(Admin);

/// A client for the configured coordinator endpoints.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// Each endpoint with its channel.
    coordinators: Vec<(String, Channel)>,
    /// Determined by the first call.
    routing: Rc<OnceCell<probe::Routing>>,
    names: String,
    timeout: Duration,
    /// Whether the user chose `timeout`.
    pub(crate) timeout_is_explicit: bool,
    /// The token and the caller's name, sent with every call.
    metadata: MetadataMap,
}

impl Client {
    /// Returns the endpoints as `HOST:PORT`.
    pub(crate) fn addresses(&self) -> Vec<&str> {
        self.coordinators.iter().filter_map(|(url, _)| url.rsplit("://").next()).collect()
    }

    /// Returns a client that times out after `default`, unless the user chose a timeout.
    pub(crate) fn with_default_timeout(&self, default: Duration) -> Self {
        let timeout = if self.timeout_is_explicit { self.timeout } else { default };
        Self { timeout, ..self.clone() }
    }

    /// Returns the deadline for a call that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Sends a request to the first coordinator that can serve it. `object` names the subject in
    /// errors.
    pub(crate) async fn call<S: Service, M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        self.call_while(is_retryable, object, message, send).await
    }

    /// Like [`Client::call`], for requests whose response differs when repeated. Retries only if
    /// the request certainly had no effect.
    pub(crate) async fn call_once<S: Service, M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        self.call_while(had_no_effect, object, message, send).await
    }

    /// Like [`Client::call`], for a stream. The timeout applies only to opening it.
    pub(crate) async fn stream<S: Service, M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        let open = async |service: &mut S, mut request: Request<M>| {
            request.metadata_mut().remove("grpc-timeout");
            send(service, request).await
        };
        self.call(object, message, open).await
    }

    async fn call_while<S: Service, M: Clone, R>(
        &self,
        should_retry: fn(&Status) -> bool,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut S, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        let deadline = time::Instant::now() + self.timeout;
        let is_last_round = || time::Instant::now() + RETRY_INTERVAL >= deadline;
        let routing = self.routing.get_or_try_init(|| self.check_endpoints()).await?;
        // The latest error that a coordinator explained.
        let mut explained = None;
        loop {
            let mut last = None;
            let mut reached = false;
            for coordinator in &routing.channels {
                let mut request = request_with(&self.metadata, message.clone());
                set_cluster(&mut request, routing.cluster.as_ref());
                request.set_timeout(deadline - time::Instant::now());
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
                "start a coordinator, or point --endpoint or TIDEWIRE_ENDPOINT at a running one",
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
            status.code(),
            Code::Unavailable | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled
        ),
    }
}

/// Whether a failed call certainly changed nothing.
fn had_no_effect(status: &Status) -> bool {
    match detail_of(status) {
        Some(detail) => matches!(detail.code.as_str(), "unavailable" | AT_CAPACITY),
        None => has_cause(status, |cause| cause.is::<ConnectError>()),
    }
}

/// Maps a connection lost during a call to `Unknown`, because the call may have taken effect.
fn mark_unknown_outcome(status: Status) -> Status {
    match (detail_of(&status), status.code()) {
        (None, Code::Unavailable | Code::Cancelled) => Status::unknown(status.message()),
        _ => status,
    }
}

/// Whether the connection was refused, so the request was never sent.
fn refused_connection(status: &Status) -> bool {
    has_cause(status, |cause| {
        let io = cause.downcast_ref::<std::io::Error>();
        io.is_some_and(|io| io.kind() == std::io::ErrorKind::ConnectionRefused)
    })
}

/// Whether the TLS handshake failed, or the coordinator has no capacity for the connection.
fn rejected_connection(status: &Status) -> bool {
    handshake_fault(status).is_some() || detail_of(status).is_some_and(|it| it.code == AT_CAPACITY)
}

fn has_cause(status: &Status, is: fn(&(dyn Error + 'static)) -> bool) -> bool {
    std::iter::successors(status.source(), |&cause| cause.source()).any(is)
}

/// Generates a unique request ID.
pub(crate) fn request_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

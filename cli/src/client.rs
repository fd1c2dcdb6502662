//! Admin API client that fails over between coordinators.
//!
//! Retries reuse the request ID. The cluster applies each ID once, so a retry never repeats a
//! change.

mod probe;

use std::error::Error;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tidewire_proto::admin::v1::admin_service_client::AdminServiceClient;
use tidewire_proto::cluster_id::request_for;
use tidewire_proto::convert::{CALLER_METADATA, detail_of};
use tidewire_proto::transport::admin_client;
use tokio::sync::OnceCell;
use tonic::metadata::AsciiMetadataValue;
use tonic::metadata::errors::InvalidMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, ConnectError, Request, Response, Status};

use crate::failure::{Exit, Failure};

/// Timeout for connecting to one coordinator.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// HTTP/2 keepalive interval, also used as the timeout for the reply.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before retrying after all coordinators have failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Default of `--timeout` for most commands.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The generated client. Its methods select the RPC in [`Client::call`].
pub(crate) type Admin = AdminServiceClient<Channel>;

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
    /// Caller identity, sent with every call and recorded in the history of changed objects.
    caller: Option<AsciiMetadataValue>,
}

impl Client {
    /// Creates a client whose calls time out after `timeout`, including retries.
    pub(crate) fn new(endpoints: &[String], timeout: Option<Duration>) -> Result<Self, Failure> {
        let coordinators = endpoints.iter().map(|text| Ok((text.clone(), channel(text)?)));
        Ok(Self {
            coordinators: coordinators.collect::<Result<_, Failure>>()?,
            routing: Rc::default(),
            names: endpoints.join(", "),
            timeout: timeout.unwrap_or(CALL_TIMEOUT),
            timeout_is_explicit: timeout.is_some(),
            caller: caller().ok(),
        })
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
    pub(crate) async fn call<M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut Admin, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        self.call_while(is_retryable, object, message, send).await
    }

    /// Like [`Client::call`], for requests whose response differs when repeated. Retries only if
    /// the request certainly had no effect.
    pub(crate) async fn call_once<M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut Admin, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        self.call_while(had_no_effect, object, message, send).await
    }

    /// Like [`Client::call`], for a stream. The timeout applies only to opening it.
    pub(crate) async fn stream<M: Clone, R>(
        &self,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut Admin, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        let open = async |admin: &mut Admin, mut request: Request<M>| {
            request.metadata_mut().remove("grpc-timeout");
            send(admin, request).await
        };
        self.call(object, message, open).await
    }

    async fn call_while<M: Clone, R>(
        &self,
        should_retry: fn(&Status) -> bool,
        object: &str,
        message: M,
        send: impl AsyncFn(&mut Admin, Request<M>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        let deadline = self.deadline();
        let routing = self.routing.get_or_try_init(|| self.check_endpoints()).await?;
        loop {
            let mut last = None;
            let mut reached = false;
            for coordinator in &routing.channels {
                let remaining = deadline.saturating_duration_since(Instant::now());
                let mut request = request_for(routing.cluster.as_ref(), message.clone());
                request.set_timeout(remaining);
                if let Some(caller) = &self.caller {
                    request.metadata_mut().insert(CALLER_METADATA, caller.clone());
                }
                let mut admin = admin_client(coordinator.clone());
                let called = Box::pin(send(&mut admin, request));
                let status = match tokio::time::timeout(remaining, called).await {
                    Ok(Ok(response)) => return Ok(response.into_inner()),
                    Ok(Err(status)) => status,
                    Err(_) => Status::deadline_exceeded("the request timed out"),
                };
                if !should_retry(&status) {
                    return Err(Failure::from_status(&mark_unknown_outcome(status), object));
                }
                // Prefer a coordinator's error to a refused connection: it is more informative.
                let answered = !refused_connection(&status);
                if answered || !reached {
                    last = Some(status);
                }
                reached |= answered;
            }
            // If every connection was refused, there is no election to wait for.
            if !reached || Instant::now() + RETRY_INTERVAL >= deadline {
                return Err(self.final_error(object, reached, last));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn final_error(&self, object: &str, reached: bool, last: Option<Status>) -> Failure {
        match last {
            Some(status) if reached => Failure::from_status(&status, object),
            _ => Failure::new(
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

/// Returns `user@host` for this process.
fn caller() -> Result<AsciiMetadataValue, InvalidMetadataValue> {
    let user = ["USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    let user = user.unwrap_or_else(|| format!("uid{}", rustix::process::geteuid().as_raw()));
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    AsciiMetadataValue::try_from(format!("{user}@{}", host.trim()))
}

/// Turns `HOST:PORT` into a URL.
pub(crate) fn with_scheme(endpoint: &str) -> String {
    if endpoint.contains("://") { endpoint.to_owned() } else { format!("http://{endpoint}") }
}

fn channel(text: &str) -> Result<Channel, Failure> {
    let url = with_scheme(text);
    if url.starts_with("https://") {
        let reason = "coordinators do not support TLS in this version";
        let failure = Failure::invalid(format!("endpoint {text}"), reason);
        return Err(failure.remedy("use http://HOST:PORT on a trusted network"));
    }
    let endpoint = Endpoint::from_shared(url).map_err(|error| {
        Failure::invalid(format!("endpoint {text}"), error).remedy("use the form http://HOST:PORT")
    })?;
    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
    // Keepalives detect a frozen coordinator, whose kernel still accepts connections.
    Ok(endpoint
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_INTERVAL)
        .connect_lazy())
}

/// Whether a retry on this or another coordinator may succeed.
fn is_retryable(status: &Status) -> bool {
    match detail_of(status) {
        Some(detail) => matches!(detail.code.as_str(), "unavailable" | "unknown_outcome"),
        None => matches!(
            status.code(),
            Code::Unavailable | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled
        ),
    }
}

/// Whether a failed call certainly changed nothing.
fn had_no_effect(status: &Status) -> bool {
    match detail_of(status) {
        Some(detail) => detail.code == "unavailable",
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

fn has_cause(status: &Status, is: fn(&(dyn Error + 'static)) -> bool) -> bool {
    std::iter::successors(status.source(), |&cause| cause.source()).any(is)
}

/// Generates a unique request ID.
pub(crate) fn request_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

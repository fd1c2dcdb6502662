//! Decides where each attempt of a call goes, and when the call fails.
//!
//! Nothing here depends on the type of the message, so it is compiled once for all methods.

use tidewire_proto::cluster_id::{request_with, set_cluster};
use tidewire_proto::convert::detail_of;
use tidewire_proto::transport::{effective_code, never_connected, refused_connection};
use tidewire_tls::handshake_fault;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::probe::Routing;
use super::{AdminClient, CallKind, RETRY_INTERVAL};
use crate::{AdminErrorCode, CommandError, ExitStatus};

/// The attempts of one call.
pub(super) struct CallAttempts<'a> {
    client: &'a AdminClient,
    kind: CallKind,
    object: &'a str,
    routing: Routing,
    pub(super) deadline: Instant,
    /// The latest error that carried a coordinator's `ErrorDetail`.
    detailed_error: Option<Status>,
    round: Round,
}

/// One attempt at each coordinator.
#[derive(Default)]
struct Round {
    attempts: usize,
    has_reached_a_coordinator: bool,
    /// The most informative error.
    error: Option<Status>,
}

impl<'a> CallAttempts<'a> {
    pub(super) async fn begin(
        client: &'a AdminClient,
        kind: CallKind,
        object: &'a str,
    ) -> Result<Self, CommandError> {
        let deadline = Instant::now() + client.timeout;
        let routing = client.routing().await?;
        Ok(Self {
            client,
            kind,
            object,
            routing,
            deadline,
            detailed_error: None,
            round: Round::default(),
        })
    }

    /// Returns the channel of the next attempt, and its request without the message.
    pub(super) async fn next(&mut self) -> Result<(Channel, Request<()>), CommandError> {
        if self.round.attempts == self.routing.channels.len() {
            let round = std::mem::take(&mut self.round);
            // Fail at once if no coordinator accepted a connection, because there is then no
            // election to wait for.
            if !round.has_reached_a_coordinator || self.is_last_round() {
                return self.fail(self.final_error(round.error)).await;
            }
            sleep(RETRY_INTERVAL).await;
        }

        let channel = self.routing.channels[self.round.attempts].clone();
        self.round.attempts += 1;

        let mut request = request_with(&self.client.metadata, ());
        set_cluster(&mut request, self.routing.cluster.as_ref());
        if self.kind != CallKind::Stream {
            request.set_timeout(self.deadline - Instant::now());
        }
        Ok((channel, request))
    }

    /// Records the error of an attempt. Fails if the call must not be repeated.
    pub(super) async fn record_error(&mut self, status: Status) -> Result<(), CommandError> {
        if detail_of(&status).is_some() {
            self.detailed_error = Some(status.clone());
        } else if is_timeout(&status) && self.is_last_round() {
            // Report a coordinator's earlier error as the cause, but with an unknown outcome,
            // because this attempt may still take effect.
            let failure = CommandError::from_status(
                self.detailed_error.as_ref().unwrap_or(&status),
                self.object,
            );
            return self.fail(CommandError { code: "unknown_outcome".to_owned(), ..failure }).await;
        }

        let should_retry = if self.kind == CallKind::Once { had_no_effect } else { is_retryable };
        if !should_retry(&status) {
            return self
                .fail(CommandError::from_status(&mark_unknown_outcome(status), self.object))
                .await;
        }

        // A coordinator's error is more informative than a rejected connection, which is more
        // informative than a closed port.
        let rejected = rejected_connection(&status);
        let answered = !rejected && !refused_connection(&status);
        if answered || (rejected && !self.round.has_reached_a_coordinator) {
            self.round.error = Some(status);
        }
        self.round.has_reached_a_coordinator |= answered;
        Ok(())
    }

    fn is_last_round(&self) -> bool {
        Instant::now() + RETRY_INTERVAL >= self.deadline
    }

    async fn fail<T>(&self, failure: CommandError) -> Result<T, CommandError> {
        // Make the next call order the endpoints again. The first endpoint may have frozen, and
        // would time out every later call too.
        if failure.exit == ExitStatus::Unreachable
            && let Some(routing) = self.client.routing.lock().await.as_mut()
        {
            routing.is_outdated = true;
        }
        Err(failure)
    }

    fn final_error(&self, last: Option<Status>) -> CommandError {
        match last {
            Some(status) => CommandError::from_status(&status, self.object),
            None => CommandError::new(
                ExitStatus::Unreachable,
                "unreachable",
                self.object,
                format_args!("no coordinator is listening at {}", self.client.names),
            )
            .remedy(
                "start `tidewire run -f FILE` or a coordinator, or point --endpoint or TIDEWIRE_ENDPOINT at a running one",
            ),
        }
    }
}

/// Whether the request has timed out. tonic reports the expiry of a request's timeout as
/// `Cancelled`.
fn is_timeout(status: &Status) -> bool {
    matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
}

/// Whether a retry on this or another coordinator may succeed.
pub(super) fn is_retryable(status: &Status) -> bool {
    match detail_of(status) {
        Some(detail) => {
            matches!(
                detail.code.parse::<AdminErrorCode>(),
                Ok(AdminErrorCode::Unavailable
                    | AdminErrorCode::UnknownOutcome
                    | AdminErrorCode::TooManyConnections)
            )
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
        Some(detail) => matches!(
            detail.code.parse::<AdminErrorCode>(),
            Ok(AdminErrorCode::Unavailable | AdminErrorCode::TooManyConnections)
        ),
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
    handshake_fault(status).is_some()
        || detail_of(status).is_some_and(|detail| {
            detail.code.parse::<AdminErrorCode>() == Ok(AdminErrorCode::TooManyConnections)
        })
}

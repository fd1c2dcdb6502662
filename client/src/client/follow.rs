//! Follows the progress of `WaitTask` and `CatchUpAndReleaseSlot` across leader changes.

use tidewire_proto::admin::v1::WaitTaskResponse;
use tidewire_proto::convert::detail_of;
use tokio::time::{self, Instant};
use tonic::{Request, Response, Status, Streaming};

use super::attempts::is_retryable;
use super::{AdminClient, RETRY_INTERVAL};
use crate::{Admin, CommandError};

impl AdminClient {
    /// Passes each update of a stream to `observe`, and repeats the call if the stream breaks.
    /// Returns the last update, which is not `done` if the client's timeout has expired.
    pub async fn follow<M: Clone>(
        &self,
        object: &str,
        message: M,
        send: impl Copy
        + AsyncFn(
            &mut Admin,
            Request<M>,
        ) -> tonic::Result<Response<Streaming<WaitTaskResponse>>>,
        mut observe: impl FnMut(&WaitTaskResponse) -> Result<(), CommandError>,
    ) -> Result<WaitTaskResponse, CommandError> {
        let deadline = Instant::now() + self.timeout;
        let has_expired = || Instant::now() + RETRY_INTERVAL >= deadline;
        let mut last = None;
        loop {
            let client = self.with_timeout(deadline - Instant::now());
            let mut updates = match client.stream(object, message.clone(), send).await {
                Ok(updates) => updates,
                Err(failure) if has_expired() => return last.ok_or(failure),
                Err(failure) => return Err(failure),
            };
            while let Ok(received) = time::timeout_at(deadline, updates.message()).await {
                let update = match received {
                    Ok(Some(update)) => update,
                    Err(status) if detail_of(&status).is_some() && !is_retryable(&status) => {
                        return Err(CommandError::from_status(&status, object));
                    }
                    Err(status) => {
                        // Store the error in the last update, so that it explains the timeout if no
                        // further update arrives.
                        if let Some(WaitTaskResponse { pending, .. }) = &mut last {
                            status.message().clone_into(pending);
                        }
                        break;
                    }
                    Ok(None) => break,
                };
                observe(&update)?;
                if update.done {
                    return Ok(update);
                }
                last = Some(update);
            }

            if has_expired() {
                let timeout = Status::deadline_exceeded("the request timed out");
                return last.ok_or_else(|| CommandError::from_status(&timeout, object));
            }
            time::sleep(RETRY_INTERVAL).await;
        }
    }
}

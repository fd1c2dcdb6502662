//! Sends the documents of `tidewire run` to the leader. The request is repeated periodically,
//! because a new leader does not know them.

use std::time::Duration;

use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus};
use tidewire_proto::admin::v1::DeclareFilesRequest;
use tidewire_shared::WallTime;
use tokio::sync::watch;
use tokio::time::timeout;

const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The time at which the files of a request were read, and the leader's answer to that request.
type Answer = Option<(WallTime, Result<(), CommandError>)>;

/// A handle to the background task that sends the `DeclareFiles` requests. With a single sender, an
/// older request never overtakes a newer one.
pub(super) struct Declaration {
    request: watch::Sender<Option<DeclareFilesRequest>>,
    answer: watch::Receiver<Answer>,
}

impl Declaration {
    pub(super) fn new(client: AdminClient) -> Self {
        let (request, requests) = watch::channel(None);
        let (answers, answer) = watch::channel(None);
        tokio::spawn(repeat(client, requests, answers));
        Self { request, answer }
    }

    pub(super) fn set(&self, request: DeclareFilesRequest) {
        self.request.send_replace(Some(request));
    }

    /// Waits until the leader has accepted or refused the files that were read at `read_at`.
    pub(super) async fn answer(&mut self, read_at: WallTime) -> Result<(), CommandError> {
        loop {
            if let Some((answered_read_at, result)) = self.answer.borrow_and_update().clone()
                && answered_read_at == read_at
            {
                return result;
            }
            let changed = self.answer.changed().await;
            changed.map_err(|error| {
                CommandError::failed("files", error).remedy("see the log, and restart")
            })?;
        }
    }
}

/// Sends the latest request whenever it changes and after each `REPEAT_INTERVAL`, until the
/// `Declaration` is dropped.
async fn repeat(
    client: AdminClient,
    mut requests: watch::Receiver<Option<DeclareFilesRequest>>,
    answers: watch::Sender<Answer>,
) {
    loop {
        match timeout(REPEAT_INTERVAL, requests.changed()).await {
            // The request has changed, or it is time to repeat it.
            Ok(Ok(())) | Err(_) => {}
            // The `Declaration` was dropped.
            Ok(Err(_)) => return,
        }
        let Some(request) = requests.borrow_and_update().clone() else { continue };
        let read_at = WallTime::from_millis(request.read_at_ms);
        let answer = match client.call("files", request, Admin::declare_files).await {
            Ok(_) => Ok(()),
            // The leader has not answered, so the next iteration asks again.
            Err(failure) if failure.exit == ExitStatus::Unreachable => continue,
            Err(failure) => Err(failure),
        };
        answers.send_replace(Some((read_at, answer)));
    }
}

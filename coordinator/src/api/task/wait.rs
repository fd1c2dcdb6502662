//! `WaitTask`, and the stream on which it reports progress.

mod catch_up;
mod condition;

use std::time::{Duration, Instant};

use futures::stream::BoxStream;
use tidewire_coordinator_core::leader::cutover_remedies::CutoverRemedies;
use tidewire_proto::admin::v1::{WaitTaskRequest, WaitTaskResponse};
use tidewire_shared::{Remedy, TaskId, WaitCondition};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use self::condition::TaskWait;
use super::inspect::read_source_end;
use crate::api::context::{read, resolve, view_task};
use crate::error;
use crate::leader::LeaderHandle;

/// The time between two readings of the task's status.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between progress updates while their `pending` text stays the same.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) type UpdateStream = BoxStream<'static, Result<WaitTaskResponse, Status>>;

pub(crate) async fn run(
    leader: LeaderHandle,
    request: WaitTaskRequest,
) -> Result<UpdateStream, Status> {
    let condition = match request.condition.as_str() {
        "" => WaitCondition::CaughtUp,
        text => text.parse().map_err(|problem: String| {
            error::invalid("condition", &problem, "use one of them, or none for caught-up")
        })?,
    };
    let (progress, updates) = ProgressStream::new(leader, &request.name)?;
    tokio::spawn(async move { progress.finish(progress.until(condition).await).await });
    Ok(updates)
}

/// Streams progress updates about one task to a client. Waiting and reporting fail once the client
/// has disconnected.
pub(super) struct ProgressStream {
    pub(super) leader: LeaderHandle,
    pub(super) task: TaskId,
    pub(super) object: String,
    sender: mpsc::Sender<Result<WaitTaskResponse, Status>>,
}

impl ProgressStream {
    pub(super) fn new(leader: LeaderHandle, name: &str) -> Result<(Self, UpdateStream), Status> {
        let (task, object) = resolve(&leader, name)?;
        // Buffer only one update, because each lists every table. A slow client delays the next
        // update.
        let (sender, receiver) = mpsc::channel(1);
        Ok((Self { leader, task, object, sender }, Box::pin(ReceiverStream::new(receiver))))
    }

    /// Sends updates until the task meets `condition`, and returns the final one without sending
    /// it.
    pub(super) async fn until(&self, condition: WaitCondition) -> Result<WaitTaskResponse, Status> {
        let mut wait = TaskWait::new(condition);
        let mut next_update = Instant::now();
        let mut pending = String::new();
        while !self.sender.is_closed() {
            let task = view_task(&self.leader, &self.task, &self.object)?;
            let update = wait.update(&task);
            if update.done {
                return Ok(update);
            }

            let needed_help = wait.needed_help(&task);
            if needed_help.is_some() || update.pending != pending || Instant::now() >= next_update {
                next_update = Instant::now() + UPDATE_INTERVAL;
                pending.clone_from(&update.pending);
                self.send(update).await?;
            }
            if let Some((reason, remedy)) = needed_help {
                let object = format!("task {}", task.name);
                return Err(error::refused(&object, &reason, self.complete_remedy(remedy)));
            }

            if wait.needs_end(&task) {
                wait.set_end(&task, read_source_end(&self.leader, &self.task, &self.object).await);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            // Fails on a former leader, whose reports no longer advance.
            read(&self.leader).await?;
        }
        Err(client_left())
    }

    /// Adds the task's name, and the commands that a cut-over topic needs, to a remedy.
    fn complete_remedy(&self, remedy: Remedy) -> Remedy {
        let state = self.leader.handle().state();
        match state.task(&self.task) {
            Some(task) => CutoverRemedies::of(&state, task).complete(&remedy.of_task(task.name())),
            None => remedy,
        }
    }

    /// Sends an update about a step other than waiting.
    pub(super) async fn report(&self, step: &str) -> Result<(), Status> {
        let task = Some(view_task(&self.leader, &self.task, &self.object)?);
        self.send(WaitTaskResponse { task, pending: step.to_owned(), ..Default::default() }).await
    }

    /// Sends the call's result, if the client is still there.
    pub(super) async fn finish(&self, result: Result<WaitTaskResponse, Status>) {
        drop(self.sender.send(result).await);
    }

    async fn send(&self, update: WaitTaskResponse) -> Result<(), Status> {
        self.sender.send(Ok(update)).await.map_err(|_| client_left())
    }
}

fn client_left() -> Status {
    Status::cancelled("the client has closed the stream")
}

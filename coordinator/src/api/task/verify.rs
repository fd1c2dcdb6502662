//! Streams the progress and results of a verification for as long as the client listens.

use std::time::Duration;

use futures::stream::BoxStream;
use tidewire_proto::verify::v1::{VerifyTaskRequest, VerifyTaskResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::table_lookup::find_published;
use crate::api::context::{find_task, work_failed};
use crate::error;
use crate::leader::{LeaderHandle, RemoteVerification};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(
    leader: LeaderHandle,
    mut request: VerifyTaskRequest,
) -> Result<BoxStream<'static, Result<VerifyTaskResponse, Status>>, Status> {
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;
    let is_copy = task.spec().as_copy().is_some();
    if is_copy && !request.tables.is_empty() {
        return Err(error::invalid(&object, "copies topics, so it has no tables", "use --topic"));
    }
    if !is_copy && !request.topics.is_empty() {
        let message = "reads tables, so it has no source topics";
        return Err(error::invalid(&object, message, "use --table"));
    }
    if is_copy && !task.has_run() {
        return Err(error::refused(&object, "has not copied anything yet", "start the task first"));
    }
    let tables = if is_copy {
        Vec::new()
    } else {
        RemoteVerification::tables(&leader, task).map_err(|error| work_failed(&object, error))?
    };

    for name in &mut request.tables {
        let table = find_published(&tables, name, task.name())?;
        name.clone_from(&table.name);
    }

    let started = RemoteVerification::start(leader, task, &tables, request).await;
    let verification = started.map_err(|error| work_failed(&object, error))?;

    // The node is polled again only after the client has taken the previous update.
    let (sender, updates) = mpsc::channel(1);
    tokio::spawn(async move {
        loop {
            let update = verification.poll().await.map_err(|error| work_failed(&object, error));
            if let Ok(update) = &update {
                verification.record(update).await;
            }
            let is_running = update.as_ref().is_ok_and(|update| !update.done);
            let has_client = sender.send(update).await.is_ok();
            if !has_client || !is_running {
                return verification.cancel().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
    Ok(Box::pin(ReceiverStream::new(updates)))
}

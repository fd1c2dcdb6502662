//! Waits for a task on coordinators before 0.5.0, which lack `WaitTask`.

use std::error::Error;
use std::time::Instant;

use tidewire_client::wait::{POLL_INTERVAL, TaskWait, WaitCondition};
use tidewire_client::{Admin, AdminClient, CommandError};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::position::v1::SourceEnd;
use tidewire_shared::TaskName;
use tokio::time::{sleep, timeout_at};
use tonic::{Response, Status};

/// Polls the task until it meets `condition` or the timeout expires. Returns the last update, as
/// [`AdminClient::follow`] does.
pub(super) async fn until(
    client: &AdminClient,
    name: &TaskName,
    condition: WaitCondition,
    mut observe: impl FnMut(&pb::WaitTaskResponse) -> Result<(), CommandError>,
) -> Result<pb::WaitTaskResponse, CommandError> {
    let deadline = client.deadline();
    let mut wait = TaskWait::new(condition);
    loop {
        let task = super::get(client, name).await?;
        let update = wait.update(&task);
        observe(&update)?;
        if update.done {
            return Ok(update);
        }
        wait.check(&task)?;

        if wait.needs_end(&task)
            && let Ok(end) = timeout_at(deadline.into(), read_end(client, name)).await
        {
            wait.set_end(&task, end);
        }
        if Instant::now() + POLL_INTERVAL >= deadline {
            return Ok(update);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn read_end(client: &AdminClient, name: &TaskName) -> Result<SourceEnd, Status> {
    let object = format!("task {name}");
    let request = pb::GetTaskRequest { name: name.to_string() };
    let call = client.call(&object, request, async |admin: &mut Admin, request| {
        // The client retries only transport errors. After a coordinator's answer the caller must
        // check the task again, which may have failed in the meantime.
        match admin.get_source_end(request).await {
            Err(status) if status.source().is_some() => Err(status),
            answer => Ok(Response::new(answer.map(Response::into_inner))),
        }
    });
    call.await.map_err(|failure| Status::unavailable(failure.message))?
}

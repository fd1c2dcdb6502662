//! Implements `tidewire task snapshot`.

use tidewire_client::wait::Condition;
use tidewire_client::{Admin, Client, Failure, request_id};
use tidewire_proto::admin::v1 as pb;

use crate::args::task::SnapshotArgs;
use crate::command::wait;
use crate::output::{Format, progress};

/// Requests or cancels snapshots, and returns the task.
pub(super) async fn run(
    client: &Client,
    args: SnapshotArgs,
    format: Format,
) -> Result<pb::Task, Failure> {
    let SnapshotArgs { name, tables, cancel, wait } = args;
    let scope = if tables.is_empty() { "all tables".to_owned() } else { tables.join(", ") };
    let request = pb::SnapshotTaskRequest {
        request_id: request_id(),
        name: name.to_string(),
        tables,
        cancel,
    };
    let response = client.call(&format!("task {name}"), request, Admin::snapshot_task).await?;
    let verb = if cancel { "cancelling the" } else { "requested a" };
    progress(format, &format!("task {name}: {verb} snapshot of {scope}"));
    if wait {
        return wait::until(client, &name, Condition::SnapshotsDone, format).await;
    }
    Ok(response.task.unwrap_or_default())
}

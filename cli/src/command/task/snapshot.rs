//! Implements `tidewire task snapshot`.

use tidewire_client::{Admin, AdminClient, CommandError, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::WaitCondition;

use crate::args::task::SnapshotArgs;
use crate::command::wait;
use crate::output::{OutputFormat, progress};

/// Requests or cancels snapshots, and returns the task.
pub(super) async fn run(
    client: &AdminClient,
    args: SnapshotArgs,
    format: OutputFormat,
) -> Result<pb::Task, CommandError> {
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
        return wait::until(client, &name, WaitCondition::SnapshotsDone, format).await;
    }
    Ok(response.task.unwrap_or_default())
}

//! Implements `task start`, `pause`, `resume` and `terminate`.

use tidewire_client::{Admin, AdminClient, CommandError, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::{ConvertError, required};
use tidewire_shared::documents::spec::{Managed, PostgresSource};
use tidewire_shared::{Desired, Phase, ShardId, TaskName, TaskSpec};
use tonic::{Request, Response};

use super::{change, object_name, recover, show_state};
use crate::args::apply::WaiveArgs;
use crate::args::task::TaskActionArgs;
use crate::command::{confirm, for_each, wait};
use crate::output::{OutputFormat, progress};

/// A change of a task's desired state. Without `topics`, it applies to the whole task.
pub(super) enum RequestedAction {
    Start(WaiveArgs),
    Pause { topics: Vec<String> },
    ReleaseSlot { yes: bool },
    Resume { topics: Vec<String> },
    Terminate { yes: bool },
}

/// Requests the action for each task, waits if `--wait` was given, and prints the task.
pub(super) async fn run(
    client: &AdminClient,
    args: TaskActionArgs,
    action: RequestedAction,
    format: OutputFormat,
) -> Result<(), CommandError> {
    for_each(&args.names, format, async |name| {
        let (mut task, phase) = request(client, name, &action, format).await?;
        if let Some(goal) = args.wait {
            task = wait::until(client, name, goal.or(phase), format).await?;
        }
        show_state(task, format)
    })
    .await
}

/// Returns the task, and the phase that the action leads to.
async fn request(
    client: &AdminClient,
    name: &TaskName,
    action: &RequestedAction,
    format: OutputFormat,
) -> Result<(pb::Task, Phase), CommandError> {
    Ok(match action {
        RequestedAction::Start(waive) => {
            (change::start(client, name, waive.clone(), format).await?, Phase::Synchronizing)
        }
        RequestedAction::Pause { topics } if topics.is_empty() => {
            let response = change::request(client, name, Admin::pause_task).await?;
            (response.task.unwrap_or_default(), Phase::Paused)
        }
        RequestedAction::ReleaseSlot { yes } => {
            (recover::release_slot(client, name, *yes, format).await?, Phase::Paused)
        }
        RequestedAction::Resume { topics } if topics.is_empty() => {
            let response = change::request(client, name, Admin::resume_task).await?;
            (response.task.unwrap_or_default(), Phase::Synchronizing)
        }
        RequestedAction::Pause { topics } => {
            hold_topics(client, name, topics, Admin::pause_topics, format).await?
        }
        RequestedAction::Resume { topics } => {
            hold_topics(client, name, topics, Admin::resume_topics, format).await?
        }
        RequestedAction::Terminate { yes } => {
            if !yes {
                confirm::termination(client, name).await?;
            }
            let response = change::request(client, name, Admin::terminate_task).await?;
            let task = response.task.unwrap_or_default();
            progress(format, &describe_leftovers(&task)?);
            (task, Phase::Terminated)
        }
    })
}

/// Pauses or resumes single topics. `--wait` waits until the shards have restarted.
async fn hold_topics(
    client: &AdminClient,
    name: &TaskName,
    topics: &[String],
    send: impl AsyncFn(
        &mut Admin,
        Request<pb::TopicsRequest>,
    ) -> tonic::Result<Response<pb::TaskResponse>>,
    format: OutputFormat,
) -> Result<(pb::Task, Phase), CommandError> {
    let request = pb::TopicsRequest {
        request_id: request_id(),
        name: name.to_string(),
        topics: topics.to_vec(),
    };
    let task = client.call(&object_name(name), request, send).await?.task.unwrap_or_default();
    if task.desired() == Some(Desired::Running) {
        return Ok((task, Phase::Synchronizing));
    }
    progress(
        format,
        &format!("the task is {}, so it copies no topic until it runs again", task.phase),
    );
    let phase = task.phase().unwrap_or(Phase::Paused);
    Ok((task, phase))
}

/// Describes what a terminated task leaves behind and how to reuse or remove it.
fn describe_leftovers(task: &pb::Task) -> Result<String, CommandError> {
    let name = &task.name;
    let spec: TaskSpec = required("spec", task.spec.clone())?;
    let Some(PostgresSource { slot, publication, .. }) =
        spec.as_postgres().map(|task| &task.source)
    else {
        return Ok(format!(
            "the task's positions are kept; `tidewire task delete {name}` drops them"
        ));
    };
    let id = task.id.parse().map_err(|error| ConvertError::new("id", error))?;
    let managed_name = ShardId { task: id, index: 0 }.slot_name();
    let delete = match slot {
        Managed::Managed => format!("; `tidewire task delete {name}` drops the slot"),
        Managed::Existing(_) => String::new(),
    };
    let slot = slot.name(&managed_name);
    let publication = publication.name(&managed_name);
    Ok(format!(
        "slot {slot} is kept and retains the undelivered changes: another task can resume from \
         it with source: {{slot: {{mode: existing, name: {slot}}}, publication: {{mode: \
         existing, name: {publication}}}}}{delete}"
    ))
}

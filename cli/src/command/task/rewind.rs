//! Implements `tidewire task rewind`.

use tidewire_client::{Admin, AdminClient, AdminErrorCode, CommandError, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::{Desired, Phase, Remedy, RewindTarget, TaskOperation};

use crate::args::task::RewindArgs;
use crate::command::confirm;
use crate::output::note;

/// Moves an inactive task, or its inactive topics, to another position. Requires confirmation,
/// because records are duplicated or skipped.
pub(super) async fn run(client: &AdminClient, args: RewindArgs) -> Result<pb::Task, CommandError> {
    let RewindArgs { name, to, yes } = args;
    let object = format!("task {name}");
    let mut request = pb::RewindTaskRequest {
        request_id: request_id(),
        name: name.to_string(),
        ..pb::RewindTaskRequest::default()
    };

    match to {
        RewindTarget::Wal(position) => {
            request.at = Some(position.into());
            if !yes {
                let dry_run = pb::RewindTaskRequest { look_only: true, ..request.clone() };
                let effects = client.call(&object, dry_run, Admin::rewind_task).await?.moved;
                confirm::rewind(&name, &effects)?;
            }
        }
        RewindTarget::Topics(positions) => {
            if !yes {
                let reason = "moving a partition back copies its records a second time, and moving it \
                     forward skips records permanently";
                return Err(confirm::unconfirmed(&name, reason));
            }
            request.places = positions.into_iter().map(Into::into).collect();
        }
    }

    let response = client.call_once(&object, request, Admin::rewind_task);
    let response = match response.await {
        Err(failure) if failure.has_code(AdminErrorCode::UnknownOutcome) => {
            let remedy = Remedy::run(
                "check the positions, which may have changed",
                format!("tidewire positions show {name}"),
            )
            .then("rewind again if they are wrong");
            return Err(failure.remedy(remedy));
        }
        response => response?,
    };
    response.moved.iter().for_each(|moved| note(moved));

    let task = response.task.unwrap_or_default();
    let is_running = task.desired() == Some(Desired::Running) && !task.allows(TaskOperation::Start);
    if is_running {
        return Ok(task);
    }
    let verb = if task.is(Phase::PrecheckFailed) { "start" } else { "resume" };
    note(&format!("to {verb} the task, run `tidewire task {verb} {name}`"));
    Ok(task)
}

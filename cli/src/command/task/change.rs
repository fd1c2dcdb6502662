//! Applies and starts tasks, for both `tidewire task` and `tidewire apply`.

use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::precheck_task_request::Subject;
use tidewire_proto::convert::required;
use tidewire_shared::status::precheck::PrecheckReport;
use tidewire_shared::{Desired, Phase, TaskName, TaskSpec};
use tonic::{Request, Response, Status};

use super::WORK_TIMEOUT;
use crate::args::apply::{TaskOptions, WaiveArgs};
use crate::command::wait;
use crate::output::{OutputFormat, progress};

/// Calls an RPC that takes only the name of a task.
pub(super) async fn request<R>(
    client: &AdminClient,
    name: &TaskName,
    rpc: impl AsyncFn(&mut Admin, Request<pb::TaskRequest>) -> Result<Response<R>, Status>,
) -> Result<R, CommandError> {
    let request = pb::TaskRequest { request_id: request_id(), name: name.to_string(), waive: None };
    client.call(&format!("task {name}"), request, rpc).await
}

/// Starts a task and waits for its precheck.
pub(crate) async fn start(
    client: &AdminClient,
    name: &TaskName,
    waive: WaiveArgs,
    format: OutputFormat,
) -> Result<pb::Task, CommandError> {
    let waive = Some(waive.into());
    let request = pb::TaskRequest { request_id: request_id(), name: name.to_string(), waive };
    let response = client.call(&format!("task {name}"), request, Admin::start_task).await?;
    wait::prechecked(client, name, response.task.unwrap_or_default(), format).await
}

/// Prechecks a spec without applying it.
pub(crate) async fn precheck(
    client: &AdminClient,
    spec: &TaskSpec,
    waive: &WaiveArgs,
) -> Result<PrecheckReport, CommandError> {
    let subject = Some(Subject::Spec(spec.clone().into()));
    let request = pb::PrecheckTaskRequest { subject, waive: Some(waive.clone().into()) };
    let client = client.with_default_timeout(WORK_TIMEOUT);
    let object = format!("task {}", spec.name());
    Ok(required("report", client.call(&object, request, Admin::precheck_task).await?.report)?)
}

/// Creates or updates a task. If the update needs a precheck, waits until it takes effect. Returns
/// the task, and the outcome as docs/guides/automation.md lists it.
pub(crate) async fn apply(
    client: &AdminClient,
    spec: TaskSpec,
    waive: WaiveArgs,
    format: OutputFormat,
) -> Result<(pb::Task, &'static str), CommandError> {
    let name = spec.name().clone();
    // Read the current revision first, because the response of `ApplyTask` does not say whether the
    // task changed.
    let before = match wait::get(client, &name).await {
        Err(failure) if failure.exit == ExitStatus::NotFound => None,
        task => Some(task?.revision),
    };

    let spec = Some(spec.into());
    let waive = Some(waive.into());
    let request = pb::ApplyTaskRequest { request_id: request_id(), spec, waive };
    let response = client.call(&format!("task {name}"), request, Admin::apply_task).await?;

    let mut task = response.task.unwrap_or_default();
    let active = task.revision;
    let new = response.revision;
    if task.modification.as_ref().is_some_and(|modification| modification.revision == new) {
        let text =
            format!("task {name} keeps revision {active} while revision {new} is prechecked");
        progress(format, &text);
        task = wait::revision(client, &name, new, format).await?;
    }

    let outcome = match before {
        None => "created",
        Some(revision) if revision == task.revision => "unchanged",
        Some(_) => "changed",
    };
    Ok((task, outcome))
}

/// Carries out `--start` or `--start-new` for a task that was just applied. Otherwise points out a
/// failed task.
pub(crate) async fn start_if_requested(
    client: &AdminClient,
    name: &TaskName,
    mut task: pb::Task,
    options: &TaskOptions,
    format: OutputFormat,
) -> Result<pb::Task, CommandError> {
    if options.start {
        use Phase::{Failed, NotStarted, Paused, PrecheckFailed, Ready, Terminated};
        task = match task.phase() {
            // Send the start request even for a terminated task, because the coordinator's refusal
            // lists the allowed actions.
            Some(NotStarted | PrecheckFailed | Ready | Failed | Terminated) => {
                start(client, name, WaiveArgs::default(), format).await?
            }
            Some(Paused) => {
                request(client, name, Admin::resume_task).await?.task.unwrap_or_default()
            }
            _ => task,
        };
    } else if options.start_new && is_unstarted(&task) {
        task = start(client, name, WaiveArgs::default(), format).await?;
    } else if needs_resume(&task) {
        let resume = format!("tidewire task resume {name}");
        if options.wait.is_some() {
            let reason =
                "failed before this document was applied, and remains Failed until it is resumed";
            return Err(CommandError::refused(format!("task {name}"), reason)
                .remedy(format!("run `{resume} --wait`")));
        }
        progress(format, &format!("the task is still Failed: run `{resume}` to continue"));
    }
    Ok(task)
}

/// Carries out `--wait`, unless the task is not meant to run.
pub(crate) async fn wait_if_requested(
    client: &AdminClient,
    name: &TaskName,
    task: pb::Task,
    options: &TaskOptions,
    format: OutputFormat,
) -> Result<pb::Task, CommandError> {
    match options.wait {
        Some(goal) if task.desired() == Some(Desired::Running) => {
            wait::until(client, name, goal.or(Phase::Synchronizing), format).await
        }
        _ => Ok(task),
    }
}

/// Whether the task has never passed the precheck of a start.
pub(crate) fn is_unstarted(task: &pb::Task) -> bool {
    matches!(task.phase(), Some(Phase::NotStarted | Phase::PrecheckFailed | Phase::Ready))
}

/// Whether the task has failed. Applying a corrected document does not restart it.
pub(super) fn needs_resume(task: &pb::Task) -> bool {
    task.desired() == Some(Desired::Running) && task.is(Phase::Failed)
}

/// Whether a precheck has failed.
pub(crate) fn is_rejected<T>(result: &Result<T, CommandError>) -> bool {
    result.as_ref().is_err_and(|failure| failure.exit == ExitStatus::PrecheckFailed)
}

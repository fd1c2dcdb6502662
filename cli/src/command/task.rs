//! Implements `tidewire task`.

pub(super) mod change;
mod cutover;
mod logs;
mod repair;
mod rewind;
mod snapshot;
mod verify;

use std::path::Path;
use std::time::Duration;

use tidewire_client::{Admin, Client, Failure, request_id};
use tidewire_document::Explained;
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::precheck_task_request::Subject;
use tidewire_proto::convert::{ConvertError, required};
use tidewire_shared::precheck::PrecheckReport;
use tidewire_shared::spec::{Managed, PostgresSource};
use tidewire_shared::{Desired, Phase, ShardId, TaskName, TaskSpec};
use tonic::{Request, Response};

use super::{confirm, tail, wait};
use crate::args::apply::TaskOptions;
use crate::args::task::{
    PauseArgs, PrecheckArgs, PrecheckSubject, RelocateArgs, StartArgs, TaskActionArgs, TaskCommand,
};
use crate::input;
use crate::output::history::{HistoryView, history_table};
use crate::output::indicators::{IndicatorsView, indicators_table};
use crate::output::leftovers::{LeftoversView, leftovers_table};
use crate::output::precheck::{PrecheckView, precheck_table};
use crate::output::task::{TaskView, state_table, task_list, task_table};
use crate::output::{Format, print, print_json, progress, write};

/// Timeout for prechecks and deletions, which contact servers that may be slow or unreachable.
const WORK_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(
    client: &Client,
    command: TaskCommand,
    format: Format,
) -> Result<(), Failure> {
    match command {
        TaskCommand::Apply { file, options } => {
            Box::pin(apply(client, &file, options, format)).await
        }
        TaskCommand::Precheck(args) => {
            precheck(&client.with_default_timeout(WORK_TIMEOUT), args, format).await
        }
        TaskCommand::Start(StartArgs { change: args, waive }) => {
            let task = change::start(client, &args.name, waive, format).await?;
            finish(client, task, args, Phase::Synchronizing, format).await
        }
        TaskCommand::Pause(PauseArgs { change: args, topics }) if topics.is_empty() => {
            let task = change::request(client, &args.name, Admin::pause_task).await?.task;
            finish(client, task.unwrap_or_default(), args, Phase::Paused, format).await
        }
        TaskCommand::Resume(PauseArgs { change: args, topics }) if topics.is_empty() => {
            let task = change::request(client, &args.name, Admin::resume_task).await?.task;
            finish(client, task.unwrap_or_default(), args, Phase::Synchronizing, format).await
        }
        TaskCommand::Pause(args) => hold_topics(client, args, Admin::pause_topics, format).await,
        TaskCommand::Resume(args) => hold_topics(client, args, Admin::resume_topics, format).await,
        TaskCommand::Terminate(args) => {
            let task = change::request(client, &args.name, Admin::terminate_task).await?.task;
            let task = task.unwrap_or_default();
            progress(format, &describe_leftovers(&task)?);
            finish(client, task, args, Phase::Terminated, format).await
        }
        TaskCommand::Delete { name, forget: false, yes } => {
            delete(client, &name, yes, format).await
        }
        TaskCommand::Delete { name, forget: true, .. } => forget(client, &name, format).await,
        TaskCommand::Rewind(args) => {
            let client = client.with_default_timeout(wait::WAIT_TIMEOUT);
            show_without_error(rewind::run(&client, args).await?, format)
        }
        TaskCommand::Snapshot(args) => {
            show_state(snapshot::run(client, args, format).await?, format)
        }
        TaskCommand::Dismiss(args) => {
            show_state(repair::dismiss(client, args, format).await?, format)
        }
        TaskCommand::Move(args) => show(relocate(client, args).await?, format),
        TaskCommand::Indicators { name } => {
            let request = pb::GetTaskRequest { name: name.to_string() };
            let response =
                client.call(&object_name(&name), request, Admin::task_indicators).await?;
            let view = IndicatorsView::new(name.as_str(), response);
            print(format, &view, |_| indicators_table(&view))
        }
        TaskCommand::History { name } => {
            let request = pb::GetTaskRequest { name: name.to_string() };
            let response = client.call(&object_name(&name), request, Admin::task_history).await?;
            let view = HistoryView::new(name.as_str(), response);
            print(format, &view, |_| history_table(&view))
        }
        TaskCommand::Logs(args) => logs::run(client, args, format).await,
        TaskCommand::Tail(args) => tail::run(client, args, format).await,
        TaskCommand::Verify(args) if args.repair => repair::run(client, args, format).await,
        TaskCommand::Verify(args) => verify::run(client, args, format).await,
        TaskCommand::Cutover(args) => cutover::run(client, args, format).await,
        TaskCommand::Get { name } => show(wait::get(client, &name).await?, format),
        TaskCommand::List { leftovers } => list(client, leftovers, format).await,
        TaskCommand::Wait { name, goal } => {
            show(wait::until(client, &name, goal.or(Phase::Synchronizing), format).await?, format)
        }
        TaskCommand::Explain { file } => explain(&file, format),
    }
}

async fn apply(
    client: &Client,
    file: &Path,
    options: TaskOptions,
    format: Format,
) -> Result<(), Failure> {
    let spec = input::task(file, format)?;
    let name = spec.name().clone();
    let task = change::apply(client, spec, options.waive.clone(), format).await?;
    let task = Box::pin(change::start_if_requested(client, &name, task, &options, format)).await?;
    let task = change::wait_if_requested(client, &name, task, &options, format).await?;
    if !options.start && options.wait.is_none() && change::needs_resume(&task) {
        return show_without_error(task, format);
    }
    show(task, format)
}

async fn precheck(client: &Client, args: PrecheckArgs, format: Format) -> Result<(), Failure> {
    let PrecheckArgs { subject: PrecheckSubject { name, file }, waive } = args;
    let (object, subject) = match (name, &file) {
        (Some(name), _) => (object_name(&name), Subject::Name(name.to_string())),
        (None, Some(file)) => {
            let spec = input::task(file, format)?;
            (object_name(spec.name()), Subject::Spec(spec.into()))
        }
        (None, None) => unreachable!("clap requires a name or a file"),
    };
    let request = pb::PrecheckTaskRequest { subject: Some(subject), waive: Some(waive.into()) };
    let response = client.call(&object, request, Admin::precheck_task).await?;
    let report: PrecheckReport = required("report", response.report)?;
    let view = PrecheckView::from(report.clone());
    print(format, &view, |wide| precheck_table(&view, wide))?;
    if report.passed() {
        return Ok(());
    }
    // Omit the details: the printed report already lists every item.
    Err(Failure { details: Box::default(), ..wait::precheck_failed(&object, &report) })
}

/// Pauses or resumes single topics. `--wait` waits until the shards have restarted.
async fn hold_topics(
    client: &Client,
    PauseArgs { change, topics }: PauseArgs,
    send: impl AsyncFn(
        &mut Admin,
        Request<pb::TopicsRequest>,
    ) -> tonic::Result<Response<pb::TaskResponse>>,
    format: Format,
) -> Result<(), Failure> {
    let request =
        pb::TopicsRequest { request_id: request_id(), name: change.name.to_string(), topics };
    let task =
        client.call(&object_name(&change.name), request, send).await?.task.unwrap_or_default();
    let phase = match task.desired == Desired::Running.as_str() {
        true => Phase::Synchronizing,
        false => {
            progress(
                format,
                &format!("the task is {}, so it copies no topic until it runs again", task.phase),
            );
            task.phase.parse().unwrap_or(Phase::Paused)
        }
    };
    finish(client, task, change, phase, format).await
}

async fn relocate(client: &Client, args: RelocateArgs) -> Result<pb::Task, Failure> {
    let request = pb::MoveTaskRequest {
        request_id: request_id(),
        name: args.shard.task.to_string(),
        shard: args.shard.index,
        node: args.to.to_string(),
    };
    let response =
        client.call(&format!("task {}", args.shard.task), request, Admin::move_task).await?;
    Ok(response.task.unwrap_or_default())
}

/// Describes what a terminated task leaves behind and how to reuse or remove it.
fn describe_leftovers(task: &pb::Task) -> Result<String, Failure> {
    let name = &task.name;
    let spec: TaskSpec = required("spec", task.spec.clone())?;
    let Some(PostgresSource { slot, publication, .. }) = spec.as_postgres().map(|it| &it.source)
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
    let (slot, publication) = (slot.name(&managed_name), publication.name(&managed_name));
    Ok(format!(
        "slot {slot} is kept and retains the undelivered changes: another task can resume from \
         it with source: {{slot: {{mode: existing, name: {slot}}}, publication: {{mode: \
         existing, name: {publication}}}}}{delete}"
    ))
}

/// Waits if `--wait` was given, then prints the task.
async fn finish(
    client: &Client,
    task: pb::Task,
    change: TaskActionArgs,
    default_phase: Phase,
    format: Format,
) -> Result<(), Failure> {
    let task = match change.wait {
        None => task,
        Some(goal) => wait::until(client, &change.name, goal.or(default_phase), format).await?,
    };
    show_state(task, format)
}

async fn forget(client: &Client, name: &TaskName, format: Format) -> Result<(), Failure> {
    let response = change::request(client, name, Admin::forget_leftovers).await?;
    let view = serde_json::json!({"name": name.as_str(), "left": response.left});
    print(format, &view, |_| {
        format!(
            "task {name} left these objects; drop them manually once no other task uses them:\n  \
             {}",
            response.left.join("\n  ")
        )
    })
}

async fn delete(
    client: &Client,
    name: &TaskName,
    yes: bool,
    format: Format,
) -> Result<(), Failure> {
    if !yes {
        confirm::deletion(client, name).await?;
    }
    let client = &client.with_default_timeout(WORK_TIMEOUT);
    let response = change::request(client, name, Admin::delete_task).await?;
    let view = serde_json::json!({"name": name.as_str(), "left": response.left});
    print(format, &view, |_| match response.left.as_slice() {
        [] => format!("task {name} deleted"),
        left => format!("task {name} deleted; left behind:\n  {}", left.join("\n  ")),
    })
}

async fn list(client: &Client, leftovers: bool, format: Format) -> Result<(), Failure> {
    let response = client.call("tasks", pb::ListTasksRequest {}, Admin::list_tasks).await?;
    if leftovers {
        let left: Vec<_> = response.leftovers.into_iter().map(LeftoversView::from).collect();
        return print(format, &left, |_| leftovers_table(&left));
    }
    let tasks = response.tasks.into_iter().map(TaskView::listed).collect::<Result<Vec<_>, _>>()?;
    print(format, &tasks, |wide| task_list(&tasks, wide))
}

pub(super) fn explain(file: &Path, format: Format) -> Result<(), Failure> {
    let spec = input::task_for_display(file, format)?;
    let explained = Explained::new(&spec);
    match format {
        Format::Json => print_json(&explained),
        _ => write(
            &explained
                .yaml()
                .map_err(|error| Failure::failed(file.display().to_string(), error))?,
        ),
    }
}

fn show(task: pb::Task, format: Format) -> Result<(), Failure> {
    let view = TaskView::try_from(task)?;
    print(format, &view, |wide| task_table(&view, wide))
}

/// Prints a task whose error the user has just addressed. Only JSON output still includes the
/// error.
fn show_without_error(mut task: pb::Task, format: Format) -> Result<(), Failure> {
    if format != Format::Json {
        task.error = None;
    }
    show_state(task, format)
}

/// Prints a task's state, without pending or rejected revisions.
fn show_state(task: pb::Task, format: Format) -> Result<(), Failure> {
    let view = TaskView::try_from(task)?;
    print(format, &view, |wide| state_table(&view, wide))
}

fn object_name(name: &TaskName) -> String {
    format!("task {name}")
}

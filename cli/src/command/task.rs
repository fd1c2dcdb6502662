//! Implements `tidewire task`.

mod action;
pub(super) mod change;
mod compare;
mod consumer;
mod copy_views;
mod cutover;
mod logs;
mod recover;
mod repair;
mod rewind;
mod snapshot;
mod translate;
mod verify;

use std::path::Path;
use std::time::Duration;

use tidewire_client::{Admin, AdminClient, CommandError, request_id};
use tidewire_document::ExplainedDocument;
use tidewire_document::edit::EditableDocument;
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::precheck_task_request::Subject;
use tidewire_proto::convert::{each, required};
use tidewire_shared::status::precheck::PrecheckReport;
use tidewire_shared::{Fault, Phase, ProblemKind, TaskName, TaskSpec};

use self::action::RequestedAction;
use super::{confirm, for_each, tail, wait};
use crate::args::apply::TaskOptions;
use crate::args::task::{
    DeleteTaskArgs, PauseArgs, PrecheckArgs, PrecheckSubject, RelocateArgs, StartArgs, TaskCommand,
};
use crate::input;
use crate::output::history::{HistoryView, history_table};
use crate::output::indicators::{IndicatorsView, indicators_table};
use crate::output::leftovers::{LeftoversView, leftovers_table};
use crate::output::precheck::{PrecheckView, precheck_table};
use crate::output::task::{
    TaskView, state_table, tables, task_details, task_list, task_table, verdicts,
};
use crate::output::{OutputFormat, print, print_json, progress, warn, write};

/// Timeout for prechecks and deletions, which contact servers that may be slow or unreachable.
pub(super) const WORK_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(
    client: &AdminClient,
    command: TaskCommand,
    format: OutputFormat,
) -> Result<(), CommandError> {
    match command {
        TaskCommand::Apply { file, yes, options } => {
            Box::pin(apply(client, &file, yes, options, format)).await
        }
        TaskCommand::Precheck(args) => {
            precheck(&client.with_default_timeout(WORK_TIMEOUT), args, format).await
        }
        TaskCommand::Start(StartArgs { change, waive }) => {
            action::run(client, change, RequestedAction::Start(waive), format).await
        }
        TaskCommand::Pause { args, release_slot: true, yes } => {
            action::run(client, args.change, RequestedAction::ReleaseSlot { yes }, format).await
        }
        TaskCommand::Pause { args: PauseArgs { change, topics }, release_slot: false, .. } => {
            action::run(client, change, RequestedAction::Pause { topics }, format).await
        }
        TaskCommand::Resume(PauseArgs { change, topics }) => {
            action::run(client, change, RequestedAction::Resume { topics }, format).await
        }
        TaskCommand::Terminate { change, yes } => {
            action::run(client, change, RequestedAction::Terminate { yes }, format).await
        }
        TaskCommand::Delete(args) => delete_all(client, args, format).await,
        TaskCommand::Rewind(args) => {
            let client = client.with_default_timeout(wait::WAIT_TIMEOUT);
            show_without_error(rewind::run(&client, args).await?, format)
        }
        TaskCommand::Recover(args) => recover::run(client, args, format).await,
        TaskCommand::Snapshot(args) => {
            show_state(snapshot::run(client, args, format).await?, format)
        }
        TaskCommand::Dismiss(args) => {
            show_state(repair::dismiss(client, args, format).await?, format)
        }
        TaskCommand::Rename { name, new_name } => {
            show_without_error(rename(client, &name, &new_name).await?, format)
        }
        TaskCommand::Move(args) => show(relocate(client, args).await?, format),
        TaskCommand::Indicators { name } => indicators(client, &name, format).await,
        TaskCommand::History { name } => {
            let view = history(client, &name).await?;
            print(format, &view, |_| history_table(&view))
        }
        TaskCommand::Logs(args) => logs::run(client, args, format).await,
        TaskCommand::Tail(args) => tail::run(client, args, format).await,
        TaskCommand::Consumer(args) => consumer::run(client, args, format).await,
        TaskCommand::Verify(args) if args.repair => repair::run(client, args, format).await,
        TaskCommand::Verify(args) => verify::run(client, args, format).await,
        TaskCommand::Compare { name, period } => compare::run(client, &name, period, format).await,
        TaskCommand::Topics { name, topic } => {
            copy_views::topics(client, &name, topic, format).await
        }
        TaskCommand::Groups { name } => copy_views::groups(client, &name, format).await,
        TaskCommand::Cutover(args) => cutover::run(client, args, format).await,
        TaskCommand::Translate(args) => translate::run(client, args, format).await,
        TaskCommand::Get { names, document: true, short } => {
            let format = if format == OutputFormat::Json { format } else { OutputFormat::Yaml };
            for_each(&names, format, async |name| show_document(client, name, short, format).await)
                .await
        }
        TaskCommand::Get { names, document: false, .. } => {
            for_each(&names, format, async |name| get(client, name, format).await).await
        }
        TaskCommand::Describe { names } => {
            for_each(&names, format, async |name| describe(client, name, format).await).await
        }
        TaskCommand::List { leftovers } => list(client, leftovers, format).await,
        TaskCommand::Wait { names, goal } => {
            let goal = goal.or(Phase::Synchronizing);
            for_each(&names, format, async |name| {
                show(wait::until(client, name, goal, format).await?, format)
            })
            .await
        }
        TaskCommand::Explain { file, short } => explain(&file, short, format),
    }
}

async fn apply(
    client: &AdminClient,
    file: &Path,
    yes: bool,
    options: TaskOptions,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let spec = input::task(file, format)?;
    let name = spec.name().clone();
    if !yes {
        Box::pin(confirm::revealing_edit(client, &spec)).await?;
    }
    let (task, outcome) = change::apply(client, spec, options.waive.clone(), format).await?;
    let started = Box::pin(change::start_if_requested(client, &name, task, &options, format)).await;
    if !change::is_rejected(&started) {
        progress(format, &format!("task {name} {outcome}"));
    }
    let task = change::wait_if_requested(client, &name, started?, &options, format).await?;
    if !options.start && options.wait.is_none() && change::needs_resume(&task) {
        return show_without_error(task, format);
    }
    show(task, format)
}

async fn precheck(
    client: &AdminClient,
    args: PrecheckArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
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
    let failure =
        CommandError { details: Box::default(), ..wait::precheck_failed(&object, &report) };
    Err(match format {
        OutputFormat::Json => failure,
        _ => failure.remedy("apply the fixes above, then run the precheck again"),
    })
}

async fn rename(
    client: &AdminClient,
    name: &TaskName,
    new_name: &TaskName,
) -> Result<pb::Task, CommandError> {
    let request = pb::RenameTaskRequest {
        request_id: request_id(),
        name: name.to_string(),
        new_name: new_name.to_string(),
    };
    Ok(client.call(&object_name(name), request, Admin::rename_task).await?.task.unwrap_or_default())
}

async fn relocate(client: &AdminClient, args: RelocateArgs) -> Result<pb::Task, CommandError> {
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

async fn indicators(
    client: &AdminClient,
    name: &TaskName,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let request = pb::GetTaskRequest { name: name.to_string() };
    let response = client.call(&object_name(name), request, Admin::task_indicators).await?;
    let view = IndicatorsView::new(name.as_str(), response);
    print(format, &view, |_| indicators_table(&view))
}

async fn history(client: &AdminClient, name: &TaskName) -> Result<HistoryView, CommandError> {
    let request = pb::GetTaskRequest { name: name.to_string() };
    let response = client.call(&object_name(name), request, Admin::task_history).await?;
    Ok(HistoryView::new(name.as_str(), response))
}

async fn show_document(
    client: &AdminClient,
    name: &TaskName,
    short: bool,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let spec: TaskSpec = required("spec", wait::get(client, name).await?.spec)?;
    if short {
        return show_shortest(&spec, format);
    }
    print(format, &ExplainedDocument::new(&spec), |_| String::new())
}

fn show_shortest(spec: &TaskSpec, format: OutputFormat) -> Result<(), CommandError> {
    let format = if format == OutputFormat::Json { format } else { OutputFormat::Yaml };
    print(format, &EditableDocument::shortest(spec), |_| String::new())
}

async fn describe(
    client: &AdminClient,
    name: &TaskName,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let task = wait::get(client, name).await?;
    let spec: TaskSpec = required("spec", task.spec.clone())?;
    let document = ExplainedDocument::new(&spec).yaml();
    let document = document.map_err(|error| CommandError::failed(object_name(name), error))?;
    let view = TaskView::try_from(task)?;
    let history = history(client, name).await?;
    print(format, &view, |wide| {
        let parts = [
            Some(task_details(&view, wide)),
            tables::activity_table(&view),
            verdicts::verdict_table(&view),
            Some(history_table(&history)),
            Some(document),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
    })
}

async fn delete_all(
    client: &AdminClient,
    mut args: DeleteTaskArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    if let Some(file) = &args.file {
        let (spec, _) = input::task_for_display(file, format)?;
        args.names.push(spec.name().clone());
    }
    for_each(&args.names, format, async |name| {
        if args.forget {
            forget(client, name, format).await
        } else {
            delete(client, name, args.yes, format).await
        }
    })
    .await
}

async fn forget(
    client: &AdminClient,
    name: &TaskName,
    format: OutputFormat,
) -> Result<(), CommandError> {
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

pub(super) async fn delete(
    client: &AdminClient,
    name: &TaskName,
    yes: bool,
    format: OutputFormat,
) -> Result<(), CommandError> {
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

pub(super) async fn all(client: &AdminClient) -> Result<pb::ListTasksResponse, CommandError> {
    client.call("tasks", pb::ListTasksRequest {}, Admin::list_tasks).await
}

async fn list(
    client: &AdminClient,
    leftovers: bool,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let response = all(client).await?;
    if leftovers {
        let left: Vec<_> = response.leftovers.into_iter().map(LeftoversView::from).collect();
        return print(format, &left, |_| leftovers_table(&left));
    }
    let differing =
        response.tasks.iter().filter(|task| task.file.as_ref().is_some_and(|file| file.differs));
    let reasons = differing.filter_map(|task| task.error.clone());
    let problems: Vec<Fault> =
        each("file_problems", reasons.chain(response.file_problems).collect())?;
    for problem in problems {
        warn(format, &format!("{problem}; fix: {}", problem.remedy));
    }
    let tasks = response.tasks.into_iter().map(TaskView::listed).collect::<Result<Vec<_>, _>>()?;
    print(format, &tasks, |wide| task_list(&tasks, wide))
}

pub(super) fn explain(file: &Path, short: bool, format: OutputFormat) -> Result<(), CommandError> {
    let (spec, version) = input::task_for_display(file, format)?;
    if short {
        return show_shortest(&spec, format);
    }

    let explained = ExplainedDocument::in_version(&spec, version);
    match format {
        OutputFormat::Json => print_json(&explained),
        _ => write(
            &explained
                .yaml()
                .map_err(|error| CommandError::failed(file.display().to_string(), error))?,
        ),
    }
}

fn show(task: pb::Task, format: OutputFormat) -> Result<(), CommandError> {
    let view = TaskView::try_from(task)?;
    print(format, &view, |wide| task_table(&view, wide))
}

/// Prints a task whose error the user has just addressed. Only JSON output still includes the
/// error.
fn show_without_error(mut task: pb::Task, format: OutputFormat) -> Result<(), CommandError> {
    if format != OutputFormat::Json {
        task.error = None;

        let count = task.problems.len();
        task.problems
            .retain(|problem| problem.kind.parse::<ProblemKind>() != Ok(ProblemKind::Failed));
        if task.problems.len() < count {
            task.problem_count = u32::try_from(task.problems.len()).ok();
        }
    }
    show_state(task, format)
}

/// Prints a task's state, without pending or rejected revisions.
fn show_state(task: pb::Task, format: OutputFormat) -> Result<(), CommandError> {
    let view = TaskView::try_from(task)?;
    print(format, &view, |wide| state_table(&view, wide))
}

async fn get(
    client: &AdminClient,
    name: &TaskName,
    format: OutputFormat,
) -> Result<(), CommandError> {
    show(wait::get(client, name).await?, format)
}

fn object_name(name: &TaskName) -> String {
    format!("task {name}")
}

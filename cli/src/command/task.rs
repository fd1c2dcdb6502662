//! Implements `tidewire task`.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::precheck_task_request::Subject;
use tidewire_proto::convert::required;
use tidewire_shared::precheck::PrecheckReport;
use tidewire_shared::{Desired, Phase, TaskName, TaskSpec};

use super::lifecycle::Start;
use super::{confirm, lifecycle, wait};
use crate::args::Format;
use crate::args::task::{
    ApplyArgs, PrecheckArgs, PrecheckSubject, StartArgs, TaskActionArgs, TaskArgs, TaskCommand,
    WaiveArgs,
};
use crate::client::{CALL_TIMEOUT, Client, request_id};
use crate::failure::{Exit, Failure, document_failure};
use crate::output::leftovers::{LeftoversView, leftovers_table};
use crate::output::precheck::{PrecheckView, precheck_table};
use crate::output::task::{TaskView, state_table, task_list, task_table};
use crate::output::{note, print, warn, write};
use tidewire_document::{Document, Explained};

/// Timeout for a precheck, which contacts servers that may be slow or unreachable.
const PRECHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// Default timeout when waiting for a phase.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn run(args: TaskArgs) -> Result<(), Failure> {
    let format = args.common.output;
    let client = |default| Client::new(&args.common, default);
    match args.command {
        TaskCommand::Apply(apply) => {
            Box::pin(self::apply(&client(CALL_TIMEOUT)?, &client(WAIT_TIMEOUT)?, apply, format))
                .await
        }
        TaskCommand::Precheck(precheck) => {
            self::precheck(&client(PRECHECK_TIMEOUT)?, precheck, format).await
        }
        TaskCommand::Start(StartArgs { change, waive }) => {
            let (calls, waits) = (client(CALL_TIMEOUT)?, client(WAIT_TIMEOUT)?);
            let task = start(&calls, &change.name, waive).await?;
            let task = wait::prechecked(&waits, &change.name, task, format).await?;
            finish(&waits, task, change, Phase::Synchronizing, format).await
        }
        TaskCommand::Pause(change) => {
            let (calls, waits) = (client(CALL_TIMEOUT)?, client(WAIT_TIMEOUT)?);
            let task = pause(&calls, &change.name).await?;
            finish(&waits, task, change, Phase::Paused, format).await
        }
        TaskCommand::Resume(change) => {
            let (calls, waits) = (client(CALL_TIMEOUT)?, client(WAIT_TIMEOUT)?);
            let task = resume(&calls, &change.name).await?;
            finish(&waits, task, change, Phase::Synchronizing, format).await
        }
        TaskCommand::Terminate(change) => {
            let (calls, waits) = (client(CALL_TIMEOUT)?, client(WAIT_TIMEOUT)?);
            let task = terminate(&calls, &change.name).await?;
            if format != Format::Json {
                note(&lifecycle::describe_leftovers(&task)?);
            }
            finish(&waits, task, change, Phase::Terminated, format).await
        }
        TaskCommand::Delete { name, forget: false, yes } => {
            if !yes {
                confirm::deletion(&client(CALL_TIMEOUT)?, &name).await?;
            }
            delete(&client(PRECHECK_TIMEOUT)?, &name, format).await
        }
        TaskCommand::Delete { name, forget: true, .. } => {
            forget(&client(CALL_TIMEOUT)?, &name, format).await
        }
        TaskCommand::Rewind(args) => {
            show_without_error(lifecycle::rewind(&client(WAIT_TIMEOUT)?, args).await?, format)
        }
        TaskCommand::Move(args) => {
            show(lifecycle::relocate(&client(CALL_TIMEOUT)?, args).await?, format)
        }
        TaskCommand::Indicators { name } => {
            lifecycle::indicators(&client(CALL_TIMEOUT)?, &name, format).await
        }
        TaskCommand::History { name } => {
            lifecycle::history(&client(CALL_TIMEOUT)?, &name, format).await
        }
        TaskCommand::Logs(args) => lifecycle::logs(&client(CALL_TIMEOUT)?, args, format).await,
        TaskCommand::Get { name } => show(wait::get(&client(CALL_TIMEOUT)?, &name).await?, format),
        TaskCommand::List { leftovers } => list(&client(CALL_TIMEOUT)?, leftovers, format).await,
        TaskCommand::Wait { name, goal } => {
            let goal = goal.or(Phase::Synchronizing);
            let task = wait::until(&client(WAIT_TIMEOUT)?, &name, goal).await?;
            show(task, format)
        }
        TaskCommand::Explain { file } => explain(&file, format),
    }
}

async fn apply(
    calls: &Client,
    waits: &Client,
    args: ApplyArgs,
    format: Format,
) -> Result<(), Failure> {
    let spec = read_document(&args.file, format)?;
    let name = spec.name().clone();
    let waive = Some(waivers(args.waive));
    let request = pb::ApplyTaskRequest { request_id: request_id(), spec: Some(spec.into()), waive };
    let answer = calls
        .call(&object_name(&name), request, |mut service, request| async move {
            service.apply_task(request).await
        })
        .await?;
    if format != Format::Json {
        note(&format!("task {name} {}", describe_outcome(&answer)));
    }
    let mut task = answer.task.unwrap_or_default();
    if task.modification.as_ref().is_some_and(|it| it.revision == answer.revision) {
        task = lifecycle::wait_for_revision(waits, &name, answer.revision).await?;
        wait::print_warnings(&task, format)?;
        if format != Format::Json {
            note(&format!("task {name}: revision {} applied", answer.revision));
        }
    }
    if args.start {
        task = match lifecycle::start_action(&task) {
            Some(Start::Start) => {
                let task = start(calls, &name, WaiveArgs::default()).await?;
                wait::prechecked(waits, &name, task, format).await?
            }
            Some(Start::Resume) => resume(calls, &name).await?,
            None => task,
        };
    }
    let runs = task.desired == Desired::Running.as_str();
    let stays_failed = runs && task.phase == Phase::Failed.as_str() && !args.start;
    if stays_failed && args.wait.is_some() {
        let reason =
            "failed before this document was applied, and remains Failed until it is resumed";
        return Err(Failure::new(Exit::Refused, "refused", object_name(&name), reason)
            .remedy(format!("run `tidewire task resume {name} --wait`")));
    }
    if let Some(goal) = args.wait.filter(|_| runs) {
        task = wait::until(waits, &name, goal.or(Phase::Synchronizing)).await?;
    }
    if stays_failed {
        if format != Format::Json {
            note(&format!(
                "the task is still Failed: run `tidewire task resume {name}` to continue"
            ));
        }
        return show_without_error(task, format);
    }
    show(task, format)
}

async fn precheck(client: &Client, args: PrecheckArgs, format: Format) -> Result<(), Failure> {
    let PrecheckArgs { subject: PrecheckSubject { name, file }, waive } = args;
    let (object, subject) = match (name, &file) {
        (Some(name), _) => (object_name(&name), Subject::Name(name.to_string())),
        (None, Some(file)) => {
            let spec = read_document(file, format)?;
            (object_name(spec.name()), Subject::Spec(spec.into()))
        }
        (None, None) => {
            return Err(Failure::new(Exit::Usage, "invalid", "precheck", "no task specified")
                .remedy("specify a name or -f FILE"));
        }
    };
    let request = pb::PrecheckTaskRequest { subject: Some(subject), waive: Some(waivers(waive)) };
    let answer = client
        .call(&object, request, |mut service, request| async move {
            service.precheck_task(request).await
        })
        .await?;
    let report: PrecheckReport = required("report", answer.report)?;
    let view = PrecheckView::from(report.clone());
    print(format, &view, |wide| precheck_table(&view, wide))?;
    if report.passed() {
        return Ok(());
    }
    // Omit the details: the printed report already lists every item.
    Err(Failure { details: Box::default(), ..wait::precheck_failed(&object, &report) })
}

/// Defines a function that changes a task's desired state.
macro_rules! task_action {
    ($name:ident, $method:ident) => {
        async fn $name(client: &Client, name: &TaskName) -> Result<pb::Task, Failure> {
            let (request_id, name_text) = (request_id(), name.to_string());
            let request = pb::TaskRequest { request_id, name: name_text, waive: None };
            let answer = client
                .call(&object_name(name), request, |mut service, request| async move {
                    service.$method(request).await
                })
                .await?;
            Ok(answer.task.unwrap_or_default())
        }
    };
}

/// Prechecks and starts a task, with the given waivers.
async fn start(client: &Client, name: &TaskName, waive: WaiveArgs) -> Result<pb::Task, Failure> {
    let (request_id, waive) = (request_id(), Some(waivers(waive)));
    let request = pb::TaskRequest { request_id, name: name.to_string(), waive };
    let answer = client
        .call(&object_name(name), request, |mut service, request| async move {
            service.start_task(request).await
        })
        .await?;
    Ok(answer.task.unwrap_or_default())
}

fn waivers(waive: WaiveArgs) -> pb::Waive {
    pb::Waive { ignore: waive.ignore, r#override: waive.overrides }
}

task_action!(pause, pause_task);
task_action!(resume, resume_task);
task_action!(terminate, terminate_task);

/// Waits if `--wait` was given, then prints the task.
async fn finish(
    waits: &Client,
    task: pb::Task,
    change: TaskActionArgs,
    default_phase: Phase,
    format: Format,
) -> Result<(), Failure> {
    let task = match change.wait {
        None => task,
        Some(goal) => wait::until(waits, &change.name, goal.or(default_phase)).await?,
    };
    show_state(task, format)
}

/// Describes the result of `task apply`.
fn describe_outcome(answer: &pb::ApplyTaskResponse) -> String {
    let task = answer.task.as_ref();
    let running = task.map_or(0, |task| task.revision);
    match (answer.created, task.and_then(|task| task.modification.as_ref())) {
        (true, _) => "created".to_owned(),
        (false, Some(it)) if it.revision == answer.revision => {
            format!("keeps revision {running} while revision {} is prechecked", it.revision)
        }
        (false, _) => format!("is up to date at revision {running}"),
    }
}

async fn forget(client: &Client, name: &TaskName, format: Format) -> Result<(), Failure> {
    let request = pb::TaskRequest {
        request_id: request_id(),
        name: name.to_string(),
        ..pb::TaskRequest::default()
    };
    let answer = client
        .call(&object_name(name), request, |mut service, request| async move {
            service.forget_leftovers(request).await
        })
        .await?;
    let view = serde_json::json!({"name": name.as_str(), "left": answer.left});
    print(format, &view, |_| {
        format!(
            "task {name} left these objects; drop them manually once no other task uses them:\n  \
             {}",
            answer.left.join("\n  ")
        )
    })
}

async fn delete(client: &Client, name: &TaskName, format: Format) -> Result<(), Failure> {
    let request = pb::TaskRequest { request_id: request_id(), name: name.to_string(), waive: None };
    let answer = client
        .call(&object_name(name), request, |mut service, request| async move {
            service.delete_task(request).await
        })
        .await?;
    let view = serde_json::json!({"name": name.as_str(), "left": answer.left});
    print(format, &view, |_| match answer.left.as_slice() {
        [] => format!("task {name} deleted"),
        left => format!("task {name} deleted; left behind:\n  {}", left.join("\n  ")),
    })
}

async fn list(client: &Client, leftovers: bool, format: Format) -> Result<(), Failure> {
    let answer = client
        .call("tasks", pb::ListTasksRequest {}, |mut service, request| async move {
            service.list_tasks(request).await
        })
        .await?;
    if leftovers {
        let left: Vec<_> = answer.leftovers.into_iter().map(LeftoversView::from).collect();
        return print(format, &left, |_| leftovers_table(&left));
    }
    let tasks = answer.tasks.into_iter().map(TaskView::try_from).collect::<Result<Vec<_>, _>>()?;
    print(format, &tasks, |wide| task_list(&tasks, wide))
}

fn explain(file: &Path, format: Format) -> Result<(), Failure> {
    let spec = read_document(file, format)?;
    let explained = Explained::new(&spec);
    match format {
        Format::Json => print(format, &explained, |_| String::new()),
        _ => write(&explained.yaml().map_err(|error| {
            Failure::new(Exit::Failed, "failed", file.display().to_string(), error)
        })?),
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

/// Reads a task document from `file` (`-` for stdin) and prints its warnings.
pub(super) fn read_document(file: &Path, format: Format) -> Result<TaskSpec, Failure> {
    let text = read_text(file)?;
    let document = Document::parse(&text).map_err(|error| document_failure(file, error))?;
    for warning in &document.warnings {
        warn(format, warning);
    }
    Ok(document.spec)
}

/// Reads `file` (`-` for stdin) as text.
pub(super) fn read_text(file: &Path) -> Result<String, Failure> {
    let text = if file == Path::new("-") {
        let mut text = String::new();
        std::io::stdin().read_to_string(&mut text).map(|_| text)
    } else {
        std::fs::read_to_string(file)
    };
    text.map_err(|error| {
        Failure::new(Exit::Usage, "invalid", file.display().to_string(), error)
            .remedy("specify a readable file, or - for stdin")
    })
}

#[cfg(test)]
mod tests {
    use tidewire_shared::Phase;

    use crate::command::wait::Goal;

    #[test]
    fn wait_defaults_to_the_commands_phase() {
        let goal: Goal = "auto".parse().expect("a goal");
        assert_eq!(goal.or(Phase::Paused), Goal::Phase(Phase::Paused));
        assert_eq!(Goal::CaughtUp.or(Phase::Paused), Goal::CaughtUp);
    }
}

//! Waits until a task reaches a phase, catches up with its source, or finishes its snapshots or
//! a precheck.

mod progress;

use std::time::{Duration, Instant};

use tidewire_client::node::is_absent;
use tidewire_client::task::tables;
use tidewire_client::{Admin, AdminClient, CommandError, ErrorCause, ExitStatus};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::optional;
use tidewire_shared::status::precheck::{CheckItem, CheckResult, PrecheckReport};
use tidewire_shared::status::wait::inactivity;
use tidewire_shared::{Fault, Phase, Remedy, TaskName, WaitCondition};

use self::progress::WaitDisplay;
use crate::output::precheck::precheck_remedy;
use crate::output::{OutputFormat, warn};

/// Default of `--timeout` for waits.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// The time between two readings of a task while its precheck runs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to wait for the precheck of a start. It takes up to 45 s for source and target, and up
/// to 60 s to search for an earlier position.
const PRECHECK_TIMEOUT: Duration = Duration::from_secs(110);

/// Fetches a task.
pub(super) async fn get(client: &AdminClient, name: &TaskName) -> Result<pb::Task, CommandError> {
    let request = pb::GetTaskRequest { name: name.to_string() };
    let response = client.call(&format!("task {name}"), request, Admin::get_task).await?;
    Ok(response.task.unwrap_or_default())
}

/// Waits until a task meets `condition`, can no longer meet it, or the timeout expires.
pub(super) async fn until(
    client: &AdminClient,
    name: &TaskName,
    condition: WaitCondition,
    format: OutputFormat,
) -> Result<pb::Task, CommandError> {
    let client = &client.with_default_timeout(WAIT_TIMEOUT);
    let request =
        pb::WaitTaskRequest { name: name.to_string(), condition: condition.as_str().to_owned() };
    let observe = observer(condition, format);
    let last = client.follow(&format!("task {name}"), request, Admin::wait_task, observe).await?;

    let aim = match condition {
        WaitCondition::Phase(_) | WaitCondition::CaughtUp | WaitCondition::Drained => {
            &format!("become {}", condition.as_str())
        }
        WaitCondition::SnapshotsDone => "finish its snapshots",
        WaitCondition::RequestsApplied => "take its latest request",
    };
    outcome(name, last, aim)
}

/// Returns a function that shows each update, and gives a failed task its own error and exit code.
pub(super) fn observer(
    condition: WaitCondition,
    format: OutputFormat,
) -> impl FnMut(&pb::WaitTaskResponse) -> Result<(), CommandError> {
    let mut progress = WaitDisplay::new(format);
    move |update| {
        let Some(task) = &update.task else { return Ok(()) };
        let tables = if condition.awaits_data() { tables(task)? } else { Vec::new() };
        progress.update(task, &tables);
        if update.done { Ok(()) } else { terminal_failure(task)?.map_or(Ok(()), Err) }
    }
}

/// Returns the task of a wait's last update, or the timeout error. `aim` is what the task had to
/// do.
pub(super) fn outcome(
    name: &TaskName,
    last: pb::WaitTaskResponse,
    aim: &str,
) -> Result<pb::Task, CommandError> {
    let task = last.task.unwrap_or_default();
    if last.done {
        return Ok(task);
    }

    let mut reason = format!("is {} and did not {aim} in time", task.phase);
    if !last.pending.is_empty() {
        reason = format!("{reason}: {}", last.pending);
    }
    Err(CommandError::new(ExitStatus::Unreachable, "timed_out", format!("task {name}"), reason)
        .remedy(inspect(name, "get").or("wait again with a longer --timeout")))
}

/// Polls a newly started task until its precheck ends or the wait times out, and prints the
/// warnings.
///
/// # Errors
/// `precheck_failed`, listing every blocking item.
pub(super) async fn prechecked(
    client: &AdminClient,
    name: &TaskName,
    mut task: pb::Task,
    format: OutputFormat,
) -> Result<pb::Task, CommandError> {
    let client = &client.with_default_timeout(WAIT_TIMEOUT);
    let deadline = client.deadline().min(Instant::now() + PRECHECK_TIMEOUT);
    warn_if_no_node(client, format).await;
    while task.is(Phase::Prechecking) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        task = get(client, name).await?;
    }
    if !task.is(Phase::PrecheckFailed) {
        print_warnings(&task, format)?;
        return Ok(task);
    }
    Err(terminal_failure(&task)?.unwrap_or_else(|| failed(&format!("task {name}"), None)))
}

/// Waits until the precheck of `revision` accepts or rejects it, and returns the updated task.
pub(super) async fn revision(
    client: &AdminClient,
    name: &TaskName,
    revision: u64,
    format: OutputFormat,
) -> Result<pb::Task, CommandError> {
    let client = &client.with_default_timeout(WAIT_TIMEOUT);
    let deadline = client.deadline();
    warn_if_no_node(client, format).await;

    loop {
        let task = get(client, name).await?;
        let Some(pending) =
            task.modification.as_ref().filter(|modification| modification.revision == revision)
        else {
            let task = check_applied(name, revision, task)?;
            print_warnings(&task, format)?;
            return Ok(task);
        };

        if let Some(report) = optional("modification.refused", pending.refused.clone())? {
            let active = task.revision;
            let object =
                format!("task {name}: revision {revision} (revision {active} remains active)");
            return Err(precheck_failed(&object, &report));
        }

        if Instant::now() + POLL_INTERVAL >= deadline {
            let object = format!("task {name}");
            let reason = format!("the precheck of revision {revision} is still running");
            return Err(CommandError::new(
                ExitStatus::Unreachable,
                "unknown_outcome",
                object,
                reason,
            )
            .remedy(inspect(name, "history")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks that a revision that is no longer pending was applied. It is abandoned if the task ended
/// or was updated again in the meantime.
fn check_applied(name: &TaskName, revision: u64, task: pb::Task) -> Result<pb::Task, CommandError> {
    if task.revision >= revision {
        return Ok(task);
    }
    let reason =
        format!("revision {revision} was abandoned; revision {} remains active", task.revision);
    Err(CommandError::refused(format!("task {name}"), reason).remedy(inspect(name, "history")))
}

/// Warns if no node is connected to run a precheck. This is not an error, because a node may be
/// starting.
async fn warn_if_no_node(client: &AdminClient, format: OutputFormat) {
    let response = client.call("nodes", pb::ListNodesRequest {}, Admin::list_nodes).await;
    if response.is_ok_and(|response| response.nodes.iter().all(is_absent)) {
        warn(format, "no node is connected to run the precheck; start one with `tidewire node`");
    }
}

/// Prints the precheck warnings that have no waiver, and the overridden failures. An override is
/// stored, so it may cover a failure that the user has never seen.
fn print_warnings(task: &pb::Task, format: OutputFormat) -> Result<(), CommandError> {
    let report: Option<PrecheckReport> = optional("precheck", task.precheck.clone())?;
    let items = report.iter().flat_map(|report| &report.items);
    for item in items {
        let note = match (item.result, &item.waiver) {
            (CheckResult::Warn, None) => "",
            (CheckResult::Fail, Some(_)) => " (overridden)",
            _ => continue,
        };
        let CheckItem { name, found, message, remedy, .. } = item;
        let text = format!("{name}{note}: {found}: {message}; fix: {remedy}");
        warn(format, &text.replace('\n', ", "));
    }
    Ok(())
}

/// Checks that the task is running, or will be without the user's help.
pub(super) fn check_active(task: &pb::Task) -> Result<(), CommandError> {
    if let Some(failure) = terminal_failure(task)? {
        return Err(failure);
    }
    match inactivity(&task.name, task.phase(), task.desired()) {
        Some(fault) => Err(CommandError::refused(fault.object, fault.message).remedy(fault.remedy)),
        None => Ok(()),
    }
}

/// Returns an error if the task has failed, failed its precheck or been terminated.
fn terminal_failure(task: &pb::Task) -> Result<Option<CommandError>, CommandError> {
    let object = format!("task {}", task.name);
    if task.is(Phase::PrecheckFailed) {
        let report = optional("precheck", task.precheck.clone())?;
        let report = report.unwrap_or(PrecheckReport { at_ms: 0, items: Vec::new() });
        return Ok(Some(precheck_failed(&object, &report)));
    }
    if task.is(Phase::Failed) {
        let fault: Option<Fault> = optional("error", task.error.clone())?;
        return Ok(Some(failed(&object, fault)));
    }
    let terminated = task.is(Phase::Terminated);
    Ok(terminated.then(|| {
        CommandError::failed(object, "is Terminated, which is final")
            .remedy("recreate the task under another name, or delete it first")
    }))
}

fn inspect(name: &TaskName, subcommand: &str) -> Remedy {
    Remedy::run("inspect the task", format!("tidewire task {subcommand} {name}"))
}

fn failed(object: &str, fault: Option<Fault>) -> CommandError {
    match fault {
        Some(fault) => {
            let object = format!("{object}: {}", fault.object);
            CommandError::failed(object, fault.message).remedy(fault.remedy)
        }
        None => CommandError::failed(object, "is Failed"),
    }
}

/// Returns an error that lists every blocking precheck item.
pub(super) fn precheck_failed(object: &str, report: &PrecheckReport) -> CommandError {
    let failed: Vec<_> = report.items.iter().filter(|item| item.blocks()).collect();
    let failure =
        |reason| CommandError::new(ExitStatus::PrecheckFailed, "precheck_failed", object, reason);
    if let Some(item) = failed.iter().find(|item| item.name == CheckItem::NOT_RUN) {
        return failure(format!("{}: {}", item.found, item.message)).remedy(&item.remedy);
    }
    let causes = failed.iter().map(|item| {
        let name = &item.name;
        let message = &item.message;
        let found = &item.found;
        let what = if found.contains('\n') {
            format!(": {message}\n{found}")
        } else {
            format!(", found {found}: {message}")
        };
        ErrorCause { message: format!("{name} failed{what}"), remedy: precheck_remedy(item) }
    });
    let names: Vec<_> = failed.iter().map(|item| item.name.as_str()).collect();
    let reason = format!("precheck failed at {}", names.join(", "));
    let remedy =
        failed.first().map_or_else(|| "run the precheck again".into(), |item| item.remedy.clone());
    let mut failure = failure(reason);
    failure.details.causes = causes.collect();
    failure.remedy(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_is_applied_only_if_task_reached_it() {
        let name: TaskName = "orders".parse().expect("a name");
        let has = |revision| pb::Task { revision, ..pb::Task::default() };
        assert!(check_applied(&name, 3, has(3)).is_ok() && check_applied(&name, 3, has(4)).is_ok());
        let failure = check_applied(&name, 3, has(2)).expect_err("given up");
        assert_eq!(failure.exit, ExitStatus::Refused);
        assert_eq!(failure.message, "revision 3 was abandoned; revision 2 remains active");
    }
}

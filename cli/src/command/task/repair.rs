//! Implements `tidewire task verify --repair` and `tidewire task dismiss`.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish};
use tidewire_client::task::{is_copy, tables};
use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::{Phase, Remedy, TableReport, TaskName, WaitCondition};

use crate::args::verify::{DismissArgs, VerifyArgs};
use crate::command::{confirm, wait};
use crate::output::repair::RepairView;
use crate::output::{OutputFormat, print, progress};
use crate::terminal::show_progress;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often progress is printed if stderr is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Requests repairs and reports their results.
pub(super) async fn run(
    client: &AdminClient,
    args: VerifyArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let VerifyArgs { name, tables, yes, .. } = args;
    let object = format!("task {name}");
    if !yes {
        let effects = "a repair writes rows to the task's topics, and deletes the keys that the \
            tables no longer have";
        confirm::required(&object, effects, "Repair")?;
    }
    let response = request(client, &name, tables, false).await?;
    let tables = follow(client, &name, &response.tables, format).await?;
    let view = RepairView::new(name.as_str(), &tables);
    print(format, &view, |_| view.report())?;
    check_repaired(&name, &view)
}

/// Fails if the report has a table that was not repaired.
pub(super) fn check_repaired(name: &TaskName, report: &RepairView) -> Result<(), CommandError> {
    match report.failures() {
        0 => Ok(()),
        count => {
            let reason = format!("{count} of {} tables could not be repaired", report.tables.len());
            Err(CommandError::new(
                ExitStatus::Refused,
                "not_repaired",
                format!("task {name}"),
                reason,
            )
            .remedy("see the reasons in the report"))
        }
    }
}

/// Dismisses warnings, and returns the task once the dismissal has taken effect.
pub(super) async fn dismiss(
    client: &AdminClient,
    DismissArgs { name, tables }: DismissArgs,
    format: OutputFormat,
) -> Result<pb::Task, CommandError> {
    let response = request(client, &name, tables, true).await?;
    match response.task {
        // For a copy, the coordinators apply the dismissal themselves, so there is no node to wait
        // for.
        Some(task) if is_copy(&task) => Ok(task),
        _ => wait::until(client, &name, WaitCondition::RequestsApplied, format).await,
    }
}

async fn request(
    client: &AdminClient,
    name: &TaskName,
    tables: Vec<String>,
    dismiss: bool,
) -> Result<pb::RepairTaskResponse, CommandError> {
    let request =
        pb::RepairTaskRequest { request_id: request_id(), name: name.to_string(), tables, dismiss };
    client.call(&format!("task {name}"), request, Admin::repair_task).await
}

/// Shows progress until the repairs of the tables in `oids` have ended, and returns the reports of
/// these tables. An empty `oids` selects all tables.
pub(super) async fn follow(
    client: &AdminClient,
    name: &TaskName,
    oids: &[u32],
    format: OutputFormat,
) -> Result<Vec<TableReport>, CommandError> {
    // indicatif draws only on a terminal.
    let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    let mut printed_at = Instant::now();
    let deadline = client.deadline();

    loop {
        let task = wait::get(client, name).await?;
        wait::check_active(&task)?;
        let mut tables = tables(&task)?;
        tables.retain(|table| table.published && (oids.is_empty() || oids.contains(&table.oid)));

        let is_applied = task.is(Phase::Synchronizing)
            && task.reports().any(|report| report.snapshot_request >= task.snapshot_request);
        let running: Vec<_> = tables.iter().filter(|table| table.is_being_repaired()).collect();
        // Prefer a table whose repair reports an activity to one that is queued.
        let line = match running.iter().min_by_key(|table| table.repair_activity.is_empty()) {
            _ if !is_applied => format!("waiting for task {name} to take the request"),
            None => return Ok(tables),
            Some(table) => {
                let cause =
                    table.fault.as_ref().map_or(&table.repair_activity, |fault| &fault.message);
                let activity = if cause.is_empty() { "queued" } else { cause };
                format!("{} to repair; {}: {activity}", running.len(), table.name)
            }
        };

        if client.timeout_is_explicit && Instant::now() + POLL_INTERVAL >= deadline {
            let reason = format!("was not repaired within the timeout: {line}");
            return Err(CommandError::new(
                ExitStatus::Unreachable,
                "timeout",
                format!("task {name}"),
                reason,
            )
            .remedy(Remedy::run(
                "the repair continues; follow it",
                format!("tidewire task get {name}"),
            )));
        }

        if !std::io::stderr().is_terminal() && printed_at.elapsed() >= PROGRESS_INTERVAL {
            progress(format, &line);
            printed_at = Instant::now();
        }
        show_progress(&spinner, &line);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

//! Implements `tidewire task recover` and `tidewire task pause --release-slot`.

use tidewire_client::task::undelivered_changes;
use tidewire_client::{Admin, AdminClient, CALL_TIMEOUT, CommandError, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::required;
use tidewire_shared::{Phase, Remedy, TaskName, TaskSpec, WaitCondition};

use super::{object_name, repair};
use crate::args::task::RecoverArgs;
use crate::command::{confirm, wait};
use crate::output::recovery::RecoveryView;
use crate::output::{OutputFormat, print, progress};

/// Shows what a recovery does, starts it, and follows its repairs.
pub(super) async fn run(
    client: &AdminClient,
    args: RecoverArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let RecoverArgs { name, dry_run, yes } = args;
    let object = object_name(&name);
    let waiting_client = client.with_default_timeout(wait::WAIT_TIMEOUT);
    let request = |dry_run| pb::RecoverTaskRequest {
        request_id: request_id(),
        name: name.to_string(),
        dry_run,
    };

    let plan = waiting_client
        .call(&object, request(true), Admin::recover_task)
        .await?
        .recovery
        .unwrap_or_default();
    let view = RecoveryView::new(name.as_str(), plan.clone());
    if dry_run {
        return print(format, &view, |_| view.plan());
    }

    progress(format, &view.plan());
    if !yes {
        confirm::required(
            &object,
            "a recovery resumes the task and writes to its topics",
            "Recover",
        )?;
    }

    progress(format, "recovering; a new slot has to wait for the source's open transactions");
    let done = waiting_client.call(&object, request(false), Admin::recover_task).await?.recovery;
    let recovery = done.unwrap_or(plan);

    let mut tables = repair::follow(client, &name, &[], format).await?;
    tables.retain(|table| {
        recovery.tables.iter().any(|other| other.name == table.name && other.obstacle.is_empty())
    });
    // A table without records gets its snapshot instead of a repair.
    tables.retain(|table| table.repair.is_some());

    let view = RecoveryView::new(name.as_str(), recovery).with_repairs(&tables);
    print(format, &view, |_| view.report())?;
    repair::check_repaired(&name, view.repairs())
}

/// Delivers the pending changes, pauses the task, and drops its slot and publication.
pub(super) async fn release_slot(
    client: &AdminClient,
    name: &TaskName,
    yes: bool,
    format: OutputFormat,
) -> Result<pb::Task, CommandError> {
    let object = object_name(name);
    let client = &client.with_default_timeout(wait::WAIT_TIMEOUT);
    let task = wait::get(client, name).await?;
    let is_stopped = matches!(task.phase(), Some(Phase::Paused | Phase::Failed));
    let spec: TaskSpec = required("spec", task.spec)?;
    if !spec.has_managed_slot() {
        return Err(CommandError::refused(object, "has no managed replication slot")
            .remedy("pause it without --release-slot; Tidewire never drops an existing slot"));
    }

    let task = if is_stopped {
        progress(format, &format!("task {name} is not running, so it cannot catch up first"));
        let counting_client = client.with_default_timeout(CALL_TIMEOUT);
        if !yes && let Some(loss) = undelivered_changes(&counting_client, name.as_str()).await {
            let resume = Remedy::run("deliver them first", format!("tidewire task resume {name}"));
            confirm::required(&object, &loss, "Release")
                .map_err(|failure| failure.remedy(resume.or("add --yes to confirm")))?;
        }
        drop_slot(client, name).await?
    } else {
        progress(format, &format!("waiting for task {name} to catch up"));
        Box::pin(catch_up_and_release(client, name, format)).await?
    };
    progress(
        format,
        &format!("the slot is released; to continue, run `tidewire task recover {name}`"),
    );
    Ok(task)
}

async fn catch_up_and_release(
    client: &AdminClient,
    name: &TaskName,
    format: OutputFormat,
) -> Result<pb::Task, CommandError> {
    let request =
        pb::CatchUpAndReleaseSlotRequest { request_id: request_id(), name: name.to_string() };
    let observe = wait::observer(WaitCondition::CaughtUp, format);
    let last = client
        .follow(&object_name(name), request, Admin::catch_up_and_release_slot, observe)
        .await?;
    wait::outcome(name, last, "release its slot").map_err(|timeout| {
        let text = "the task may have paused and released its slot since; repeat the command";
        timeout.remedy(Remedy::run(text, format!("tidewire task pause {name} --release-slot")))
    })
}

async fn drop_slot(client: &AdminClient, name: &TaskName) -> Result<pb::Task, CommandError> {
    let request = pb::GetTaskRequest { name: name.to_string() };
    let response = client.call(&object_name(name), request, Admin::release_slot).await?;
    Ok(response.task.unwrap_or_default())
}

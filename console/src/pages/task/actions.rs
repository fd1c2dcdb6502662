//! The actions on a task. Those that lose or repeat data ask for the task's name.

use std::sync::Arc;

use askama::Template;
use tidewire_client::task::undelivered_changes;
use tidewire_client::{Admin, CommandError, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::task::v1::{RecoveredTable, Recovery};
use tidewire_shared::documents::spec::Managed;
use tidewire_shared::{RewindTarget, TaskOperation, counted};

use super::TaskHeader;
use crate::context::{PageResult, RequestContext, redirect};
use crate::format::{FormatText, FormatTime};
use crate::pages::confirm::Confirmation;

fn task_request(cx: &RequestContext) -> pb::TaskRequest {
    pb::TaskRequest { request_id: request_id(), name: cx.name(), waive: None }
}

fn recorded(url: &str) -> PageResult {
    redirect(&format!("{url}?done=requested"))
}

/// Starts, pauses or resumes a task.
pub(crate) async fn request(cx: Arc<RequestContext>) -> PageResult {
    let client = cx.worker();
    let request = task_request(&cx);
    let object = format!("task {}", cx.name());
    let response = match cx.path.get("action") {
        "start" => client.call(&object, request, Admin::start_task).await,
        "pause" => client.call(&object, request, Admin::pause_task).await,
        "resume" => client.call(&object, request, Admin::resume_task).await,
        action => Err(CommandError::not_found(format!("action {action}"), "does not exist")),
    };
    recorded(&format!("/tasks/{}", response?.task.unwrap_or_default().name))
}

/// Pauses or resumes one topic of a copy task.
pub(crate) async fn hold_topic(cx: Arc<RequestContext>) -> PageResult {
    let client = cx.worker();
    let object = format!("task {}", cx.name());
    let pauses = cx.params.has("pause");
    let topics = cx.params.all(if pauses { "pause" } else { "resume" });
    let request = pb::TopicsRequest { request_id: request_id(), name: cx.name(), topics };
    let response = if pauses {
        client.call(&object, request, Admin::pause_topics).await
    } else {
        client.call(&object, request, Admin::resume_topics).await
    };
    recorded(&format!("/tasks/{}/topics", response?.task.unwrap_or_default().name))
}

pub(crate) async fn terminate(cx: Arc<RequestContext>) -> PageResult {
    cx.require("TerminateTask")?;
    let page = TaskHeader::fetch(&cx).await?;
    let confirmation = Confirmation::new(&cx, "Terminate task", &page.url).asking_for_name();
    if confirmation.is_given() {
        cx.worker().call(&page.object(), task_request(&cx), Admin::terminate_task).await?;
        return recorded(&page.url);
    }
    let slot =
        "The replication slot is kept, and retains WAL on the source until the task is deleted.";
    let effects = [
        "The task stops permanently and cannot be restarted. It delivers no further changes.",
        "Records that are already in Kafka stay there.",
    ];
    confirmation.ask(effects.into_iter().chain((!page.task.is_copy()).then_some(slot)))
}

pub(crate) async fn delete(cx: Arc<RequestContext>) -> PageResult {
    cx.require("DeleteTask")?;
    let page = TaskHeader::fetch(&cx).await?;
    let confirmation = Confirmation::new(&cx, "Delete task", &page.url).asking_for_name();
    if confirmation.is_given() {
        // The list of tasks shows any objects that could not be dropped.
        cx.worker().call(&page.object(), task_request(&cx), Admin::delete_task).await?;
        return redirect("/?done=deleted");
    }
    let slot = page.task.spec()?.as_postgres().map(|task| match task.source.slot {
        Managed::Managed => "Its replication slot is dropped, so changes that it has not delivered are lost.",
        Managed::Existing(_) => "The replication slot was created outside Tidewire. It is kept, and retains WAL on the source.",
    });
    let lost = "The task's settings, position and history are lost. A new task with the same name starts from the beginning.";
    let kept = "Topics and the records in them are kept.";
    confirmation.ask([Some(lost), slot, Some(kept)].into_iter().flatten())
}

#[derive(Template)]
#[template(path = "task/snapshot.html")]
struct SnapshotPage<'a> {
    page: &'a TaskHeader<'a>,
    tables: Vec<String>,
}

pub(crate) async fn snapshot(cx: Arc<RequestContext>) -> PageResult {
    cx.require("SnapshotTask")?;
    let page = &TaskHeader::fetch(&cx).await?;
    if !cx.is_post {
        let tables = tidewire_client::task::tables(&page.task)?.into_iter();
        let tables = tables.filter(|table| table.published).map(|table| table.name).collect();
        return page.render(&SnapshotPage { page, tables });
    }
    let mut tables = cx.params.all("table");
    tables.retain(|table| !table.is_empty());
    let name = cx.name();
    let cancel = cx.params.has("cancel");
    let request = pb::SnapshotTaskRequest { request_id: request_id(), name, tables, cancel };
    cx.worker().call(&page.object(), request, Admin::snapshot_task).await?;
    recorded(&format!("{}/tables", page.url))
}

/// Repairs one table or all tables. With the parameter `dismiss`, removes the tables' warnings
/// instead or, for a copy task, the problems of its verdicts and rejected records.
pub(crate) async fn repair(cx: Arc<RequestContext>) -> PageResult {
    cx.require("RepairTask")?;
    let page = TaskHeader::fetch(&cx).await?;
    let table = cx.params.get("table");
    let dismiss = cx.params.has("dismiss");
    let is_copy = page.task.is_copy();

    let (action, effects) = if dismiss && is_copy {
        (
            "Dismiss",
            [
                "The problems are removed until the task rejects another record, or a difference grows.",
                "Nothing is written, so any differences stay in the target.",
            ],
        )
    } else if dismiss {
        (
            "Dismiss warnings",
            [
                "The warnings are removed, and running repairs are cancelled.",
                "Nothing is written, so any differences stay in the topics.",
            ],
        )
    } else {
        (
            "Repair",
            [
                "The task reads the tables and their topics completely, while changes keep flowing.",
                "It writes the current row for each missing or different key, and a delete for each extra one.",
            ],
        )
    };

    let back_url = if is_copy { page.url.clone() } else { format!("{}/tables", page.url) };
    let confirmation = Confirmation::new(&cx, action, &back_url).repeating(["table", "dismiss"]);
    let confirmation = if !table.is_empty() {
        confirmation.subject(table.to_owned())
    } else if is_copy {
        confirmation.with_question(format!("{action} the rejected records and all verdicts?"))
    } else if dismiss {
        confirmation.with_question("Dismiss the warnings of all tables?")
    } else {
        confirmation.with_question("Repair all tables?")
    };
    if !confirmation.is_given() {
        return confirmation.ask(effects);
    }

    let tables = Vec::from_iter((!table.is_empty()).then(|| table.to_owned()));
    let request =
        pb::RepairTaskRequest { request_id: request_id(), name: cx.name(), tables, dismiss };
    cx.worker().call(&page.object(), request, Admin::repair_task).await?;
    recorded(&back_url)
}

#[derive(Template)]
#[template(path = "task/rewind.html")]
struct Rewind<'a> {
    page: &'a TaskHeader<'a>,
    is_invalid: bool,
}

pub(crate) async fn rewind(cx: Arc<RequestContext>) -> PageResult {
    cx.require("RewindTask")?;
    let page = &TaskHeader::fetch(&cx).await?;
    let to = if cx.is_post { cx.params.get("to") } else { "" };

    let mut request =
        pb::RewindTaskRequest { request_id: request_id(), name: cx.name(), ..Default::default() };
    match to.parse() {
        Ok(RewindTarget::Wal(at)) if !page.task.is_copy() => request.at = Some(at.into()),
        Ok(RewindTarget::Topics(places)) if page.task.is_copy() => {
            request.places = places.into_iter().map(Into::into).collect();
        }
        _ => return page.render(&Rewind { page, is_invalid: cx.is_post }),
    }

    let confirmation =
        Confirmation::new(&cx, "Rewind task", &page.url).asking_for_name().with_field("to", to);
    if confirmation.is_given() {
        cx.worker().call_once(&page.object(), request, Admin::rewind_task).await?;
        return recorded(&format!("{}/history", page.url));
    }

    let effects = if page.task.is_copy() {
        vec![
            format!("The position becomes `{to}`."),
            "A partition that moves back copies its records a second time.".to_owned(),
            "A partition that moves forward skips its records permanently.".to_owned(),
        ]
    } else {
        request.look_only = true;
        cx.worker().call(&page.object(), request, Admin::rewind_task).await?.moved
    };
    confirmation.ask(effects)
}

pub(crate) async fn recover(cx: Arc<RequestContext>) -> PageResult {
    cx.require("RecoverTask")?;
    let page = TaskHeader::fetch(&cx).await?;
    let confirmation = Confirmation::new(&cx, "Recover task", &page.url).asking_for_name();
    let dry_run = !confirmation.is_given();
    let request = pb::RecoverTaskRequest { request_id: request_id(), name: cx.name(), dry_run };
    let response = cx.worker().call(&page.object(), request, Admin::recover_task).await?;
    if !dry_run {
        return recorded(&format!("{}/tables", page.url));
    }
    let Recovery { mut effects, tables, .. } = response.recovery.unwrap_or_default();
    for RecoveredTable { name, obstacle, rows, is_estimate } in tables {
        let about = if is_estimate { "about " } else { "" };
        effects
            .extend(rows.map(|rows| format!("table {name} has {about}{}", counted(rows, "row"))));
        effects.extend(
            (!obstacle.is_empty()).then(|| format!("table {name} is not repaired: {obstacle}")),
        );
    }
    confirmation.ask(effects)
}

/// Returns the confirmation of a release, whether or not the task catches up first.
pub(super) fn release_confirmation<'a>(cx: &'a RequestContext, back: &str) -> Confirmation<'a> {
    Confirmation::new(cx, "Release slot", back)
        .with_question(format!("Release the slot of `{}`?", cx.name()))
        .asking_for_name()
}

pub(crate) async fn release(cx: Arc<RequestContext>) -> PageResult {
    cx.require("ReleaseSlot")?;
    let page = TaskHeader::fetch(&cx).await?;
    let confirmation = release_confirmation(&cx, &page.url);
    if confirmation.is_given() {
        cx.worker().call(&page.object(), page.request(), Admin::release_slot).await?;
        return recorded(&page.url);
    }
    let loss = undelivered_changes(&cx.worker(), &cx.name()).await;
    confirmation.ask([
        "The task's replication slot and managed publication are dropped.",
        loss.as_deref().unwrap_or("The slot holds no undelivered changes."),
        "The task continues only with a recovery, which repairs its tables.",
    ])
}

#[derive(Template)]
#[template(path = "task/rename.html")]
struct RenamePage<'a> {
    page: &'a TaskHeader<'a>,
}

pub(crate) async fn rename(cx: Arc<RequestContext>) -> PageResult {
    cx.require("RenameTask")?;
    let page = &TaskHeader::fetch(&cx).await?;
    if !cx.is_post {
        return page.render(&RenamePage { page });
    }
    let new_name = cx.params.get("to").trim().to_owned();
    let request = pb::RenameTaskRequest { request_id: request_id(), name: cx.name(), new_name };
    let response = cx.worker().call(&page.object(), request, Admin::rename_task).await?;
    recorded(&format!("/tasks/{}", response.task.unwrap_or_default().name))
}

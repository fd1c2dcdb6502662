//! The tabs of a task's page. Their templates extend `task/base.html`, which shows the header, the
//! actions and the first problem.

pub(crate) mod actions;
mod activity;
pub(crate) mod catch_up;
mod compare;
mod consumer;
mod copy_groups;
mod copy_topics;
mod cutover;
mod objects;
mod overview;
mod records;
mod status;
mod translate;
mod verify;

use std::sync::Arc;

use askama::Template;
use tidewire_client::{Admin, CommandError};
use tidewire_import::REHEARSAL_SUFFIX;
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::precheck_task_request::Subject;
use tidewire_proto::convert::{ConvertError, optional};
use tidewire_shared::{Remedy, TableReport, TaskOperation};

pub(crate) use self::activity::{history, logs, shards};
pub(crate) use self::compare::compare;
pub(crate) use self::copy_groups::groups;
pub(crate) use self::copy_topics::topics;
pub(crate) use self::cutover::cutover;
pub(crate) use self::objects::{partitions, tables};
pub(crate) use self::overview::overview;
pub(crate) use self::records::records;
pub(crate) use self::status::ReportedTask;
pub(crate) use self::translate::translate;
pub(crate) use self::verify::{ConsoleVerification, verify};

use super::confirm::Confirmation;
use super::precheck::{PrecheckForm, WaiverOptions, update_waivers};
use crate::context::{PageResult, RequestContext, redirect};
use crate::document::{EditableDocument, complete_document, short_document};
use crate::format::{FormatText, FormatTime};

/// The actions in the More menu, each with the hint that is shown while it is not offered.
const MENU: [(TaskOperation, &str); 9] = [
    (TaskOperation::Snapshot, "Needs a running exactly-once task"),
    (TaskOperation::Verify, "Needs a synchronizing task"),
    (TaskOperation::Rewind, "Pause the task first"),
    (TaskOperation::Recover, "Pause the task first"),
    (TaskOperation::Release, ""),
    (TaskOperation::Cutover, ""),
    (TaskOperation::Rename, ""),
    (TaskOperation::Terminate, ""),
    (TaskOperation::Delete, ""),
];

/// An action in the More menu.
struct TaskMenuEntry {
    action: TaskOperation,
    is_offered: bool,
    /// What the action needs, or an empty string if the menu hides it while it is not offered.
    hint: &'static str,
}

/// Returns the RPC behind an action.
fn rpc_method(action: TaskOperation) -> &'static str {
    match action {
        TaskOperation::Start => "StartTask",
        TaskOperation::Resume => "ResumeTask",
        TaskOperation::Pause => "PauseTask",
        TaskOperation::Modify => "ApplyTask",
        TaskOperation::Snapshot => "SnapshotTask",
        TaskOperation::Verify => "VerifyTask",
        TaskOperation::Rewind => "RewindTask",
        TaskOperation::Recover => "RecoverTask",
        TaskOperation::Release => "ReleaseSlot",
        TaskOperation::Cutover => "CutOverTask",
        TaskOperation::Rename => "RenameTask",
        TaskOperation::Terminate => "TerminateTask",
        TaskOperation::Delete => "DeleteTask",
    }
}

/// Returns the key of the confirmation for an applied task, which may still be waiting for its
/// precheck.
pub(super) fn notice(applied: &pb::ApplyTaskResponse) -> &'static str {
    let is_pending = applied.task.as_ref().is_some_and(|task| task.modification.is_some());
    if is_pending { "modified" } else { "saved" }
}

/// What every tab shows.
struct TaskHeader<'a> {
    cx: &'a RequestContext,
    task: ReportedTask,
    /// The path of the task's page.
    url: String,
}

impl<'a> TaskHeader<'a> {
    async fn fetch(cx: &'a RequestContext) -> Result<Self, CommandError> {
        let task = ReportedTask::fetch(cx, &cx.name()).await?;
        Ok(Self { cx, url: format!("/tasks/{}", task.name), task })
    }

    /// Whether the user's role permits an action.
    fn may(&self, action: TaskOperation) -> bool {
        self.cx.may(rpc_method(action))
    }

    /// Whether the user's role and the task's state both allow an action.
    fn offers(&self, action: TaskOperation) -> bool {
        self.may(action) && self.task.allows(action)
    }

    fn menu(&self) -> [TaskMenuEntry; MENU.len()] {
        MENU.map(|(action, hint)| TaskMenuEntry { action, is_offered: self.offers(action), hint })
    }

    /// Whether the user may have the running task catch up and release its slot.
    fn offers_catch_up_and_release(&self) -> bool {
        self.cx.may("CatchUpAndReleaseSlot")
            && self.task.is_synchronizing()
            && self.task.spec().is_ok_and(|spec| spec.has_managed_slot())
    }

    /// Whether a recovery is the remedy for the task's error.
    fn needs_recovery(&self) -> bool {
        let remedy = self.task.error.as_ref().map(|error| Remedy::from_text(&error.remedy));
        self.offers(TaskOperation::Recover)
            && remedy.is_some_and(|remedy| remedy.ends_with_recovery())
    }

    /// Returns the path suffix and the label of each tab.
    fn tabs(&self) -> Vec<(&'static str, &'static str)> {
        let mut tabs = vec![("", "Overview"), ("/records", "Records")];
        if self.task.is_copy() {
            tabs.extend([("/topics", "Topics"), ("/groups", "Groups")]);
        } else {
            tabs.push(("/tables", "Tables"));
        }
        tabs.extend([
            ("/shards", "Shards"),
            ("/logs", "Logs"),
            ("/history", "History"),
            ("/precheck", "Precheck"),
            ("/yaml", "YAML"),
        ]);
        tabs.retain(|(suffix, _)| *suffix != "/records" || self.cx.may("TailTask"));
        if self.task.name.ends_with(REHEARSAL_SUFFIX) && self.cx.may("CompareTask") {
            tabs.push(("/compare", "Compare"));
        }
        if self.task.is_copy() && self.cx.may("TranslateOffsets") {
            tabs.push(("/translate", "Offsets"));
        }
        tabs
    }

    /// Whether the page belongs to a tab. The partitions are a detail of the topics.
    fn is_in_tab(&self, suffix: &str) -> bool {
        self.is_at(suffix) || (suffix == "/topics" && self.is_at("/partitions"))
    }

    fn is_at(&self, suffix: &str) -> bool {
        self.cx.uri.path().strip_prefix(&self.url) == Some(suffix)
    }

    /// Returns the reported tables or, if the task is stopped, the last known ones.
    fn shown_tables(&self) -> Result<Vec<TableReport>, ConvertError> {
        if self.is_last_known() {
            tidewire_client::task::last_known_tables(&self.task)
        } else {
            tidewire_client::task::tables(&self.task)
        }
    }

    /// Whether [`Self::shown_tables`] are those of a stopped task.
    fn is_last_known(&self) -> bool {
        self.task.last_known_tables.is_some()
    }

    fn request(&self) -> pb::GetTaskRequest {
        pb::GetTaskRequest { name: self.task.name.clone() }
    }

    fn object(&self) -> String {
        format!("task {}", self.task.name)
    }

    fn render(&self, tab: &impl Template) -> PageResult {
        self.cx.render(self.task.title(), tab)
    }
}

#[derive(Template)]
#[template(path = "task/precheck.html")]
struct Precheck<'a> {
    page: &'a TaskHeader<'a>,
    report: Option<PrecheckForm>,
    /// The report that rejected the latest revision.
    refused: Option<PrecheckForm>,
}

pub(crate) async fn precheck(cx: Arc<RequestContext>) -> PageResult {
    let page = &TaskHeader::fetch(&cx).await?;
    if cx.is_post {
        let item = cx.params.get("override");
        let confirmation =
            Confirmation::new(&cx, "Override check", cx.uri.path()).subject(item.into());
        if !item.is_empty() && !confirmation.is_given() {
            let effect = "From now on the task starts despite this failure. This cannot be undone.";
            return confirmation.repeating(["override"]).ask([effect]);
        }
        let mut waive = pb::Waive::default();
        update_waivers(&mut waive, &cx.params);
        let subject = Some(Subject::Name(cx.name()));
        let request = pb::PrecheckTaskRequest { subject, waive: Some(waive) };
        cx.worker().call(&page.object(), request, Admin::precheck_task).await?;
        return redirect(cx.uri.path());
    }
    let waivers =
        if cx.may("PrecheckTask") { WaiverOptions::Permanent } else { WaiverOptions::None };
    let report = optional("task.precheck", page.task.precheck.clone())?;
    let refused = page.task.modification.clone().and_then(|modification| modification.refused);
    page.render(&Precheck {
        page,
        report: report.map(|report| PrecheckForm::new(report, waivers)),
        refused: optional("task.modification", refused)?
            .map(|report| PrecheckForm::new(report, WaiverOptions::None).with_id("refused")),
    })
}

#[derive(Template)]
#[template(path = "task/yaml.html")]
struct Yaml<'a> {
    page: &'a TaskHeader<'a>,
    yaml: String,
    is_complete: bool,
}

pub(crate) async fn yaml(cx: Arc<RequestContext>) -> PageResult {
    let page = &TaskHeader::fetch(&cx).await?;
    let is_complete = cx.params.has("complete");
    page.render(&Yaml { page, yaml: document(&page.task, is_complete)?.yaml(), is_complete })
}

pub(crate) async fn download(cx: Arc<RequestContext>) -> PageResult {
    super::download(&document(
        &ReportedTask::fetch(&cx, &cx.name()).await?,
        cx.params.has("complete"),
    )?)
}

fn document(task: &ReportedTask, is_complete: bool) -> Result<EditableDocument, CommandError> {
    let spec = task.spec()?;
    Ok(if is_complete { complete_document(&spec) } else { short_document(&spec) })
}

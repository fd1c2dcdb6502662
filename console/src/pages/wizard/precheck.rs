//! The last step: prechecks the draft, and creates or modifies the task.

use askama::Template;
use serde_json::Value;
use similar::{ChangeTag, TextDiff};
use tidewire_client::{Admin, CommandError, request_id};
use tidewire_document::DocumentResource;
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::precheck_task_request::Subject;
use tidewire_proto::convert::required;
use tidewire_shared::TaskSpec;
use tidewire_shared::status::precheck::{CheckItem, CheckResult, PrecheckReport, SuggestedSetting};

use super::{WizardDraft, WizardFrame, WizardStep, connections};
use crate::context::{PageResult, RequestContext};
use crate::format::FormatText;
use crate::pages::confirm::Confirmation;
use crate::pages::precheck::{PrecheckForm, WaiverOptions, update_waivers};
use crate::pages::task::{self, ReportedTask};
use crate::remedy::RenderRemedy;

#[derive(Template)]
#[template(path = "wizard/precheck.html")]
struct View<'a> {
    wizard: &'a WizardFrame<'a>,
    /// Absent until the current document has been checked.
    report: Option<Result<PrecheckForm, CommandError>>,
    /// The YAML lines that a modification changes, with their context.
    changes: Vec<(ChangeTag, String)>,
}

impl View<'_> {
    fn has_passed(&self) -> bool {
        self.wizard.problems.is_empty() && matches!(&self.report, Some(Ok(report)) if report.passed)
    }
}

pub(super) fn show(cx: &RequestContext, draft: &mut WizardDraft) -> PageResult {
    draft.validated.extend(WizardStep::ALL);
    let wizard = &WizardFrame::new(cx, draft, WizardStep::Precheck);
    let current = draft.precheck.as_ref().filter(|(checked, _)| *checked == draft.document);
    let current = current.map(|(_, result)| result);
    let report = current.cloned().map(|result| {
        result
            .map(|report| PrecheckForm::new(report, WaiverOptions::Reversible(draft.waive.clone())))
    });
    // An invalid document is shown with its defaults, so the original needs them too.
    let is_valid = draft.document.parse().is_ok();
    let original = if is_valid { draft.shown(&draft.original) } else { draft.original.clone() };
    let changes = changed_lines(&original.yaml(), &wizard.yaml);
    wizard.render(&View { wizard, report, changes })
}

/// Applies the setting that the last precheck has proposed for an item.
fn apply_fix(draft: &mut WizardDraft, item: &str) {
    let Some((_, Ok(report))) = &draft.precheck else { return };
    let item = report.items.iter().find(|reported| reported.name == item);
    if let Some(SuggestedSetting { key, value }) = item.and_then(|item| item.setting.as_ref()) {
        draft.document.set(key, value.parse().unwrap_or_else(|_| Value::from(value.as_str())));
    }
}

fn changed_lines(old: &str, new: &str) -> Vec<(ChangeTag, String)> {
    let diff = TextDiff::from_lines(old, new);
    let hunks = diff.grouped_ops(2).concat();
    let changes = hunks.iter().flat_map(|hunk| diff.iter_changes(hunk));
    changes.map(|change| (change.tag(), change.value().trim_end().to_owned())).collect()
}

/// Returns the report of the draft's present document, if a precheck has run for it.
fn current_report(draft: &WizardDraft) -> Option<&PrecheckReport> {
    match &draft.precheck {
        Some((checked, Ok(report))) if *checked == draft.document => Some(report),
        _ => None,
    }
}

/// Returns the page that asks before an edit makes hidden data visible, unless the request is the
/// answer to that page. An answer counts only for the report that the page has shown.
pub(super) fn confirmation(cx: &RequestContext, draft: &WizardDraft) -> Option<PageResult> {
    if !cx.params.has("apply") {
        return None;
    }
    let report = current_report(draft)?;
    let item = report
        .items
        .iter()
        .find(|item| item.name == CheckItem::REVEALED_DATA && item.result != CheckResult::Pass)?;

    let checked_at = report.at_ms.to_string();
    let confirmation = Confirmation::new(cx, "Reveal and apply", cx.uri.path());
    if confirmation.is_given() && cx.params.get("checked") == checked_at {
        return None;
    }
    let confirmation = confirmation.with_question("Make hidden data visible?");
    let effects = std::iter::once(item.message.as_str()).chain(item.found.lines());
    Some(confirmation.repeating(["apply", "digest"]).with_field("checked", checked_at).ask(effects))
}

pub(super) async fn submit(
    cx: &RequestContext,
    draft: &mut WizardDraft,
) -> Result<Option<String>, CommandError> {
    if cx.params.has("go") {
        return Ok(None);
    }
    apply_fix(draft, cx.params.get("fix"));
    connections::check_name(cx, draft).await?;
    let (Ok(DocumentResource::Task(spec)), None) = (draft.document.parse(), &draft.taken_name)
    else {
        return Ok(None);
    };
    // An edit needs a report, which says what it reveals. Another tab may have changed the draft.
    if cx.params.has("apply") && (draft.base.is_none() || current_report(draft).is_some()) {
        return Box::pin(apply(cx, draft, spec)).await.map(Some);
    }
    update_waivers(&mut draft.waive, &cx.params);
    let object = format!("task {}", spec.name());
    let subject = Some(Subject::Spec(spec.into()));
    let waive = Some(draft.waive.clone());
    let request = pb::PrecheckTaskRequest { subject, waive };
    let response = cx.worker().call(&object, request, Admin::precheck_task).await;
    let report = response.and_then(|response| Ok(required("report", response.report)?));
    draft.precheck = Some((draft.document.clone(), report));
    // Discard the cached lists of tables and topics, because the user may be about to create a
    // missing table or topic.
    draft.forget_discoveries();
    Ok(None)
}

/// Applies the draft, and returns the path of the task's page.
async fn apply(
    cx: &RequestContext,
    draft: &mut WizardDraft,
    spec: TaskSpec,
) -> Result<String, CommandError> {
    let name = spec.name().to_string();
    let object = format!("task {}", spec.name());
    if let Some((id, revision)) = &draft.base {
        let current = ReportedTask::fetch(cx, &name).await?;
        let is_pending = current
            .modification
            .as_ref()
            .is_some_and(|modification| modification.refused.is_none());
        if current.id != *id || current.revision != *revision || is_pending {
            return Err(CommandError::refused(object, "has changed since this draft was opened")
                .remedy(
                    "download the YAML to keep your edits, then choose Modify on the task again",
                ));
        }
    }
    let spec = Some(spec.into());
    let waive = Some(draft.waive.clone());
    let request = pb::ApplyTaskRequest { request_id: request_id(), spec, waive };
    let applied = cx.worker().call(&object, request, Admin::apply_task).await?;
    let mut done = task::notice(&applied);
    let task = applied.task.unwrap_or_default();
    if cx.params.get("apply") == "start" {
        // If the start fails, the next attempt must not mistake the new task for another user's
        // task of the same name.
        draft.base = Some((task.id, task.revision));
        let request = pb::TaskRequest { request_id: request_id(), name: name.clone(), waive: None };
        cx.worker().call(&object, request, Admin::start_task).await?;
        done = "started";
    }
    cx.session.drafts.remove(&cx.name());
    Ok(format!("/tasks/{name}?done={done}"))
}

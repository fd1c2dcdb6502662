//! Applies spec changes: immediately if the task has never run, otherwise after a precheck.

use std::sync::Arc;

use tidewire_shared::status::precheck::{CheckResult, PrecheckReport};
use tidewire_shared::version::Feature;
use tidewire_shared::{Desired, Phase, Remedy, TaskId, TaskSpec};

use super::refused;
use super::reshard::{check_reshard_allowed, resize_if_never_run};
use crate::apply::secrets::restore_task_secrets;
use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::task::action::allowed_actions;
use crate::state::task::lifecycle::settled_phase;
use crate::state::task::revision::{
    Revision, RevisionVerdict, SpecDraft, StoredSpec, changed_immutable_key, difference,
    push_revision,
};
use crate::state::task::{PrecheckState, Task};

/// The author and time of a request.
#[derive(Clone, Copy)]
pub(crate) struct RequestOrigin<'c> {
    pub(crate) by: &'c str,
    pub(crate) at_ms: i64,
}

/// Returns the first entry of a task's revision history.
pub(crate) fn first_revision(origin: RequestOrigin<'_>) -> Revision {
    Revision {
        number: 1,
        at_ms: origin.at_ms,
        by: origin.by.to_owned(),
        changes: Vec::new(),
        verdict: RevisionVerdict::Taken,
    }
}

pub(crate) fn modify(
    state: &mut ClusterState,
    id: &TaskId,
    spec: &Arc<TaskSpec>,
    origin: RequestOrigin<'_>,
) -> ApplyResult {
    state.check_channels_exist(spec)?;
    let task = state.tasks.get(id).ok_or_else(|| CommandRejection::no_task(id))?;
    let spec = &restore_task_secrets(spec, Some(&task.spec))?;
    let requested = state.resolve(spec)?;
    // Compare the resolved specs, because a key may come from a connection.
    let current = state.resolve(&task.spec)?;

    let task = state.tasks.get_mut(id).ok_or_else(|| CommandRejection::no_task(id))?;
    if let Some(outcome) = early_outcome(task, spec)? {
        return Ok(outcome);
    }

    let ran = task.has_run();
    if ran && let Some((key, reason)) = changed_immutable_key(&current, &requested) {
        let message = format!("`{key}` cannot change after the task has run: {reason}");
        // The text is stored, so it must stay the same even if the key has control characters.
        let remedy = format!("keep the current value of `{key}`, or create a new task");
        return Err(refused(task, message, &[]).with_remedy(Remedy::from_text(remedy)));
    }
    check_reshard_allowed(task, spec.shards())?;

    let number = task.newest_revision.saturating_add(1);
    task.newest_revision = number;
    let mut revision = Revision {
        number,
        at_ms: origin.at_ms,
        by: origin.by.to_owned(),
        changes: difference(&task.spec, spec),
        verdict: RevisionVerdict::Checking,
    };

    let not_started =
        matches!(settled_phase(task), Phase::NotStarted | Phase::PrecheckFailed | Phase::Ready);
    let document = StoredSpec { spec: Arc::clone(spec) };
    if not_started || !ran {
        revision.verdict = RevisionVerdict::Taken;
        if not_started {
            task.desired = Desired::Stopped;
            task.clearance = PrecheckState::None;
        } else {
            // The task was already started, so it runs once the new spec passes its precheck.
            task.clearance = PrecheckState::Wanted;
        }
        task.precheck = None;
        promote(task, SpecDraft { revision: number, document, refused: None });
    } else if differs_only_in_alerts(&task.spec, spec) {
        revision.verdict = RevisionVerdict::Taken;
        promote_without_restart(task, SpecDraft { revision: number, document, refused: None });
    } else {
        task.draft = Some(SpecDraft { revision: number, document, refused: None });
    }

    push_revision(&mut task.revisions, revision);
    task.updated_at_ms = origin.at_ms;
    resize_if_never_run(state, id);
    Ok(CommandOutcome::Modified { task: id.clone(), revision: number })
}

impl ClusterState {
    /// Validates `spec` as the next revision of the task with that name, if any, without changing
    /// the state. Returns the spec with redacted secrets restored.
    ///
    /// # Errors
    /// The rejection that applying the spec would produce.
    pub fn dry_run_apply(&self, spec: &Arc<TaskSpec>) -> Result<Arc<TaskSpec>, CommandRejection> {
        if let Some(task) = self.task_named(spec.name()) {
            let origin = RequestOrigin { by: "", at_ms: 0 };
            modify(&mut self.clone(), task.id(), spec, origin)?;
        }
        self.with_restored_secrets(spec)
    }
}

/// Returns the outcome of a request that repeats the current spec or draft, or a rejection if the
/// task cannot be modified now. `None` means that the modification can proceed.
///
/// A request that repeats the current spec also discards a draft whose precheck has failed.
fn early_outcome(
    task: &mut Task,
    spec: &Arc<TaskSpec>,
) -> Result<Option<CommandOutcome>, CommandRejection> {
    if task.spec.name() != spec.name() {
        let object = format!("task {}", task.name());
        return Err(CommandRejection::new(
            RejectionCode::Invalid,
            object,
            "a task cannot be renamed",
        ));
    }
    let phase = settled_phase(task);
    if let Some(draft) = task.unchecked_draft() {
        if draft.document.spec == *spec {
            let revision = draft.revision;
            return Ok(Some(CommandOutcome::Modified { task: task.id.clone(), revision }));
        }
        let message =
            format!("cannot modify: the precheck of revision {} is still running", draft.revision);
        return Err(refused(task, message, allowed_actions(phase)));
    }
    if task.spec == *spec && task.desired != Desired::Deleted {
        task.draft = None;
        return Ok(Some(CommandOutcome::Exists(task.id.clone())));
    }
    match phase {
        Phase::Terminated | Phase::Prechecking => {
            let message = format!("cannot modify: the task is {phase}");
            Err(refused(task, message, allowed_actions(phase)))
        }
        _ => Ok(None),
    }
}

/// Returns whether the specs differ only in alert rules, which nodes do not use.
fn differs_only_in_alerts(old: &TaskSpec, new: &TaskSpec) -> bool {
    without_alerts(old) == without_alerts(new)
}

fn without_alerts(spec: &TaskSpec) -> TaskSpec {
    let mut spec = spec.clone();
    spec.alerts_mut().clear();
    spec
}

/// Returns whether a running shard can follow the change from `old` to `new`. A copy cannot follow
/// its rate limits, because they also size the fetches of its consumer.
fn is_live_update(old: &TaskSpec, new: &TaskSpec) -> bool {
    let Some((before, after)) = old.as_postgres().zip(new.as_postgres()) else { return false };
    let mut updated = before.clone();
    updated.objects.clone_from(&after.objects);
    updated.limits.rows_per_second = after.limits.rows_per_second;
    updated.limits.bytes_per_second = after.limits.bytes_per_second;
    updated.snapshot.rows_per_second = after.snapshot.rows_per_second;
    differs_only_in_alerts(&updated.into(), new)
}

/// Promotes a draft to the task's spec without restarting its shards.
fn promote_without_restart(task: &mut Task, draft: SpecDraft) {
    let old = task.revision;
    let new = draft.revision;
    promote(task, draft);
    let owners = task.shards.values_mut().filter_map(|shard| shard.assignment.as_mut());
    for owner in owners.filter(|owner| owner.given.task == old) {
        owner.given.task = new;
    }
}

/// Promotes a draft to the task's spec. Reconciliation then brings it to each shard's owner.
fn promote(task: &mut Task, draft: SpecDraft) {
    task.spec = draft.document.spec;
    task.revision = draft.revision;
    task.draft = None;
}

pub(crate) fn record_revision(
    state: &mut ClusterState,
    id: &TaskId,
    number: u64,
    report: &PrecheckReport,
    at_ms: i64,
) -> ApplyResult {
    let has_live_updates = state.allows(Feature::LIVE_UPDATES);
    let task = state.tasks.get_mut(id).ok_or_else(|| CommandRejection::no_task(id))?;
    let Some(draft) = task.unchecked_draft().filter(|draft| draft.revision == number).cloned()
    else {
        let message = format!("revision {number} is not waiting for a precheck");
        return Err(CommandRejection::new(
            RejectionCode::Stale,
            format!("task {}", task.name()),
            message,
        ));
    };
    let report = report.clone().waived(&task.waivers);
    if report.passed() {
        set_verdict(task, number, RevisionVerdict::Taken);
        task.precheck = Some(Arc::new(report));
        let needs_restart = !is_live_update(&task.spec, &draft.document.spec);
        promote(task, draft);
        if has_live_updates && needs_restart {
            task.restart_outdated_owners();
        }
    } else {
        let failed = report.items.iter().filter(|item| item.result == CheckResult::Fail);
        let items = failed.map(|item| item.name.clone()).collect();
        set_verdict(task, number, RevisionVerdict::Refused(items));
        task.draft = Some(SpecDraft { refused: Some(report), ..draft });
    }
    task.updated_at_ms = at_ms;
    Ok(CommandOutcome::Done)
}

/// Discards the draft of a task that is being terminated or deleted.
pub(super) fn abandon_draft(task: &mut Task) {
    if let Some(draft) = task.draft.take()
        && draft.refused.is_none()
    {
        set_verdict(task, draft.revision, RevisionVerdict::Refused(Vec::new()));
    }
}

fn set_verdict(task: &mut Task, number: u64, verdict: RevisionVerdict) {
    if let Some(newest) = task.revisions.last_mut()
        && newest.number == number
    {
        newest.verdict = verdict;
    }
}

//! Schedules work orders: prechecks before a start or modification, cleanup before a removal, and
//! sweeps of leftovers.
//!
//! A failed order is retried on another node. After a few attempts the error becomes the result, so
//! that a start or removal cannot wait forever. Leftovers are retried indefinitely with exponential
//! backoff.

use std::sync::Arc;
use std::time::Duration;

use tidewire_shared::status::precheck::{CheckItem, CheckResult, PrecheckReport};
use tidewire_shared::{Desired, Fault, TaskSpec};

use super::plan::ReconcilePlan;
use crate::leader::action::{LeaderAction, WorkKind};
use crate::leader::liveness::NodeLiveness;
use crate::leader::observed::WorkAttempts;
use crate::state::command::CommandKind;
use crate::state::task::lifecycle::is_missing_resource;
use crate::state::task::{PrecheckState, Task};

/// Number of attempts after which the error becomes the result.
const MAX_ATTEMPTS: u32 = 3;

/// Delay between attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Initial backoff between sweeps of leftovers.
const FIRST_SWEEP_BACKOFF: Duration = Duration::from_secs(5);

/// Maximum backoff between sweeps of leftovers.
const MAX_SWEEP_BACKOFF: Duration = Duration::from_mins(10);

pub(super) fn reconcile(plan: &mut ReconcilePlan<'_>) {
    for task in plan.tasks() {
        for (kind, spec) in due_work(task) {
            match kind {
                WorkKind::CleanUp if !task.has_run() => remove(plan, task, Vec::new()),
                _ => order(plan, task, kind, spec),
            }
        }
    }
    sweep(plan);
}

/// Returns the work that a task is waiting for, each with the spec that a node needs for it.
pub(crate) fn due_work(task: &Task) -> impl Iterator<Item = (WorkKind, &Arc<TaskSpec>)> {
    let revision = task.unchecked_draft().map(|draft| (WorkKind::Revision, &draft.document.spec));
    let step = match task.desired() {
        _ if task.shards().any(|(_, shard)| shard.assignment().is_some()) => None,
        Desired::Running if task.precheck_state() == PrecheckState::Wanted => {
            Some(WorkKind::Precheck)
        }
        Desired::Deleted => Some(WorkKind::CleanUp),
        Desired::Stopped | Desired::Running | Desired::Paused | Desired::Terminated => None,
    };
    revision.into_iter().chain(step.map(|kind| (kind, task.spec())))
}

/// Retries dropping the leftovers of each removed task, with backoff, on any live node.
fn sweep(plan: &mut ReconcilePlan<'_>) {
    let no_attempts = WorkAttempts::default();
    for (id, leftovers) in plan.state.leftovers() {
        let attempts =
            plan.observed.work.get(&(id.clone(), WorkKind::Sweep)).unwrap_or(&no_attempts);
        // Double the backoff with each failure. The exponent is capped so that the shift cannot
        // overflow.
        let backoff = FIRST_SWEEP_BACKOFF
            .saturating_mul(1 << attempts.failures.min(16))
            .min(MAX_SWEEP_BACKOFF);
        let since = attempts.failed_at.max(plan.observed.grace_from);
        if is_in_progress(plan, attempts) || plan.now.monotonic.since(since) < backoff {
            continue;
        }
        let turn = usize::try_from(attempts.failures).unwrap_or(usize::MAX);
        if let Some((node, instance)) =
            plan.worker(&leftovers.document.spec, &attempts.failed_on, turn)
        {
            let kind = WorkKind::Sweep;
            let task = id.clone();
            plan.push(LeaderAction::Order { kind, draft: 0, task, node, instance });
        }
    }
}

/// Orders a task's work from a node, unless an attempt is running or has failed too recently. Gives
/// up once the attempts are used up.
fn order(plan: &mut ReconcilePlan<'_>, task: &Task, kind: WorkKind, spec: &TaskSpec) {
    let no_attempts = WorkAttempts::default();
    let attempts = plan.observed.work.get(&(task.id().clone(), kind)).unwrap_or(&no_attempts);
    if is_in_progress(plan, attempts) {
        return;
    }
    if let Some(fault) = &attempts.fault {
        // If a node is missing a resource, try the next node immediately, and give up only after
        // trying all of them.
        let missing_resource = is_missing_resource(fault);
        let gives_up = if missing_resource {
            !plan.has_untried_node(spec, &attempts.missing_resource)
        } else {
            attempts.failures >= MAX_ATTEMPTS
        };
        if gives_up {
            return give_up(plan, task, kind, fault);
        }
        if !missing_resource && plan.now.monotonic.since(attempts.failed_at) < RETRY_INTERVAL {
            return;
        }
    }
    let failures = usize::try_from(attempts.failures).unwrap_or(usize::MAX);
    // An attempt that could not be dispatched counts as a failure, but adds no node to `failed_on`.
    // Skip one node for each failure that is not accounted for there.
    let skip = failures.saturating_sub(attempts.failed_on.len());
    let Some((node, instance)) = plan.worker(spec, &attempts.failed_on, skip) else { return };
    let draft = task.unchecked_draft().map_or(0, |draft| draft.revision);
    plan.push(LeaderAction::Order { kind, draft, task: task.id().clone(), node, instance });
}

fn is_in_progress(plan: &ReconcilePlan<'_>, attempts: &WorkAttempts) -> bool {
    attempts.running.as_ref().is_some_and(|(node, instance, since)| {
        plan.liveness(node) != NodeLiveness::Gone
            && plan.observed.session(node).is_some_and(|session| session.instance == *instance)
            && plan.now.monotonic.since(*since) < plan.observed.timing().work
    })
}

/// Records the last error as the result of the work: a cleanup removes the task with that error as
/// its leftover, and a precheck fails.
fn give_up(plan: &mut ReconcilePlan<'_>, task: &Task, kind: WorkKind, fault: &Fault) {
    let id = task.id().clone();
    match (kind, task.unchecked_draft()) {
        (WorkKind::CleanUp | WorkKind::Sweep, _) => {
            remove(plan, task, vec![describe_leftover(fault)])
        }
        (WorkKind::Revision, Some(draft)) => {
            let revision = draft.revision;
            let report = failure_report(plan, fault);
            plan.propose(CommandKind::RecordRevision { task: id, revision, report });
        }
        (WorkKind::Precheck | WorkKind::Revision, _) => {
            let revision = task.revision();
            let report = failure_report(plan, fault);
            plan.propose(CommandKind::RecordPrecheck { task: id, revision, report });
        }
    }
}

/// Builds the failed report for a precheck that no node could run.
fn failure_report(plan: &ReconcilePlan<'_>, fault: &Fault) -> PrecheckReport {
    let item = CheckItem {
        name: CheckItem::NOT_RUN.to_owned(),
        result: CheckResult::Fail,
        found: fault.object.clone(),
        message: fault.message.clone(),
        remedy: fault.remedy.clone(),
        overridable: false,
        setting: None,
        waiver: None,
    };
    PrecheckReport { at_ms: plan.now.wall.as_millis(), items: vec![item] }
}

fn describe_leftover(fault: &Fault) -> String {
    if fault.remedy.is_empty() { fault.to_string() } else { format!("{fault}; {}", fault.remedy) }
}

fn remove(plan: &mut ReconcilePlan<'_>, task: &Task, left: Vec<String>) {
    plan.propose(CommandKind::RemoveTask { task: task.id().clone(), left });
}

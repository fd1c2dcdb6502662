//! Applies task lifecycle commands: creation, user actions, precheck results, failures and removal.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::status::precheck::{ClusterIds, PrecheckReport, Waiver, WaiverKind, Waivers};
use tidewire_shared::{Desired, Epoch, Fault, NodeName, Phase, ShardId, TaskId, TaskSpec};

use super::assignment::{expect_epoch, stale};
use super::modify::{RequestOrigin, abandon_draft, first_revision};
use super::reshard::new_shards;
use super::{leftovers, refused};
use crate::apply::secrets::restore_task_secrets;
use crate::state::cluster::ClusterState;
use crate::state::collections::Ring;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::task::action::{TaskAction, allowed_actions};
use crate::state::task::lifecycle::{is_crash, settled_phase};
use crate::state::task::removed::{MAX_REMOVED_TASKS, RemovedTask};
use crate::state::task::revision::push_revision;
use crate::state::task::{PrecheckState, QUARANTINE_NODES, Task, TaskFailure};

pub(crate) fn create(
    state: &mut ClusterState,
    id: &TaskId,
    spec: &Arc<TaskSpec>,
    request: RequestOrigin<'_>,
) -> ApplyResult {
    if let Some(existing) = state.task_named(spec.name()) {
        if existing.spec == *spec && existing.desired != Desired::Deleted {
            return Ok(CommandOutcome::Exists(existing.id.clone()));
        }
        let message = match existing.desired {
            Desired::Deleted => "a task with this name is being deleted",
            Desired::Stopped | Desired::Running | Desired::Paused | Desired::Terminated => {
                "a task with this name already exists with a different document"
            }
        };
        let object = format!("task {}", spec.name());
        return Err(CommandRejection::new(RejectionCode::AlreadyExists, object, message));
    }

    if state.tasks.contains_key(id)
        || state.removed(id).is_some()
        || state.leftovers_of(id).is_some()
    {
        let message = "this task ID has already been used";
        let object = format!("task {id}");
        return Err(CommandRejection::new(RejectionCode::AlreadyExists, object, message));
    }

    state.resolve(spec)?;
    let spec = restore_task_secrets(spec, None)?;
    state.check_channels_exist(&spec)?;

    let count = spec.shards();
    let shards = new_shards(state, 0..count);
    let mut revisions = Ring::default();
    push_revision(&mut revisions, first_revision(request));
    let task = Task {
        id: id.clone(),
        spec,
        revision: 1,
        desired: Desired::Stopped,
        created_at_ms: request.at_ms,
        updated_at_ms: request.at_ms,
        clearance: PrecheckState::None,
        precheck: None,
        waivers: Waivers::default(),
        failure: None,
        newest_revision: 1,
        draft: None,
        revisions,
        deeds: Ring::default(),
        indicators: Ring::default(),
        shard_numbers: count,
        shards,
        predecessors: Vec::new(),
        retired: BTreeMap::new(),
    };

    state.tasks.insert_mut(id.clone(), task);
    Ok(CommandOutcome::Created(id.clone()))
}

pub(crate) fn set_desired(
    state: &mut ClusterState,
    id: &TaskId,
    request: TaskAction,
    at_ms: i64,
) -> ApplyResult {
    let task = state.tasks.get_mut(id).ok_or_else(|| CommandRejection::no_task(id))?;
    if task.desired == Desired::Deleted {
        return match request {
            TaskAction::Delete => Ok(CommandOutcome::Unchanged),
            TaskAction::Start | TaskAction::Pause | TaskAction::Resume | TaskAction::Terminate => {
                Err(refused(task, format_args!("cannot {request}: the task is being deleted"), &[]))
            }
        };
    }

    let phase = settled_phase(task);
    let legal = allowed_actions(phase);
    if !legal.contains(&request) {
        return Err(refused(
            task,
            format_args!("cannot {request}: the task is {}", phase_name(phase)),
            legal,
        ));
    }

    task.desired = request.desired();
    // Every action ends the pause that a recorded cutover belongs to.
    state.cutovers.remove(id);
    match request {
        TaskAction::Start => {
            task.clearance = PrecheckState::Wanted;
            clear_failure(task);
        }
        TaskAction::Resume => clear_failure(task),
        TaskAction::Pause => {}
        TaskAction::Terminate | TaskAction::Delete => abandon_draft(task),
    }
    task.updated_at_ms = at_ms;
    Ok(CommandOutcome::Done)
}

/// Names a phase for a rejection message. The replicated state does not distinguish the phases of a
/// running task.
fn phase_name(phase: Phase) -> &'static str {
    if phase == Phase::Initializing { "running" } else { phase.as_str() }
}

/// Clears the task's failure and crash history. If the failed shard is still assigned, forces a
/// reassignment under a new epoch, so that its owner cannot report the old failure again.
fn clear_failure(task: &mut Task) {
    let failed = task.failure.take().map(|failure| failure.shard.index);
    for (index, shard) in &mut task.shards {
        shard.crashed_on.clear();
        if failed == Some(*index)
            && let Some(owner) = shard.assignment.as_mut()
        {
            owner.request_restart();
        }
    }
}

pub(crate) fn record_precheck(
    state: &mut ClusterState,
    id: &TaskId,
    revision: u64,
    report: &PrecheckReport,
    at_ms: i64,
) -> ApplyResult {
    let task = state.tasks.get_mut(id).ok_or_else(|| CommandRejection::no_task(id))?;
    // A delayed report for an earlier revision must not allow the current revision to start.
    if task.revision != revision {
        let message = format!("the current revision is {}, not {revision}", task.revision);
        return Err(CommandRejection::new(
            RejectionCode::Stale,
            format!("task {}", task.name()),
            message,
        ));
    }

    let report = report.clone().waived(&task.waivers);
    let verdict = if report.passed() { PrecheckState::Granted } else { PrecheckState::Refused };
    match (task.desired, task.clearance) {
        (Desired::Terminated | Desired::Deleted, _) => {
            return Err(refused(
                task,
                "the task has been terminated or deleted",
                allowed_actions(Phase::Terminated),
            ));
        }
        // For a running or paused task that already passed, a precheck is informational and does
        // not stop it.
        (Desired::Running | Desired::Paused, PrecheckState::Granted) => {}
        (Desired::Stopped | Desired::Running | Desired::Paused, _) => task.clearance = verdict,
    }

    task.precheck = Some(Arc::new(report));
    task.updated_at_ms = at_ms;
    Ok(CommandOutcome::Done)
}

/// The precheck items that a user ignores or overrides.
pub(crate) struct WaiverRequest<'c> {
    pub(crate) ignore: &'c [String],
    pub(crate) overrides: &'c [String],
    pub(crate) by: &'c str,
}

/// Stores the waivers for all future prechecks and applies them to the latest report.
pub(crate) fn waive(
    state: &mut ClusterState,
    id: &TaskId,
    request: &WaiverRequest<'_>,
    at_ms: i64,
) -> ApplyResult {
    let task = state.tasks.get_mut(id).ok_or_else(|| CommandRejection::no_task(id))?;
    if matches!(task.desired, Desired::Terminated | Desired::Deleted) {
        return Err(refused(
            task,
            "the task has been terminated or deleted",
            allowed_actions(Phase::Terminated),
        ));
    }
    let ignored = request.ignore.iter().map(|item| (item, WaiverKind::Ignored));
    let overridden = request.overrides.iter().map(|item| (item, WaiverKind::Overridden));
    for (item, kind) in ignored.chain(overridden) {
        task.waivers.add(item, Waiver { kind, by: request.by.to_owned(), at_ms });
    }
    task.precheck = task.precheck().map(|report| Arc::new(report.clone().waived(&task.waivers)));
    task.updated_at_ms = at_ms;
    Ok(CommandOutcome::Done)
}

/// A permanent shard failure reported by a node.
pub(crate) struct FailedShard<'c> {
    pub(crate) shard: &'c ShardId,
    pub(crate) epoch: Epoch,
    pub(crate) node: &'c NodeName,
    pub(crate) fault: &'c Fault,
}

/// Records a shard failure. A crashed shard is retried on other nodes first. Any other error fails
/// the task immediately.
pub(crate) fn fail(
    state: &mut ClusterState,
    failed: &FailedShard<'_>,
    last_node: bool,
    at_ms: i64,
) -> ApplyResult {
    let id = failed.shard;
    let task = state.tasks.get_mut(&id.task).ok_or_else(|| CommandRejection::no_task(&id.task))?;
    if !task.may_run() {
        return Err(stale(id, "the task is not runnable"));
    }
    let shard = task.shards.get_mut(&id.index).ok_or_else(|| CommandRejection::no_shard(id))?;
    expect_epoch(id, shard, failed.epoch)?;
    if !shard.is_on(failed.node) {
        return Err(stale(id, format_args!("the shard is not assigned to node {}", failed.node)));
    }

    let crash = is_crash(failed.fault);
    if crash {
        shard.crashed_on.insert(failed.node.clone());
    }

    let quarantined = crash && (last_node || shard.crashed_on.len() >= QUARANTINE_NODES);
    if quarantined || !crash {
        task.failure = Some(TaskFailure {
            fault: failed.fault.clone(),
            shard: id.clone(),
            node: failed.node.clone(),
            quarantined,
            at_ms,
        });
    }
    task.updated_at_ms = at_ms;
    Ok(CommandOutcome::Done)
}

/// Fails a task whose slot was dropped while it was not running.
pub(crate) fn slot_dropped(
    state: &mut ClusterState,
    id: &ShardId,
    node: &NodeName,
    fault: &Fault,
    at_ms: i64,
) -> ApplyResult {
    let task = state.tasks.get_mut(&id.task).ok_or_else(|| CommandRejection::no_task(&id.task))?;
    task.failure = Some(TaskFailure {
        fault: fault.clone(),
        shard: id.clone(),
        node: node.clone(),
        quarantined: false,
        at_ms,
    });
    task.updated_at_ms = at_ms;
    Ok(CommandOutcome::Done)
}

/// Records that partitions of a copy task were rewound. A shard assigned in the meantime is safe:
/// its owner either read the new offsets or fenced the rewind.
pub(crate) fn record_partition_rewind(state: &mut ClusterState, id: &TaskId) -> ApplyResult {
    state.task(id).ok_or_else(|| CommandRejection::no_task(id))?;
    Ok(CommandOutcome::Done)
}

pub(crate) fn clear_fault(state: &mut ClusterState, id: &TaskId, at_ms: i64) -> ApplyResult {
    let task = state.tasks.get_mut(id).ok_or_else(|| CommandRejection::no_task(id))?;
    if task.failure.is_none() {
        return Ok(CommandOutcome::Unchanged);
    }
    clear_failure(task);
    task.updated_at_ms = at_ms;
    Ok(CommandOutcome::Done)
}

pub(crate) fn remove(
    state: &mut ClusterState,
    id: &TaskId,
    left: &[String],
    at_ms: i64,
) -> ApplyResult {
    let task = state.tasks.get(id).ok_or_else(|| CommandRejection::no_task(id))?;
    if task.desired != Desired::Deleted {
        let legal = allowed_actions(settled_phase(task));
        return Err(refused(task, "deletion was not requested", legal));
    }
    if task.shards.values().any(|shard| shard.assignment.is_some()) {
        return Err(refused(task, "a shard is still assigned to a node", &[]));
    }
    let removed =
        RemovedTask { id: id.clone(), name: task.name().clone(), left: left.to_vec(), at_ms };
    state.removed.push(removed, MAX_REMOVED_TASKS);
    state.clusters.remove_mut(id);
    state.table_summaries.remove(id);
    state.dismissed_records.remove(id);
    state.verdicts.remove_mut(id);
    state.activity.retain_tasks(|task| task != id);
    if let Some(task) = state.tasks.get(id).cloned() {
        state.tasks.remove_mut(id);
        state.snapshot_requests.remove(task.name());
        state.repair_requests.remove(task.name());
        state.topic_holds.remove(task.name());
        leftovers::insert(state, &task, left, at_ms);
    }
    Ok(CommandOutcome::Done)
}

/// Stores the IDs of a task's source and target clusters.
pub(crate) fn record_clusters(
    state: &mut ClusterState,
    id: &TaskId,
    clusters: &ClusterIds,
) -> ApplyResult {
    if !state.tasks.contains_key(id) {
        return Err(CommandRejection::no_task(id));
    }
    state.clusters.insert_mut(id.clone(), clusters.clone());
    Ok(CommandOutcome::Done)
}

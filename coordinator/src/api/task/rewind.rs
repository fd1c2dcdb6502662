//! `RewindTask`: changes the positions from which a stopped task resumes. A node moves the
//! positions, and the Raft log records the caller and the result.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidewire_coordinator_core::{
    Checkpoint, CheckpointReport, ClusterState, CommandKind, CommandOutcome, RaftCommand,
    StoredPositionHint, Task, TaskAction,
};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::{each, required};
use tidewire_proto::node::v1::{RewindCopy, RewindDone, RewindLog, Rewound, ShardAtRest};
use tidewire_proto::task::v1 as wire;
use tidewire_shared::{
    CopyRewindTarget, Fault, FaultKind, Lsn, Remedy, RetryClass, ShardId, TaskId, TaskName,
    TaskSpec, WalRewindTarget,
};
use tokio::time::timeout;
use tonic::Status;

use super::rewindable::{idle_topics, is_owned, should_stop, stopped_shards};
use crate::api::context::{
    find_task, propose, request_id, resolve, view_task, with_term, work_failed,
};
use crate::clock;
use crate::error::{self, task_not_found};
use crate::leader::{LeaderHandle, WorkError, wire_generation, wire_hint};
use crate::raft::ProposeError;

pub(crate) async fn rewind(
    leader: LeaderHandle,
    request: pb::RewindTaskRequest,
) -> Result<pb::RewindTaskResponse, Status> {
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;
    let idle = with_term(&leader, |term| idle_topics(&state, task, term))?;
    if request.places.is_empty() || !request.places.iter().all(|place| idle.contains(&place.topic))
    {
        return rewind_stopped(leader, request).await;
    }
    // Rewind in a spawned future, so that the task is resumed even if the client disconnects.
    let rewound = tokio::spawn(rewind_between_pause_and_resume(
        leader,
        request,
        task.id().clone(),
        object.clone(),
    ));
    rewound.await.map_err(|_| unknown_outcome(task.name()))?
}

/// Rewinds paused or blocked topics of a running copy task: pauses the whole task, rewinds, and
/// resumes it. The pause is needed because a shard has one position record for all of its topics,
/// and only one writer of that record at a time.
async fn rewind_between_pause_and_resume(
    leader: LeaderHandle,
    request: pb::RewindTaskRequest,
    id: TaskId,
    object: String,
) -> Result<pb::RewindTaskResponse, Status> {
    let set = async |action| {
        let kind = CommandKind::SetDesired { task: id.clone(), action };
        propose(&leader, request_id(String::new())?, kind, &object).await
    };
    let name = request.name.clone();
    set(TaskAction::Pause).await?;
    let rewound = rewind_stopped(leader.clone(), request).await;
    set(TaskAction::Resume).await.map_err(|_| left_paused(&object, &name))?;
    Ok(pb::RewindTaskResponse {
        moved: rewound?.moved,
        task: Some(view_task(&leader, &id, &object)?),
    })
}

fn left_paused(object: &str, name: &str) -> Status {
    let remedy = Remedy::run("check its positions", format!("tidewire positions show {name}"))
        .then(Remedy::run("resume the task", format!("tidewire task resume {name}")));
    error::refused(object, "was paused for the rewind, and may still be paused", remedy)
}

async fn rewind_stopped(
    leader: LeaderHandle,
    request: pb::RewindTaskRequest,
) -> Result<pb::RewindTaskResponse, Status> {
    let request_id = request_id(request.request_id.clone())?;
    let (id, object) = resolve(&leader, &request.name)?;
    let state = wait_until_stopped(&leader, &id).await;

    let mut moved = Vec::new();
    match state.outcome_of(&request_id) {
        // A retry of a request that has already succeeded.
        Some(Ok(_)) => {}
        Some(Err(rejection)) => return Err(error::rejected(rejection)),
        None => {
            let task = state.task(&id).ok_or_else(|| task_not_found(&object))?;
            let stopped = StoppedTask::new(&leader, task, &object, "rewind")?;
            let done = match task.spec().as_ref() {
                TaskSpec::PostgresToKafka(_) => stopped.rewind_cdc(&request, &object).await?,
                TaskSpec::KafkaToKafka(_) => stopped.rewind_copy(&request, &object).await?,
            };
            moved = done.moved;
            if request.look_only {
                return Ok(pb::RewindTaskResponse {
                    task: Some(view_task(&leader, &id, &object)?),
                    moved,
                });
            }

            stopped.store_positions(&done.kept, &object).await?;
            if task.spec().as_copy().is_some() {
                leader.remove_verdicts(&id, rewound_topics(&state, &id, &request)).await;
            }
            let kind = CommandKind::RecordMove { task: id.clone(), moved: moved.clone() };
            let failed = done.failed;
            if let Some(fault) = failed {
                let fault: Fault = required("failed", Some(fault))?;
                return Err(record_partial(&leader, kind, fault, task.name()).await);
            }

            let command = RaftCommand::requested(clock::wall_now(), request_id, kind);
            let recorded = leader.handle().propose(command.requested_by(leader.caller())).await;
            recorded.map_err(|error| record_failed(error, task.name()))?;
        }
    }
    Ok(pb::RewindTaskResponse { task: Some(view_task(&leader, &id, &object)?), moved })
}

/// Returns the topics that a rewind of a copy concerns. A place without a topic stands for all that
/// have a verdict.
fn rewound_topics(
    state: &ClusterState,
    task: &TaskId,
    request: &pb::RewindTaskRequest,
) -> BTreeSet<String> {
    let mut topics: BTreeSet<_> = request.places.iter().map(|place| place.topic.clone()).collect();
    if topics.remove("")
        && let Some(verdicts) = state.verdicts(task)
    {
        topics.extend(verdicts.iter().map(|(topic, _)| topic.clone()));
    }
    topics
}

/// Records the positions moved before an error. Omits the request ID so that a retry moves the
/// remaining positions.
async fn record_partial(
    leader: &LeaderHandle,
    kind: CommandKind,
    fault: Fault,
    task: &TaskName,
) -> Status {
    let command = RaftCommand::internal(clock::wall_now(), kind).requested_by(leader.caller());
    match leader.handle().propose(command).await {
        Ok(_) => rewind_failed(fault.into(), task),
        Err(error) => record_failed(error, task),
    }
}

/// Returns the status for a rewind that could not be recorded in the Raft log.
fn record_failed(error: ProposeError, task: &TaskName) -> Status {
    match error {
        ProposeError::Rejected(rejection) => error::rejected(&rejection),
        ProposeError::NotLeader(_) | ProposeError::Unknown => unknown_outcome(task),
    }
}

fn unknown_outcome(task: &TaskName) -> Status {
    error::rewind_outcome_unknown(task, "the outcome is unknown")
}

/// Returns the status for a failed rewind. After a timeout or connection error the outcome is
/// unknown, so clients must not retry automatically.
fn rewind_failed(error: WorkError, task: &TaskName) -> Status {
    match error {
        WorkError::ResponseLost | WorkError::UnexpectedResponse => unknown_outcome(task),
        WorkError::Failed(fault) if fault.retry_class() == RetryClass::Connection => {
            error::rewind_outcome_unknown(task, &fault.to_string())
        }
        error => work_failed(&format!("task {task}"), error),
    }
}

/// Waits for all shards of a stopping task to stop, then returns the state. A task is reported as
/// failed as soon as one shard fails, while others may still be running.
pub(super) async fn wait_until_stopped(leader: &LeaderHandle, id: &TaskId) -> Arc<ClusterState> {
    let mut states = leader.handle().watch_state();
    let settled = states
        .wait_for(|state| state.task(id).is_none_or(|task| !should_stop(task) || !is_owned(task)));
    match timeout(STOP_TIMEOUT, settled).await {
        Ok(Ok(state)) => Arc::clone(&state),
        Ok(Err(_)) | Err(_) => leader.handle().state(),
    }
}

/// How long to wait for stopping shards.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A task with no running shards.
pub(super) struct StoppedTask<'a> {
    leader: &'a LeaderHandle,
    task: &'a Task,
    /// The spec as sent to nodes.
    pub(super) spec: wire::TaskSpec,
    shards: Vec<ShardId>,
}

impl<'a> StoppedTask<'a> {
    /// Fails unless the task has a position and is stopped. `action` is the verb for the remedy.
    pub(super) fn new(
        leader: &'a LeaderHandle,
        task: &'a Task,
        object: &str,
        action: &str,
    ) -> Result<Self, Status> {
        let shards = stopped_shards(task, object, action)?;
        let spec =
            leader.resolve_spec(task.spec()).map_err(|reason| work_failed(object, reason))?;
        Ok(Self { leader, task, spec, shards })
    }

    /// Describes the single shard of a CDC task.
    pub(super) fn only_shard(&self) -> Option<ShardAtRest> {
        self.stopped_shard(self.shards.first()?)
    }

    /// Rewinds the single shard of a CDC task.
    async fn rewind_cdc(
        &self,
        request: &pb::RewindTaskRequest,
        object: &str,
    ) -> Result<RewindDone, Status> {
        if !request.places.is_empty() {
            let reason = "reads from PostgreSQL, so topic offsets do not apply";
            return Err(error::invalid(
                object,
                reason,
                "specify slot, now or an LSN such as 0/16B3748",
            ));
        }

        let at = match request.at {
            Some(at) => WalRewindTarget::try_from(at).map_err(|error| error.within("at"))?,
            None => WalRewindTarget::Lsn(Lsn(request.to)),
        };
        let order = RewindLog {
            spec: Some(self.spec.clone()),
            task_id: self.task.id().to_string(),
            shard: Some(self.only_shard().ok_or_else(|| task_not_found(object))?),
            at: Some(at.into()),
            look_only: request.look_only,
        };

        self.leader.run_order(order).await.map_err(|error| {
            if request.look_only {
                work_failed(object, error)
            } else {
                rewind_failed(error, self.task.name())
            }
        })
    }

    /// Rewinds partitions of a copy task.
    async fn rewind_copy(
        &self,
        request: &pb::RewindTaskRequest,
        object: &str,
    ) -> Result<RewindDone, Status> {
        let _checked: Vec<CopyRewindTarget> = each("places", request.places.clone())?;
        if request.look_only {
            let reason = "copies topics, so the rewind cannot be previewed";
            return Err(error::invalid(object, reason, "add --yes to rewind without a preview"));
        }
        if request.places.is_empty() {
            let reason = "copies topics, so a PostgreSQL WAL position does not apply";
            return Err(error::invalid(
                object,
                reason,
                "specify offsets such as orders/0=120 or orders=earliest",
            ));
        }
        let order = RewindCopy {
            spec: Some(self.spec.clone()),
            task_id: self.task.id().to_string(),
            shards: self.shards.iter().filter_map(|shard| self.stopped_shard(shard)).collect(),
            places: request.places.clone(),
            before: self.task.predecessors().iter().map(wire_generation).collect(),
            // Nodes of release 0.7.0 read this flag.
            may_split_positions: true,
        };
        self.leader.run_order(order).await.map_err(|error| rewind_failed(error, self.task.name()))
    }

    fn stopped_shard(&self, id: &ShardId) -> Option<ShardAtRest> {
        let (_, shard) = self.task.shards().find(|(other, _)| other == id)?;
        Some(ShardAtRest {
            shard: id.index,
            ordinal: shard.ordinal(),
            epoch: shard.epoch().0,
            hint: shard.checkpoint().map(|checkpoint| wire_hint(checkpoint.hint)),
            record: shard
                .checkpoint()
                .map_or_else(Vec::new, |checkpoint| checkpoint.record.clone()),
        })
    }

    /// Stores the new positions in the Raft log, which holds the only copy for an `at_least_once`
    /// task.
    pub(super) async fn store_positions(
        &self,
        positions: &[Rewound],
        object: &str,
    ) -> Result<(), Status> {
        if positions.is_empty() {
            return Ok(());
        }

        let reports: Vec<_> =
            positions.iter().filter_map(|rewound| self.checkpoint_report(rewound)).collect();

        let kind = CommandKind::Checkpoints { reports };
        let command = RaftCommand::internal(clock::wall_now(), kind);
        match self.leader.handle().propose(command).await {
            Ok(CommandOutcome::Checkpointed { stale: 0, .. }) => Ok(()),
            Ok(_) => {
                let fault = Fault::new(
                    FaultKind::Fenced,
                    object,
                    "the task restarted during the rewind, so some positions were not moved",
                )
                .remedy("pause the task, wait until it is Paused, then rewind it again");
                Err(work_failed(object, fault.into()))
            }
            Err(ProposeError::Unknown) => Err(unknown_outcome(self.task.name())),
            Err(error) => Err(error::propose_failed(self.leader.handle(), object, error).await),
        }
    }

    fn checkpoint_report(&self, rewound: &Rewound) -> Option<CheckpointReport> {
        let id = self.shards.iter().find(|id| id.index == rewound.shard)?;
        let (_, shard) = self.task.shards().find(|(other, _)| other == id)?;
        let hint = StoredPositionHint { serial: rewound.serial, ..StoredPositionHint::default() };
        let checkpoint = Checkpoint {
            lsn: Lsn(rewound.lsn),
            hint,
            at_ms: clock::wall_now().as_millis(),
            record: rewound.record.clone(),
        };
        Some(CheckpointReport { shard: id.clone(), epoch: shard.epoch(), checkpoint })
    }
}

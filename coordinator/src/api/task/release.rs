//! `CountBacklog`, `ReleaseSlot` and `CatchUpAndReleaseSlot`.

use futures::FutureExt;
use tidewire_coordinator_core::{ClusterState, CommandKind, RequestId, Task, TaskAction};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::node::v1::{CountBacklog, ReleaseSlot};
use tidewire_proto::position::v1::Backlog;
use tidewire_shared::documents::spec::OnSlotLoss;
use tidewire_shared::{Desired, Phase, TaskId, WaitCondition};
use tonic::Status;

use super::recover::postgres_task;
use super::rewind::{StoppedTask, wait_until_stopped};
use super::wait::{ProgressStream, UpdateStream};
use crate::api::context::{propose, request_id, resolve, view_task, work_failed};
use crate::api::idempotency::claim_request_id;
use crate::error;
use crate::leader::{LeaderHandle, in_use};

pub(crate) async fn count_backlog(
    leader: LeaderHandle,
    request: pb::GetTaskRequest,
) -> Result<Backlog, Status> {
    let (id, object) = resolve(&leader, &request.name)?;
    let state = wait_until_stopped(&leader, &id).await;
    let task = postgres_task(&state, &id, &object)?;
    let stopped = StoppedTask::new(&leader, task, &object, "count")?;
    // After a rewind, send 0 so that the node uses the slot's own position. A rewind does not
    // update the checkpoint.
    let durable_lsn = match task.shards().find_map(|(_, shard)| shard.checkpoint()) {
        Some(checkpoint) if !task.is_rewound() => checkpoint.lsn.0,
        _ => 0,
    };
    let order = CountBacklog { spec: Some(stopped.spec), task_id: id.to_string(), durable_lsn };
    leader.run_order(order).await.map_err(|error| work_failed(&object, error))
}

pub(crate) async fn release_slot(
    leader: LeaderHandle,
    request: pb::GetTaskRequest,
) -> Result<pb::TaskResponse, Status> {
    let (id, object) = resolve(&leader, &request.name)?;
    Ok(pb::TaskResponse { task: Some(drop_slot(&leader, &id, &object).await?) })
}

async fn drop_slot(leader: &LeaderHandle, id: &TaskId, object: &str) -> Result<pb::Task, Status> {
    let state = wait_until_stopped(leader, id).await;
    let task = slot_owner(&state, id, object)?;
    let stopped = StoppedTask::new(leader, task, object, "release")?;
    let source = task.spec().as_postgres().map(|spec| &spec.source);
    if source.is_some_and(|source| source.on_slot_loss == OnSlotLoss::Repair)
        && task.desired() == Desired::Running
    {
        let message = "has failed, and would create its slot again by itself";
        return Err(error::refused(object, message, "set source.onSlotLoss: stop first"));
    }
    let order = ReleaseSlot {
        spec: Some(stopped.spec),
        task_id: id.to_string(),
        in_use: in_use(&state, id),
    };
    let left = leader.run_order(order).await.map_err(|error| work_failed(object, error))?.left;
    if !left.is_empty() {
        let message = format!("could not drop {}", left.join("; "));
        return Err(error::refused(object, &message, "fix the cause, and release the slot again"));
    }
    view_task(leader, id, object)
}

/// Returns the task if Tidewire may drop its slot.
fn slot_owner<'s>(state: &'s ClusterState, id: &TaskId, object: &str) -> Result<&'s Task, Status> {
    let task = postgres_task(state, id, object)?;
    if !task.spec().has_managed_slot() {
        let message = "uses an existing slot, which Tidewire never drops";
        return Err(error::refused(object, message, "pause the task, and drop the slot yourself"));
    }
    Ok(task)
}

pub(crate) async fn catch_up_and_release(
    leader: LeaderHandle,
    request: pb::CatchUpAndReleaseSlotRequest,
) -> Result<UpdateStream, Status> {
    claim_request_id(&leader, "catch_up_and_release_slot", &request).await?;
    let (progress, updates) = ProgressStream::new(leader, &request.name)?;
    let request_id = request_id(request.request_id)?;
    tokio::spawn(
        async move { progress.finish(catch_up_and_drop(&progress, &request_id).await).await },
    );
    Ok(updates)
}

/// Returns the request ID under which a slot release pauses its task. The task is paused only after
/// it has caught up, so a stored outcome for this ID tells a retried call that the task had caught
/// up. The ID includes the epoch, and so changes once the task has run again.
fn pause_id(request_id: &RequestId, task: &Task) -> Result<RequestId, Status> {
    let epoch = task.shards().next().map_or(0, |(_, shard)| shard.epoch().0);
    let id = format!("{request_id}/{}/{epoch:016x}", task.id());
    id.parse().map_err(|_| error::invalid("request_id", "is too long", "use at most 40 characters"))
}

async fn catch_up_and_drop(
    progress: &ProgressStream,
    request_id: &RequestId,
) -> Result<pb::WaitTaskResponse, Status> {
    let ProgressStream { leader, task: id, object, .. } = progress;
    let state = leader.handle().state();
    let task = slot_owner(&state, id, object)?;
    let source_end = match state.outcome_of(&pause_id(request_id, task)?) {
        Some(Err(rejection)) => return Err(error::rejected(rejection)),
        Some(Ok(_)) => None,
        None => {
            let proof = progress.until(WaitCondition::Drained).await?;
            let pause_id = pause_id(request_id, slot_owner(&leader.handle().state(), id, object)?)?;
            let pause = CommandKind::SetDesired { task: id.clone(), action: TaskAction::Pause };
            propose(leader, pause_id, pause, object).await?;
            proof.source_end
        }
    };

    // Fail if the task is resumed meanwhile, because it was proven to be caught up only for this
    // pause.
    let mut states = leader.handle().watch_state();
    let resumed = states
        .wait_for(|state| state.task(id).is_none_or(|task| task.desired() != Desired::Paused));
    tokio::select! {
        biased;
        true = resumed.map(|state| state.is_ok()) => {
            let message = "was resumed or ended before its slot was released";
            return Err(error::refused(object, message, "release the slot with a new request"));
        }
        paused = progress.until(WaitCondition::Phase(Phase::Paused)) => drop(paused?),
    }

    progress.report("a node is dropping the slot and the publication").await?;
    let task = Some(drop_slot(leader, id, object).await?);
    Ok(pb::WaitTaskResponse { task, done: true, source_end, ..Default::default() })
}

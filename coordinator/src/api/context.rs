//! What the handlers share: reads, proposals and the errors of work orders.

use std::sync::Arc;

use tidewire_coordinator_core::{
    ClusterState, CommandKind, CommandOutcome, RaftCommand, RequestId, Task,
};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::parsed;
use tidewire_shared::{RetryClass, TaskId, TaskName};
use tonic::Status;

use super::view;
use crate::leader::{DocumentAccess, LeaderHandle, LeaderTerm, WorkError};
use crate::{clock, error};

/// Parses a request's idempotency key, or generates one if the caller sent none.
pub(crate) fn request_id(mut text: String) -> Result<RequestId, Status> {
    if text.is_empty() {
        text = format!("{:032x}", rand::random::<u128>());
    }
    Ok(parsed("request_id", &text)?)
}

/// Returns a state that includes every write acknowledged before this call.
///
/// This read costs a round of Raft heartbeats, so handlers normally use the local state. That state
/// is current enough: [`super::relay::at_leader`] does this read before a handler runs, and the
/// handler's own proposals are applied locally before they return.
pub(crate) async fn read(leader: &LeaderHandle) -> Result<Arc<ClusterState>, Status> {
    match leader.handle().read_linearizable().await {
        Ok(state) => Ok(state),
        Err(error) => Err(error::read_failed(leader.handle(), error).await),
    }
}

/// Looks up a task by name. Returns it and its label for error messages.
pub(crate) fn find_task<'s>(
    state: &'s ClusterState,
    name: &str,
) -> Result<(&'s Task, String), Status> {
    let name: TaskName = parsed("name", name)?;
    let task = state.task_named(&name).ok_or_else(|| error::unknown_task(state, &name))?;
    Ok((task, format!("task {name}")))
}

/// Like [`find_task`], for a handler that needs only the task's ID.
pub(crate) fn resolve(leader: &LeaderHandle, name: &str) -> Result<(TaskId, String), Status> {
    find_task(&leader.handle().state(), name).map(|(task, object)| (task.id().clone(), object))
}

/// Commits a command on the caller's behalf. `object` names its subject in errors.
pub(crate) async fn propose(
    leader: &LeaderHandle,
    request_id: RequestId,
    kind: CommandKind,
    object: &str,
) -> Result<CommandOutcome, Status> {
    if let Some(access) = DocumentAccess::of_command(&kind)
        && leader.audit(access).await.is_err()
    {
        return Err(error::no_leader(leader.handle()).await);
    }
    let reserved = leader.reserve_space(&request_id, &kind).await;
    let _permit = reserved
        .map_err(|refusal| error::invalid(object, &refusal.to_string(), refusal.remedy()))?;
    let command =
        RaftCommand::requested(clock::wall_now(), request_id, kind).requested_by(leader.caller());
    match leader.handle().propose(command).await {
        Ok(outcome) => Ok(outcome),
        Err(error) => Err(error::propose_failed(leader.handle(), object, error).await),
    }
}

/// Reads the leader's in-memory state, such as node reports.
pub(crate) fn with_term<T>(
    leader: &LeaderHandle,
    inspect: impl FnOnce(&LeaderTerm) -> T,
) -> Result<T, Status> {
    let term = leader.lock();
    let term = term.as_ref();
    term.map(inspect).ok_or_else(|| {
        error::unavailable("cluster", "a leader change is in progress", "retry the request")
    })
}

/// Returns the API view of a task as it is now.
pub(crate) fn view_task(
    leader: &LeaderHandle,
    id: &TaskId,
    object: &str,
) -> Result<pb::Task, Status> {
    let state = leader.handle().state();
    let task = state.task(id).ok_or_else(|| error::task_not_found(object))?;
    with_term(leader, |term| view::task_with_tables(&state, task, term))
}

/// Converts the failure of a work order about `object` to a status.
pub(crate) fn work_failed(object: &str, failure: WorkError) -> Status {
    let not_run = |remedy| {
        let message = format!("could not run the request on a node: {failure}");
        error::unavailable(object, &message, remedy)
    };
    match &failure {
        WorkError::NotLeader | WorkError::ResponseLost => not_run("retry the request"),
        WorkError::NoNode => not_run("start a node: only nodes connect to sources and targets"),
        WorkError::UnexpectedResponse => not_run("run the same release on coordinators and nodes"),
        WorkError::Unresolved(rejection) => error::rejected(rejection),
        WorkError::Unsupported(_) => {
            error::unimplemented(object, &failure.to_string(), "upgrade a node")
        }
        WorkError::Failed(fault) if fault.retry_class() == RetryClass::Connection => {
            error::unavailable(object, &fault.to_string(), &fault.remedy)
        }
        // A retry would fail the same way.
        WorkError::Failed(fault) => error::refused(object, &fault.to_string(), &fault.remedy),
    }
}

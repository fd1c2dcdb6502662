//! Admin API handlers that apply, read, start, stop, rename and delete tasks.

use std::sync::Arc;

use tidewire_coordinator_core::{ClusterState, CommandKind, CommandOutcome, TaskAction};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::parsed;
use tidewire_shared::documents::spec::CreateTopics;
use tidewire_shared::{TaskId, TaskSpec};
use tonic::Status;

use super::loop_check::check_resume;
use super::waive::RequestedWaivers;
use crate::api::context::{propose, request_id, resolve, view_task, with_term};
use crate::api::{validate, view};
use crate::leader::LeaderHandle;
use crate::{error, random_id};

pub(crate) async fn apply(
    leader: LeaderHandle,
    request: pb::ApplyTaskRequest,
) -> Result<pb::ApplyTaskResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let spec = validate::task(&leader, request.spec).await?;
    let object = format!("task {}", spec.name());
    let mut waivers = RequestedWaivers::parse(request.waive)?;
    let kind = apply_command(&leader.handle().state(), spec)?;
    if let CommandKind::ModifyTask { task, .. } = &kind {
        // The modification starts a precheck, which must already see the waivers.
        std::mem::take(&mut waivers).store(&leader, &request_id, task, &object).await?;
    }
    let (id, created, revision) = match propose(&leader, request_id.clone(), kind, &object).await? {
        CommandOutcome::Created(id) => (id, true, None),
        CommandOutcome::Exists(id) => (id, false, None),
        CommandOutcome::Modified { task, revision } => (task, false, Some(revision)),
        CommandOutcome::Done
        | CommandOutcome::Unchanged
        | CommandOutcome::Epoch(_)
        | CommandOutcome::Checkpointed { .. } => {
            return Err(error::request_id_reused());
        }
    };
    waivers.store(&leader, &request_id, &id, &object).await?;
    let task = view_task(&leader, &id, &object)?;
    let revision = revision.unwrap_or(task.revision);
    Ok(pb::ApplyTaskResponse { task: Some(task), created, revision })
}

/// Returns the command that creates the task, or modifies it if the name exists.
pub(crate) fn apply_command(
    state: &ClusterState,
    mut spec: TaskSpec,
) -> Result<CommandKind, Status> {
    keep_earlier_replication_default(state, &mut spec);
    let spec = Arc::new(spec);
    Ok(match state.task_named(spec.name()) {
        Some(task) => CommandKind::ModifyTask { task: task.id().clone(), spec },
        None => CommandKind::CreateTask { task: unused_task_id(state)?, spec },
    })
}

/// Replaces the replication factor `auto` with 3 if the task has run with 3. Releases before 0.3.0
/// stored 3 for a document without a replication factor, and that document must count as unchanged.
pub(super) fn keep_earlier_replication_default(state: &ClusterState, spec: &mut TaskSpec) {
    let usual = i32::from(CreateTopics::USUAL_REPLICAS);
    let task = state.task_named(spec.name()).filter(|task| task.has_run());
    let stored = task.and_then(|task| task.spec().target().create_topics.as_ref());
    if let TaskSpec::PostgresToKafka(task) = spec
        && let Some(topics) = &mut task.target.create_topics
        && topics.replication_factor == CreateTopics::AUTO_REPLICAS
        && stored.is_some_and(|stored| stored.replication_factor == usual)
    {
        topics.replication_factor = usual;
    }
}

fn unused_task_id(state: &ClusterState) -> Result<TaskId, Status> {
    loop {
        let id: TaskId = random_id::random()
            .parse()
            .map_err(|_| Status::internal("generated an invalid task ID"))?;
        if state.task(&id).is_none()
            && state.removed(&id).is_none()
            && state.leftovers_of(&id).is_none()
        {
            return Ok(id);
        }
    }
}

pub(crate) async fn request_action(
    leader: LeaderHandle,
    request: pb::TaskRequest,
    action: TaskAction,
) -> Result<pb::TaskResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let waivers = RequestedWaivers::parse(request.waive)?;
    let (id, object) = resolve(&leader, &request.name)?;
    let state = leader.handle().state();
    if matches!(action, TaskAction::Start | TaskAction::Resume)
        && let Some(task) = state.task(&id)
    {
        check_resume(&state, task, &[])?;
    }
    waivers.store(&leader, &request_id, &id, &object).await?;
    let kind = CommandKind::SetDesired { task: id.clone(), action };
    propose(&leader, request_id, kind, &object).await?;
    Ok(pb::TaskResponse { task: Some(view_task(&leader, &id, &object)?) })
}

pub(crate) async fn rename(
    leader: LeaderHandle,
    request: pb::RenameTaskRequest,
) -> Result<pb::TaskResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let name = parsed("new_name", &request.new_name)?;
    // If this is a retry of a rename that has succeeded, look the task up by its new name.
    let is_done = matches!(leader.handle().state().outcome_of(&request_id), Some(Ok(_)));
    let (id, object) = resolve(&leader, if is_done { &request.new_name } else { &request.name })?;
    let kind = CommandKind::RenameTask { task: id.clone(), name };
    propose(&leader, request_id, kind, &object).await?;
    Ok(pb::TaskResponse { task: Some(view_task(&leader, &id, &object)?) })
}

/// Deletes a task and waits until it is gone. Returns the objects that cleanup could not remove.
pub(crate) async fn delete(
    leader: LeaderHandle,
    request: pb::TaskRequest,
) -> Result<pb::DeleteTaskResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let resolved = resolve(&leader, &request.name);
    if resolved.is_err() && leader.handle().state().outcome_of(&request_id).is_some() {
        // A retry of a request that has already succeeded.
        return Ok(pb::DeleteTaskResponse { left: Vec::new() });
    }
    let (task, object) = resolved?;
    let kind = CommandKind::SetDesired { task: task.clone(), action: TaskAction::Delete };
    propose(&leader, request_id, kind, &object).await?;
    let mut states = leader.handle().watch_state();
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        if state.task(&task).is_none() {
            let left = state.removed(&task).map(|removed| removed.left.clone());
            return Ok(pb::DeleteTaskResponse { left: left.unwrap_or_default() });
        }
        let timeout = leader.timing().work;
        match tokio::time::timeout(timeout, states.changed()).await {
            Ok(Ok(())) if leader.is_leader() => {}
            Ok(_) | Err(_) => return Err(error::unknown_outcome(&object)),
        }
    }
}

pub(crate) async fn get(
    leader: LeaderHandle,
    request: pb::GetTaskRequest,
) -> Result<pb::TaskResponse, Status> {
    let (id, object) = resolve(&leader, &request.name)?;
    leader.load_last_tables(&id).await;
    Ok(pb::TaskResponse { task: Some(view_task(&leader, &id, &object)?) })
}

pub(crate) async fn list(
    leader: LeaderHandle,
    _: pb::ListTasksRequest,
) -> Result<pb::ListTasksResponse, Status> {
    let state = leader.handle().state();
    let mut tasks: Vec<pb::Task> = with_term(&leader, |term| {
        state.tasks().map(|task| view::task(&state, task, term)).collect()
    })?;
    tasks.sort_by(|a, b| a.name.cmp(&b.name));
    let leftovers = state.leftovers().map(|(id, left)| view::leftovers(id, left)).collect();
    let file_problems = with_term(&leader, |term| {
        term.observed.files().problems(&state).cloned().map(Into::into).collect()
    })?;
    Ok(pb::ListTasksResponse { tasks, leftovers, file_problems })
}

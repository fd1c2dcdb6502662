//! `ListCopyGroups`: has a node make the cutover's checks of the consumer groups, without its
//! watch of the source, and keeps the result.
//!
//! Nothing is read while nobody asks. A caller either waits for a new reading, or gets the last one
//! at once and starts the next in the background.

use std::sync::Arc;

use tidewire_coordinator_core::leader::cutover_remedies::CutoverRemedies;
use tidewire_coordinator_core::leader::group_survey::SurveyPeriod;
use tidewire_coordinator_core::{ClusterState, CopyVerdicts, Task};
use tidewire_proto::copy::v1::{ListCopyGroupsRequest, ListCopyGroupsResponse};
use tidewire_proto::cutover::v1::CutOverTaskRequest;
use tidewire_proto::node::v1::Cutover;
use tidewire_shared::{Fault, FaultKind, Remedy, TaskId};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::INSPECTION_TIMEOUT;
use super::plan::{CutoverSituation, add_differences};
use crate::api::context::{find_task, work_failed};
use crate::api::task::copy_topics::require_copy;
use crate::clock;
use crate::error::task_not_found;
use crate::leader::copy_views::{GroupSurvey, GroupSurveys, SurveyBasis, not_running};
use crate::leader::{LeaderHandle, WorkError};

/// The object of the errors that concern all groups.
const ALL_GROUPS: &str = "consumer groups";

pub(crate) async fn list(
    leader: LeaderHandle,
    request: ListCopyGroupsRequest,
) -> Result<ListCopyGroupsResponse, Status> {
    let requested_at = clock::monotonic_now();
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;
    require_copy(task, &object)?;
    if !task.has_run() {
        let fault = Fault::new(FaultKind::Configuration, object, "has not copied anything yet");
        return Ok(without_groups(fault.remedy("start the task first")));
    }
    let id = task.id().clone();
    let surveys = leader.lock().as_mut().map(|term| term.group_surveys(&id));
    let surveys = surveys.ok_or_else(|| work_failed(&object, WorkError::NotLeader))?;

    if request.wait {
        let turn = Arc::clone(&surveys.turn).lock_owned().await;
        if let Some(survey) = surveys.latest() {
            if survey.period.began > requested_at {
                return Ok(survey.response.clone());
            }
            sleep(survey.period.remaining_pause(clock::monotonic_now())).await;
        }
        // The reading has its own task, so that it keeps the turn if the caller gives up.
        let survey = tokio::spawn(read(leader.clone(), id, surveys, turn)).await;
        let survey = survey.map_err(|_| work_failed(&object, WorkError::ResponseLost))?;
        return Ok(survey.ok_or_else(|| task_not_found(&object))?.response.clone());
    }

    let basis = SurveyBasis::of(&state, task);
    let current = surveys
        .latest()
        .filter(|survey| survey.basis == basis && survey.period.is_current(requested_at));
    if current.as_ref().is_none_or(|survey| survey.period.is_next_due(requested_at))
        && let Ok(turn) = Arc::clone(&surveys.turn).try_lock_owned()
    {
        tokio::spawn(read(leader.clone(), id, Arc::clone(&surveys), turn));
    }
    Ok(current.map_or_else(being_read, |survey| survey.response.clone()))
}

/// Reads the groups and stores the result, even if that is a failure. Returns `None` if the task
/// has been deleted.
async fn read(
    leader: LeaderHandle,
    id: TaskId,
    surveys: Arc<GroupSurveys>,
    _turn: OwnedMutexGuard<()>,
) -> Option<Arc<GroupSurvey>> {
    let began = clock::monotonic_now();
    let state = leader.handle().state();
    let task = state.task(&id)?;
    let response = match Box::pin(inspect(&leader, &state, task)).await {
        Ok(response) => response,
        Err(error) => without_groups(explain(error).of_task(task.name())),
    };
    let survey = Arc::new(GroupSurvey {
        period: SurveyPeriod { began, ended: clock::monotonic_now() },
        basis: SurveyBasis::of(&state, task),
        response,
    });
    surveys.store(Arc::clone(&survey));
    Some(survey)
}

async fn inspect(
    leader: &LeaderHandle,
    state: &ClusterState,
    task: &Task,
) -> Result<ListCopyGroupsResponse, WorkError> {
    let observed_at = clock::wall_now();
    let order = Cutover {
        task: Some(leader.copy_task(task)?),
        cut_over: state.cut_over_topics(task.spec()),
        dry_run: true,
        is_survey: true,
        ..Cutover::default()
    };
    let mut facts = timeout(INSPECTION_TIMEOUT, leader.run_order(order))
        .await
        .map_err(|_| WorkError::ResponseLost)??;
    // A producer prevents the cutover of its topic, but does not keep a group from moving.
    for partition in &mut facts.partitions {
        partition.has_producer = false;
    }
    let differences = state.verdicts(task.id()).into_iter().flat_map(CopyVerdicts::differences);
    add_differences(&mut facts, differences);

    let problems: Option<Vec<_>> = leader
        .lock()
        .as_ref()
        .map(|term| term.observed.topic_problems(task, clock::monotonic_now()).cloned().collect());
    let problems = problems.ok_or(WorkError::NotLeader)?;
    let spec =
        state.resolve(task.spec()).map_err(|rejection| WorkError::Unresolved(rejection.into()))?;
    let request = CutOverTaskRequest::default();
    let situation = CutoverSituation {
        request: &request,
        facts: &facts,
        holds: state.topic_holds(task.name()),
        remedies: CutoverRemedies::of(state, task),
        translated: &[],
        problems: &problems,
        is_running: task.may_run(),
        target_brokers: &spec.target().brokers,
    };
    Ok(ListCopyGroupsResponse {
        groups: situation.judge_groups(
            task.name(),
            &not_running(task),
            without_sync(task).as_ref(),
        ),
        observed_at_ms: Some(observed_at.as_millis()),
        incomplete: situation.why_groups_are_missing().map(|why| why.of_task(task.name()).into()),
    })
}

/// Returns the reason why no group is known to be ready, if the task synchronizes none.
fn without_sync(task: &Task) -> Option<Fault> {
    task.spec().as_copy()?.sync_groups.is_off().then(|| {
        let message = "has no syncGroups, so it translates no offsets";
        Fault::new(FaultKind::Configuration, format!("task {}", task.name()), message)
            .remedy(Remedy::apply("list the groups that will move under syncGroups"))
    })
}

fn explain(error: WorkError) -> Fault {
    let (cause, remedy) = match error {
        WorkError::Failed(fault) => return *fault,
        WorkError::NoNode => (error.to_string(), "start a node"),
        _ => (error.to_string(), "try again"),
    };
    Fault::new(FaultKind::NodeState, ALL_GROUPS, format!("cannot be read: {cause}")).remedy(remedy)
}

fn being_read() -> ListCopyGroupsResponse {
    let message = "are being read from both clusters, which takes a few seconds";
    without_groups(Fault::new(FaultKind::NodeState, ALL_GROUPS, message))
}

fn without_groups(reason: Fault) -> ListCopyGroupsResponse {
    ListCopyGroupsResponse { incomplete: Some(reason.into()), ..ListCopyGroupsResponse::default() }
}

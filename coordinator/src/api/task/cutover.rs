//! `CutOverTask`: performs one step of a cutover. The held topics are the only state between steps,
//! so any leader can continue a cutover, and repeating a step is harmless.

mod plan;
pub(crate) mod survey;

use std::time::Duration;

use tidewire_coordinator_core::leader::cutover_remedies::CutoverRemedies;
use tidewire_coordinator_core::{
    CommandKind, CopyVerdicts, Task, TaskAction, allowed_actions, settled_phase,
};
use tidewire_proto::cutover::v1::{CutOverTaskRequest, CutOverTaskResponse, Stage};
use tidewire_proto::node::v1::{Cutover, CutoverFacts};
use tidewire_shared::{TaskId, TopicHold};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::api::context::{propose, request_id, resolve, with_term, work_failed};
use crate::clock;
use crate::error::{self, task_not_found};
use crate::leader::{LeaderHandle, WorkError};
use plan::{CutoverSituation, CutoverStep, add_differences, explain, prepare_findings};

/// How long a step waits for the shards to restart without the stopped topics.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of a node's inspection. The node stops translating offsets well before this time.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) async fn step(
    leader: LeaderHandle,
    request: CutOverTaskRequest,
) -> Result<CutOverTaskResponse, Status> {
    let (id, object) = resolve(&leader, &request.name)?;
    wait_for_restart(&leader, &id).await?;
    let began_at = clock::wall_now();
    let state = leader.handle().state();
    let task = state.task(&id).ok_or_else(|| task_not_found(&object))?;
    task.check_topic_holds().map_err(|rejection| error::rejected(&rejection))?;
    let hold =
        |topics, hold, notes| CommandKind::HoldTopics { task: id.clone(), topics, hold, notes };
    // Check the cluster version with an empty command, before a node does any work.
    state
        .check_version(&hold([].into(), None, Vec::new()))
        .map_err(|rejection| error::rejected(&rejection))?;
    if !task.has_run() {
        return Err(error::refused(&object, "has not copied anything yet", "start the task first"));
    }
    let holds = state.topic_holds(task.name());
    let (has_restarted, problems) = with_term(&leader, |term| {
        let problems = term.observed.topic_problems(task, clock::monotonic_now()).cloned();
        (term.observed.follows_topic_holds(task), problems.collect::<Vec<_>>())
    })?;
    let stopped = holds.iter().filter(|(topic, hold)| {
        let is_selected = request.topics.is_empty() || request.topics.contains(topic);
        **hold == TopicHold::CuttingOver && is_selected
    });
    // Translate the offsets of the stopped topics only once the shards have restarted without them.
    // A shard could otherwise overwrite the result.
    let mut translated = Vec::new();
    if has_restarted && !request.dry_run {
        translated.extend(stopped.map(|(topic, _)| topic.clone()));
    }
    let mut facts = inspect(&leader, task, &request, translated.clone())
        .await
        .map_err(|error| work_failed(&object, error))?;
    let differences = state.verdicts(&id).into_iter().flat_map(CopyVerdicts::differences);
    let in_copied_topics =
        differences.filter(|(topic, _)| holds.get(topic.as_str()) != Some(&TopicHold::CutOver));
    add_differences(&mut facts, in_copied_topics);
    if !request.force {
        // A blocked topic is an obstacle that cannot be accepted, and its finding would repeat it.
        facts.findings.retain(|finding| {
            let topic = finding.name.strip_prefix("replaced:");
            !problems.iter().any(|problem| problem.blocked && Some(problem.topic.as_str()) == topic)
        });
    }
    prepare_findings(&mut facts.findings, &request, task.name());
    let spec = state.resolve(task.spec()).map_err(|rejection| error::rejected(&rejection))?;
    let situation = CutoverSituation {
        request: &request,
        facts: &facts,
        holds,
        remedies: CutoverRemedies::of(&state, task),
        translated: &translated,
        problems: &problems,
        is_running: task.may_run(),
        target_brokers: &spec.target().brokers,
    };
    let CutoverStep { stage, activity, obstacles, change } = situation.step();
    let warnings = situation.warnings();
    // Store what is left behind first, so that no topic is ever shown as cut over without it.
    if !request.dry_run {
        let left = situation.left_behind(stage, clock::wall_now());
        leader.record_results(&id, began_at, left.unknown).await;
        leader.record_lags(&id, began_at, left.lags).await;
    }
    if let Some((topics, to)) = change {
        let notes = if to == Some(TopicHold::CutOver) {
            situation.audit_notes(&topics)
        } else {
            Vec::new()
        };
        propose(&leader, request_id(String::new())?, hold(topics, to, notes), &object).await?;
    }
    // Pause the task once a cutover of all its topics is complete.
    let is_last = stage == Stage::Done && request.topics.is_empty() && !request.dry_run;
    if is_last && allowed_actions(settled_phase(task)).contains(&TaskAction::Pause) {
        let kind = CommandKind::SetDesired { task: id.clone(), action: TaskAction::Pause };
        propose(&leader, request_id(String::new())?, kind, &object).await?;
    }
    if is_last {
        let topics = facts.partitions.iter().map(|at| at.topic.clone()).collect();
        let kind = CommandKind::RecordCutover { task: id, revision: task.revision(), topics };
        propose(&leader, request_id(String::new())?, kind, &object).await?;
    }

    Ok(CutOverTaskResponse {
        stage: stage.into(),
        activity,
        obstacles: obstacles.into_iter().map(|fault| fault.of_task(task.name()).into()).collect(),
        warnings,
        target_brokers: spec.target().brokers.clone(),
        partitions: facts.partitions,
        groups: explain(facts.groups, &facts.findings),
        findings: facts.findings,
        uncopied_topics: facts.uncopied_topics,
    })
}

/// Waits up to `RESTART_TIMEOUT` until all of the task's running shards have restarted with the
/// current set of paused and cut-over topics.
async fn wait_for_restart(leader: &LeaderHandle, id: &TaskId) -> Result<(), Status> {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    while let Some(task) = leader.handle().state().task(id)
        && !with_term(leader, |term| term.observed.follows_topic_holds(task))?
        && Instant::now() < deadline
    {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Has a node collect the facts for a step, and translate the consumer groups' offsets in the
/// topics `translate`. Unless the step translates or is forced, the node also watches the source
/// for a few seconds to detect producers and consumers.
async fn inspect(
    leader: &LeaderHandle,
    task: &Task,
    request: &CutOverTaskRequest,
    translate: Vec<String>,
) -> Result<CutoverFacts, WorkError> {
    let watch = translate.is_empty() && !request.force;
    let order = Cutover {
        task: Some(leader.copy_task(task)?),
        topics: request.topics.clone(),
        watch,
        translate,
        dry_run: request.dry_run,
        is_survey: false,
        cut_over: leader.handle().state().cut_over_topics(task.spec()),
    };
    timeout(INSPECTION_TIMEOUT, leader.run_order(order))
        .await
        .map_err(|_| WorkError::ResponseLost)?
}

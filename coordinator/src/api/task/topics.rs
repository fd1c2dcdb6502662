//! The admin API handler that pauses and resumes single topics of a copy task.

use std::collections::BTreeSet;

use tidewire_coordinator_core::{CommandKind, Task, TopicHolds};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::documents::{spelling, topic_name};
use tidewire_shared::{Remedy, TopicHold};
use tonic::Status;

use super::loop_check::check_resume;
use crate::api::context::{find_task, propose, request_id, view_task};
use crate::error;
use crate::leader::LeaderHandle;

pub(crate) async fn hold(
    leader: LeaderHandle,
    request: pb::TopicsRequest,
    hold: Option<TopicHold>,
) -> Result<pb::TaskResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;
    task.check_topic_holds().map_err(|rejection| error::rejected(&rejection))?;
    if request.topics.is_empty() {
        return Err(error::invalid("topics", "is empty", "name at least one source topic"));
    }
    if state.outcome_of(&request_id).is_none() {
        let view = view_task(&leader, task.id(), &object)?;
        let holds = state.topic_holds(task.name());
        let reported = reported_topics(&view);
        request
            .topics
            .iter()
            .try_for_each(|topic| check_known(task, holds, reported.as_ref(), topic))?;
        if hold.is_none() {
            check_resume(&state, task, &request.topics)?;
        }
    }
    let topics = request.topics.into_iter().collect();
    let kind = CommandKind::HoldTopics { task: task.id().clone(), topics, hold, notes: Vec::new() };
    propose(&leader, request_id, kind, &object).await?;
    Ok(pb::TaskResponse { task: Some(view_task(&leader, task.id(), &object)?) })
}

/// Returns the topics that the shards copy or have blocked, if all shards are streaming.
fn reported_topics(task: &pb::Task) -> Option<BTreeSet<&str>> {
    use tidewire_proto::task::v1::ShardPhase::Synchronizing;
    let mut topics = BTreeSet::new();
    for shard in &task.shards {
        let report = shard.report.as_ref().filter(|report| report.phase() == Synchronizing)?;
        topics.extend(report.partitions.iter().map(|partition| partition.topic.as_str()));
        topics.extend(report.topic_problems.iter().map(|problem| problem.topic.as_str()));
    }
    Some(topics)
}

/// Rejects a misspelled name. Without reports, accepts any name that the task's rules select.
fn check_known(
    task: &Task,
    holds: &TopicHolds,
    reported: Option<&BTreeSet<&str>>,
    topic: &str,
) -> Result<(), Status> {
    let is_name = topic_name::check(topic).is_ok();
    let is_selected = task
        .spec()
        .as_copy()
        .is_some_and(|copy| copy.topics.iter().any(|rule| rule.may_select(topic)));
    if holds.contains_key(topic)
        || reported.map_or(is_name && is_selected, |topics| topics.contains(topic))
    {
        return Ok(());
    }
    let known = reported.into_iter().flatten().copied().chain(holds.keys().map(String::as_str));
    let remedy = match spelling::nearest(topic, known) {
        Some(nearest) => format!("did you mean {nearest}?").into(),
        None => Remedy::run(
            "look up its exact name on the source",
            format!("tidewire positions show {}", task.name()),
        ),
    };
    let shown: String = topic.chars().take(topic_name::MAX_LENGTH).collect();
    Err(error::not_found(&format!("source topic {shown} of task {}", task.name()), remedy))
}

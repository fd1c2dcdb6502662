//! `ListCopyTopics`: lists the topics of a copy from its shards' heartbeats.

use tidewire_coordinator_core::leader::copy_topics::{
    CopyTopicSummary, TopicCopyState, TopicListFacts,
};
use tidewire_coordinator_core::leader::cutover_remedies::CutoverRemedies;
use tidewire_coordinator_core::{CopyVerdicts, Task};
use tidewire_proto::copy::v1::{
    CopyPartition, CopyTopic, CopyTopicState, ListCopyTopicsRequest, ListCopyTopicsResponse,
};
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::documents::{spelling, topic_name};
use tidewire_shared::{Remedy, TaskName};
use tonic::Status;

use crate::api::context::{find_task, with_term};
use crate::leader::LeaderHandle;
use crate::{clock, error};

/// The most problems of a topic in the list of all topics. Each partition can have its own.
const LISTED_PROBLEMS_MAX: usize = 3;

pub(crate) async fn list(
    leader: LeaderHandle,
    request: ListCopyTopicsRequest,
) -> Result<ListCopyTopicsResponse, Status> {
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;
    let copy = require_copy(task, &object)?;
    let holds = state.topic_holds(task.name());
    let (shards, problems) = with_term(&leader, |term| {
        let now = clock::monotonic_now();
        let problems: Vec<_> = term.observed.topic_problems(task, now).cloned().collect();
        (term.shard_topics(task, now), problems)
    })?;
    let verdicts = state.verdicts(task.id()).into_iter().flat_map(CopyVerdicts::iter);
    let facts = TopicListFacts {
        rules: &copy.topics,
        shards: &shards,
        problems: &problems,
        holds,
        verdicts: verdicts.map(|(topic, verdict)| (topic.as_str(), verdict)).collect(),
    };
    let mut topics = facts.summaries();
    // A complete cutover pauses the task, and its holds name every topic.
    let is_complete = state.is_cut_over(task)
        && topics.iter().all(|topic| topic.state == TopicCopyState::CutOver);
    let obstacle =
        if is_complete { None } else { shards.iter().find_map(|shard| shard.obstacle.clone()) };

    let is_detailed = !request.topic.is_empty();
    if is_detailed {
        let is_listed = topics.iter().any(|topic| topic.source == request.topic);
        let may_be_unreported =
            obstacle.is_some() && copy.topics.iter().any(|rule| rule.may_select(&request.topic));
        if !is_listed && !may_be_unreported {
            return Err(unknown_topic(&request.topic, &topics, task.name()));
        }
        topics.retain(|topic| topic.source == request.topic);
    }

    let remedies = CutoverRemedies::of(&state, task);
    Ok(ListCopyTopicsResponse {
        topics: topics.into_iter().map(|topic| to_wire(topic, &remedies, is_detailed)).collect(),
        incomplete: obstacle.map(|fault| remedies.complete_fault(fault).into()),
    })
}

/// Returns the spec of a copy, and refuses a task of another kind.
pub(super) fn require_copy<'t>(task: &'t Task, object: &str) -> Result<&'t KafkaTask, Status> {
    task.spec().as_copy().ok_or_else(|| {
        let message = "reads from PostgreSQL, so it has no source topics or consumer groups";
        let command = format!("tidewire task describe {}", task.name());
        error::refused(object, message, Remedy::run("list its tables", command))
    })
}

fn unknown_topic(name: &str, topics: &[CopyTopicSummary<'_>], task: &TaskName) -> Status {
    let shown: String = name.chars().take(topic_name::MAX_LENGTH).collect();
    let remedy = match spelling::nearest(&shown, topics.iter().map(|topic| topic.source)) {
        Some(nearest) => format!("did you mean {nearest}?").into(),
        None => Remedy::run("list the task's topics", format!("tidewire task topics {task}")),
    };
    error::not_found(&format!("source topic {shown} of task {task}"), remedy)
}

fn to_wire(
    topic: CopyTopicSummary<'_>,
    remedies: &CutoverRemedies<'_>,
    is_detailed: bool,
) -> CopyTopic {
    let state = match topic.state {
        TopicCopyState::Blocked => CopyTopicState::Blocked,
        TopicCopyState::Paused => CopyTopicState::Paused,
        TopicCopyState::CuttingOver => CopyTopicState::CuttingOver,
        TopicCopyState::Unknown => CopyTopicState::Unknown,
        TopicCopyState::Copying => CopyTopicState::Copying,
        TopicCopyState::CutOver => CopyTopicState::CutOver,
    };
    let limit = if is_detailed { usize::MAX } else { LISTED_PROBLEMS_MAX };
    let problems = topic.problems.iter().take(limit);
    let mut partitions = Vec::new();
    if is_detailed {
        partitions.extend(topic.partitions.iter().map(|(progress, shard)| CopyPartition {
            partition: progress.partition,
            end_offset: progress.source,
            copied_offset: progress.durable,
            node: shard.node.clone(),
        }));
    }

    CopyTopic {
        source_topic: topic.source.to_owned(),
        state: state.into(),
        needs_attention: topic.needs_attention(),
        lag: topic.lag,
        offsets_per_second: topic.rate,
        partition_count: topic.partition_count.and_then(|count| u32::try_from(count).ok()),
        verdict: topic.verdict.map(|verdict| remedies.complete_verdict(verdict).into()),
        problems: problems
            .map(|problem| problem.fault.clone().of_task(remedies.task).into())
            .collect(),
        partitions,
        target_topic: topic.target.unwrap_or_default(),
    }
}

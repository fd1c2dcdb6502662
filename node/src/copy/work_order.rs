//! Precheck and rewind work orders for copy tasks.

use tidewire_copy::precheck::{CopyInput, CopySuccessor, PreviousTargets, check_copy};
use tidewire_copy::selected_topics;
use tidewire_delivery::facts::{KafkaRelease, OtherTask};
use tidewire_delivery::precheck::earlier_position::unreadable;
use tidewire_delivery::precheck::owners::PlannedOutput;
use tidewire_delivery::shard_record::SourceIdentity;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::precheck::{CONNECT_TIMEOUT, inspect_copy};
use tidewire_proto::convert::ConvertError;
use tidewire_proto::node::v1 as pb;
use tidewire_shared::documents::spec::{
    Delivery, ExistingData, KafkaStart, KafkaTask, MatchError, TopicRule,
};
use tidewire_shared::status::precheck::{CheckItem, ClusterIds};
use tidewire_shared::{
    ClusterId, CopyRewindTarget, Fault, FaultKind, NodeName, ShardId, ShardRank, TaskSpec, TopicId,
};

use super::clients::{ClusterClient, source_settings, unless_refused};
use super::inspection::target_client;
use super::maps::{identify, returned_maps};
use super::positions::latest_positions;
use super::startup;
use crate::runtime::assignment::{ShardAssignment, generations};
use crate::runtime::blocking::blocking;
use crate::runtime::work_order::{first_shard, invalid, log_rewind, parse, stopped_assignment};
use crate::target::earlier_position::{PositionSearch, TaskOrigin};
use crate::task_log::TaskLog;

/// Returns the topics from which the task has already copied. A task that has never started has no
/// `shards`, and the result `None`.
pub(crate) async fn previous_targets(
    cluster: &ClusterId,
    task: &KafkaTask,
    first: &ShardId,
    shards: Vec<pb::ShardAtRest>,
) -> Result<Option<PreviousTargets>, Fault> {
    if shards.is_empty() {
        return Ok(None);
    }
    let task = task.clone();
    let first = first.clone();
    let cluster = cluster.clone();
    let previous = blocking(move || {
        let positions = latest_positions(&task, &first, shards, &cluster)?;
        let topics = positions.into_iter().flat_map(|entry| entry.position.topics);
        Ok(topics.map(|(topic, known)| (topic, known.target)).collect())
    });
    match tokio::time::timeout(CONNECT_TIMEOUT, previous).await {
        Ok(previous) => previous.map(Some),
        Err(_) => {
            Err(Fault::new(FaultKind::TargetBusy, "stored positions", "were not read in time"))
        }
    }
}

/// Finds the cut-over topics of other tasks whose records this task would copy back to where they
/// came from, because it cannot read their offset maps. Adds their rules to `other_tasks`, so that
/// the loop check rejects them.
pub(crate) async fn with_unskipped_topics(
    task: &KafkaTask,
    mut other_tasks: Vec<OtherTask>,
    mut cut_over: Vec<Vec<TopicRule>>,
) -> Result<Vec<OtherTask>, Fault> {
    for rules in &mut cut_over {
        rules.retain(|rule| task.topics.iter().any(|own| own.may_select(&rule.rename)));
    }
    let appends_all =
        task.existing_data == ExistingData::Append && task.start == KafkaStart::Earliest;
    if !appends_all || cut_over.iter().all(Vec::is_empty) {
        return Ok(other_tasks);
    }

    let spec = task.clone();
    let maps = blocking(move || {
        let source = ClusterClient::new(source_settings(&spec)?)?;
        let target = target_client(&spec)?;
        let listed = source.topics.list(CONNECT_TIMEOUT)?.with_all_of(&spec.topics)?;
        let topics = selected_topics(&spec.topics, &listed)?.into_iter();
        let topics = identify(
            &target.topics,
            topics.map(|topic| ((topic.source.name, topic.source.id), topic.target)).collect(),
        )?;
        returned_maps(&source.settings, target.topics.cluster_id().as_ref(), &topics)
    });
    // Ignore a permanent error here, because the precheck's items explain it.
    let maps = unless_refused(maps.await)?.unwrap_or_default();

    for (other, rules) in other_tasks.iter_mut().zip(cut_over) {
        other
            .rules
            .extend(rules.into_iter().filter(|rule| !maps.contains_key(&(rule.rename.clone(), 0))));
    }
    Ok(other_tasks)
}

/// Inspects the source and target clusters and evaluates the precheck items.
pub(crate) async fn precheck(
    origin: TaskOrigin<'_>,
    task: &KafkaTask,
    positions_in: Option<TopicId>,
    previous: impl Future<Output = Result<Option<PreviousTargets>, Fault>>,
    other_tasks: Vec<OtherTask>,
) -> Result<(Vec<CheckItem>, ClusterIds), Fault> {
    let spec = task.clone();
    let facts = blocking(move || {
        let source = source_settings(&spec);
        let target = KafkaSettings::new(&spec.target, spec.limits.record_bytes);
        Ok(inspect_copy(source, target, &spec))
    });
    let (previous, facts) = tokio::join!(previous, facts);
    let previous = previous.as_ref().map(Option::as_ref);
    let facts = &facts?;
    let other_tasks = &other_tasks;
    let [source, target] = [&facts.source, &facts.target].map(|end| end.cluster_id().cloned());
    let clusters = ClusterIds { source, target };
    let input = CopyInput { task, positions_in, previous_targets: previous, other_tasks, facts };
    let mut items = check_copy(&input);
    match search(origin, &input) {
        Ok(Some(search)) => search.add_to(&mut items).await,
        Ok(None) => {}
        Err(error) => items.push(unreadable(&error.into())),
    }
    Ok((items, clusters))
}

/// Moves the positions of a stopped copy task.
pub(crate) async fn rewind(
    node: &NodeName,
    cluster: &ClusterId,
    log: &TaskLog,
    order: pb::RewindCopy,
) -> Result<pb::RewindDone, Fault> {
    let spec = parse(order.spec)?;
    let TaskSpec::KafkaToKafka(task) = &spec else {
        return Err(invalid("is not for a Kafka copy task"));
    };
    let first = first_shard(&order.task_id)?;
    let predecessors = generations(&first, order.before)?;
    let count = u32::try_from(order.shards.len()).unwrap_or(u32::MAX);
    let shards = order.shards.into_iter().zip(0..).map(|(shard, number)| {
        Ok(ShardAssignment {
            rank: ShardRank { number, count },
            ..stopped_assignment(&spec, &first, shard)?
        })
    });
    let shards: Result<Vec<_>, ConvertError> = shards.collect();
    let targets: Result<Vec<_>, _> =
        order.places.into_iter().map(CopyRewindTarget::try_from).collect();
    let shards = shards.map_err(invalid)?;
    let targets = targets.map_err(invalid)?;
    let done =
        Box::pin(startup::rewind::rewind(task, &shards, &predecessors, &targets, cluster, node))
            .await?;
    if let Some(first_assignment) = shards.first() {
        log_rewind(log, first_assignment, &done.moved);
    }
    Ok(done)
}

/// Returns the search of the positions topic, unless there can be nothing to find.
fn search<'a>(
    origin: TaskOrigin<'a>,
    input: &CopyInput<'a>,
) -> Result<Option<PositionSearch<'a, CopySuccessor<'a>>>, MatchError> {
    let CopyInput { task, facts, .. } = *input;
    let Ok(listed) = &facts.listed else { return Ok(None) };
    let mut copies = selected_topics(&task.topics, listed)?;
    if let Ok(Some(previous)) = input.previous_targets {
        copies
            .retain(|topic| previous.get(&topic.source.name) != Some(&Some(topic.target.clone())));
    }
    // Only an existing target topic that the task has not copied to yet can have an unknown writer.
    let topics: Vec<_> = copies
        .iter()
        .filter_map(|topic| Some((topic.target.clone(), facts.target.topic(&topic.target)?.id)))
        .collect();

    let is_new = input.positions_in.is_none();
    let has_positions = matches!(facts.positions_topic, Ok(Some(_)));
    let is_needed = match task.delivery {
        Delivery::ExactlyOnce => has_positions && (is_new || !topics.is_empty()),
        Delivery::AtLeastOnce => {
            is_new && !topics.is_empty() && facts.target.release == Some(KafkaRelease::V2_8)
        }
    };
    if !is_needed {
        return Ok(None);
    }
    let source = SourceIdentity::Kafka(facts.source.cluster_id().cloned().unwrap_or_default());
    let output = PlannedOutput { source, slot: None, topics, topic_patterns: Vec::new() };
    let successor =
        (is_new && has_positions).then(|| CopySuccessor::new(task, facts)).transpose()?;
    Ok(Some(PositionSearch {
        origin,
        target: &task.target,
        delivery: task.delivery,
        output,
        successor,
    }))
}

//! Implements `tidewire task rewind` for a stopped copy task.
//!
//! A concurrent startup is safe: the producer that is initialised last fences the other, and a
//! newer owner is recognized by the epoch of its claim (see `tidewire_copy`).

use std::collections::{BTreeMap, BTreeSet};

use tidewire_copy::{MoveFacts, PartitionMove, SourceTopic, moves, rewound};
use tidewire_delivery::startup::{PinPolicy, PositionEntry, StartupFact, TopicPin, inherit_pins};
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_proto::node::v1 as pb;
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::{
    ClusterId, CopyRewindTarget, Epoch, Fault, FaultKind, KafkaPosition, NodeName, OffsetMap,
    Remedy, RewindOffset, ShardId,
};

use super::{KafkaStartup, layout};
use crate::copy::clients::source_settings;
use crate::copy::prepare::bounds;
use crate::copy::state::CopyState;
use crate::runtime::assignment::{RetiredShard, ShardAssignment};
use crate::runtime::blocking::blocking;
use crate::target::startup::{REQUEST_TIMEOUT, TargetSide};

/// A stopped shard and its latest position.
struct StoppedShard<'a> {
    shard: &'a ShardId,
    /// The latest epoch assigned to the shard.
    epoch: Epoch,
    target: TargetSide,
    latest: PositionEntry<KafkaPosition>,
}

/// Moves the partitions that `targets` select, across all shards of a task. `predecessors` are the
/// shards from which they inherit positions.
///
/// # Errors
/// Only if nothing has been moved yet. After that, the response lists the completed moves and the
/// error.
pub(crate) async fn rewind(
    task: &KafkaTask,
    shards: &[ShardAssignment],
    predecessors: &[Vec<RetiredShard>],
    targets: &[CopyRewindTarget],
    cluster: &ClusterId,
    node: &NodeName,
) -> Result<pb::RewindDone, Fault> {
    let mut stopped = Vec::new();
    let mut inherited = None;
    for assignment in shards {
        let mut route = KafkaStartup::new(task, assignment, cluster, node, CopyState::default())?;
        route.predecessors = predecessors;
        route.inherited = inherited;
        let latest = match route.target.stopped_position(task.delivery, assignment).await? {
            Some(latest) => Some(latest),
            None => route.inherited_position(assignment.epoch).await?,
        };
        inherited = route.inherited;
        let shard = &assignment.shard;
        let epoch = assignment.epoch;
        let target = route.target;
        match latest {
            Some(latest) => stopped.push(StoppedShard { shard, epoch, target, latest }),
            // If a target names one of this shard's partitions, that partition is rejected
            // individually.
            None if targets.iter().all(|target| target.partition.is_some()) => {}
            None => return Err(not_started(task, shard)),
        }
    }

    let positions: Vec<&KafkaPosition> =
        stopped.iter().map(|shard| &shard.latest.position).collect();
    let (requested, source) =
        fetch_move_facts(task, moves(targets, &positions, &task.topics)?).await?;

    let mut done = pb::RewindDone::default();
    for (StoppedShard { shard, epoch, mut target, latest }, requested) in
        stopped.into_iter().zip(requested)
    {
        if requested.is_empty() {
            continue;
        }
        let moved = async {
            let (mut entry, log_lines) =
                rewound(&latest, epoch, &requested, &task.topics, source.as_ref())?;
            forget_deleted_targets(&target.settings, &latest.topics, &mut entry).await?;
            done.kept.extend(target.store_rewind(entry, task.delivery, shard).await?);
            Ok::<_, Fault>(log_lines)
        }
        .await;
        match moved {
            Ok(log_lines) => done.moved.extend(log_lines),
            Err(fault) if done.moved.is_empty() => return Err(fault),
            Err(fault) => {
                done.failed = Some(fault.of_task(&task.name).into());
                break;
            }
        }
    }
    Ok(done)
}

/// Empties the maps of the deleted or recreated target topics whose pins a rewind has dropped. The
/// next startup would otherwise report their records as lost.
async fn forget_deleted_targets(
    target: &KafkaSettings,
    pins: &[TopicPin],
    rewound: &mut PositionEntry<KafkaPosition>,
) -> Result<(), Fault> {
    let dropped: Vec<_> =
        pins.iter().filter(|pin| !rewound.topics.contains(pin)).cloned().collect();
    if dropped.is_empty() {
        return Ok(());
    }

    let settings = target.clone();
    let deleted = blocking(move || {
        let topics = KafkaAdmin::new(&settings)?;
        let names: Vec<_> = dropped.iter().map(|pin| pin.name.as_str()).collect();
        let found = topics.retry_if_stale(
            || topics.identify(&names, REQUEST_TIMEOUT),
            |found| found.iter().any(|(_, topic)| matches!(topic, Ok(None))),
        )?;
        let mut deleted = BTreeSet::new();
        for (pin, (name, topic)) in dropped.iter().zip(found) {
            if topic?.is_none_or(|topic| pin.id.differs_from(topic.id)) {
                deleted.insert(name);
            }
        }
        Ok(deleted)
    })
    .await?;

    for topic in rewound.position.topics.values_mut() {
        if topic.target.as_ref().is_some_and(|name| deleted.contains(name)) {
            topic.maps.values_mut().for_each(|map| *map = OffsetMap::default());
        }
    }
    Ok(())
}

impl KafkaStartup<'_> {
    /// Builds the first claim that the shard would inherit from its predecessors. Returns `None` if
    /// none of them has a position.
    async fn inherited_position(
        &mut self,
        epoch: Epoch,
    ) -> Result<Option<PositionEntry<KafkaPosition>>, Fault> {
        if self.predecessor_positions().await?.is_empty() {
            return Ok(None);
        }
        let source = self.clients().await?.source;
        let rules = self.task.topics.clone();
        let rank = self.rank;
        self.found.layout = blocking(move || layout(&rules, &source, rank, true)).await?;
        let StartupFact::StartInherited(position, pins) = self.initial_position().await? else {
            return Ok(None);
        };
        let brokers = self.task.target.brokers.join(",");
        let topics = inherit_pins(Vec::new(), &pins, PinPolicy::Mirrored, &brokers)?;
        Ok(Some(PositionEntry { serial: 0, epoch, claim: true, position, topics }))
    }
}

/// Returns the error for rewinding a shard that has no position yet. Such a shard takes its
/// position from the task document when it starts.
fn not_started(task: &KafkaTask, shard: &ShardId) -> Fault {
    let name = &task.name;
    let object = format!("shard {name}/{}", shard.index);
    Fault::new(
        FaultKind::Configuration,
        object,
        "has not started yet, so it has no position to rewind",
    )
    .remedy(Remedy::from("specify partitions, such as orders/0=earliest").or(Remedy::run(
        "resume the task until all shards have started, then pause and rewind it",
        format!("tidewire task resume {name}"),
    )))
}

/// Fetches the source's cluster ID and the offsets of every partition to be moved.
async fn fetch_move_facts(
    task: &KafkaTask,
    requested: Vec<Vec<PartitionMove>>,
) -> Result<(Vec<Vec<PartitionMove>>, Option<String>), Fault> {
    let source = source_settings(task)?;
    blocking(move || {
        let topics = KafkaAdmin::new(&source)?;
        let existing: BTreeMap<String, SourceTopic> = topics
            .list(REQUEST_TIMEOUT)?
            .with_all(|name| requested.iter().flatten().any(|request| request.topic == name))?
            .into_iter()
            .map(|topic| (topic.name.clone(), topic))
            .collect();
        let requested =
            requested.into_iter().map(|moves| with_source_facts(&topics, &existing, moves));
        Ok((requested.collect::<Result<_, Fault>>()?, topics.cluster_id()))
    })
    .await
}

/// Fills in `found` for each move whose partition still exists. Fails if a topic no longer exists.
fn with_source_facts(
    topics: &KafkaAdmin,
    existing: &BTreeMap<String, SourceTopic>,
    mut moves: Vec<PartitionMove>,
) -> Result<Vec<PartitionMove>, Fault> {
    if let Some(missing) = moves.iter().find(|requested| !existing.contains_key(&requested.topic)) {
        let object = format!("source topic {}", missing.topic);
        return Err(Fault::new(FaultKind::SourceHistory, object, "no longer exists")
            .remedy(Remedy::apply("to continue with the other topics, exclude it")));
    }

    let topic_of = |requested: &PartitionMove| {
        existing.get(&requested.topic).filter(|topic| requested.partition < topic.partitions)
    };
    let mut partitions = Vec::new();
    let mut times = Vec::new();
    for requested in moves.iter().filter(|requested| topic_of(requested).is_some()) {
        partitions.push((requested.topic.as_str(), requested.partition));
        if let RewindOffset::Timestamp(ms) = requested.at {
            times.push((requested.topic.as_str(), requested.partition, ms));
        }
    }

    let mut bounds = bounds(topics, &partitions)?.into_iter();
    let mut offsets = topics.offsets_for_times(&times, REQUEST_TIMEOUT)?.into_iter();
    for requested in &mut moves {
        let Some(topic) = topic_of(requested) else { continue };
        let at_timestamp = match requested.at {
            RewindOffset::Timestamp(_) => offsets.next().transpose()?.flatten(),
            _ => None,
        };
        requested.found =
            bounds.next().map(|bounds| MoveFacts { id: topic.id, bounds, at_timestamp });
    }
    Ok(moves)
}

//! Verifies that a copy can resume from its recorded position. If a source topic was replaced, or
//! has lost records that were not copied yet, the error identifies the gap.

use tidewire_delivery::startup::{SourcePartition, SourceVerdict};
use tidewire_shared::{
    Fault, FaultKind, KafkaPosition, PartitionPosition, Remedy, TopicId, TopicPosition, counted,
};

use super::divergence::recorded_divergence;
use super::layout::{CopiedPartition, CopyLayout};

/// Current offsets of a source partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionFacts {
    /// Log start offset.
    pub low: i64,
    /// Last stable offset.
    pub end: i64,
    /// High watermark, which includes open transactions.
    pub high: i64,
}

/// Verifies every partition of the shard and returns the start offsets. `facts` must be in the
/// order of [`CopyLayout::partitions`].
///
/// A partition without a recorded offset was added later and starts at its earliest record. A
/// selected topic that no longer exists is an error, as it would be while running.
#[must_use]
pub fn verify_source(
    layout: &CopyLayout,
    position: &KafkaPosition,
    facts: &[PartitionFacts],
) -> SourceVerdict<Vec<SourcePartition>> {
    let checked = check_cluster(layout, position).and_then(|()| {
        recorded_topics(layout, position)
            .try_for_each(|(name, recorded)| check_topic(layout, name, recorded))
    });
    match checked.and_then(|()| start_positions(layout, position, facts)) {
        Ok(starts) => SourceVerdict::Stream(starts),
        Err(fault) => SourceVerdict::Stop(fault),
    }
}

/// Returns the errors of all topics and partitions, of which [`verify_source`] reports the first.
#[must_use]
pub fn source_faults(
    layout: &CopyLayout,
    position: &KafkaPosition,
    facts: &[PartitionFacts],
) -> Vec<Fault> {
    let topics = recorded_topics(layout, position)
        .filter_map(|(name, recorded)| check_topic(layout, name, recorded).err());
    let partitions = layout
        .partitions()
        .zip(facts)
        .filter_map(|(at, facts)| start_position(at, position, *facts).err());
    topics.chain(partitions).collect()
}

/// Returns the previously copied, still selected topics that are missing from the source's listing.
/// The cause may be briefly stale broker metadata.
pub fn unlisted<'a>(
    layout: &'a CopyLayout,
    position: &'a KafkaPosition,
) -> impl Iterator<Item = (&'a str, TopicId)> {
    recorded_topics(layout, position)
        .filter(|(name, _)| layout.find(name).is_none())
        .map(|(name, recorded)| (name, recorded.id))
}

/// Like [`owned_topics`], but without those whose recorded partitions are all blocked.
fn recorded_topics<'a>(
    layout: &'a CopyLayout,
    position: &'a KafkaPosition,
) -> impl Iterator<Item = (&'a str, &'a TopicPosition)> {
    owned_topics(layout, position).filter(|(name, recorded)| {
        recorded.partitions.keys().any(|partition| layout.copies(name, *partition))
    })
}

/// Returns the selected topics for which this shard has recorded offsets.
fn owned_topics<'a>(
    layout: &'a CopyLayout,
    position: &'a KafkaPosition,
) -> impl Iterator<Item = (&'a str, &'a TopicPosition)> {
    let topics = position.topics.iter().map(|(name, recorded)| (name.as_str(), recorded));
    topics.filter(|(name, recorded)| {
        recorded.partitions.keys().any(|partition| layout.owns(name, *partition))
            && layout.selects(name)
    })
}

/// Checks the cluster ID. Offsets are meaningless in another cluster, and before Kafka 2.8 there
/// are no topic IDs to reveal the change.
fn check_cluster(layout: &CopyLayout, position: &KafkaPosition) -> Result<(), Fault> {
    // A shard without recorded offsets can use any cluster.
    if owned_topics(layout, position).next().is_none() {
        return Ok(());
    }
    check_same_cluster(position.cluster.as_ref(), layout.cluster())
}

/// Adopts a new source cluster if the shard has no offsets for selected topics. Drops the offsets
/// of excluded topics, which are meaningless there. Returns `None` if the position is unchanged.
#[must_use]
pub fn adopt_cluster(layout: &CopyLayout, position: &KafkaPosition) -> Option<KafkaPosition> {
    let cluster_changed = clusters_differ(position.cluster.as_ref(), layout.cluster());
    (cluster_changed && owned_topics(layout, position).next().is_none()).then(|| {
        let mut adopted = position.clone();
        adopted.topics.retain(|name, _| layout.selects(name));
        adopted.cluster = layout.cluster().cloned();
        adopted
    })
}

/// Whether both cluster IDs are known and differ.
pub(super) fn clusters_differ(recorded: Option<&String>, current: Option<&String>) -> bool {
    recorded.zip(current).is_some_and(|(recorded, current)| recorded != current)
}

/// Checks that the source is the cluster that the task has copied from. Passes if either ID is
/// unknown.
///
/// # Errors
/// [`FaultKind::SourceHistory`], naming both clusters.
pub fn check_same_cluster(
    recorded: Option<&String>,
    current: Option<&String>,
) -> Result<(), Fault> {
    match (recorded, current) {
        (Some(before), Some(other)) if clusters_differ(recorded, current) => Err(Fault::new(
            FaultKind::SourceHistory,
            "source",
            format!("is cluster {other}, but the task has copied from cluster {before}"),
        )
        .remedy(Remedy::from("point the task at the original cluster").or(rewind(
            "to append from the new cluster to the existing target topics, rewind all topics to \
             earliest or another position",
            "earliest",
        )))),
        _ => Ok(()),
    }
}

/// Checks that the source cluster is unchanged and that each previously copied topic still maps to
/// the same target topic.
///
/// # Errors
/// [`FaultKind::Configuration`] if a target name has changed, because the new topic would be
/// missing the earlier records.
pub fn check_same_targets(layout: &CopyLayout, position: &KafkaPosition) -> Result<(), Fault> {
    check_cluster(layout, position)?;
    recorded_topics(layout, position)
        .try_for_each(|(name, recorded)| check_same_target(layout, name, recorded))
}

fn check_same_target(
    layout: &CopyLayout,
    name: &str,
    recorded: &TopicPosition,
) -> Result<(), Fault> {
    let current = layout.find(name).map(|copied| copied.target.as_str());
    let (Some(before), Some(current)) = (recorded.target.as_deref(), current) else {
        return Ok(());
    };
    if before == current {
        return Ok(());
    }
    Err(Fault::new(
        FaultKind::Configuration,
        format!("source topic {name}"),
        format!(
            "was copied to {before} so far, so the new target topic {current} would be missing the \
             earlier records"
        ),
    )
    .remedy(
        rewind(
            &format!("to copy the whole topic to {current}, rewind it"),
            &format!("{name}=earliest"),
        )
        .or(Remedy::apply(format!("to continue in {before}, restore that target name"))),
    ))
}

/// Checks that a recorded topic still has its target, its ID, and all of the shard's partitions.
fn check_topic(layout: &CopyLayout, name: &str, recorded: &TopicPosition) -> Result<(), Fault> {
    check_same_target(layout, name, recorded)?;
    let current = layout.find(name).map(|copied| &copied.source);
    check_same_topic(name, recorded.id, current.map(|topic| topic.id))?;

    let last = recorded.partitions.keys().rev().find(|partition| layout.owns(name, **partition));
    match (current, last) {
        // A topic cannot lose partitions, so the broker's metadata is stale.
        (Some(topic), Some(last))
            if *last >= topic.partitions && topic.id.is_known() && topic.id == recorded.id =>
        {
            Err(Fault::new(
                FaultKind::SourceBusy,
                format!("source topic {name}"),
                format!(
                    "a broker with stale metadata reports only {}",
                    counted(topic.partitions, "partition")
                ),
            ))
        }
        (Some(topic), Some(last)) if *last >= topic.partitions => Err(Fault::new(
            FaultKind::SourceHistory,
            format!("source topic {name}"),
            format!(
                "has {}, but partition {last} was copied earlier, so the topic was deleted \
                 and recreated",
                counted(topic.partitions, "partition")
            ),
        )
        .remedy(recreated_remedy(name))),
        _ => Ok(()),
    }
}

fn start_positions(
    layout: &CopyLayout,
    position: &KafkaPosition,
    facts: &[PartitionFacts],
) -> Result<Vec<SourcePartition>, Fault> {
    let pairs = layout.partitions().zip(facts);
    let starts = pairs.map(|(at, facts)| start_position(at, position, *facts));
    let starts = starts.collect::<Result<Vec<_>, _>>()?;
    if starts.len() == layout.partitions().count() {
        return Ok(starts);
    }
    Err(Fault::new(
        FaultKind::Internal,
        "copy",
        "source offsets are missing for some of the shard's partitions",
    ))
}

/// Returns where to read a partition: at its recorded offset, or at its log start offset if it has
/// none. Fails if the log does not continue from the recorded offset.
fn start_position(
    at: CopiedPartition<'_>,
    position: &KafkaPosition,
    facts: PartitionFacts,
) -> Result<SourcePartition, Fault> {
    let topic = &at.copied.source;
    let recorded = position.topics.get(&topic.name);
    if let Some(recorded) = recorded {
        check_same_topic(&topic.name, recorded.id, Some(topic.id))?;
    }

    let reached = recorded.and_then(|recorded| recorded.partitions.get(&at.partition));
    let open = |offset, leader_epoch| SourcePartition {
        topic: topic.name.clone(),
        partition: at.partition,
        offset,
        leader_epoch,
    };
    match reached {
        None => Ok(open(facts.low, None)),
        Some(PartitionPosition { next, leader_epoch }) => {
            check_no_gap(&topic.name, at.partition, *next, facts)?;
            if let Some(recorded) = recorded
                && let Some(fault) =
                    recorded_divergence(&topic.name, at.partition, &at.copied.target, recorded)
            {
                return Err(fault);
            }
            Ok(open(*next, *leader_epoch))
        }
    }
}

/// Compares a source topic's recorded ID with its current ID, which is `None` if the topic does not
/// exist.
///
/// # Errors
/// [`FaultKind::SourceHistory`] if the topic was deleted or recreated.
pub fn check_same_topic(
    name: &str,
    recorded: TopicId,
    current: Option<TopicId>,
) -> Result<(), Fault> {
    let Some(current) = current else {
        let object = format!("source topic {name}");
        return Err(Fault::new(FaultKind::SourceHistory, object, "was deleted").remedy(
            Remedy::apply(
                "any records that were not copied are lost; to continue with the other topics, \
                 exclude this one",
            ),
        ));
    };
    if !recorded.differs_from(current) {
        return Ok(());
    }
    Err(Fault::new(
        FaultKind::SourceHistory,
        format!("source topic {name}"),
        "was deleted and recreated: its topic ID has changed since the task last read it",
    )
    .remedy(recreated_remedy(name)))
}

fn recreated_remedy(name: &str) -> Remedy {
    rewind(
        "any records that were not copied from the old topic are lost; to append the new topic \
         to the same target topic, rewind it",
        &format!("{name}=earliest"),
    )
}

/// Returns a step that rewinds the task. `to` is the argument of `--to`.
fn rewind(text: &str, to: &str) -> Remedy {
    Remedy::run(text, format!("tidewire task rewind <task> --to {to} --yes"))
}

const INVESTIGATE_LOSS: &str = "investigate which records the source brokers lost";

fn check_no_gap(
    topic: &str,
    partition: u32,
    next: i64,
    facts: PartitionFacts,
) -> Result<(), Fault> {
    let fault = |message: String, remedy: Remedy| {
        let object = format!("source topic {topic}, partition {partition}");
        Err(Fault::new(FaultKind::SourceHistory, object, message).remedy(remedy))
    };

    let PartitionFacts { low, high, .. } = facts;
    if next < low {
        let lost = low - 1;
        return fault(
            format!(
                "starts at offset {low}, but offsets {next} to {lost} were not copied yet: they \
                 were deleted by retention or by an administrator"
            ),
            Remedy::from("increase the topic's retention").then(rewind(
                "the records cannot be recovered; to continue without them, rewind the partition",
                &format!("{topic}/{partition}=earliest"),
            )),
        );
    }
    if next > high {
        return fault(
            format!(
                "ends at offset {high}, but the task has copied up to offset {next}: the log was \
                 truncated, and new records may reuse offsets that were already copied"
            ),
            Remedy::from(INVESTIGATE_LOSS).then(rewind(
                "continue from the current end of the log, or from a specific offset",
                &format!("{topic}/{partition}=latest"),
            )),
        );
    }
    Ok(())
}

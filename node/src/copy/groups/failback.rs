//! Translates the offsets that consumers have committed in target topics back to the source topics,
//! so that a group can return to the source cluster. *Source* and *target* are those of the forward
//! task.
//!
//! A source offset only moves forward. Once a group has no members on the target, its commits there
//! are recorded, so that they are never translated back again, which would undo a reset on the
//! source. Where both offsets agree, they are recorded as a translation, and the forward task
//! resumes synchronizing.

use std::collections::BTreeMap;
use std::time::Instant;

use tidewire_copy::offset_map::{OffsetTranslation, TranslationPrecision, invert};
use tidewire_copy::{
    CommitHistory, ConsumerGroup, GroupMembership, OffsetCommit, PartitionKey, TranslatedOffset,
    target_of,
};
use tidewire_proto::node::v1 as pb;
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::{ClusterId, Epoch, Fault, RetryClass, ShardId};

use super::lookup::{OffsetLookup, TranslationClusters};
use super::offsets::GroupOffsets;
use super::requests::group_offset;
use super::{READ_TIMEOUT, REQUEST_TIMEOUT};
use crate::copy::clients::ClusterClient;
use crate::copy::inspection::{InspectedTask, copy_spec, target_client};
use crate::copy::maps::PartitionMaps;
use crate::runtime::work_order::first_shard;
use crate::task_log::TaskLog;
use crate::task_log::format_fault;

/// The source offset for each consumed target offset, by source partition.
type Translations = BTreeMap<PartitionKey, Result<BTreeMap<i64, OffsetTranslation>, Fault>>;

/// Runs one round for all groups that the reverse task selects. Blocks.
pub(crate) fn run(
    cluster: &ClusterId,
    log: &TaskLog,
    order: pb::Failback,
) -> Result<pb::FailbackDone, Fault> {
    let forward = InspectedTask::new(cluster, order.forward)?;
    let pb::CopyTask { spec, task_id, shards } = order.reverse.unwrap_or_default();
    let warnings = round(&forward, &copy_spec(spec)?)?;
    let index = shards.first().map_or(0, |shard| shard.shard);
    let log = log.for_shard(&ShardId { index, ..first_shard(&task_id)? }, Epoch::default());
    warnings
        .iter()
        .filter(|warning| !order.warnings.contains(warning))
        .for_each(|warning| log.notice(warning.as_str()));
    Ok(pb::FailbackDone { warnings })
}

fn round(forward: &InspectedTask, reverse: &KafkaTask) -> Result<Vec<String>, Fault> {
    let on_target = forward.target.topics.groups(REQUEST_TIMEOUT)?;
    if !on_target.iter().any(|name| reverse.sync_groups.selects(name)) {
        return Ok(Vec::new());
    }

    // The reverse task translates the offsets of a topic that it copies back.
    let copied = forward.copied()?;
    let mut copied_back = Vec::new();
    for topic in copied.keys() {
        if let Some(copy) = target_of(&forward.spec.topics, topic)?
            && target_of(&reverse.topics, &copy)?.as_ref() == Some(topic)
        {
            copied_back.push(topic.as_str());
        }
    }
    let is_copied_back = |topic: &str| copied_back.contains(&topic);

    let maps = forward.position_maps(&copied, |topic| !is_copied_back(topic))?;
    if maps.is_empty() {
        return Ok(Vec::new());
    }

    // Only the reverse task's credentials may commit offsets on the source.
    let origin = target_client(reverse)?;
    let mut offsets =
        GroupOffsets::new(&reverse.sync_groups, &forward.target, forward.store()?, &maps);
    let mut groups = offsets.read_from_target(Some(&origin))?;

    let mut translations = Translations::new();
    if groups
        .iter()
        .flat_map(|group| group.partitions.values())
        .any(|offsets| offsets.consumed().is_some())
    {
        // Read the maps again, because they must be newer than the groups' offsets.
        let (latest, pins) = forward.copied_with_pins()?;
        let maps = forward.maps(&latest, |topic| !is_copied_back(topic))?;
        translations = translate(forward, &groups, &maps.partitions)?;
        let replaced =
            forward.replaced_copies(&pins, |at| matches!(translations.get(at), Some(Ok(_))))?;
        for ((topic, number), fault) in replaced {
            let remedy = fault.remedy.of_topic(&topic);
            translations.insert((topic, number), Err(fault.remedy(remedy)));
        }
    }

    let results = groups.iter_mut().map(|group| return_group(&origin, group, &translations));
    let warnings =
        results.filter_map(|result| result.unwrap_or_else(|fault| error_text(&fault))).collect();
    offsets.record(groups.iter())?;
    Ok(warnings)
}

/// Translates the offsets that consumers have committed on the target back to source offsets.
fn translate(
    forward: &InspectedTask,
    groups: &[ConsumerGroup],
    maps: &PartitionMaps,
) -> Result<Translations, Fault> {
    let inverted: Vec<_> =
        maps.iter().map(|(at, mapped)| (at, &mapped.target_topic, invert(&mapped.map))).collect();
    let lookups = inverted.iter().map(|(at, copy, map)| {
        let (topic, number) = *at;
        OffsetLookup {
            offsets: groups
                .iter()
                .filter_map(|group| group.partitions.get(at)?.consumed())
                .collect(),
            ..OffsetLookup::new(((*copy).clone(), *number), topic, map)
        }
    });
    let mut lookups: Vec<_> = lookups.filter(|lookup| !lookup.offsets.is_empty()).collect();
    let clusters = TranslationClusters { from: Some(&forward.target), to: &forward.source };
    let started = Instant::now();
    clusters.fetch_bounds(&mut lookups)?;
    clusters.run(&mut lookups, &|| started.elapsed() > READ_TIMEOUT, |translator, _, offset| {
        translator.translate(offset)
    });
    Ok(lookups
        .into_iter()
        .map(|lookup| ((lookup.to_topic.to_owned(), lookup.partition()), lookup.results))
        .collect())
}

/// Advances a group on the source, and updates its histories. Returns a warning, if any.
fn return_group(
    origin: &ClusterClient,
    group: &mut ConsumerGroup,
    translations: &Translations,
) -> Result<Option<String>, Fault> {
    group.fault.take().map_or(Ok(()), Err)?;
    let name = group.name.escape_debug();
    let mut warning = None;
    let mut commits = Vec::new();
    let mut histories = Vec::new();
    for (at, offsets) in &group.partitions {
        let Some((consumed, target)) = offsets.consumed().zip(offsets.target.clone()) else {
            continue;
        };
        let translation = match translations.get(at) {
            Some(Ok(translations)) => translations.get(&consumed),
            Some(Err(fault)) => {
                warning = error_text(fault).or(warning);
                None
            }
            None => None,
        };
        let Some(&OffsetTranslation { offset, precision, .. }) = translation else { continue };

        let current = offsets.source.as_ref().map(|commit| commit.offset);
        let (topic, _) = at;
        if precision == TranslationPrecision::Inexact {
            warning = Some(format!(
                "cannot translate the offset of consumer group {name} back to topic {topic} exactly, so it may read records again"
            ));
        } else if current > Some(offset) {
            warning.get_or_insert_with(|| format!("consumer group {name} is further ahead in topic {topic} than in its copy, so it keeps its offset"));
            histories.push((
                at.clone(),
                CommitHistory { superseded: Some(consumed), ..offsets.history },
            ));
        } else {
            if current < Some(offset) {
                commits.push((at, OffsetCommit { offset, ..target }));
            }
            let written = Some(TranslatedOffset {
                source_offset: offset,
                target_offset: consumed,
                is_exact: true,
            });
            histories.push((at.clone(), CommitHistory { written, ..CommitHistory::default() }));
        }
    }

    if !commits.is_empty() {
        // Leave the group to the next round if a client has changed its source offsets since they
        // were read.
        let now = origin.offsets(group)?;
        if commits.iter().any(|(at, _)| now.get(at) != group.partitions[at].source.as_ref()) {
            return Ok(warning);
        }
        let commits: Vec<_> =
            commits.into_iter().map(|(at, commit)| group_offset(at, commit)).collect();
        origin.set_offsets(group, &commits)?;
    }

    if group.on_target != GroupMembership::Active {
        for (at, history) in histories {
            group.partitions.entry(at).or_default().history = history;
        }
    }
    Ok(warning)
}

/// Returns the task log line for a permanent error. Returns `None` for a transient error, which is
/// just retried.
fn error_text(fault: &Fault) -> Option<String> {
    tracing::debug!(%fault, "could not synchronize consumer groups");
    let context = "consumer group offsets are not being synchronized";
    (fault.retry_class() == RetryClass::Permanent).then(|| format_fault(fault, context))
}

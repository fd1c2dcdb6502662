//! Serves `task translate`: translates given offsets with a task's offset maps, in either
//! direction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tidewire_copy::offset_map::invert;
use tidewire_copy::{PartitionKey, compacts, recorded_divergence, target_of};
use tidewire_proto::cutover::v1::{OffsetTranslation, PartitionOffset, TranslateOffsetsResponse};
use tidewire_proto::node::v1::Translate;
use tidewire_shared::{ClusterId, Fault, FaultKind, RetryClass};

use super::clients::{ClusterClient, CurrentTopics, unless_refused};
use super::groups::lookup::{OffsetLookup, TranslationClusters};
use super::groups::{READ_TIMEOUT, REQUEST_TIMEOUT};
use super::inspection::{InspectedTask, PROBE_TIMEOUT, PartitionPins, TopicPositions};
use super::maps::{MappedPartition, PartitionMaps};

/// A translated offset, with the reason if the translation is not exact.
type Assessment = (i64, Option<String>);

/// Translates the offsets that `order` names. Blocks.
pub(crate) fn run(
    cluster: &ClusterId,
    order: Translate,
) -> Result<TranslateOffsetsResponse, Fault> {
    let task = InspectedTask::new(cluster, order.task)?;
    let request = order.request.unwrap_or_default();
    let named = request.offsets.iter().map(|offset| offset.topic.as_str()).collect();
    let (copied, pins) = task.copied_with_pins()?;
    let maps = maps(&task, &copied, &named, request.reverse)?;
    let clusters = if request.reverse {
        TranslationClusters { from: Some(&task.target), to: &task.source }
    } else {
        TranslationClusters { from: reachable(&task.source)?, to: &task.target }
    };

    let mut lookups = BTreeMap::new();
    for requested in &request.offsets {
        if let Some((at, partition)) = maps.get_key_value(&key(requested)) {
            let lookup = lookups.entry(at).or_insert_with(|| {
                OffsetLookup::new(at.clone(), &partition.target_topic, &partition.map)
            });
            lookup.offsets.insert(requested.offset);
        }
    }
    let mut lookups: Vec<_> = lookups.into_values().collect();

    let started = Instant::now();
    if !lookups.is_empty() {
        clusters.fetch_bounds(&mut lookups)?;
        let source = clusters.from.is_some().then_some(&task.source);
        refuse_other_logs(source, &copied, request.reverse, &mut lookups)?;
        refuse_replaced_copies(&task, &pins, request.reverse, &mut lookups)?;
        let mut compacted =
            compacted_topics(clusters.to, lookups.iter().map(|lookup| lookup.to_topic))?;
        if let Some(from) = clusters.from {
            compacted.extend(compacted_topics(from, lookups.iter().map(OffsetLookup::topic))?);
        }
        clusters.run(
            &mut lookups,
            &|| started.elapsed() > READ_TIMEOUT,
            |translator, at, offset| {
                let (from_topic, _) = at;
                let topics = [from_topic, &maps[at].target_topic];
                translator.assess(offset, topics.iter().any(|topic| compacted.contains(*topic)))
            },
        );
    }

    let by_partition: BTreeMap<_, _> =
        lookups.iter().map(|lookup| (&lookup.from, lookup)).collect();
    let translations = request.offsets.into_iter().map(|from| {
        let lookup = by_partition.get(&key(&from)).copied();
        translation(from, lookup, request.reverse)
    });
    Ok(TranslateOffsetsResponse { translations: translations.collect() })
}

fn key(offset: &PartitionOffset) -> PartitionKey {
    (offset.topic.clone(), offset.partition)
}

/// Returns the offset maps that translate offsets in the `named` topics to the other cluster. With
/// `reverse`, the named topics are target topics, and the maps are inverted.
fn maps(
    task: &InspectedTask,
    copied: &TopicPositions,
    named: &BTreeSet<&str>,
    reverse: bool,
) -> Result<PartitionMaps, Fault> {
    if !reverse {
        return Ok(task.maps(copied, |topic| named.contains(topic))?.partitions);
    }
    let mut sources = BTreeSet::new();
    for topic in copied.keys() {
        let copy = target_of(&task.spec.topics, topic)?;
        sources.extend(copy.filter(|name| named.contains(name.as_str())).map(|_| topic.as_str()));
    }
    let forward = task.maps(copied, |topic| sources.contains(topic))?.partitions;
    let inverted = forward.into_iter().map(|((source, number), copy)| {
        let original = MappedPartition { target_topic: source, map: invert(&copy.map) };
        ((copy.target_topic, number), original)
    });
    Ok(inverted.collect())
}

/// Fails the lookups in partitions whose logs may no longer be those that their maps describe.
fn refuse_other_logs(
    source: Option<&ClusterClient>,
    copied: &TopicPositions,
    reverse: bool,
    lookups: &mut [OffsetLookup<'_, Assessment>],
) -> Result<(), Fault> {
    let names: Vec<_> =
        lookups.iter().map(|lookup| source_and_target_topics(lookup, reverse)).collect();
    let topics = names.iter().map(|(topic, _)| topic.as_str());
    let current = source.map(|source| CurrentTopics::read(&source.topics, topics)).transpose()?;

    for (lookup, (topic, copy)) in lookups.iter_mut().zip(&names) {
        let known = &copied[topic];
        let is_replaced = current.as_ref().is_some_and(|current| current.lacks(topic, known.id));
        let replaced = is_replaced.then(|| {
            let message = "was deleted or recreated after it was copied";
            Fault::new(FaultKind::SourceState, format!("source topic {topic}"), message)
        });
        let fault = replaced
            .or_else(|| current.as_ref()?.fault(topic))
            .or_else(|| recorded_divergence(topic, lookup.partition(), copy, known));
        if let Some(fault) = fault {
            lookup.results = Err(fault);
        }
    }
    Ok(())
}

/// Fails the remaining lookups in partitions whose target topic was recreated.
fn refuse_replaced_copies(
    task: &InspectedTask,
    pins: &PartitionPins,
    reverse: bool,
    lookups: &mut [OffsetLookup<'_, Assessment>],
) -> Result<(), Fault> {
    let mut remaining = BTreeMap::new();
    for lookup in lookups.iter_mut().filter(|lookup| lookup.results.is_ok()) {
        let (topic, _) = source_and_target_topics(lookup, reverse);
        let at: PartitionKey = (topic, lookup.partition());
        remaining.insert(at, lookup);
    }
    let mut replaced = task.replaced_copies(pins, |at| remaining.contains_key(at))?;
    for (at, lookup) in remaining {
        if let Some(fault) = replaced.remove(&at) {
            lookup.results = Err(fault);
        }
    }
    Ok(())
}

fn source_and_target_topics(
    lookup: &OffsetLookup<'_, Assessment>,
    reverse: bool,
) -> (String, String) {
    if reverse {
        (lookup.to_topic.to_owned(), lookup.topic().to_owned())
    } else {
        (lookup.topic().to_owned(), lookup.to_topic.to_owned())
    }
}

/// Returns the cluster, or `None` if it cannot be reached. The offset maps suffice for a source
/// that is lost.
fn reachable(cluster: &ClusterClient) -> Result<Option<&ClusterClient>, Fault> {
    match cluster.topics.count_brokers(PROBE_TIMEOUT) {
        Err(fault) if fault.retry_class() == RetryClass::Connection => Ok(None),
        result => result.map(|_| Some(cluster)),
    }
}

/// Returns the compacted topics among `topics`. Omits a topic whose settings are hidden. Its
/// records are then compared, which at worst reports a translation as inexact.
fn compacted_topics<'t>(
    cluster: &ClusterClient,
    topics: impl Iterator<Item = &'t str>,
) -> Result<BTreeSet<String>, Fault> {
    let distinct: BTreeSet<_> = topics.collect();
    let topics: Vec<_> = distinct.into_iter().collect();
    let mut compacted = BTreeSet::new();
    for (topic, config) in cluster.topics.all_configs(&topics, REQUEST_TIMEOUT)? {
        let policy = unless_refused(config)?
            .flatten()
            .and_then(|mut config| config.remove("cleanup.policy"));
        compacted.extend(policy.filter(|policy| compacts(policy)).map(|_| topic));
    }
    Ok(compacted)
}

fn translation(
    from: PartitionOffset,
    lookup: Option<&OffsetLookup<'_, Assessment>>,
    reverse: bool,
) -> OffsetTranslation {
    let (to, doubt) = match lookup {
        Some(OffsetLookup { results: Ok(results), to_topic, .. }) => {
            let (offset, doubt) = results[&from.offset].clone();
            let topic = (*to_topic).to_owned();
            (Some(PartitionOffset { topic, partition: from.partition, offset }), doubt)
        }
        Some(OffsetLookup { results: Err(fault), .. }) => (None, Some(fault.to_string())),
        None => {
            let reason = if reverse {
                "it is not a target partition of the task; use the topic's name on the target"
            } else {
                "it is not a source partition that the task has copied; to translate an offset \
                 of the target, reverse the direction"
            };
            (None, Some(reason.to_owned()))
        }
    };
    let is_exact = doubt.is_none();
    OffsetTranslation { from: Some(from), to, is_exact, reason: doubt.unwrap_or_default() }
}

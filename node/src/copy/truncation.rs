//! Finds out which copies remain in target partitions that have lost the end of their logs.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_copy::PartitionKey;
use tidewire_delivery::startup::{PinPolicy, TopicPin};
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_shared::Fault;

use super::clients::identify_confirmed;
use super::groups::lookup::{OffsetLookup, TranslationClusters};
use super::maps::{MappedPartition, PartitionMaps};
use crate::target::startup::REQUEST_TIMEOUT;

/// A target offset for each source partition.
pub(super) type TargetOffsets = BTreeMap<PartitionKey, i64>;

/// Returns the error of each pinned target topic that was deleted or recreated, by its name. The
/// offsets of such a topic must not be compared with a map, which describes the old topic.
pub(super) fn replaced_targets(
    target: &KafkaAdmin,
    pins: &BTreeSet<&TopicPin>,
) -> Result<BTreeMap<String, Fault>, Fault> {
    let mut replaced = BTreeMap::new();
    if pins.is_empty() {
        return Ok(replaced);
    }

    let names: BTreeSet<_> = pins.iter().map(|pin| pin.name.as_str()).collect();
    let names: Vec<_> = names.into_iter().collect();
    let policy = PinPolicy::Mirrored;
    let brokers = target.settings().brokers();
    for (name, response) in identify_confirmed(target, &names, REQUEST_TIMEOUT)? {
        let fault = match response? {
            Some(topic) => pins
                .iter()
                .filter(|pin| pin.name == name)
                .filter_map(|pin| pin.difference((topic.id, topic.partitions)))
                .find(|difference| !difference.is_accepted(policy))
                .map(|difference| difference.fault(&name, policy, brokers)),
            None => Some(policy.deleted_error(&name, None, brokers)),
        };
        replaced.extend(fault.map(|fault| (name, fault)));
    }
    Ok(replaced)
}

/// Returns the high watermarks of the target partitions that should hold records.
pub(super) fn target_ends(
    target: &KafkaAdmin,
    maps: &PartitionMaps,
) -> Result<TargetOffsets, Fault> {
    let written = || maps.iter().filter(|(_, partition)| partition.target_end() > 0);
    let names: Vec<_> =
        written().map(|((_, number), mapped)| (mapped.target_topic.as_str(), *number)).collect();
    let ends = target.all_offsets(&names, OffsetSpec::Latest(IsolationLevel::Uncommitted))?;
    Ok(written().map(|(at, _)| at.clone()).zip(ends).collect())
}

/// Returns the maps of the committed copies that remain in partitions whose logs were cut at
/// `cuts`.
pub(super) fn remaining_maps(
    clusters: TranslationClusters<'_>,
    maps: &PartitionMaps,
    cuts: &TargetOffsets,
) -> Result<PartitionMaps, Fault> {
    let names: Vec<_> = cuts.keys().map(|at| (maps[at].target_topic.as_str(), at.1)).collect();
    let (stable_ends, _) = clusters.to.topics.stable_ends(&names)?;
    let mut lookups = Vec::new();
    for ((at, cut), stable_end) in cuts.iter().zip(stable_ends) {
        let partition = &maps[at];
        let cut = stable_end.min(*cut);
        if cut < partition.target_end() {
            let lookup = OffsetLookup::new(at.clone(), &partition.target_topic, &partition.map);
            lookups.push(OffsetLookup { offsets: [cut].into(), ..lookup });
        }
    }
    clusters.fetch_bounds(&mut lookups)?;
    clusters.run(&mut lookups, &|| false, |translator, _, cut| translator.truncate(cut));
    let mut remaining = PartitionMaps::new();
    for OffsetLookup { from, to_topic, results, .. } in lookups {
        if let Some(map) = results?.into_values().next() {
            remaining.insert(from, MappedPartition { target_topic: to_topic.to_owned(), map });
        }
    }
    Ok(remaining)
}

//! Finds each partition's resume offset after resharding, from earlier shards' position records.
//!
//! Changing the shard count creates a new generation of shards and reassigns most partitions. A
//! partition's offset comes from the most recent shard that owned it and actually started; older
//! generations are ignored. That shard is fenced before its record is read, so the record is final.

use std::collections::BTreeSet;

use tidewire_delivery::startup::{PositionEntry, TopicPin};
use tidewire_shared::{Clearing, KafkaPosition};

use super::layout::{CopiedTopic, CopyLayout, shard_of};
use super::resume::clusters_differ;

/// A shard's latest position record, or `None` if the shard never started.
pub type LastPosition = Option<PositionEntry<KafkaPosition>>;

/// Position records of earlier shard generations, newest generation first, each ordered by shard
/// index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PredecessorPositions {
    generations: Vec<Vec<LastPosition>>,
}

impl PredecessorPositions {
    /// Wraps `generations`, each of which must have an entry for every shard.
    #[must_use]
    pub fn new(generations: Vec<Vec<LastPosition>>) -> Self {
        Self { generations }
    }

    /// Whether no predecessor ever started.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records().next().is_none()
    }

    /// Returns the record of the most recent started shard that owned the partition. If the
    /// partition is missing from that record, it was created later.
    fn record_for(&self, topic: &str, partition: u32) -> Option<&PositionEntry<KafkaPosition>> {
        self.generations.iter().find_map(|shards| {
            let count = u32::try_from(shards.len()).ok()?;
            let index = usize::try_from(shard_of(topic, partition, count)).ok()?;
            shards.get(index)?.as_ref()
        })
    }

    /// Whether a started predecessor owned the partition and has therefore already applied the
    /// first-start settings.
    #[must_use]
    pub fn covers(&self, topic: &str, partition: u32) -> bool {
        self.record_for(topic, partition).is_some()
    }

    /// Returns the inherited offsets of this shard's partitions. Includes topics that are currently
    /// excluded, because they may be included again.
    #[must_use]
    pub fn position(&self, layout: &CopyLayout) -> KafkaPosition {
        let mut position = KafkaPosition { clearing: self.clearing(layout), ..Default::default() };
        for name in self.topics_without_offsets() {
            position.topics.entry(name.to_owned()).or_default();
        }

        for (name, partition) in self.partitions() {
            if !layout.owns(name, partition) {
                continue;
            }
            let Some(record) = self.record_for(name, partition) else { continue };
            let before = &record.position;
            let Some(inherited) = before.topics.get(name) else { continue };
            let Some(at) = inherited.partitions.get(&partition) else { continue };

            let other_cluster = clusters_differ(before.cluster.as_ref(), layout.cluster());
            if other_cluster && !layout.selects(name) {
                continue;
            }
            // If cluster IDs disagree, keep the mismatching one so that verification fails.
            if position.cluster.is_none() || other_cluster {
                position.cluster.clone_from(&before.cluster);
            }

            let topic = position.topics.entry(name.to_owned()).or_default();
            let current = layout.find(name);
            // If topic IDs disagree, the topic was recreated. Keep the old ID so that verification
            // fails.
            let id = current.map(|copied| copied.source.id);
            if !topic.id.is_known() || (inherited.id.is_known() && id == Some(topic.id)) {
                topic.id = inherited.id;
            }

            // If target names disagree, neither target is complete. Keep the old name so that
            // verification fails.
            let target = current.map(|copied| copied.target.as_str());
            if topic.target.is_none()
                || (inherited.target.is_some() && topic.target.as_deref() == target)
            {
                topic.target.clone_from(&inherited.target);
            }

            topic.partitions.insert(partition, *at);
            topic.maps.extend(inherited.maps.get(&partition).map(|map| (partition, map.clone())));
            topic.diverged.extend(inherited.diverged.get(&partition));
            topic.missed_tombstones |= inherited.missed_tombstones;
            // The topic is complete only as of the earliest time of its partitions. 0 means
            // unknown.
            let times = [topic.complete_at_ms, inherited.complete_at_ms];
            topic.complete_at_ms = times.into_iter().filter(|ms| *ms > 0).min().unwrap_or(0);
        }
        position
    }

    /// Returns the predecessors' target topic pins, except for topics that only other shards now
    /// write to.
    #[must_use]
    pub fn pins(&self, layout: &CopyLayout) -> Vec<TopicPin> {
        let others: BTreeSet<&str> = layout
            .topics()
            .iter()
            .filter(|copied| !owns_any_partition(layout, copied))
            .map(|topic| topic.target.as_str())
            .collect();
        let pins = self.records().flat_map(|record| &record.topics);
        pins.filter(|pin| !others.contains(pin.name.as_str())).cloned().collect()
    }

    /// Returns the pending record deletions for this shard's partitions. Repeating them is safe,
    /// because their bounds were fixed before the first record was copied.
    fn clearing(&self, layout: &CopyLayout) -> Vec<Clearing> {
        let all = self.records().flat_map(|record| &record.position.clearing);
        all.filter(|clearing| layout.clears(clearing)).cloned().collect()
    }

    /// Returns topics recorded without offsets: a shard checked target partitions for existing
    /// data, but owned no source partition of the topic.
    fn topics_without_offsets(&self) -> impl Iterator<Item = &str> {
        let topics = self.records().flat_map(|record| &record.position.topics);
        topics.filter(|(_, topic)| topic.partitions.is_empty()).map(|(name, _)| name.as_str())
    }

    fn records(&self) -> impl Iterator<Item = &PositionEntry<KafkaPosition>> {
        self.generations.iter().flatten().flatten()
    }

    /// Returns every partition that appears in any record.
    fn partitions(&self) -> BTreeSet<(&str, u32)> {
        let topics = self.records().flat_map(|record| &record.position.topics);
        topics
            .flat_map(|(name, topic)| {
                topic.partitions.keys().map(|partition| (name.as_str(), *partition))
            })
            .collect()
    }
}

fn owns_any_partition(layout: &CopyLayout, copied: &CopiedTopic) -> bool {
    (0..copied.source.partitions).any(|partition| layout.owns(&copied.source.name, partition))
}

#[cfg(test)]
mod tests;

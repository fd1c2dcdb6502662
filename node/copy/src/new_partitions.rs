//! Assigns start offsets to topics and partitions that are not in the shard's position yet.
//!
//! As on a first start, the offsets are committed before anything is copied, and the
//! `existingData` policy is applied to the targets of new topics. That commit ensures that the
//! policy is applied only once: after a crash, the next owner cannot mistake copied or aborted
//! records for pre-existing data.
//!
//! The policy does not apply to a partition added to a known topic, because the task itself
//! expanded the target topic.

use tidewire_shared::documents::spec::ExistingData;
use tidewire_shared::{Fault, KafkaPosition};

use super::layout::{CopiedTopic, CopyLayout};
use super::resume::PartitionFacts;
use super::start::{TargetPartition, clearing, set_offset};

/// Inputs for choosing the start offsets of new partitions.
#[derive(Clone, Copy, Debug)]
pub struct NewPartitions<'a> {
    /// The shard's topics and partitions.
    pub layout: &'a CopyLayout,
    /// Source offsets of each partition, in the order of [`CopyLayout::partitions`].
    pub facts: &'a [PartitionFacts],
    /// The shard's last recorded position.
    pub position: &'a KafkaPosition,
    /// Policy for target topics that are not empty.
    pub existing: ExistingData,
    /// The shard's partitions in the target topics of [`new_topics`].
    pub target: &'a [TargetPartition],
}

/// Whether the shard has a partition without a recorded offset.
#[must_use]
pub fn has_new_partitions(layout: &CopyLayout, position: &KafkaPosition) -> bool {
    layout.partitions().any(|at| position.of(&at.copied.source.name, at.partition).is_none())
}

/// Returns the shard's topics that are not yet in `position`.
pub fn new_topics<'a>(
    layout: &'a CopyLayout,
    position: &'a KafkaPosition,
) -> impl Iterator<Item = &'a CopiedTopic> {
    layout.topics_of_shard().filter(|topic| !position.topics.contains_key(&topic.source.name))
}

impl NewPartitions<'_> {
    /// Returns the position, extended with the earliest offset of each new partition.
    ///
    /// # Errors
    /// [`tidewire_shared::FaultKind::TargetState`] if the target of a new topic is not empty and
    /// the policy is `stop`.
    pub fn position(&self) -> Result<KafkaPosition, Fault> {
        let mut position = self.position.clone();
        position.clearing.extend(clearing(self.existing, self.target)?);
        for (at, facts) in self.layout.partitions().zip(self.facts) {
            let source = &at.copied.source;
            let known = self.position.topics.get(&source.name);
            // Leave the entry of a recreated topic unchanged, so that source verification rejects
            // it.
            let recreated = known.is_some_and(|known| known.id.differs_from(source.id));
            if !recreated && self.position.of(&source.name, at.partition).is_none() {
                set_offset(&mut position, at, facts.low);
            }
        }
        Ok(position)
    }
}

#[cfg(test)]
mod tests {
    use tidewire_delivery::startup::{PositionEntry, SourcePartition};
    use tidewire_shared::documents::spec::TopicRule;
    use tidewire_shared::{Epoch, FaultKind, ShardRank, TopicId};

    use super::*;
    use crate::{CopyProgress, SourceTopic};

    fn layout(topics: &[(&str, u32)]) -> CopyLayout {
        let topic = |(name, partitions): &(&str, u32)| SourceTopic {
            name: (*name).to_owned(),
            id: TopicId(1, 2),
            partitions: *partitions,
            replicas: 1,
        };
        let listed: Vec<SourceTopic> = topics.iter().map(topic).collect();
        let rule = TopicRule { rename: "dr.{topic}".to_owned(), ..TopicRule::default() };
        CopyLayout::new(&[rule], &listed, ShardRank::ONLY).expect("a layout")
    }

    const FACTS: PartitionFacts = PartitionFacts { low: 10, end: 50, high: 50 };

    fn extended_position(
        layout: &CopyLayout,
        position: &KafkaPosition,
        existing: ExistingData,
        target: &[TargetPartition],
    ) -> Result<KafkaPosition, Fault> {
        let facts = vec![FACTS; layout.partitions().count()];
        NewPartitions { layout, facts: &facts, position, existing, target }.position()
    }

    fn copied(topics: &[(&str, u32)]) -> KafkaPosition {
        let initial = layout(topics);
        extended_position(&initial, &KafkaPosition::default(), ExistingData::Stop, &[])
            .expect("a position")
    }

    fn filled(partition: u32, low: i64, end: i64) -> TargetPartition {
        TargetPartition { topic: "dr.clicks".to_owned(), partition, low, end }
    }

    #[test]
    fn existing_data_policy_applies_once_to_a_new_topic() {
        let (before, now) = (copied(&[("orders", 1)]), layout(&[("clicks", 2), ("orders", 1)]));
        assert!(has_new_partitions(&now, &before));
        let new: Vec<_> = new_topics(&now, &before).map(|it| it.target.as_str()).collect();
        assert_eq!(new, ["dr.clicks"]);
        let target = [filled(0, 0, 0), filled(1, 3, 9)];
        let with_policy = |existing| extended_position(&now, &before, existing, &target);

        let fault = with_policy(ExistingData::Stop).expect_err("target is not empty");
        assert_eq!(
            (fault.kind, fault.object.as_str()),
            (FaultKind::TargetState, "topic dr.clicks")
        );
        assert!(fault.message.starts_with("is not empty (up to 6 records)"), "{fault}");
        assert!(with_policy(ExistingData::Append).expect("appends").clearing.is_empty());
        let claimed = with_policy(ExistingData::Rewrite).expect("is deleted");
        assert_eq!(claimed.clearing.iter().map(|it| it.before).collect::<Vec<_>>(), [9]);

        assert_eq!(claimed.of("clicks", 1).map(|at| at.next), Some(10));
        assert_eq!(claimed.topics["clicks"].target.as_deref(), Some("dr.clicks"));
        assert!(!has_new_partitions(&now, &claimed) && new_topics(&now, &claimed).next().is_none());
    }

    #[test]
    fn added_partition_is_not_a_new_topic() {
        let (before, now) = (copied(&[("clicks", 1)]), layout(&[("clicks", 2)]));
        assert!(has_new_partitions(&now, &before) && new_topics(&now, &before).next().is_none());
        let grown = extended_position(&now, &before, ExistingData::Stop, &[]).expect("grows");
        assert_eq!(grown.of("clicks", 1).map(|at| at.next), Some(10));
    }

    #[test]
    fn running_shard_adopts_new_offsets_and_keeps_its_own_progress() {
        let claim = PositionEntry {
            serial: 1,
            epoch: Epoch(1),
            claim: true,
            position: copied(&[("orders", 1)]),
            topics: Vec::new(),
        };
        let mut progress = CopyProgress::new(&claim);
        progress.add_slots(&layout(&[("orders", 1)]), &[SourcePartition::new("orders", 0, 10)]);
        progress.accept(0, 30, None).expect("accepted");
        progress.seal().expect("sealed");
        progress.committed().expect("committed");

        let read = [("orders".to_owned(), [0].into())].into();
        let joining = layout(&[("clicks", 1), ("orders", 2)]).beyond(read);
        assert_eq!(joining.partitions().map(|at| at.partition).collect::<Vec<_>>(), [0, 1]);
        let target = [filled(0, 3, 9)];
        let prepared = extended_position(&joining, &claim.position, ExistingData::Rewrite, &target)
            .expect("a position");
        assert_eq!(progress.adopt(&prepared), ["clicks", "orders"].map(str::to_owned).into());

        let sealed = &progress.seal().expect("sealed").expect("has changed").position;
        let offsets = [("clicks", 0), ("orders", 0), ("orders", 1)]
            .map(|(topic, partition)| sealed.of(topic, partition).map(|at| at.next));
        assert_eq!(offsets, [Some(10), Some(30), Some(10)]);
        assert_eq!(sealed.clearing, prepared.clearing);
        progress.committed().expect("committed");
        assert!(progress.adopt(&prepared).is_empty() && !progress.is_dirty());
    }

    #[test]
    fn recreated_topic_gets_no_new_offsets() {
        let mut before = copied(&[("clicks", 1)]);
        before.topics.get_mut("clicks").expect("known").id = TopicId(9, 9);
        let now = extended_position(&layout(&[("clicks", 2)]), &before, ExistingData::Stop, &[]);
        assert_eq!(now.expect("unchanged"), before);
    }
}

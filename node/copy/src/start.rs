//! Computes a copy shard's first position. Offsets are inherited from predecessor shards if
//! possible; `start` and `existingData` apply to the remaining partitions.

use std::collections::BTreeMap;

use tidewire_shared::documents::service_topics;
use tidewire_shared::documents::spec::{ExistingData, KafkaStart};
use tidewire_shared::{
    Clearing, Fault, FaultKind, KafkaPosition, OffsetMap, PartitionPosition, Remedy, counted,
};

use super::layout::{CopiedPartition, CopiedTopic, CopyLayout};
use super::predecessors::PredecessorPositions;
use super::resume::PartitionFacts;

/// One partition of a target topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetPartition {
    /// Target topic.
    pub topic: String,
    /// Partition number.
    pub partition: u32,
    /// Log start offset.
    pub low: i64,
    /// End offset, including uncommitted records.
    pub end: i64,
}

/// Inputs for computing a shard's first position.
#[derive(Clone, Copy, Debug)]
pub struct FirstStart<'a> {
    /// The shard's topics and partitions.
    pub layout: &'a CopyLayout,
    /// Source offsets of each partition, in the order of [`CopyLayout::partitions`].
    pub facts: &'a [PartitionFacts],
    /// For each partition, the offset of the first record at or after the start timestamp. `None`
    /// if there is no such record or `start` is not a timestamp.
    pub at_timestamp: &'a [Option<i64>],
    /// The configured start position.
    pub start: &'a KafkaStart,
    /// Policy for target topics that are not empty.
    pub existing: ExistingData,
    /// This shard's target partitions that no predecessor covers, including those with no
    /// corresponding source partition.
    pub target: &'a [TargetPartition],
    /// Positions of the shards that this shard replaces.
    pub predecessors: &'a PredecessorPositions,
}

impl FirstStart<'_> {
    /// Returns the position to claim.
    ///
    /// # Errors
    /// [`FaultKind::TargetState`] if a target topic is not empty and the policy is `stop`.
    /// [`FaultKind::SourceState`] if a start offset is out of range.
    pub fn position(&self) -> Result<KafkaPosition, Fault> {
        let clearing = clearing(self.existing, self.target)?;
        let explicit = self.explicit_offsets();
        let mut position = self.predecessors.position(self.layout);
        position.clearing.extend(clearing);
        position.cluster = position.cluster.or_else(|| self.layout.cluster().cloned());
        self.mark_checked(&mut position);
        let mut at_timestamp = self.at_timestamp.iter();
        for (at, facts) in self.layout.partitions().zip(self.facts) {
            let timestamp_offset = at_timestamp.next().copied().flatten();
            if self.predecessors.covers(&at.copied.source.name, at.partition) {
                continue;
            }
            set_offset(
                &mut position,
                at,
                self.start_offset(at, *facts, timestamp_offset, &explicit)?,
            );
        }
        Ok(position)
    }

    /// Records every topic whose target partitions were checked, even if the shard owns none of its
    /// source partitions. This prevents a second `existingData` check when the source topic grows.
    fn mark_checked(&self, position: &mut KafkaPosition) {
        for partition in self.target {
            let original =
                self.layout.topics().iter().find(|topic| topic.target == partition.topic);
            if let Some(original) = original {
                position.topics.entry(original.source.name.clone()).or_default();
            }
        }
    }

    fn explicit_offsets(&self) -> BTreeMap<(&str, u32), i64> {
        let KafkaStart::Offsets(starts) = self.start else { return BTreeMap::new() };
        starts.iter().map(|start| ((start.topic.as_str(), start.partition), start.offset)).collect()
    }

    fn start_offset(
        &self,
        at: CopiedPartition<'_>,
        facts: PartitionFacts,
        timestamp_offset: Option<i64>,
        explicit: &BTreeMap<(&str, u32), i64>,
    ) -> Result<i64, Fault> {
        match self.start {
            KafkaStart::Earliest => Ok(facts.low),
            KafkaStart::Latest => Ok(facts.end),
            KafkaStart::Timestamp(_) => Ok(timestamp_offset.unwrap_or(facts.end).max(facts.low)),
            KafkaStart::Offsets(_) => {
                let topic = &at.copied.source.name;
                match explicit.get(&(topic.as_str(), at.partition)) {
                    None => Ok(facts.low),
                    Some(offset) if (facts.low..=facts.high).contains(offset) => Ok(*offset),
                    Some(offset) => Err(Fault::new(
                        FaultKind::SourceState,
                        format!("source topic {topic}, partition {}", at.partition),
                        format!(
                            "start offset {offset} is outside the available range {} to {}",
                            facts.low, facts.high
                        ),
                    )
                    .remedy("specify an offset in that range, or set start: earliest")),
                }
            }
        }
    }
}

/// Records the start offset of a partition.
pub(super) fn set_offset(position: &mut KafkaPosition, at: CopiedPartition<'_>, next: i64) {
    let CopiedTopic { source, target } = at.copied;
    let topic = position.topics.entry(source.name.clone()).or_default();
    // Keep any recorded topic ID and target name, so that verification can detect a mismatch.
    if !topic.id.is_known() {
        topic.id = source.id;
    }
    topic.target.get_or_insert_with(|| target.clone());
    topic.partitions.insert(at.partition, PartitionPosition { next, leader_epoch: None });
    topic.maps.insert(at.partition, OffsetMap::default());
}

/// Applies the `existingData` policy and returns the record ranges to delete.
pub(super) fn clearing(
    existing: ExistingData,
    target: &[TargetPartition],
) -> Result<Vec<Clearing>, Fault> {
    let non_empty: Vec<_> = target.iter().filter(|facts| facts.low < facts.end).collect();
    match (existing, non_empty.first()) {
        (ExistingData::Append, _) | (_, None) => Ok(Vec::new()),
        (ExistingData::Rewrite, _) => {
            Ok(non_empty.iter().map(|partition| partition.clearing()).collect())
        }
        (ExistingData::Stop, Some(first)) => {
            let of_topic: Vec<_> =
                non_empty.iter().filter(|partition| partition.topic == first.topic).collect();
            let records = of_topic.iter().map(|partition| partition.end - partition.low).sum();
            Err(first.not_empty_error(of_topic.len(), records))
        }
    }
}

impl TargetPartition {
    fn clearing(&self) -> Clearing {
        Clearing { topic: self.topic.clone(), partition: self.partition, before: self.end }
    }

    fn not_empty_error(&self, partitions: usize, records: i64) -> Fault {
        let object = format!("topic {}", self.topic);
        let message = format!(
            "is not empty (up to {}): partition {} has offsets {} to {}{}",
            counted(records, "record"),
            self.partition,
            self.low,
            self.end - 1,
            if partitions > 1 {
                format!(", and there are records in {}", counted(partitions - 1, "other partition"))
            } else {
                String::new()
            }
        );
        let remedy = service_topics::exclusion(&self.topic).unwrap_or_else(|| {
            Remedy::from("set existingData: append to keep these records")
                .or("set existingData: rewrite to delete them once")
                .or("rename the target topic, or exclude its source topic")
                .then(Remedy::run("apply the document", "tidewire task apply -f FILE"))
        });
        Fault::new(FaultKind::TargetState, object, message).remedy(remedy)
    }
}

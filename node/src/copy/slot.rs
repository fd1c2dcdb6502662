//! The produce actor's state for one of the consumer's slots.

use tidewire_copy::offset_map::MapRecorder;
use tidewire_copy::pass_through::SizeEstimate;
use tidewire_shared::{KafkaPosition, OffsetMap};

/// A partition that is being copied.
pub(super) struct PartitionSlot {
    pub(super) topic: String,
    pub(super) partition: u32,
    /// Index of the target topic among those that have joined.
    pub(super) target: usize,
    /// Whether the partition has been read to its end.
    pub(super) at_end: bool,
    /// The latest known end offset.
    pub(super) end: i64,
    pub(super) recorder: MapRecorder,
    pub(super) sizes: SizeEstimate,
}

impl PartitionSlot {
    pub(super) fn new(
        topic: &str,
        partition: u32,
        target: usize,
        end: i64,
        recorder: MapRecorder,
    ) -> Self {
        Self {
            topic: topic.to_owned(),
            partition,
            target,
            at_end: false,
            end,
            recorder,
            sizes: SizeEstimate::default(),
        }
    }

    /// Returns the partition's offset map in `position`.
    pub(super) fn stored_map<'a>(&self, position: &'a KafkaPosition) -> Option<&'a OffsetMap> {
        position.topics.get(&self.topic)?.maps.get(&self.partition)
    }

    /// Sets the partition's offset map in `position`. Returns `None` if that lacks the topic.
    pub(super) fn store_map(&self, position: &mut KafkaPosition, map: OffsetMap) -> Option<()> {
        position.topics.get_mut(&self.topic)?.maps.insert(self.partition, map);
        Some(())
    }
}

//! Maps partitions to slots (their indexes in a consumer's assignment) and back, without a topic
//! name lookup per record.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::{Fault, FaultKind};

use super::{SourcePartition, error_object};
use crate::ffi::{NativeClient, NativeMessage, NativeTopic, TopicMetadata, TopicOptions};
use crate::side::ClusterSide;

/// The partitions of a consumer.
#[derive(Debug, Default)]
pub(super) struct ConsumerSlots {
    topics: Vec<TopicEntry>,
    by_name: BTreeMap<String, usize>,
    slots: BTreeMap<usize, Slot>,
}

/// A topic whose list index is stored in its librdkafka handle. Entries are never removed, because
/// a new handle for the same name would keep the old index.
#[derive(Debug)]
struct TopicEntry {
    name: String,
    handle: Arc<NativeTopic>,
    /// The slot of each assigned partition, indexed by partition number.
    slots: Vec<Option<u32>>,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    topic: usize,
    partition: i32,
}

/// A partition that is about to get a slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionRef {
    pub(super) topic: usize,
    pub(super) partition: i32,
}

impl ConsumerSlots {
    /// Looks up the partition's topic, registering it with librdkafka if necessary.
    pub(super) fn register(
        &mut self,
        client: &Arc<NativeClient>,
        side: ClusterSide,
        partition: &SourcePartition,
    ) -> Result<PartitionRef, Fault> {
        let number = i32::try_from(partition.partition).map_err(|_| {
            Fault::new(
                FaultKind::Internal,
                error_object(partition),
                "partition number is out of range",
            )
        })?;
        if let Some(topic) = self.by_name.get(&partition.topic) {
            return Ok(PartitionRef { topic: *topic, partition: number });
        }
        let topic = self.topics.len();
        let options = TopicOptions { index: Some(topic), ..TopicOptions::default() };
        let handle = NativeTopic::with(client, &partition.topic, options)
            .map_err(|error| error.fault_at(side, format!("topic {}", partition.topic)))?;
        let name = partition.topic.clone();
        self.by_name.insert(name.clone(), topic);
        self.topics.push(TopicEntry { name, handle: Arc::new(handle), slots: Vec::new() });
        Ok(PartitionRef { topic, partition: number })
    }

    pub(super) fn topic(&self, index: usize) -> &NativeTopic {
        &self.topics[index].handle
    }

    /// Assigns slot numbers to partitions, replacing any previous slots.
    pub(super) fn add(&mut self, partitions: &[PartitionRef], numbers: Range<usize>) {
        for (PartitionRef { topic, partition }, number) in partitions.iter().zip(numbers) {
            let slot = u32::try_from(number).unwrap_or(u32::MAX);
            self.slots.insert(number, Slot { topic: *topic, partition: *partition });
            let slots = &mut self.topics[*topic].slots;
            let cell = usize::try_from(*partition).unwrap_or(0);
            if slots.len() <= cell {
                slots.resize(cell + 1, None);
            }
            slots[cell] = Some(slot);
        }
    }

    /// Unassigns a slot and returns its topic and partition. Returns `None` if the partition no
    /// longer has this slot.
    pub(super) fn remove(&mut self, slot: usize) -> Option<(&NativeTopic, i32)> {
        let Slot { topic, partition } = self.slots.remove(&slot)?;
        let entry = self.topics.get_mut(topic)?;
        let cell = entry.slots.get_mut(usize::try_from(partition).ok()?)?;
        cell.take_if(|current| *current as usize == slot)?;
        Some((&*entry.handle, partition))
    }

    /// Returns a message's slot, or `None` if its partition is no longer assigned.
    pub(super) fn of(&self, message: &NativeMessage) -> Option<u32> {
        let slots = &self.topics.get(message.topic_index()?)?.slots;
        *slots.get(usize::try_from(message.partition()).ok()?)?
    }

    /// Returns a partition's slot, or `None` if it is not assigned.
    pub(super) fn slot_of(&self, partition: &SourcePartition) -> Option<usize> {
        let slots = &self.topics[*self.by_name.get(&partition.topic)?].slots;
        slots.get(partition.partition as usize)?.map(|slot| slot as usize)
    }

    /// Topic and partition of a slot.
    pub(super) fn name(&self, slot: usize) -> Option<(&str, i32)> {
        let Slot { topic, partition } = *self.slots.get(&slot)?;
        Some((&self.topics.get(topic)?.name, partition))
    }

    /// Returns whether any partition of the topic is assigned.
    pub(super) fn reads(&self, topic: &str) -> bool {
        let entry = self.by_name.get(topic).and_then(|index| self.topics.get(*index));
        entry.is_some_and(|entry| entry.slots.iter().any(Option::is_some))
    }

    /// Removes all slots and returns their partitions.
    pub(super) fn drain(&mut self) -> Vec<(Arc<NativeTopic>, i32)> {
        let mut assigned = Vec::new();
        for entry in &mut self.topics {
            for (partition, slot) in (0..).zip(&mut entry.slots) {
                if slot.take().is_some() {
                    assigned.push((Arc::clone(&entry.handle), partition));
                }
            }
        }
        assigned
    }
}

/// Returns the first partition that is unavailable according to the metadata, and the reason.
pub(super) fn missing<'a>(
    partitions: &'a [SourcePartition],
    metadata: &[TopicMetadata],
) -> Option<(&'a SourcePartition, Code)> {
    let metadata: BTreeMap<&str, &TopicMetadata> =
        metadata.iter().map(|topic| (topic.name.as_str(), topic)).collect();
    partitions.iter().find_map(|partition| {
        let code = match metadata.get(partition.topic.as_str()) {
            None => Code::UnknownTopicOrPartition,
            Some(TopicMetadata { error: Some(code), .. }) => *code,
            Some(topic) if partition.partition as usize >= topic.partitions => {
                Code::UnknownPartition
            }
            Some(_) => return None,
        };
        Some((partition, code))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(topic: &str, partition: u32) -> SourcePartition {
        SourcePartition { topic: topic.to_owned(), partition, offset: 0, leader_epoch: None }
    }

    #[test]
    fn reports_missing_partition_with_reason() {
        let metadata = [
            TopicMetadata {
                name: "a".to_owned(),
                partitions: 2,
                replicas_of_first: 1,
                error: None,
            },
            TopicMetadata {
                name: "b".to_owned(),
                partitions: 0,
                replicas_of_first: 0,
                error: Some(Code::TopicAuthorizationFailed),
            },
        ];
        let code =
            |topic, number| missing(&[partition(topic, number)], &metadata).map(|(_, code)| code);
        assert_eq!(code("a", 1), None);
        assert_eq!(code("a", 2), Some(Code::UnknownPartition));
        assert_eq!(code("b", 0), Some(Code::TopicAuthorizationFailed));
        assert_eq!(code("c", 0), Some(Code::UnknownTopicOrPartition));
    }
}

//! Writes the position records of an exactly_once shard.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use prost::Message;
use tidewire_delivery::shard_record::WrittenTopic;
use tidewire_delivery::startup::{PositionEntry, TopicPin};
use tidewire_kafka::positions::{PartKind, pin_part};
use tidewire_kafka::{ProducerRecord, SendOutcome, TopicHandle, TransactionalClient};
use tidewire_proto::position::v1 as pb;
use tidewire_shared::status::report::PositionHint;
use tidewire_shared::{Fault, FaultKind, NodeName, TaskName, TopicId, WallTime};

use super::details::{DetailLog, SendDetail};
use super::split::PositionSplitter;
use super::{StoredPosition, header, pin};
use crate::target::logs::SharedTargetLogs;

/// How long a position record waits for space in the producer's queue.
const ENQUEUE_TIMEOUT: Duration = Duration::from_secs(20);

/// The position that ends a transaction.
#[derive(Debug)]
pub(crate) struct SealedPosition<'a, P> {
    pub(crate) entry: &'a PositionEntry<P>,
    /// The source topics of a copy whose positions differ from those in the previous entry.
    pub(crate) changed_topics: &'a BTreeSet<String>,
}

impl<'a, P> From<&'a PositionEntry<P>> for SealedPosition<'a, P> {
    /// Converts the position of a CDC shard, or the first position that a writer gets.
    fn from(entry: &'a PositionEntry<P>) -> Self {
        static NONE: BTreeSet<String> = BTreeSet::new();
        Self { entry, changed_topics: &NONE }
    }
}

/// Writes the position records of one pipeline.
#[derive(Debug)]
pub(crate) struct PositionWriter {
    pub(crate) topic: TopicHandle,
    pub(crate) topic_id: TopicId,
    pub(crate) partition: u32,
    /// The key of the shard's position records, `CLUSTER/TASK/SHARD`.
    pub(crate) key: String,
    pub(crate) task: TaskName,
    pub(crate) node: NodeName,
    pub(crate) lineage: Option<pb::Lineage>,
    pub(crate) details: DetailLog,
    pub(crate) splitter: PositionSplitter,
    pub(crate) logs: SharedTargetLogs,
    pub(crate) provenance: WriterProvenance,
    /// The topics whose pins are new or have changed since the last position.
    pub(crate) changed_pins: BTreeSet<String>,
}

/// The details in a PostgreSQL shard's position records that show other tasks, and the shard's own
/// repairs, who wrote to a topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriterProvenance {
    pub(crate) source: Option<pb::SourceDatabase>,
    pub(crate) topics: BTreeMap<String, WrittenTopic>,
}

impl PositionWriter {
    /// Adds a position record and the changes to its details to the open transaction. See
    /// `StatusRecorder::as_of` for `as_of`.
    pub(crate) fn send<P: StoredPosition>(
        &mut self,
        producer: &mut dyn TransactionalClient,
        position: &SealedPosition<'_, P>,
        as_of: Option<WallTime>,
    ) -> Result<(), Fault> {
        let Self { topic, partition, .. } = *self;
        let value = self.encode(position, as_of, &mut |key, value| {
            let record = ProducerRecord {
                partition,
                key: Some(key.as_bytes()),
                value,
                ..ProducerRecord::default()
            };
            producer.send_waiting(&topic, &record, ENQUEUE_TIMEOUT)
        })?;

        let key = Some(self.key.as_bytes());
        while producer.send_marked(&topic, partition, key, &value)? == SendOutcome::Full {
            if !producer.wait_for_capacity(ENQUEUE_TIMEOUT)? {
                return Err(Fault::new(
                    FaultKind::TargetBusy,
                    "producer queue",
                    "is full, so the position record could not be sent",
                ));
            }
        }
        Ok(())
    }

    /// Sends the details that have changed, and returns the position record that follows them.
    pub(super) fn encode<P: StoredPosition>(
        &mut self,
        position: &SealedPosition<'_, P>,
        as_of: Option<WallTime>,
        send: SendDetail<'_>,
    ) -> Result<Vec<u8>, Fault> {
        let record = self.record(position, as_of);
        self.details.write(&self.key, &self.task, position.entry.position.tables(), send)?;
        Ok(pb::PositionRecord { catalog_ranges: self.details.ranges(), ..record }.encode_to_vec())
    }

    /// Builds a position record, and updates its parts if it is split. A position that has been
    /// split once stays so.
    fn record<P: StoredPosition>(
        &mut self,
        &SealedPosition { entry, changed_topics }: &SealedPosition<'_, P>,
        as_of: Option<WallTime>,
    ) -> pb::PositionRecord {
        let mut record = pb::PositionRecord {
            lineage: self.lineage,
            source: self.provenance.source.clone(),
            ..header(entry, &self.task, &self.node, as_of)
        };
        let position = entry.position.by_route();
        let is_split = !self.details.parts.is_empty() || position.is_large(entry.topics.len());
        let changed_pins = std::mem::take(&mut self.changed_pins);
        if is_split {
            self.update_pins(&entry.topics, changed_pins);
            let parts = &mut self.details.parts;
            record.split = Some(self.splitter.split(position, changed_topics, parts));
        } else {
            record.topics = entry.topics.iter().map(|pin| self.stored_pin(pin)).collect();
            entry.position.put(&mut record);
        }
        record
    }

    /// Updates the parts of the pins, which must be sorted by name. After the first position, those
    /// are only the `changed` pins, and those whose logs have changed.
    fn update_pins(&mut self, pins: &[TopicPin], mut changed: BTreeSet<String>) {
        changed.extend(self.logs.lock().take_changed());
        if self.splitter.has_split() {
            for name in changed {
                if let Ok(index) = pins.binary_search_by(|pin| pin.name.cmp(&name)) {
                    let part = pin_part(self.stored_pin(&pins[index]));
                    self.details.parts.set(PartKind::TargetTopic, &name, &part);
                }
            }
        } else {
            let stored: Vec<_> = pins.iter().map(|pin| (&pin.name, self.stored_pin(pin))).collect();
            let parts = stored.into_iter().map(|(name, pin)| (name, pin_part(pin)));
            self.details.parts.set_all(PartKind::TargetTopic, parts);
        }
    }

    /// Returns a pin with what is known about its topic's logs.
    fn stored_pin(&self, topic: &TopicPin) -> pb::TopicPin {
        let mut stored = pin(topic);
        if let Some(written) = self.provenance.topics.get(&topic.name)
            && !written.id.differs_from(topic.id)
        {
            stored.first_offsets = written.first_offsets.clone().into_iter().collect();
            stored.first_offsets_at_ms = written.first_offsets_at.as_millis();
        }
        self.logs.add_to(&mut stored);
        stored
    }

    /// Returns the location of the position record with this serial after its commit.
    pub(crate) fn committed_hint(
        &mut self,
        producer: &dyn TransactionalClient,
        serial: u64,
    ) -> Option<PositionHint> {
        let topic_id = self.topic_id;
        let partition = self.partition;
        let offset = producer.marked_offset()?;
        self.details.committed(offset);
        Some(PositionHint { topic_id, partition, offset, serial })
    }
}

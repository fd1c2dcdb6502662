//! Encodes, decodes and writes position records, and reports their location to the coordinators.

use std::collections::BTreeMap;

use prost::Message;
use tidewire_delivery::startup::{PositionEntry, SourcePosition, TopicPin};
use tidewire_delivery::writers::WrittenTopic;
use tidewire_kafka::{Record, Sent, TopicHandle, Transactional};
use tidewire_proto::convert::ConvertError;
use tidewire_proto::position::v1 as pb;
use tidewire_shared::status::report::PositionHint;
use tidewire_shared::{
    ClusterId, Fault, FaultKind, KafkaPosition, NodeName, PgPosition, ShardId, TablePositions,
    TaskName, TopicId,
};

use super::catalog::{CatalogLog, store_inline, unstored_restrictions_problem};
use super::monitor::SharedLogEnds;
use super::telemetry::ShardTelemetry;
use crate::clock::now_ms;

/// How long a position record waits for space in the producer's queue.
const ENQUEUE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

/// A source position that can be stored in a position record.
pub(crate) trait StoredPosition: SourcePosition + Send + 'static {
    /// Stores the position in the record's field for this task kind.
    fn put(&self, record: &mut pb::PositionRecord);

    /// Takes the position from the record. Returns `None` if the record belongs to another task
    /// kind.
    fn take(record: &mut pb::PositionRecord) -> Option<Result<Self, ConvertError>>;

    /// Returns the state of the tables, of which [`Self::put`] leaves out the catalog and the
    /// restrictions.
    fn tables(&self) -> Option<&TablePositions> {
        None
    }
}

impl StoredPosition for PgPosition {
    fn put(&self, record: &mut pb::PositionRecord) {
        record.postgres = Some(self.clone().into());
    }

    fn take(record: &mut pb::PositionRecord) -> Option<Result<Self, ConvertError>> {
        record.postgres.take().map(Self::try_from)
    }

    fn tables(&self) -> Option<&TablePositions> {
        self.tables.as_deref()
    }
}

impl StoredPosition for KafkaPosition {
    fn put(&self, record: &mut pb::PositionRecord) {
        record.kafka = Some(self.clone().into());
    }

    fn take(record: &mut pb::PositionRecord) -> Option<Result<Self, ConvertError>> {
        record.kafka.take().map(Self::try_from)
    }
}

/// Attaches an at_least_once position to the next heartbeat, for the coordinators to store.
pub(crate) fn report<P: StoredPosition>(
    entry: &PositionEntry<P>,
    (task, node): (&TaskName, &NodeName),
    telemetry: &ShardTelemetry,
) -> PositionHint {
    let hint =
        PositionHint { topic_id: TopicId::UNKNOWN, partition: 0, offset: 0, serial: entry.serial };
    let record = standalone_record(entry, (task, node), telemetry.status.as_of());
    let problem = unstored_restrictions_problem(record.unstored_restrictions);
    telemetry.set_problems("unstored_restrictions", problem);
    telemetry.status.update(|report| {
        report.record = record.bytes;
        report.position = Some(hint);
    });
    hint
}

/// Writes the position records of one shard under one owner.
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
    pub(crate) catalog: CatalogLog,
    pub(crate) log_ends: Option<SharedLogEnds>,
    pub(crate) provenance: Provenance,
}

/// The details in a PostgreSQL shard's position records that show other tasks, and the shard's own
/// repairs, who wrote to a topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct Provenance {
    pub(crate) source: Option<pb::SourceDatabase>,
    pub(crate) topics: BTreeMap<String, WrittenTopic>,
}

impl Provenance {
    fn store(&self, record: &mut pb::PositionRecord) {
        record.source.clone_from(&self.source);
        for pin in &mut record.topics {
            if let Some(topic) = self.topics.get(&pin.name)
                && !topic.id.differs_from(TopicId(pin.id_high, pin.id_low))
            {
                pin.first_offsets = topic.first_offsets.clone().into_iter().collect();
                pin.first_offsets_at_ms = topic.first_offsets_at_ms;
            }
        }
    }
}

impl PositionWriter {
    /// Adds a position record and the changes to its catalog to the open transaction. See
    /// `StatusRecorder::as_of` for `as_of`.
    pub(crate) fn send<P: StoredPosition>(
        &mut self,
        producer: &mut dyn Transactional,
        entry: &PositionEntry<P>,
        as_of: Option<i64>,
    ) -> Result<(), Fault> {
        let changes = entry.position.tables().map(|tables| self.catalog.update(&self.key, tables));
        for (key, changed) in changes.into_iter().flatten() {
            let value = changed.map(|changed| {
                pb::PositionRecord { task_name: self.task.to_string(), ..changed }.encode_to_vec()
            });
            let record = Record {
                partition: self.partition,
                key: Some(key.as_bytes()),
                value: value.as_deref(),
                ..Record::default()
            };
            producer.send_waiting(&self.topic, &record, ENQUEUE_TIMEOUT)?;
        }

        let mut record = record(entry, (&self.task, &self.node), as_of);
        self.provenance.store(&mut record);
        if let Some(log_ends) = &self.log_ends {
            log_ends.store(&mut record.topics);
        }
        let value = pb::PositionRecord {
            lineage: self.lineage,
            catalog_ranges: self.catalog.ranges(),
            ..record
        }
        .encode_to_vec();

        let key = Some(self.key.as_bytes());
        while producer.send_marked(&self.topic, self.partition, key, &value)? == Sent::Full {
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

    /// Returns the location of the position record with this serial after its commit.
    pub(crate) fn committed_hint(
        &mut self,
        producer: &dyn Transactional,
        serial: u64,
    ) -> Option<PositionHint> {
        let topic_id = self.topic_id;
        let partition = self.partition;
        let offset = producer.marked_offset()?;
        self.catalog.committed(offset);
        Some(PositionHint { topic_id, partition, offset, serial })
    }
}

/// The position record of an at_least_once task, which includes its catalog.
pub(crate) struct StandaloneRecord {
    pub(crate) bytes: Vec<u8>,
    /// The number of tables whose restrictions did not fit.
    unstored_restrictions: usize,
}

/// Encodes the position record of an at_least_once task.
pub(crate) fn standalone_record<P: StoredPosition>(
    entry: &PositionEntry<P>,
    names: (&TaskName, &NodeName),
    as_of: Option<i64>,
) -> StandaloneRecord {
    let mut record = record(entry, names, as_of);
    let unstored_restrictions = tables_of(&mut record)
        .zip(entry.position.tables())
        .map_or(0, |(stored, tables)| store_inline(tables, stored));
    StandaloneRecord { bytes: record.encode_to_vec(), unstored_restrictions }
}

pub(crate) fn tables_of(record: &mut pb::PositionRecord) -> Option<&mut pb::TablePositions> {
    record.postgres.as_mut()?.tables.as_mut()
}

/// Builds a position record. `as_of` is the source time up to which the target is complete.
fn record<P: StoredPosition>(
    entry: &PositionEntry<P>,
    (task, node): (&TaskName, &NodeName),
    as_of: Option<i64>,
) -> pb::PositionRecord {
    let mut record = pb::PositionRecord {
        serial: entry.serial,
        epoch: entry.epoch.0,
        claim: entry.claim,
        postgres: None,
        topics: entry.topics.iter().map(pin).collect(),
        task_name: task.to_string(),
        written_at_ms: now_ms(),
        node: node.to_string(),
        kafka: None,
        lineage: None,
        as_of_ms: as_of.unwrap_or_default(),
        catalog_ranges: Vec::new(),
        table: None,
        restricted: None,
        map: None,
        commits: None,
        source: None,
    };
    entry.position.put(&mut record);
    record
}

fn pin(pin: &TopicPin) -> pb::TopicPin {
    pb::TopicPin {
        name: pin.name.clone(),
        id_high: pin.id.0,
        id_low: pin.id.1,
        partitions: pin.partitions,
        ..Default::default()
    }
}

/// Parses the key of a position record, `CLUSTER/TASK/SHARD`.
pub(crate) fn parse_key(key: &str) -> Option<(ClusterId, ShardId)> {
    let (cluster, shard) = key.split_once('/')?;
    let (task, index) = shard.split_once('/')?;
    Some((cluster.parse().ok()?, ShardId { task: task.parse().ok()?, index: index.parse().ok()? }))
}

/// Converts a stored position record into a [`PositionEntry`].
pub(crate) fn entry<P: StoredPosition>(
    mut record: pb::PositionRecord,
    key: &str,
) -> Result<PositionEntry<P>, Fault> {
    let unreadable = |reason: String| {
        Fault::new(FaultKind::TargetHistory, format!("position record {key}"), reason).remedy(
            "run the same release on all nodes; a later release may have written this record",
        )
    };
    let position = P::take(&mut record).ok_or_else(|| unreadable("has no position".to_owned()))?;
    let topics = record.topics.into_iter().map(|pin| TopicPin {
        name: pin.name,
        id: TopicId(pin.id_high, pin.id_low),
        partitions: pin.partitions,
    });
    Ok(PositionEntry {
        serial: record.serial,
        epoch: tidewire_shared::Epoch(record.epoch),
        claim: record.claim,
        position: position.map_err(|error| unreadable(error.to_string()))?,
        topics: topics.collect(),
    })
}

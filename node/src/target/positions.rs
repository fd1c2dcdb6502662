//! Encodes and decodes position records, and reports those of at_least_once tasks to the
//! coordinators.

mod details;
mod split;
#[cfg(test)]
mod tests;
mod writer;

use prost::Message;
use tidewire_delivery::startup::{PositionEntry, SourcePosition, TopicPin};
use tidewire_proto::convert::ConvertError;
use tidewire_proto::position::v1 as pb;
use tidewire_shared::status::report::PositionHint;
use tidewire_shared::{
    ClusterId, Fault, FaultKind, KafkaPosition, NodeName, PgPosition, ShardId, TablePositions,
    TaskName, TopicId, WallTime,
};

pub(crate) use self::details::DetailLog;
use self::split::RoutePosition;
pub(crate) use self::writer::{PositionWriter, SealedPosition, WriterProvenance};
use super::catalog::{store_inline, unstored_restrictions_problem};
use crate::clock::wall_now;
use crate::runtime::telemetry::ShardTelemetry;

/// A source position that can be stored in a position record.
pub(crate) trait StoredPosition: SourcePosition + Send + 'static {
    /// Stores the position in the record's field for this task kind.
    fn put(&self, record: &mut pb::PositionRecord);

    /// Takes the position from the record. Returns `None` if the record belongs to another task
    /// kind.
    fn take(record: &mut pb::PositionRecord) -> Option<Result<Self, ConvertError>>;

    /// Returns the position with its route.
    fn by_route(&self) -> RoutePosition<'_>;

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

    fn by_route(&self) -> RoutePosition<'_> {
        RoutePosition::Postgres(self)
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

    fn by_route(&self) -> RoutePosition<'_> {
        RoutePosition::Kafka(self)
    }
}

/// Attaches an at_least_once position to the next heartbeat, for the coordinators to store.
pub(crate) fn report<P: StoredPosition>(
    entry: &PositionEntry<P>,
    task: &TaskName,
    node: &NodeName,
    telemetry: &ShardTelemetry,
) -> PositionHint {
    // The position is in no topic, so only the serial of the hint has a meaning.
    let hint =
        PositionHint { topic_id: TopicId::UNKNOWN, partition: 0, offset: 0, serial: entry.serial };
    let record = standalone_record(entry, task, node, telemetry.status.as_of());
    let problem = unstored_restrictions_problem(record.unstored_restrictions);
    telemetry.set_problems("unstored_restrictions", problem);
    telemetry.status.update(|report| {
        report.record = record.bytes;
        report.position = Some(hint);
    });
    hint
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
    task: &TaskName,
    node: &NodeName,
    as_of: Option<WallTime>,
) -> StandaloneRecord {
    let mut record = header(entry, task, node, as_of);
    record.topics = entry.topics.iter().map(pin).collect();
    entry.position.put(&mut record);
    let unstored_restrictions = tables_of(&mut record)
        .zip(entry.position.tables())
        .map_or(0, |(stored, tables)| store_inline(tables, stored));
    StandaloneRecord { bytes: record.encode_to_vec(), unstored_restrictions }
}

pub(crate) fn tables_of(record: &mut pb::PositionRecord) -> Option<&mut pb::TablePositions> {
    record.postgres.as_mut()?.tables.as_mut()
}

/// Builds a position record without the position and the pins. `as_of` is the source time up to
/// which the target is complete.
fn header<P>(
    entry: &PositionEntry<P>,
    task: &TaskName,
    node: &NodeName,
    as_of: Option<WallTime>,
) -> pb::PositionRecord {
    pb::PositionRecord {
        serial: entry.serial,
        epoch: entry.epoch.0,
        claim: entry.claim,
        task_name: task.to_string(),
        written_at_ms: wall_now().as_millis(),
        node: node.to_string(),
        as_of_ms: as_of.map_or(0, WallTime::as_millis),
        ..Default::default()
    }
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

pub(super) fn unreadable_record(key: &str, reason: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::TargetHistory, format!("position record {key}"), reason)
        .remedy("run the same release on all nodes; a later release may have written this record")
}

/// Converts a stored position record into a [`PositionEntry`].
pub(crate) fn entry<P: StoredPosition>(
    mut record: pb::PositionRecord,
    key: &str,
) -> Result<PositionEntry<P>, Fault> {
    let position = P::take(&mut record).ok_or_else(|| unreadable_record(key, "has no position"))?;
    let topics = record.topics.into_iter().map(|pin| TopicPin {
        name: pin.name,
        id: TopicId(pin.id_high, pin.id_low),
        partitions: pin.partitions,
    });
    Ok(PositionEntry {
        serial: record.serial,
        epoch: tidewire_shared::Epoch(record.epoch),
        claim: record.claim,
        position: position.map_err(|error| unreadable_record(key, error))?,
        topics: topics.collect(),
    })
}

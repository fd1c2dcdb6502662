//! Reads and decodes the last position record of every shard in a target.

use std::time::{Duration, Instant};

use tidewire_delivery::lineage::ClusterLineage;
use tidewire_delivery::shard_record::{ShardRecord, SourceIdentity, WrittenTopic};
use tidewire_kafka::positions::{FORMER_PREFIX, ScannedPosition};
use tidewire_kafka::{IsolationLevel, KafkaSettings, PositionsTopic};
use tidewire_proto::position::v1::{Lineage, PositionRecord, TopicPin};
use tidewire_shared::{Fault, TopicId, WallTime};

use super::positions::parse_key;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for reading a whole positions topic.
pub(crate) const SCAN_TIMEOUT: Duration = Duration::from_secs(120);

/// The last value of each key in a positions topic.
pub(crate) struct PositionsScan {
    pub(crate) positions: PositionsTopic,
    pub(crate) records: Vec<ScannedPosition>,
}

impl PositionsScan {
    /// Reads the target's positions topic. Returns `None` if there is none. Blocks.
    pub(crate) fn read(settings: &KafkaSettings, timeout: Duration) -> Result<Option<Self>, Fault> {
        let deadline = Instant::now() + timeout;
        let positions = PositionsTopic::existing(settings, REQUEST_TIMEOUT)?;
        positions.map(|positions| Self::of(positions, deadline)).transpose()
    }

    /// Reads a positions topic. Blocks.
    ///
    /// The scan includes uncommitted and aborted records, so that no open transaction causes a
    /// wait. Such records identify their task just as committed records do.
    pub(crate) fn of(positions: PositionsTopic, deadline: Instant) -> Result<Self, Fault> {
        let partitions: Vec<_> = (0..positions.facts().partitions).collect();
        let records = positions.scan(&partitions, IsolationLevel::Uncommitted, deadline)?;
        Ok(Self { positions, records })
    }

    /// Returns every shard that has written to the target, including those of deleted tasks.
    pub(crate) fn writers(&self) -> Result<Vec<ShardRecord>, Fault> {
        self.records.iter().filter_map(|record| writer(record).transpose()).collect()
    }
}

/// Decodes the positions among `scanned`, each with what its record says about the shard.
pub(crate) fn decode_positions<'s>(
    scanned: impl IntoIterator<Item = &'s ScannedPosition>,
) -> impl Iterator<Item = Result<(ShardRecord, PositionRecord), Fault>> {
    scanned.into_iter().filter_map(|scanned| decode(&scanned.key, scanned).transpose())
}

/// Decodes a position, or what the deletion of its task has left of it.
fn writer(scanned: &ScannedPosition) -> Result<Option<ShardRecord>, Fault> {
    let former_key = scanned.key.strip_prefix(FORMER_PREFIX).filter(|key| parse_key(key).is_some());
    let decoded = decode(former_key.unwrap_or(&scanned.key), scanned)?;
    let is_deleted = scanned.deleted || former_key.is_some();
    Ok(decoded.map(|(shard, _)| ShardRecord { is_deleted, ..shard }))
}

/// Decodes a record as the position of the shard `key`. Returns `None` for the other records of the
/// positions topic.
fn decode(
    key: &str,
    scanned: &ScannedPosition,
) -> Result<Option<(ShardRecord, PositionRecord)>, Fault> {
    let Some((cluster, shard)) = parse_key(key) else { return Ok(None) };
    let Some(record) = scanned.readable_record()? else { return Ok(None) };
    let Some(source) = source_of(&record) else { return Ok(None) };
    let described = ShardRecord {
        cluster,
        shard,
        task_name: record.task_name.clone(),
        node: record.node.clone(),
        source,
        topics: record.topics.iter().map(written_topic).collect(),
        topic_patterns: record.source.clone().unwrap_or_default().topic_patterns,
        lineage: lineage_of(record.lineage),
        output_digest: record.lineage.unwrap_or_default().output_digest,
        partition: scanned.partition,
        serial: record.serial,
        written_at: WallTime::from_millis(record.written_at_ms),
        is_deleted: scanned.deleted,
    };
    Ok(Some((described, record)))
}

pub(super) fn lineage_of(lineage: Option<Lineage>) -> ClusterLineage {
    let Lineage { restored_at_ms, task_created_at_ms, revision, shard_count, .. } =
        lineage.unwrap_or_default();
    ClusterLineage { restored_at_ms, task_created_at_ms, revision, shard_count }
}

pub(super) fn written_topic(pin: &TopicPin) -> (String, WrittenTopic) {
    let topic = WrittenTopic {
        id: TopicId(pin.id_high, pin.id_low),
        first_offsets: pin.first_offsets.clone().into_iter().collect(),
        first_offsets_at: WallTime::from_millis(pin.first_offsets_at_ms),
    };
    (pin.name.clone(), topic)
}

fn source_of(record: &PositionRecord) -> Option<SourceIdentity> {
    if let Some(position) = &record.kafka {
        return Some(SourceIdentity::Kafka(position.cluster.clone()));
    }
    let system_id = record.postgres.as_ref()?.system_id;
    let source = record.source.clone().unwrap_or_default();
    Some(SourceIdentity::Postgres { system_id, database: source.name, hosts: source.hosts })
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use tidewire_kafka::positions::PositionParts;
    use tidewire_proto::position::v1::SplitPosition;
    use tidewire_shared::FaultKind;

    use super::*;

    fn unreadable(key: &str) -> ScannedPosition {
        ScannedPosition {
            key: key.to_owned(),
            partition: 0,
            value: vec![0xff],
            parts: PositionParts::default(),
            deleted: false,
        }
    }

    fn has_writer(scanned: &ScannedPosition) -> Result<bool, FaultKind> {
        writer(scanned).map(|found| found.is_some()).map_err(|fault| fault.kind)
    }

    #[test]
    fn unreadable_position_fails_the_search_until_it_is_deleted() {
        let position = unreadable("c1/k3v9/0");
        assert_eq!(has_writer(&position), Err(FaultKind::TargetState));
        assert_eq!(has_writer(&ScannedPosition { deleted: true, ..position }), Ok(false));
        assert_eq!(has_writer(&unreadable("another kind of record")), Ok(false));
    }

    #[test]
    fn unreadable_part_fails_the_search() {
        let record = PositionRecord { split: Some(SplitPosition::default()), ..Default::default() };
        let mut position =
            ScannedPosition { value: record.encode_to_vec(), ..unreadable("c1/k3v9/0") };
        position.parts.load("target/orders", Some(vec![0xff]));
        assert_eq!(has_writer(&position), Err(FaultKind::TargetState));
    }
}

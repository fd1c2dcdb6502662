//! Reads the last position record of every shard in a target, to find the writers of its topics.

use std::time::{Duration, Instant};

use prost::Message;
use tidewire_kafka::positions::{FORMER_PREFIX, ScannedPosition};
use tidewire_kafka::{Isolation, Positions, Settings};
use tidewire_node_core::delivery::writers::{SourceIdentity, Writer, Writers, WrittenTopic};
use tidewire_proto::position::v1::{PositionRecord, TopicPin};
use tidewire_shared::{ClusterId, Fault, TaskId};

use super::positions::parse_key;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for reading a whole positions topic.
pub(crate) const SCAN_TIMEOUT: Duration = Duration::from_secs(120);

/// The last value of each key in a positions topic.
pub(crate) struct Scan {
    pub(crate) positions: Positions,
    pub(crate) records: Vec<ScannedPosition>,
}

impl Scan {
    /// Returns `None` if the target has no positions topic. Blocks.
    ///
    /// It includes aborted records, which name their task as well, so that no open transaction causes a wait.
    pub(crate) fn read(settings: &Settings, timeout: Duration) -> Result<Option<Self>, Fault> {
        let deadline = Instant::now() + timeout;
        let Some(positions) = Positions::existing(settings, REQUEST_TIMEOUT)? else {
            return Ok(None);
        };
        let partitions = Vec::from_iter(0..positions.facts().partitions);
        let records = positions.scan(&partitions, Isolation::Uncommitted, deadline)?;
        Ok(Some(Self { positions, records }))
    }

    pub(crate) fn writers(&self) -> Vec<Writer> {
        self.records.iter().filter_map(writer).collect()
    }
}

/// Returns the writers of a target as `task` sees them. Blocks.
pub(crate) fn read(
    settings: &Settings,
    cluster: &ClusterId,
    task: &TaskId,
) -> Result<Writers, Fault> {
    let all = Scan::read(settings, SCAN_TIMEOUT)?.map(|scan| scan.writers());
    Ok(Writers::new(all.unwrap_or_default(), cluster, task))
}

/// Returns `None` for the other records of the topic.
fn writer(scanned: &ScannedPosition) -> Option<Writer> {
    let former = scanned.key.strip_prefix(FORMER_PREFIX).and_then(parse_key);
    let is_deleted = scanned.deleted || former.is_some();
    let (cluster, shard) = former.or_else(|| parse_key(&scanned.key))?;
    let record = PositionRecord::decode(scanned.value.as_slice()).ok()?;
    Some(Writer {
        cluster,
        shard,
        source: source_of(&record)?,
        task_name: record.task_name,
        topics: record.topics.iter().map(written_topic).collect(),
        topic_patterns: record.source.unwrap_or_default().topic_patterns,
        created_at_ms: record.lineage.unwrap_or_default().task_created_at_ms,
        written_at_ms: record.written_at_ms,
        is_deleted,
    })
}

pub(super) fn written_topic(pin: &TopicPin) -> (String, WrittenTopic) {
    let first_offsets = pin.first_offsets.clone().into_iter().collect();
    (pin.name.clone(), WrittenTopic { id: (pin.id_high, pin.id_low), first_offsets })
}

pub(crate) fn source_of(record: &PositionRecord) -> Option<SourceIdentity> {
    if let Some(position) = &record.kafka {
        return Some(SourceIdentity::Kafka(position.cluster.clone()));
    }
    let system_id = record.postgres.as_ref()?.system_id;
    let source = record.source.clone().unwrap_or_default();
    Some(SourceIdentity::Postgres { system_id, database: source.name, hosts: source.hosts })
}

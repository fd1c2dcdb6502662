//! Position records of a target, as JSON and as a table.

use std::collections::BTreeMap;

use serde::Serialize;
use tidewire_kafka::positions::ShownPosition;
use tidewire_proto::position::v1::{KafkaPosition, PgPosition, PositionRecord, TopicPosition};
use tidewire_shared::{Fault, Lsn, counted};

use super::{TextTable, or_dash, time};

/// JSON view of a shard's latest position record.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct PositionRecordView {
    /// `CLUSTER/TASK/SHARD`, using IDs rather than names.
    key: String,
    partition: u32,
    offset: i64,
    record: Option<RecordView>,
    error: Option<Fault>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct RecordView {
    task: String,
    node: String,
    serial: u64,
    epoch: u64,
    claim: bool,
    written_at: Option<String>,
    position: Option<PgView>,
    /// For copy tasks, the next offset of each source topic and partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<BTreeMap<String, BTreeMap<u32, i64>>>,
    topics: Vec<TopicView>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct PgView {
    system_id: String,
    timeline: u32,
    lsn: String,
    inside: Option<InsideView>,
    incarnation: u32,
    next_ordinal: u64,
    /// The slot's restart LSN, or null if unknown.
    slot_restart: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct InsideView {
    final_lsn: String,
    xid: u32,
    sequence: u64,
}

#[derive(Clone, Debug, Serialize)]
struct TopicView {
    name: String,
    partitions: u32,
}

impl From<ShownPosition> for PositionRecordView {
    fn from(shown: ShownPosition) -> Self {
        let (record, error) = match shown.record {
            Ok(record) => (Some(RecordView::from(record)), None),
            Err(fault) => (None, Some(fault)),
        };
        Self { key: shown.key, partition: shown.partition, offset: shown.offset, record, error }
    }
}

impl From<PositionRecord> for RecordView {
    fn from(record: PositionRecord) -> Self {
        let topics = record.topics.into_iter();
        Self {
            task: record.task_name,
            node: record.node,
            serial: record.serial,
            epoch: record.epoch,
            claim: record.claim,
            written_at: time(record.written_at_ms),
            position: record.postgres.map(PgView::from),
            partitions: record.kafka.map(by_topic),
            topics: topics
                .map(|pin| TopicView { name: pin.name, partitions: pin.partitions })
                .collect(),
        }
    }
}

/// Returns the next offset of each partition, by topic.
fn by_topic(position: KafkaPosition) -> BTreeMap<String, BTreeMap<u32, i64>> {
    let mut topics = BTreeMap::new();
    for TopicPosition { name, partitions, .. } in position.topics {
        let next_offsets = partitions.iter().map(|position| (position.partition, position.next));
        topics.insert(name, next_offsets.collect());
    }
    topics
}

impl From<PgPosition> for PgView {
    fn from(position: PgPosition) -> Self {
        let inside = position.inside.map(|inside| InsideView {
            final_lsn: Lsn(inside.final_lsn).to_string(),
            xid: inside.xid,
            sequence: inside.sequence,
        });
        Self {
            system_id: position.system_id.to_string(),
            timeline: position.timeline,
            lsn: Lsn(position.lsn).to_string(),
            inside,
            incarnation: position.incarnation,
            next_ordinal: position.next_ordinal,
            slot_restart: (position.slot_restart > 0)
                .then(|| Lsn(position.slot_restart).to_string()),
        }
    }
}

pub(crate) fn position_table(views: &[PositionRecordView], wide: bool) -> String {
    TextTable::of(views)
        .column("TASK", |position| position.record.as_ref().map_or("?", |record| &record.task))
        .column("KEY", |position| &position.key)
        .column("POSITION", |position| or_dash(position.summary()))
        .column("EPOCH", |position| position.cell(|record| Some(record.epoch)))
        .column("SERIAL", |row| {
            row.cell(|record| {
                Some(format!("{}{}", record.serial, if record.claim { " (claim)" } else { "" }))
            })
        })
        .column("NODE", |position| position.cell(|record| Some(&record.node)))
        .column("WRITTEN", |position| position.cell(|record| record.written_at.as_ref()))
        .column_if(wide, "AT", |position| format!("{}:{}", position.partition, position.offset))
        .column_if(wide, "INSIDE", |row| {
            row.cell(|record| {
                let inside = record.position.as_ref()?.inside.as_ref()?;
                Some(format!("{}+{}", inside.final_lsn, inside.sequence))
            })
        })
        .column_if(wide, "ORDINAL", |row| {
            row.cell(|record| Some(record.position.as_ref()?.next_ordinal))
        })
        .render_or("no positions")
}

impl PositionRecordView {
    fn cell<'a, C: ToString>(&'a self, field: impl Fn(&'a RecordView) -> Option<C>) -> String {
        or_dash(self.record.as_ref().and_then(field))
    }

    /// Returns the LSN, the number of copied partitions, or why the record is unreadable.
    fn summary(&self) -> Option<String> {
        let Some(record) = &self.record else { return self.error.as_ref().map(Fault::to_string) };
        if let Some(position) = &record.position {
            return Some(position.lsn.clone());
        }
        let partitions: usize = record.partitions.as_ref()?.values().map(BTreeMap::len).sum();
        Some(counted(partitions, "partition"))
    }
}

//! Reads the records that `alreadyDelivered` refers to by their offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_cdc::encode::{FoundRecord, FoundRecords};
use tidewire_cdc::values::envelope::{EnvelopeReader, RecordProvenance, payload};
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_registry::AvroDecoder;
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::{Fault, PgPosition};

use crate::runtime::blocking::blocking;

const READ_TIMEOUT: Duration = Duration::from_mins(10);

/// The offset of Debezium's first record and the offset after its last, by topic and partition.
type Offsets = BTreeMap<(String, u32), (i64, i64)>;

/// Reads the records that `alreadyDelivered` refers to. Reads nothing once the stream has passed
/// them, or after a rewind.
pub(super) async fn read(
    task: &PostgresTask,
    settings: &KafkaSettings,
    position: &PgPosition,
) -> Result<FoundRecords, Fault> {
    let ahead =
        task.already_delivered.iter().filter(|delivered| delivered.before > Some(position.lsn));
    let offsets: Offsets = ahead
        .filter_map(|delivered| {
            Some((
                delivered.topic.clone().zip(delivered.partition)?,
                delivered.from_offset.zip(delivered.to_offset)?,
            ))
        })
        .collect();
    if offsets.is_empty() || position.incarnation > 0 {
        return Ok(FoundRecords::default());
    }
    let task = task.clone();
    let settings = settings.clone();
    blocking(move || read_topics(&task, &settings, &offsets)).await
}

fn read_topics(
    task: &PostgresTask,
    settings: &KafkaSettings,
    offsets: &Offsets,
) -> Result<FoundRecords, Fault> {
    let topics = KafkaAdmin::new(settings)?;
    let mut ranges = Vec::new();
    let mut ends = Vec::new();
    for range in topics.ranges(|name| offsets.keys().any(|(topic, _)| topic == name))? {
        if let Some((from, to)) = offsets.get(&(range.topic.clone(), range.partition)) {
            ranges.push(range.from(*from));
            ends.push(*to);
        }
    }

    let prefix = task.topic_prefix();
    let mut decoder = AvroDecoder::new(&task.format)?;
    let mut readers = vec![EnvelopeReader::default(); ranges.len()];
    let mut found = FoundRecords::default();
    topics.read(&ranges, READ_TIMEOUT, |index, record| {
        let value = record.value.map(|bytes| decoder.decode(bytes)).transpose()?;
        let value = value.map(|json| payload(&json));
        let key = record.key;
        let value = value.as_ref();
        if let RecordProvenance::Stream(position) = readers[index].next(prefix, key, value) {
            let topic = &ranges[index].topic;
            let found_record = FoundRecord { lsn: position.lsn, key, value };
            // The records after Debezium's last one were written by this task.
            if record.offset < ends[index] {
                found.add(topic, found_record);
            } else {
                found.add_own(topic, found_record);
            }
        }
        Ok(true)
    })?;
    Ok(found)
}

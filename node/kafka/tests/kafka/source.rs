//! Tests the source consumer's record contents, ordering and positions.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{
    FetchedItem, KafkaSettings, SourceConsumer, SourceLimits, SourcePartition, SourceRecord,
    Timestamp,
};
use tidewire_shared::documents::spec::KafkaSecurity;
use tidewire_shared::{ByteSize, Fault};
use tidewire_testbed::servers::kafka::Kafka;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::broker::{REQUEST_TIMEOUT, broker, fresh_topic, unique_name};
use crate::{wait_for, wait_until};

pub(crate) const POLL_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) fn source_at(bootstrap: &str) -> KafkaSettings {
    source_with(bootstrap, &[])
}

pub(crate) fn source_with(bootstrap: &str, properties: &[(&str, &str)]) -> KafkaSettings {
    let properties: BTreeMap<_, _> =
        properties.iter().map(|&(key, value)| (key.into(), value.into())).collect();
    let brokers: Vec<String> = bootstrap.split(',').map(str::to_owned).collect();
    let plaintext = KafkaSecurity::default();
    KafkaSettings::source(&brokers, &plaintext, &properties, ByteSize(64 << 20)).expect("settings")
}

pub(crate) fn source(kafka: &Kafka) -> KafkaSettings {
    source_at(&kafka.bootstrap())
}

pub(crate) fn from(topic: &str, partition: u32, offset: i64) -> SourcePartition {
    SourcePartition::new(topic, partition, offset)
}

/// Opens a consumer of one partition, which gets slot 0.
pub(crate) fn consumer_at(kafka: &Kafka, position: SourcePartition) -> SourceConsumer {
    let mut consumer = SourceConsumer::open(&source(kafka), fast_limits()).expect("consumer");
    consumer.assign(&[position], REQUEST_TIMEOUT).expect("slots");
    consumer
}

pub(crate) fn poll_until_error(consumer: &mut SourceConsumer) -> Fault {
    wait_for("the consumer to fail", 3 * REQUEST_TIMEOUT, || consumer.next(POLL_TIMEOUT).err())
}

/// Waits until the brokers have written the markers of all transactions in partition 0.
pub(crate) fn wait_for_markers(kafka: &Kafka, topic: &str) {
    let topics = KafkaAdmin::new(&source(kafka)).expect("topics");
    wait_until("the transaction markers", || !topics.stable_ends(&[(topic, 0)]).expect("ends").1);
}

/// Returns limits with a short fetch wait, so that end-of-partition events arrive quickly.
pub(crate) fn fast_limits() -> SourceLimits {
    SourceLimits { fetch_wait: Duration::from_millis(50), ..SourceLimits::default() }
}

/// An owned copy of a consumed record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnedRecord {
    pub(crate) slot: usize,
    pub(crate) offset: i64,
    pub(crate) leader_epoch: Option<i32>,
    pub(crate) timestamp: Timestamp,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl OwnedRecord {
    fn of(record: &SourceRecord<'_>) -> Self {
        let headers = record.headers.iter();
        Self {
            slot: record.slot,
            offset: record.offset,
            leader_epoch: record.leader_epoch,
            timestamp: record.timestamp,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: headers
                .map(|(name, value)| (name.to_vec(), value.map(<[u8]>::to_vec)))
                .collect(),
        }
    }
}

/// Reads each slot to its end. Returns the records and each slot's end offset.
pub(crate) fn read_to_ends(
    consumer: &mut SourceConsumer,
    slots: std::ops::Range<usize>,
) -> (Vec<OwnedRecord>, BTreeMap<usize, i64>) {
    let (mut records, mut ends) = (Vec::new(), BTreeMap::new());
    // The timeout applies to each fetch, so that it does not limit the amount of data.
    while !slots.clone().all(|slot| ends.contains_key(&slot)) {
        wait_until("a record or the end of a partition", || {
            let mut has_item = false;
            for item in consumer.next(POLL_TIMEOUT).expect("next").iter().flatten() {
                has_item = true;
                match item {
                    FetchedItem::Record(record) => {
                        ends.remove(&record.slot);
                        records.push(OwnedRecord::of(&record));
                    }
                    FetchedItem::EndOfPartition { slot, offset } => drop(ends.insert(slot, offset)),
                }
            }
            has_item
        });
    }
    (records, ends)
}

/// Repeats [`read_to_ends`] until `count` records arrive, because records become visible shortly
/// after their commit.
pub(crate) fn read_records(
    consumer: &mut SourceConsumer,
    slots: std::ops::Range<usize>,
    count: usize,
) -> Vec<OwnedRecord> {
    let mut records = Vec::new();
    while records.len() < count {
        records.extend(read_to_ends(consumer, slots.clone()).0);
    }
    records
}

pub(crate) fn values_of(records: &[OwnedRecord], slot: usize) -> Vec<String> {
    let of_slot = records.iter().filter(|record| record.slot == slot);
    let value = |record: &OwnedRecord| {
        String::from_utf8(record.value.clone().unwrap_or_default()).expect("text")
    };
    of_slot.map(value).collect()
}

pub(crate) fn numbered(partition: u32, numbers: std::ops::Range<u32>) -> Vec<ProducerRecord> {
    numbers
        .map(|n| ProducerRecord { partition, ..ProducerRecord::value(format!("v{n}")) })
        .collect()
}

#[test]
fn preserves_all_record_fields() {
    let kafka = broker();
    let topic = fresh_topic(kafka, 2);
    let mut writer = Writer::start(kafka, "lz4", None).expect("writer");
    let header = |name: &str, value: Option<&[u8]>| (name.to_owned(), value.map(<[u8]>::to_vec));
    let edge_cases = [
        ProducerRecord {
            key: Some(b"k".to_vec()),
            value: Some(b"v".to_vec()),
            headers: vec![
                header("b", Some(b"1")),
                header("a", None),
                header("b", Some(b"")),
                header("", Some(&[0, 255])),
                header("ключ", Some(b"x\0y")),
            ],
            timestamp: Some(1),
            ..ProducerRecord::default()
        },
        ProducerRecord {
            key: Some(Vec::new()),
            value: Some(Vec::new()),
            ..ProducerRecord::default()
        },
        ProducerRecord { timestamp: Some(0), ..ProducerRecord::default() },
    ];
    let offsets = writer.send(&topic, &edge_cases).expect("sent");
    assert_eq!(offsets, [0, 1, 2]);

    let mut consumer = SourceConsumer::open(&source(kafka), fast_limits()).expect("consumer");
    let slots =
        consumer.assign(&[from(&topic, 0, 0), from(&topic, 1, 0)], REQUEST_TIMEOUT).expect("slots");
    assert_eq!(slots, 0..2);
    let (records, ends) = read_to_ends(&mut consumer, slots);
    assert_eq!(ends, BTreeMap::from([(0, 3), (1, 0)]));
    let [first, second, third] = records.as_slice() else { panic!("{records:?}") };
    assert_eq!((first.slot, first.offset, first.leader_epoch), (0, 0, Some(0)));
    assert_eq!((first.key.as_deref(), first.value.as_deref()), (Some(&b"k"[..]), Some(&b"v"[..])));
    assert_eq!(first.timestamp, Timestamp::Create(1));
    let expected: Vec<_> = edge_cases[0]
        .headers
        .iter()
        .map(|(name, value)| (name.as_bytes().to_vec(), value.clone()))
        .collect();
    assert_eq!(first.headers, expected);
    assert_eq!((second.key.as_deref(), second.value.as_deref()), (Some(&b""[..]), Some(&b""[..])));
    assert!(matches!(second.timestamp, Timestamp::Create(now) if now > 1_700_000_000_000));
    assert_eq!((third.key.as_deref(), third.value.as_deref()), (None, None));
    assert_eq!((third.timestamp, third.headers.len()), (Timestamp::Create(0), 0));
    assert_eq!(consumer.watermarks(0), Some((0, 3)));
    assert!(consumer.unreachable().is_none());
}

#[test]
fn skips_aborted_records_and_markers() {
    let kafka = broker();
    let topic = fresh_topic(kafka, 1);
    let mut writer = Writer::start(kafka, "none", Some(&unique_name("id"))).expect("writer");
    let mut send = |from: u32, commit: bool| {
        writer.begin().expect("begin");
        writer.send(&topic, &numbered(0, from..from + 3)).expect("sent");
        if commit { writer.commit() } else { writer.abort() }.expect("ended");
    };
    send(0, true);
    send(3, false);
    send(6, true);
    send(9, false);
    wait_for_markers(kafka, &topic);
    let mut consumer = consumer_at(kafka, from(&topic, 0, 0));
    let (records, ends) = read_to_ends(&mut consumer, 0..1);
    assert_eq!(values_of(&records, 0), ["v0", "v1", "v2", "v6", "v7", "v8"]);
    assert_eq!(ends, BTreeMap::from([(0, 16)]));

    // An open transaction holds back the last stable offset.
    writer.begin().expect("begin");
    writer.send(&topic, &numbered(0, 12..14)).expect("sent");
    wait_until("a fetch during the open transaction", || {
        let has_fetched = consumer.watermarks(0) == Some((0, 18));
        let quiet = consumer.next(Duration::from_millis(400)).expect("next");
        assert!(quiet.is_none(), "{quiet:?}");
        has_fetched
    });
    writer.commit().expect("commit");
    let (records, ends) = read_to_ends(&mut consumer, 0..1);
    assert_eq!(values_of(&records, 0), ["v12", "v13"]);
    assert_eq!(ends, BTreeMap::from([(0, 19)]));
}

#[test]
fn assigns_and_removes_partitions_while_consuming() {
    let kafka = broker();
    let (one, other) = (fresh_topic(kafka, 2), fresh_topic(kafka, 1));
    let mut writer = Writer::start(kafka, "none", None).expect("writer");
    writer.send(&one, &numbered(0, 0..5)).expect("sent");
    writer.send(&one, &numbered(1, 5..10)).expect("sent");
    writer.send(&other, &numbered(0, 10..15)).expect("sent");
    let mut consumer = SourceConsumer::open(&source(kafka), fast_limits()).expect("consumer");
    let slots = consumer.assign(&[from(&one, 0, 3)], REQUEST_TIMEOUT).expect("slots");
    let (records, _) = read_to_ends(&mut consumer, slots);
    assert_eq!(values_of(&records, 0), ["v3", "v4"]);

    let slots =
        consumer.assign(&[from(&other, 0, 4), from(&one, 1, 0)], REQUEST_TIMEOUT).expect("slots");
    assert_eq!(slots, 1..3);
    let (records, ends) = read_to_ends(&mut consumer, slots);
    assert_eq!(values_of(&records, 1), ["v14"]);
    assert_eq!(values_of(&records, 2), ["v5", "v6", "v7", "v8", "v9"]);
    assert_eq!((ends.get(&1), ends.get(&2)), (Some(&5), Some(&5)));

    consumer.remove(&[0, 2]);
    writer.send(&one, &numbered(0, 20..22)).expect("sent");
    writer.send(&one, &numbered(1, 22..24)).expect("sent");
    writer.send(&other, &numbered(0, 24..26)).expect("sent");
    let (records, _) = read_to_ends(&mut consumer, 1..2);
    assert_eq!(values_of(&records, 1), ["v24", "v25"]);
    assert_eq!(records.len(), 2, "{records:?}");

    // A reassigned partition gets a new slot and starts at the requested offset.
    let slots = consumer.assign(&[from(&one, 0, 5)], REQUEST_TIMEOUT).expect("slots");
    assert_eq!(slots, 3..4);
    let (records, _) = read_to_ends(&mut consumer, slots);
    assert_eq!(values_of(&records, 3), ["v20", "v21"]);

    // Reassigning a partition that is still assigned ends its previous slot.
    let slots = consumer.assign(&[from(&one, 0, 7)], REQUEST_TIMEOUT).expect("slots");
    assert_eq!(slots, 4..5);
    writer.send(&one, &numbered(0, 26..29)).expect("sent");
    let records = read_records(&mut consumer, slots, 3);
    assert_eq!(values_of(&records, 4), ["v26", "v27", "v28"]);
    assert_eq!(records.len(), 3, "{records:?}");
}

#[test]
fn batch_outlives_consumer_on_another_thread() {
    let kafka = broker();
    let topic = fresh_topic(kafka, 1);
    let mut writer = Writer::start(kafka, "zstd", None).expect("writer");
    writer.send(&topic, &numbered(0, 0..1000)).expect("sent");
    let mut consumer = consumer_at(kafka, from(&topic, 0, 0));
    let fetched = consumer.next(REQUEST_TIMEOUT).expect("next").expect("something");
    drop(consumer);
    let counter = std::thread::spawn(move || {
        let records = fetched.records().count();
        (records, fetched.bytes())
    });
    let (records, bytes) = counter.join().expect("thread");
    assert!(records > 0 && bytes >= 2 * records, "{records} {bytes}");
}

#[test]
fn consumes_large_records_with_bounded_prefetch() {
    let kafka = broker();
    let topic = unique_name("large");
    kafka.create_topic(&topic, 1, &[("max.message.bytes", "30000000")]).expect("topic");
    let mut writer = Writer::start(kafka, "none", None).expect("writer");
    let large = |byte| ProducerRecord::value(vec![byte; 9_000_000]);
    for byte in 0..12 {
        writer.send(&topic, &[large(byte)]).expect("sent");
    }
    let mut consumer = consumer_at(kafka, from(&topic, 0, 0));
    // While the caller is not polling, prefetching is limited to the queue plus one response.
    std::thread::sleep(Duration::from_millis(1500));
    let fetched = consumer.next(REQUEST_TIMEOUT).expect("next").expect("something");
    assert!(fetched.bytes() <= 27_000_000, "{}", fetched.bytes());
    let first = fetched.records().count();
    let (records, _) = read_to_ends(&mut consumer, 0..1);
    assert_eq!(first + records.len(), 12);
    let last = records.last().and_then(|record| record.value.clone()).expect("a value");
    assert!(last.len() == 9_000_000 && last.iter().all(|byte| *byte == 11));
}

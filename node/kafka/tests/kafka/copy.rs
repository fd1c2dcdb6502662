//! Tests that consumed records are produced unchanged.

use std::time::Duration;

use tidewire_kafka::{
    FetchedItem, Idempotence, PlainProducer, ProducerHeaders, SendOutcome, SourceConsumer,
    TransactionalClient as _, TransactionalProducer,
};
use tidewire_shared::documents::spec::Compression;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::broker::{REQUEST_TIMEOUT, broker, fresh_topic, producer, settings, unique_name};
use crate::source::{consumer_at, from, read_records, source};

/// Returns records with unusual headers, an empty value and a tombstone.
fn edge_case_records() -> Vec<ProducerRecord> {
    let header = |name: &str, value: Option<&[u8]>| (name.to_owned(), value.map(<[u8]>::to_vec));
    let many = (0..40).map(|n| header("h", Some(&[n])));
    let full = ProducerRecord {
        key: Some(b"k".to_vec()),
        value: Some(b"v".to_vec()),
        headers: [header("n", None), header("n", Some(b"")), header("", Some(b"x"))]
            .into_iter()
            .chain(many)
            .collect(),
        timestamp: Some(1_234),
        ..ProducerRecord::default()
    };
    let plain = ProducerRecord { timestamp: Some(5), ..ProducerRecord::value("") };
    let tombstone = ProducerRecord { value: None, timestamp: Some(9), ..full.clone() };
    vec![full, plain, tombstone]
}

fn copied<'a>(item: &FetchedItem<'a>) -> Option<tidewire_kafka::ProducerRecord<'a>> {
    let FetchedItem::Record(record) = item else { return None };
    // Inspecting the headers must not prevent them from being forwarded.
    let header_count = record.headers.iter().count();
    assert_eq!(header_count == 0, record.headers.is_empty());
    Some(tidewire_kafka::ProducerRecord {
        partition: 0,
        key: record.key,
        value: record.value,
        headers: ProducerHeaders::Of(record.headers),
        timestamp: Some(record.timestamp.millis()),
        ..tidewire_kafka::ProducerRecord::default()
    })
}

fn send_all(
    producer: &mut TransactionalProducer,
    consumer: &mut SourceConsumer,
    topic: &str,
    count: usize,
) {
    let handle = producer.register_topic(topic, Some(Compression::Zstd));
    producer.begin().expect("begin");
    let mut sent = 0;
    while sent < count {
        let Some(fetched) = consumer.next(REQUEST_TIMEOUT).expect("next") else { continue };
        for record in fetched.items().filter_map(|item| copied(&item)) {
            assert_eq!(producer.send_record(&handle, &record), Ok(SendOutcome::Queued));
            sent += 1;
        }
    }
    assert!(producer.commit(REQUEST_TIMEOUT).clean);
}

#[test]
fn copy_preserves_all_record_fields() {
    let kafka = broker();
    let (original, copy, plain_copy) =
        (fresh_topic(kafka, 1), fresh_topic(kafka, 1), fresh_topic(kafka, 1));
    let mut writer = Writer::start(kafka, "lz4", None).expect("writer");
    writer.send(&original, &edge_case_records()).expect("sent");
    let mut consumer = consumer_at(kafka, from(&original, 0, 0));
    let mut transactional = producer(&settings(kafka), &unique_name("id"));
    send_all(&mut transactional, &mut consumer, &copy, 3);

    let mut consumer = consumer_at(kafka, from(&original, 0, 0));
    let mut plain = PlainProducer::create(&settings(kafka), Idempotence::On).expect("producer");
    let index = plain.topic(&plain_copy, Some(Compression::None));
    let mut sent = 0;
    while sent < 3 {
        let Some(fetched) = consumer.next(REQUEST_TIMEOUT).expect("next") else { continue };
        for record in fetched.items().filter_map(|item| copied(&item)) {
            assert_eq!(plain.send_record(index, &record), Ok(SendOutcome::Queued));
            sent += 1;
        }
    }
    plain.flush(REQUEST_TIMEOUT, || Ok(())).expect("acknowledged");

    let read = |topic: &str| {
        let mut consumer = consumer_at(kafka, from(topic, 0, 0));
        read_records(&mut consumer, 0..1, 3)
    };
    assert_eq!(read(&copy), read(&original));
    assert_eq!(read(&plain_copy), read(&original));
    // Verify with an independent consumer, including null header values.
    let parts = |topic: &str| {
        let records = crate::broker::committed_records(kafka, topic);
        let part = |record: tidewire_testbed::reader::Record| {
            (record.key, record.value, record.headers, record.timestamp)
        };
        records.into_iter().map(part).collect::<Vec<_>>()
    };
    assert_eq!(parts(&copy), parts(&original));
    assert_eq!(parts(&plain_copy), parts(&original));
    let codecs = tidewire_kafka::codec::codec_of(
        &source(kafka),
        &[&original, &copy, &plain_copy],
        REQUEST_TIMEOUT,
    )
    .expect("codecs");
    assert_eq!(
        [&original, &copy, &plain_copy].map(|topic| codecs[topic].clone()),
        [Compression::Lz4, Compression::Zstd, Compression::None].map(Ok)
    );
}

#[test]
fn preserves_missing_and_negative_timestamps() {
    let kafka = broker();
    let topic = fresh_topic(kafka, 1);
    let mut producer = producer(&settings(kafka), &unique_name("id"));
    let handle = producer.topic(&topic);
    producer.begin().expect("begin");
    let expected = [-1, 1, -1, -86_400_000, 1_700_000_000_000];
    for timestamp in expected {
        let record = tidewire_kafka::ProducerRecord {
            value: Some(b"v"),
            timestamp: Some(timestamp),
            ..tidewire_kafka::ProducerRecord::default()
        };
        assert_eq!(producer.send_record(&handle, &record), Ok(SendOutcome::Queued));
    }
    assert!(producer.commit(REQUEST_TIMEOUT).clean);
    let mut consumer = consumer_at(kafka, from(&topic, 0, 0));
    let records = read_records(&mut consumer, 0..1, expected.len());
    let actual: Vec<i64> = records.iter().map(|record| record.timestamp.millis()).collect();
    assert_eq!(actual, expected);
    assert!(consumer.next(Duration::ZERO).is_ok());
}

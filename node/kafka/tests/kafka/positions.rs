//! Tests reading the positions topic and detecting lost positions.

use std::thread;
use std::time::{Duration, Instant};

use prost::Message;
use tidewire_kafka::positions::{self, PositionsTopic, TOPIC};
use tidewire_kafka::{
    KafkaSettings, PositionRead, TransactionalClient as _, TransactionalProducer,
};
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::{FaultKind, PositionHint, TopicId};

use crate::broker::{
    REQUEST_TIMEOUT, broker, broker_without_positions, producer, set_config, settings, unique_name,
    wait_for_delivery,
};

fn ensure_positions(settings: &KafkaSettings) -> PositionsTopic {
    PositionsTopic::ensure(settings, 4, REQUEST_TIMEOUT).expect("positions topic")
}

fn record(serial: u64) -> PositionRecord {
    PositionRecord { serial, epoch: 1, task_name: "orders".to_owned(), ..Default::default() }
}

/// Begins a transaction that holds one position record.
fn write(producer: &mut TransactionalProducer, key: &str, partition: u32, serial: u64) {
    let topic = producer.topic(TOPIC);
    producer.begin().expect("begin");
    producer
        .send_marked(&topic, partition, Some(key.as_bytes()), &record(serial).encode_to_vec())
        .expect("send");
}

fn commit(producer: &mut TransactionalProducer, key: &str, partition: u32, serial: u64) {
    write(producer, key, partition, serial);
    let end = producer.commit(REQUEST_TIMEOUT);
    assert!(end.clean, "{end:?}");
}

fn hint_of(read: &PositionRead) -> PositionHint {
    let (offset, record) = read.offset.zip(read.record.as_ref()).expect("a record");
    PositionHint {
        topic_id: read.topic_id,
        partition: read.partition,
        offset,
        serial: record.serial,
    }
}

#[test]
fn reads_latest_committed_record_with_and_without_hint() {
    let kafka = broker();
    let settings = settings(kafka);
    let positions = ensure_positions(&settings);
    let (key, id) = (unique_name("c/t"), unique_name("id"));
    let empty = positions.read(&key, 0, None, REQUEST_TIMEOUT).expect("read");
    assert_eq!((empty.record, empty.offset), (None, None));

    let mut owner = producer(&settings, &id);
    commit(&mut owner, &key, 0, 1);
    commit(&mut owner, &key, 0, 2);
    let second = owner.marked_offset();
    write(&mut owner, &key, 0, 3);
    assert!(owner.abort(REQUEST_TIMEOUT).outcome.is_ok());

    let read = positions.read(&key, 0, None, REQUEST_TIMEOUT).expect("read");
    assert_eq!(read.record.as_ref().map(|record| record.serial), Some(2));
    assert_eq!(read.offset, second);
    let hint = hint_of(&read);
    let again = positions.read(&key, 0, Some(&hint), REQUEST_TIMEOUT).expect("read from the hint");
    assert_eq!(again.record, read.record);

    positions.erase(&id, &key, 0, REQUEST_TIMEOUT).expect("erase");
    assert_eq!(positions.read(&key, 0, None, REQUEST_TIMEOUT).expect("read").record, None);
}

#[test]
fn read_waits_for_open_foreign_transaction() {
    let kafka = broker();
    let settings = settings(kafka);
    let positions = ensure_positions(&settings);
    let key = unique_name("c/t");
    let mut ours = producer(&settings, &unique_name("id"));
    commit(&mut ours, &key, 1, 1);
    let mut foreign = producer(&settings, &unique_name("id"));
    write(&mut foreign, "c/other", 1, 1);
    wait_for_delivery(&mut foreign);
    commit(&mut ours, &key, 1, 2);

    // The read must time out rather than return the stale serial 1.
    let fault = positions.read(&key, 1, None, Duration::from_secs(2)).expect_err("still open");
    assert_eq!(fault.kind, FaultKind::TargetBusy, "{fault:?}");

    let before = Instant::now();
    let ending = thread::spawn(move || {
        thread::sleep(Duration::from_millis(1500));
        foreign.commit(REQUEST_TIMEOUT)
    });
    let read = positions.read(&key, 1, None, REQUEST_TIMEOUT).expect("read");
    assert_eq!(read.record.map(|record| record.serial), Some(2));
    assert!(before.elapsed() >= Duration::from_millis(1400), "{:?}", before.elapsed());
    assert!(ending.join().expect("thread").clean);
}

#[test]
fn rejects_hint_that_does_not_match_log() {
    let kafka = broker();
    let settings = settings(kafka);
    let positions = ensure_positions(&settings);
    let key = unique_name("c/t");
    commit(&mut producer(&settings, &unique_name("id")), &key, 2, 5);
    let hint = hint_of(&positions.read(&key, 2, None, REQUEST_TIMEOUT).expect("read"));
    for wrong in [
        PositionHint { serial: 6, ..hint },
        PositionHint { offset: hint.offset + 1000, ..hint },
        PositionHint { topic_id: TopicId(hint.topic_id.0, hint.topic_id.1 ^ 1), ..hint },
        PositionHint { partition: 3, ..hint },
    ] {
        let fault = positions.read(&key, 2, Some(&wrong), REQUEST_TIMEOUT).expect_err("lost");
        assert_eq!(fault.kind, FaultKind::TargetHistory, "{wrong:?}");
        assert!(!fault.remedy.is_empty());
    }
    let lower = PositionHint { serial: 4, ..hint };
    positions.read(&key, 2, Some(&lower), REQUEST_TIMEOUT).expect("a lagging hint is fine");
}

#[test]
fn detects_recreated_positions_topic() {
    let kafka = broker_without_positions();
    let settings = settings(&kafka);
    let key = "c/t/0";
    commit(&mut positions_producer(&settings), key, 0, 1);
    let hint =
        hint_of(&ensure_positions(&settings).read(key, 0, None, REQUEST_TIMEOUT).expect("read"));
    kafka.delete_topic(TOPIC).expect("delete");
    commit(&mut positions_producer(&settings), key, 0, 1);
    let fault = ensure_positions(&settings)
        .read(key, 0, Some(&hint), REQUEST_TIMEOUT)
        .expect_err("another topic");
    assert_eq!(fault.kind, FaultKind::TargetHistory);

    set_config(&kafka, TOPIC, "cleanup.policy", Some("compact,delete"));
    let fault = PositionsTopic::ensure(&settings, 4, REQUEST_TIMEOUT).expect_err("policy");
    assert_eq!(fault.kind, FaultKind::TargetState);
    assert!(fault.remedy.text().contains("cleanup.policy=compact"), "{fault:?}");
}

/// Creates the positions topic and a producer.
fn positions_producer(settings: &KafkaSettings) -> TransactionalProducer {
    ensure_positions(settings);
    producer(settings, &unique_name("id"))
}

#[test]
fn show_returns_latest_position_per_key() {
    let kafka = broker();
    let settings = settings(kafka);
    ensure_positions(&settings);
    let key = unique_name("c/shown");
    let mut owner = producer(&settings, &unique_name("id"));
    commit(&mut owner, &key, 3, 1);
    commit(&mut owner, &key, 3, 2);
    let of = |name| {
        let shown = positions::show(&settings, Some(name), REQUEST_TIMEOUT).expect("show");
        shown.into_iter().filter(|position| position.key == key).collect::<Vec<_>>()
    };
    let shown = of("orders");
    assert_eq!(shown.len(), 1);
    let newest = shown.first().expect("one");
    assert_eq!(newest.record.as_ref().map(|record| record.serial), Ok(2));
    assert_eq!((newest.partition, Some(newest.offset)), (3, owner.marked_offset()));
    assert!(of("another").is_empty());
}

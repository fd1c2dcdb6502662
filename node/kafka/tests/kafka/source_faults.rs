//! Tests which source failures end the consumer and which only delay it.

use std::time::{Duration, Instant};

use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{SourceConsumer, SourceOutage, SourcePartition};
use tidewire_shared::FaultKind;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::batch_path::{fetch_to_end, fetcher_at};
use crate::broker::{REQUEST_TIMEOUT, broker, exclusive_broker, fresh_topic, unique_name};
use crate::source::{
    POLL_TIMEOUT, consumer_at, fast_limits, from, numbered, poll_until_error, read_to_ends, source,
    source_at,
};
use crate::{wait_for, wait_until};

pub(crate) fn topic_with_records(kafka: &Kafka, partitions: u32) -> String {
    let topic = fresh_topic(kafka, partitions);
    let records: Vec<_> = (0..10).map(|n| ProducerRecord::value(format!("v{n}"))).collect();
    Writer::start(kafka, "none", None).expect("writer").send(&topic, &records).expect("sent");
    topic
}

#[test]
fn deleted_offset_error_includes_available_range() {
    let kafka = broker();
    let topic = topic_with_records(kafka, 1);
    let topics = KafkaAdmin::new(&source(kafka)).expect("topics");
    let low = topics.delete_records(&[(topic.as_str(), 0, 4)], REQUEST_TIMEOUT).expect("request");
    assert_eq!(low, [Ok(4)]);
    let mut consumer = consumer_at(kafka, from(&topic, 0, 2));
    let fault = poll_until_error(&mut consumer);
    assert_eq!(fault.kind, FaultKind::SourceHistory, "{fault:?}");
    assert_eq!(fault.object, format!("topic {topic}, partition 0"));
    assert_eq!(fault.message, "offset 2 has been deleted: the partition holds offsets 4 to 10");
    assert!(fault.remedy.text().contains("gap"), "{fault:?}");
    // Later polls return the same error.
    assert_eq!(consumer.next(Duration::ZERO).expect_err("ended"), fault);
    assert_eq!(fetch_to_end(&mut fetcher_at(kafka, from(&topic, 0, 2))), Err(fault));
}

#[test]
fn error_of_one_partition_ends_all_partitions() {
    let kafka = broker();
    let topic = topic_with_records(kafka, 2);
    let mut consumer = SourceConsumer::open(&source(kafka), fast_limits()).expect("consumer");
    consumer.assign(&[from(&topic, 0, 11), from(&topic, 1, 0)], REQUEST_TIMEOUT).expect("slots");
    let fault = poll_until_error(&mut consumer);
    assert_eq!(fault.kind, FaultKind::SourceHistory, "{fault:?}");
    let mut writer = Writer::start(kafka, "none", None).expect("writer");
    writer.send(&topic, &numbered(1, 0..100)).expect("sent");
    assert_eq!(consumer.next(POLL_TIMEOUT).expect_err("ended"), fault);
}

#[test]
fn offset_beyond_log_end_fails() {
    let kafka = broker();
    let topic = topic_with_records(kafka, 1);
    let mut consumer = consumer_at(kafka, from(&topic, 0, 11));
    let fault = poll_until_error(&mut consumer);
    assert_eq!(fault.kind, FaultKind::SourceHistory, "{fault:?}");
    assert_eq!(fault.message, "offset 11 is out of range: the partition holds offsets 0 to 10");
}

#[test]
fn assign_names_missing_topic_or_partition() {
    let kafka = broker();
    let topic = topic_with_records(kafka, 2);
    let mut consumer = SourceConsumer::open(&source(kafka), fast_limits()).expect("consumer");
    let fault =
        consumer.assign(&[from(&topic, 2, 0)], REQUEST_TIMEOUT).expect_err("no such partition");
    // The error is transient because the broker's metadata may be stale.
    assert_eq!(fault.kind, FaultKind::SourceBusy, "{fault:?}");
    assert_eq!(fault.object, format!("topic {topic}, partition 2"));
    let absent = unique_name("absent");
    let fault =
        consumer.assign(&[from(&absent, 0, 0)], REQUEST_TIMEOUT).expect_err("no such topic");
    assert_eq!(fault.kind, FaultKind::SourceBusy, "{fault:?}");
    assert!(fault.object.contains(&absent));
    // Existing partitions can still be consumed.
    let slots = consumer.assign(&[from(&topic, 0, 0)], REQUEST_TIMEOUT).expect("slots");
    assert_eq!(read_to_ends(&mut consumer, slots).0.len(), 10);
}

#[test]
fn a_topic_that_is_deleted_ends_the_stream() {
    let kafka = broker();
    let topic = topic_with_records(kafka, 1);
    let mut consumer = consumer_at(kafka, from(&topic, 0, 0));
    read_to_ends(&mut consumer, 0..1);
    kafka.delete_topic(&topic).expect("deleted");
    let fault = poll_until_error(&mut consumer);
    assert_eq!(fault.kind, FaultKind::SourceState, "{fault:?}");
    assert_eq!(fault.object, format!("topic {topic}"));
    assert!(fault.message.contains("deleted"), "{fault:?}");
    assert_eq!(fetch_to_end(&mut fetcher_at(kafka, from(&topic, 0, 0))), Err(fault));
}

#[test]
fn recreated_topic_causes_metadata_request() {
    let kafka = broker();
    let topic = topic_with_records(kafka, 1);
    let mut consumer = consumer_at(kafka, from(&topic, 0, 0));
    read_to_ends(&mut consumer, 0..1);
    let before = consumer.metadata_requests();
    kafka.delete_topic(&topic).expect("deleted");
    kafka.create_topic(&topic, 1, &[]).expect("recreated");
    let records: Vec<_> = (0..20).map(|n| ProducerRecord::value(format!("new{n}"))).collect();
    Writer::start(kafka, "none", None).expect("writer").send(&topic, &records).expect("sent");
    wait_until("an error or records", || match consumer.next(POLL_TIMEOUT) {
        // Either the consumer detects the new log and fails,
        Err(fault) => {
            assert!(
                matches!(fault.kind, FaultKind::SourceHistory | FaultKind::SourceState),
                "{fault:?}"
            );
            true
        }
        // or it returns the new topic's records, and only the request count reveals the change.
        Ok(fetched) => fetched.is_some_and(|fetched| fetched.bytes() > 0),
    });
    assert!(consumer.metadata_requests() > before);
}

#[test]
fn detects_log_truncation() {
    let kafka = exclusive_broker();
    let topic = topic_with_records(&kafka, 1);
    let position = |epoch| SourcePartition { leader_epoch: Some(epoch), ..from(&topic, 0, 8) };
    let mut consumer = consumer_at(&kafka, position(0));
    let (records, _) = read_to_ends(&mut consumer, 0..1);
    assert_eq!(records.len(), 2, "consumes from a valid position");
    drop(consumer);
    let mut fetcher = fetcher_at(&kafka, position(0));
    assert_eq!(fetch_to_end(&mut fetcher), Ok(2));
    // Restart the broker to begin a new leader epoch.
    kafka.restart_broker(0).expect("restarted");
    let mut writer = Writer::start(&kafka, "none", None).expect("writer");
    writer.send(&topic, &[ProducerRecord::value("later")]).expect("sent");
    let mut consumer = consumer_at(&kafka, position(0));
    let (records, _) = read_to_ends(&mut consumer, 0..1);
    assert_eq!(records.len(), 3, "{records:?}");
    let newest = records.last().and_then(|record| record.leader_epoch).expect("an epoch");
    drop(consumer);
    // A position past the end of its own epoch: epoch 0 ended at 10.
    let lost = SourcePartition { leader_epoch: Some(0), ..from(&topic, 0, 11) };
    assert!(newest > 0, "the restart increases the leader epoch");
    let mut consumer = consumer_at(&kafka, lost.clone());
    let fault = poll_until_error(&mut consumer);
    assert_eq!(fault.kind, FaultKind::SourceHistory, "{fault:?}");
    assert!(fault.message.contains("log truncation removed"), "{fault:?}");
    assert_eq!(fetch_to_end(&mut fetcher_at(&kafka, lost)), Err(fault));
    assert_eq!(fetch_to_end(&mut fetcher), Ok(1), "continues with the new leader");
}

#[test]
#[ignore = "long"]
fn reports_stopped_broker_and_recovers() {
    let kafka = exclusive_broker();
    let topic = topic_with_records(&kafka, 1);
    let mut consumer = consumer_at(&kafka, from(&topic, 0, 0));
    read_to_ends(&mut consumer, 0..1);
    assert!(consumer.unreachable().is_none());
    let killed_at = Instant::now();
    kafka.kill_broker(0);
    let outage = wait_for_outage(&mut consumer);
    assert_eq!(outage.fault.kind, FaultKind::SourceUnreachable, "{outage:?}");
    assert!(outage.since + Duration::from_secs(1) > killed_at && outage.since < Instant::now());
    kafka.restart_broker(0).expect("back");
    let mut writer = Writer::start(&kafka, "none", None).expect("writer");
    writer.send(&topic, &[ProducerRecord::value("again")]).expect("sent");
    let (records, _) = read_to_ends(&mut consumer, 0..1);
    assert_eq!(records.len(), 1);
    wait_until_reachable(&mut consumer);
}

/// Waits until the outage clears. The last connection error may arrive after the first new records.
fn wait_until_reachable(consumer: &mut SourceConsumer) {
    wait_until("the end of the outage", || {
        consumer.next(POLL_TIMEOUT).expect("no fault");
        consumer.unreachable().is_none()
    });
}

fn wait_for_outage(consumer: &mut SourceConsumer) -> SourceOutage {
    wait_for("a report of the outage", REQUEST_TIMEOUT, || {
        assert!(consumer.next(POLL_TIMEOUT).expect("no fault").is_none());
        consumer.unreachable()
    })
}

#[test]
fn reports_frozen_broker_and_recovers() {
    let kafka = exclusive_broker();
    let topic = topic_with_records(&kafka, 1);
    let mut consumer = consumer_at(&kafka, from(&topic, 0, 0));
    read_to_ends(&mut consumer, 0..1);
    let broker = kafka.broker_pid(0).expect("runs");
    process::signal(broker, Signal::STOP).expect("stopped");
    let outage = wait_for_outage(&mut consumer);
    process::signal(broker, Signal::CONT).expect("resumed");
    assert_eq!(outage.fault.kind, FaultKind::SourceUnreachable, "{outage:?}");
    wait_until_reachable(&mut consumer);
}

#[test]
fn closed_port_is_unreachable() {
    let mut consumer =
        SourceConsumer::open(&source_at("127.0.0.1:1"), fast_limits()).expect("consumer");
    let fault = consumer
        .assign(&[from("any", 0, 0)], Duration::from_millis(1500))
        .expect_err("unreachable");
    assert_eq!(fault.kind, FaultKind::SourceUnreachable, "{fault:?}");
    assert!(fault.remedy.text().contains("source.brokers"), "{fault:?}");
}

#[test]
#[ignore = "long"]
fn recovers_from_empty_broker_list() {
    // The only broker is fenced between each session timeout and its next heartbeat.
    let slow = [("broker.session.timeout.ms", "2000"), ("broker.heartbeat.interval.ms", "4000")];
    let settings = slow.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let kafka = Kafka::start(KafkaOptions { settings, ..KafkaOptions::default() });
    let kafka = kafka.expect("a dedicated broker");
    let topic = topic_with_records(&kafka, 1);
    let last = [from(&topic, 0, 9)];
    // librdkafka acts on the empty broker list about one time in nine, so use several consumers.
    let open = |_| SourceConsumer::open(&source(&kafka), fast_limits()).expect("consumer");
    let mut consumers: Vec<_> = (0..12).map(open).collect();
    for has_leader in [false, true].repeat(3) {
        wait_until("a leadership change", || {
            for consumer in &mut consumers {
                drop(consumer.assign(&last, REQUEST_TIMEOUT / 1_000));
                consumer.next(Duration::ZERO).expect("no loss");
            }
            kafka.leader_of(&topic, 0).is_ok() == has_leader
        });
    }
    for mut consumer in consumers {
        let slots = consumer.assign(&last, REQUEST_TIMEOUT).expect("slots");
        assert_eq!(read_to_ends(&mut consumer, slots).0.len(), 1);
    }
}

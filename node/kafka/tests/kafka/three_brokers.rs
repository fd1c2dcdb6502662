//! Tests that need several brokers. They run one after the other, so that the cluster starts once
//! and stops early.

use std::time::{Duration, Instant};

use tidewire_kafka::topics::{KafkaAdmin, NewTopic, OffsetSpec, TopicConfig};
use tidewire_kafka::{IsolationLevel, SourceConsumer, SourceLimits};
use tidewire_shared::{FaultKind, RetryClass};
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::broker::{REQUEST_TIMEOUT, fresh_topic, settings, unique_name};
use crate::source::{fast_limits, from, read_to_ends, source};
use crate::wait_for;

#[test]
fn new_partitions_have_offsets_and_unavailable_brokers_are_noticed() {
    let kafka = Kafka::start(KafkaOptions { brokers: 3, ..KafkaOptions::default() });
    let kafka = kafka.expect("three brokers");
    lists_offsets_of_new_partitions(&kafka);
    reports_frozen_broker_while_others_respond(&kafka);
    default_replication_factor_counts_a_stopped_broker(&kafka);
}

fn default_replication_factor_counts_a_stopped_broker(kafka: &Kafka) {
    let topics = KafkaAdmin::new(&settings(kafka)).expect("topics");
    let wait_for_brokers = |count| {
        let has_count = || (topics.count_brokers(REQUEST_TIMEOUT) == Ok(count)).then_some(());
        wait_for("the number of brokers", 3 * REQUEST_TIMEOUT, has_count);
    };
    wait_for_brokers(3);
    let name = fresh_topic(kafka, 1);
    kafka.stop_broker(2);
    wait_for_brokers(2);
    let (_, existing) = topics.describe(&[&name], REQUEST_TIMEOUT).expect("request").remove(0);
    assert_eq!(topics.default_replicas([], REQUEST_TIMEOUT), Ok(2));
    assert_eq!(topics.default_replicas(&existing.expect("described"), REQUEST_TIMEOUT), Ok(3));
}

/// A partition's leader may be the last broker to learn of a new topic. On a busy machine that can
/// take a while, and the error must be transient.
fn lists_offsets_of_new_partitions(kafka: &Kafka) {
    let topics = KafkaAdmin::new(&settings(kafka)).expect("topics");
    for _ in 0..8 {
        let name = unique_name("new");
        let (replicas, configs) = (Some(3), TopicConfig::new().into());
        let new = NewTopic { name: name.clone(), partitions: 6, replicas, configs };
        assert_eq!(topics.create(&[new], REQUEST_TIMEOUT).expect("request")[0].1, Ok(true));
        let partitions: Vec<_> = (0..6).map(|number| (name.as_str(), number)).collect();
        let latest = OffsetSpec::Latest(IsolationLevel::Uncommitted);
        let ends: Vec<_> = wait_for("the partition leaders", 3 * REQUEST_TIMEOUT, || {
            let ends = topics.offsets(&partitions, latest, REQUEST_TIMEOUT);
            ends.and_then(|ends| ends.into_iter().collect())
                .inspect_err(|fault| {
                    assert_eq!(fault.retry_class(), RetryClass::Other, "{fault:?}")
                })
                .ok()
        });
        assert_eq!(ends, [0; 6]);
    }
}

fn reports_frozen_broker_while_others_respond(kafka: &Kafka) {
    let topic = fresh_topic(kafka, 3);
    let leaders: Vec<_> =
        (0..3).map(|partition| kafka.leader_of(&topic, partition).expect("a leader")).collect();
    let (healthy, frozen) = (0, (1..3).find(|it| leaders[*it as usize] != leaders[0]));
    let frozen = frozen.expect("more than one leader");
    let mut writer = Writer::start(kafka, "none", None).expect("writer");
    // Use small records: with a full queue, no fetch would be sent to the frozen broker.
    let record = ProducerRecord { partition: healthy, ..ProducerRecord::value([7; 100]) };
    for _ in 0..10 {
        writer.send(&topic, &vec![record.clone(); 500]).expect("sent");
    }
    let limits = SourceLimits { batch_records: 16, batch_bytes: 1, ..fast_limits() };
    let mut consumer = SourceConsumer::open(&source(kafka), limits).expect("consumer");
    let slots = consumer.assign(&[from(&topic, frozen, 0)], REQUEST_TIMEOUT).expect("slots");
    read_to_ends(&mut consumer, slots);
    consumer.assign(&[from(&topic, healthy, 0)], REQUEST_TIMEOUT).expect("slots");
    assert!(consumer.unresponsive().is_none());

    let pid = kafka.broker_pid(leaders[frozen as usize]).expect("runs");
    process::signal(pid, Signal::STOP).expect("stopped");
    let since = Instant::now();
    let outage = wait_for("a report of the frozen broker", REQUEST_TIMEOUT, || {
        // Reading slowly makes the healthy partition's records last.
        std::thread::sleep(Duration::from_millis(100));
        consumer.next(Duration::ZERO).expect("no fault");
        consumer.unresponsive()
    });
    let fetched = consumer.next(REQUEST_TIMEOUT).expect("no fault");
    assert!(fetched.is_some(), "records stopped arriving from the healthy broker");
    process::signal(pid, Signal::CONT).expect("resumed");
    assert_eq!(outage.fault.kind, FaultKind::SourceUnreachable, "{outage:?}");
    assert!(outage.since + Duration::from_secs(1) > since);
}

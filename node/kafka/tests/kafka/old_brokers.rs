//! Tests `at_least_once` delivery to Kafka 0.10 and 1.0 across a broker crash and restart.

use tidewire_delivery::facts::TopicFacts;
use tidewire_delivery::startup::PinPolicy;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{
    Idempotence, KafkaSettings, PlainProducer, ProducerRecord, SendOutcome, TopicIdentityChecker,
    precheck,
};
use tidewire_shared::documents::spec::{Delivery, KafkaTarget, PostgresTask, TopicChange};
use tidewire_shared::status::precheck::CheckResult;
use tidewire_shared::{ByteSize, FaultKind, TopicId};
use tidewire_testbed::servers::old_kafka::{OldKafka, V0_10, V1_0};

use crate::broker::{REQUEST_TIMEOUT, settings_at};
use crate::precheck::{only_finding, task_at};
use crate::target::pins;
use crate::wait_for;

const ROWS: u32 = 500;

fn send(producer: &mut PlainProducer, rows: std::ops::Range<u32>) {
    for row in rows {
        let value = format!("row {row}");
        let (key, value) = (Some(b"key".as_slice()), Some(value.as_bytes()));
        let sent = producer.send_record(
            0,
            &ProducerRecord { partition: row % 2, key, value, ..ProducerRecord::default() },
        );
        assert_eq!(sent.expect("queued"), SendOutcome::Queued);
    }
}

/// Returns the expected values of a partition.
fn expected_values(partition: u32) -> Vec<String> {
    (0..2 * ROWS).filter(|row| row % 2 == partition).map(|row| format!("row {row}")).collect()
}

/// Waits until the broker has learned of the topic from ZooKeeper, and describes it.
fn wait_for_topic(settings: &KafkaSettings) -> TopicFacts {
    let topics = KafkaAdmin::new(settings).expect("topics");
    wait_for("the topic", REQUEST_TIMEOUT, || {
        let results = topics.describe(&["orders"], REQUEST_TIMEOUT).expect("results");
        results[0].1.clone().expect("described")
    })
}

/// Produces rows, kills and restarts the broker while some are in flight, and returns each
/// partition's values.
///
/// If a restarting broker is missing from its own metadata, librdkafka fails the queued records. A
/// task then continues with a new producer, and so does this function.
fn produce_across_restart(
    kafka: &mut OldKafka,
    settings: &KafkaSettings,
    idempotence: Idempotence,
) -> [Vec<String>; 2] {
    let mut producer = PlainProducer::create(settings, idempotence).expect("producer");
    producer.topic("orders", None);
    send(&mut producer, 0..ROWS);
    producer.flush(REQUEST_TIMEOUT, || Ok(())).expect("acknowledged");
    send(&mut producer, ROWS..2 * ROWS);
    kafka.kill();
    kafka.restart().expect("back again");

    if let Err(fault) = producer.flush(3 * REQUEST_TIMEOUT, || Ok(())) {
        assert!(fault.message.contains("BrokerDestroy"), "{fault:?}");
        assert_eq!(fault.kind, FaultKind::TargetBusy);
        drop(producer);
        send_missing_rows(kafka, settings, idempotence);
    }
    [0, 1].map(|partition| kafka.values("orders", partition).expect("values"))
}

fn send_missing_rows(kafka: &OldKafka, settings: &KafkaSettings, idempotence: Idempotence) {
    let stored =
        [0, 1].map(|partition| kafka.values("orders", partition).expect("values")).concat();
    let mut producer = PlainProducer::create(settings, idempotence).expect("producer");
    producer.topic("orders", None);
    for row in (ROWS..2 * ROWS).filter(|row| !stored.contains(&format!("row {row}"))) {
        send(&mut producer, row..row + 1);
    }
    producer.flush(3 * REQUEST_TIMEOUT, || Ok(())).expect("acknowledged after the restart");
}

#[test]
#[ignore = "long"]
fn kafka_0_10_receives_rows_in_order_without_idempotence() {
    let mut kafka = OldKafka::start(V0_10).expect("a broker");
    let settings = settings_at(&kafka.bootstrap(), 1 << 20);
    kafka.create_topic("orders", 2).expect("topic");
    let facts = wait_for_topic(&settings);
    assert_eq!((facts.partitions, facts.id), (2, TopicId::UNKNOWN));
    assert!(facts.is_on_legacy_brokers());
    let topics = KafkaAdmin::new(&settings).expect("topics");
    let results = topics.describe(&["absent"], REQUEST_TIMEOUT).expect("results");
    assert_eq!(results[0].1, Ok(None));
    let identity = TopicIdentityChecker::new(&settings).expect("identity");
    let pins = pins(&settings, &["orders"]);
    let inspected = precheck::inspect_topics(&settings, &["orders"]);
    assert_eq!((inspected.brokers, inspected.transactions), (Ok(1), Ok(())));
    let target = KafkaTarget { brokers: vec![kafka.bootstrap()], ..KafkaTarget::default() };
    let mut task = PostgresTask { delivery: Delivery::AtLeastOnce, ..task_at(target, "orders") };
    task.limits.record_bytes = ByteSize(500_000);
    let item = only_finding(&task, "target_version");
    assert_eq!((item.result, &*item.found), (CheckResult::Warn, "older than 0.11"));
    task.format.identity_headers = true;
    let item = only_finding(&task, "target_version");
    assert_eq!(
        (item.result, &*item.message),
        (CheckResult::Fail, "these brokers do not support record headers")
    );

    let stored = produce_across_restart(&mut kafka, &settings, Idempotence::Off);
    let stop = PinPolicy::Keyed(TopicChange::Stop);
    assert_eq!(identity.check(&pins, stop, REQUEST_TIMEOUT).map(|changes| changes.len()), Ok(0));
    for (partition, mut values) in (0..2).zip(stored) {
        // A request whose response was lost is retried, which creates duplicates.
        values.dedup();
        let mut first = std::collections::HashSet::new();
        values.retain(|value| first.insert(value.clone()));
        assert_eq!(values, expected_values(partition));
    }
}

#[test]
#[ignore = "long"]
fn kafka_1_0_receives_each_row_once() {
    let mut kafka = OldKafka::start(V1_0).expect("a broker");
    let settings = settings_at(&kafka.bootstrap(), 1 << 20);
    kafka.create_topic("orders", 2).expect("topic");
    let facts = wait_for_topic(&settings);
    assert!(!facts.is_on_legacy_brokers() && facts.cleanup_policy == "delete", "{facts:?}");
    // librdkafka rejects a single response for all of these topics as malformed.
    let absent: Vec<String> = (0..30).map(|number| format!("t{number}")).collect();
    let names: Vec<&str> = absent.iter().map(String::as_str).chain(["orders"]).collect();
    let topics = KafkaAdmin::new(&settings).expect("topics");
    let results = topics.describe(&names, REQUEST_TIMEOUT).expect("results");
    assert_eq!(results.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), names);
    let existing: Vec<_> = results.iter().filter(|(_, result)| result != &Ok(None)).collect();
    assert!(matches!(existing[..], [(_, Ok(Some(_)))]), "{existing:?}");
    let target = KafkaTarget { brokers: vec![kafka.bootstrap()], ..KafkaTarget::default() };
    let mut task = PostgresTask { delivery: Delivery::AtLeastOnce, ..task_at(target, "orders") };
    // The default message size limit of these brokers is just under 1 MiB.
    task.limits.record_bytes = ByteSize(500_000);
    let item = only_finding(&task, "target_version");
    let found = "older than 2.8: topics have no ids";
    assert_eq!((item.result, &*item.found), (CheckResult::Warn, found));
    let stored = produce_across_restart(&mut kafka, &settings, Idempotence::On);
    assert_eq!(stored, [expected_values(0), expected_values(1)]);
}

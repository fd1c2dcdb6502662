//! Tests consuming from and administering Kafka 0.10, 1.0 and 2.0.

use std::collections::BTreeMap;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use tidewire_copy::GroupMembership;
use tidewire_kafka::codec::codec_of;
use tidewire_kafka::topics::{KafkaAdmin, NewTopic, OffsetSpec};
use tidewire_kafka::{
    Idempotence, IsolationLevel, KafkaSettings, PlainProducer, ProducerRecord, SendOutcome,
    SourceConsumer, Timestamp,
};
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{FaultKind, TopicId};
use tidewire_testbed::servers::old_kafka::{OldKafka, V0_10, V1_0, V2_0};

use crate::broker::{REQUEST_TIMEOUT, settings_at};
use crate::source::{fast_limits, from, read_to_ends, source_at, values_of};
use crate::wait_until;

/// Starts a broker and waits until it lists a new topic with two partitions.
fn start(version: &str) -> (OldKafka, KafkaSettings, KafkaAdmin) {
    let kafka = OldKafka::start(version).expect("a broker");
    let settings = source_at(&kafka.bootstrap());
    kafka.create_topic("orders", 2).expect("topic");
    let topics = KafkaAdmin::new(&settings).expect("topics");
    wait_until("the topic", || {
        topics
            .list(REQUEST_TIMEOUT)
            .expect("list")
            .described()
            .iter()
            .any(|topic| topic.name == "orders")
    });
    (kafka, settings, topics)
}

/// Writes 100 records, half of them with a key, into partition 1.
fn fill(kafka: &OldKafka, idempotence: Idempotence) {
    let target = settings_at(&kafka.bootstrap(), 1 << 20);
    let mut producer = PlainProducer::create(&target, idempotence).expect("producer");
    let topic = producer.topic("orders", Some(Compression::Gzip));
    for n in 0..100_i64 {
        let value = format!("v{n}");
        let record = ProducerRecord {
            partition: 1,
            key: (n % 2 == 0).then_some(&b"key"[..]),
            value: Some(value.as_bytes()),
            timestamp: Some(1_000 + n),
            ..ProducerRecord::default()
        };
        assert_eq!(producer.send_record(topic, &record), Ok(SendOutcome::Queued));
    }
    producer.flush(REQUEST_TIMEOUT, || Ok(())).expect("acknowledged");
}

fn check_consume(settings: &KafkaSettings) {
    let mut consumer = SourceConsumer::open(settings, fast_limits()).expect("consumer");
    let partitions = [from("orders", 0, 0), from("orders", 1, 10)];
    let slots = consumer.assign(&partitions, REQUEST_TIMEOUT).expect("slots");
    let (records, ends) = read_to_ends(&mut consumer, slots);
    let expected: Vec<String> = (10..100).map(|n| format!("v{n}")).collect();
    assert_eq!(values_of(&records, 1), expected);
    assert_eq!(ends, BTreeMap::from([(0, 0), (1, 100)]));
    assert_eq!(records[0].timestamp, Timestamp::Create(1_010));
    assert_eq!((records[0].key.is_some(), records[1].key.is_some()), (true, false));
    assert!(records.iter().all(|record| record.headers.is_empty()));
    let codecs = codec_of(settings, &["orders"], REQUEST_TIMEOUT).expect("codecs");
    assert_eq!(codecs, BTreeMap::from([("orders".to_owned(), Ok(Compression::Gzip))]));
}

fn check_metadata_and_offsets(topics: &KafkaAdmin) {
    let listed = topics.list(REQUEST_TIMEOUT).expect("list").described();
    let orders = listed.iter().find(|topic| topic.name == "orders").expect("listed");
    assert_eq!((orders.partitions, orders.id), (2, TopicId::UNKNOWN));
    let partitions = [("orders", 0), ("orders", 1)];
    for (at, expected) in [
        (OffsetSpec::Earliest, [0, 0]),
        (OffsetSpec::Latest(IsolationLevel::Committed), [0, 100]),
        (OffsetSpec::Latest(IsolationLevel::Uncommitted), [0, 100]),
    ] {
        let results = topics.offsets(&partitions, at, REQUEST_TIMEOUT).expect("request");
        assert_eq!(results, expected.map(Ok), "{at:?}");
    }
    let times = partitions.map(|(topic, number)| (topic, number, 1_050));
    assert_eq!(topics.offsets_for_times(&times, REQUEST_TIMEOUT), Ok(vec![Ok(None), Ok(Some(50))]));
}

fn check_create(topics: &KafkaAdmin) {
    let topic = NewTopic {
        name: "made".to_owned(),
        partitions: 2,
        replicas: Some(1),
        configs: BTreeMap::from([("retention.ms".to_owned(), "77000".to_owned())]).into(),
    };
    assert_eq!(topics.create(&[topic], REQUEST_TIMEOUT).expect("request")[0].1, Ok(true));
}

#[test]
fn kafka_0_10_is_readable_and_reports_unsupported_operations() {
    let (kafka, settings, topics) = start(V0_10);
    fill(&kafka, Idempotence::Off);
    check_consume(&settings);
    check_metadata_and_offsets(&topics);
    check_create(&topics);
    assert_eq!(
        topics.config_overrides(&["orders"], REQUEST_TIMEOUT).expect("request")[0].1,
        Ok(Some(BTreeMap::new()))
    );
    let fault = topics.delete_records(&[("orders", 1, 5)], REQUEST_TIMEOUT).expect("request");
    let fault = fault[0].clone().expect_err("too old");
    assert_eq!(fault.kind, FaultKind::SourceState, "{fault:?}");
    assert!(fault.message.contains("0.11"), "{fault:?}");
    let fault = topics
        .add_partitions(&[("orders", 3)], &|_, _| Ok(()), REQUEST_TIMEOUT)
        .expect_err("too old");
    assert!(fault.message.contains("1.0"), "{fault:?}");
    let changes = BTreeMap::from([("retention.ms".to_owned(), None)]);
    let fault = topics.alter_configs(&[("orders", changes)], REQUEST_TIMEOUT).expect_err("too old");
    assert!(fault.message.contains("0.11"), "{fault:?}");
}

fn check_alter(topics: &KafkaAdmin) {
    let overrides = |topics: &KafkaAdmin| {
        let mut results = topics.config_overrides(&["made"], REQUEST_TIMEOUT).expect("request");
        results.remove(0).1.expect("described").unwrap_or_default()
    };
    assert_eq!(
        overrides(topics),
        BTreeMap::from([
            ("cleanup.policy".to_owned(), "delete".to_owned()),
            ("retention.ms".to_owned(), "77000".to_owned()),
        ])
    );
    let changes = BTreeMap::from([("segment.ms".to_owned(), Some("60000".to_owned()))]);
    assert_eq!(
        topics.alter_configs(&[("made", changes)], REQUEST_TIMEOUT).expect("request")[0].1,
        Ok(())
    );
    let expected =
        [("cleanup.policy", "delete"), ("retention.ms", "77000"), ("segment.ms", "60000")];
    let expected: BTreeMap<String, String> =
        expected.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    wait_until("the altered settings", || overrides(topics) == expected);
    assert_eq!(
        topics.add_partitions(&[("made", 3)], &|_, _| Ok(()), REQUEST_TIMEOUT).expect("request")[0]
            .1,
        Ok(())
    );
    assert_eq!(
        topics.delete_records(&[("orders", 1, 5)], REQUEST_TIMEOUT).expect("request"),
        [Ok(5)]
    );
}

#[test]
fn kafka_1_0_supports_consume_and_admin() {
    let (kafka, settings, topics) = start(V1_0);
    fill(&kafka, Idempotence::On);
    check_consume(&settings);
    check_metadata_and_offsets(&topics);
    check_create(&topics);
    check_alter(&topics);
}

#[test]
fn kafka_2_0_supports_consume_and_admin() {
    let (kafka, settings, topics) = start(V2_0);
    fill(&kafka, Idempotence::On);
    check_consume(&settings);
    check_metadata_and_offsets(&topics);
    check_create(&topics);
    check_alter(&topics);
}

#[test]
fn kafka_2_0_reports_whether_a_group_has_members() {
    let (kafka, _, topics) = start(V2_0);
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", kafka.bootstrap()).set("group.id", "billing");
    let member: BaseConsumer = config.create().expect("a consumer");
    member.subscribe(&["orders"]).expect("subscribed");
    wait_until("the member has both partitions", || {
        drop(member.poll(Duration::ZERO));
        member.assignment().expect("an assignment").count() == 2
    });

    let membership = || topics.group_membership(REQUEST_TIMEOUT).expect("groups").remove("billing");
    assert_eq!(membership(), Some(GroupMembership::Active));
    drop(member);
    wait_until("the group has no members", || membership() != Some(GroupMembership::Active));
}

//! Tests the ACLs that a source user needs and the errors for missing ones.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_kafka::topics::{KafkaAdmin, NewTopic, OffsetSpec};
use tidewire_kafka::{IsolationLevel, KafkaSettings, SourceConsumer};
use tidewire_shared::documents::spec::{KafkaSecurity, SaslMechanism, SecurityProtocol};
use tidewire_shared::{ByteSize, FaultKind};
use tidewire_testbed::servers::kafka_security::{PASSWORD, SecuredKafka, USER};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::broker::{REQUEST_TIMEOUT, allow, secured_broker};
use crate::source::{fast_limits, from, read_to_ends};
use crate::wait_for;

fn source(secured: &SecuredKafka, password: &str) -> KafkaSettings {
    let sasl = tidewire_samples::sasl(SaslMechanism::ScramSha256, USER, password);
    let security = KafkaSecurity {
        protocol: SecurityProtocol::SaslPlaintext,
        sasl: Some(sasl),
        ..KafkaSecurity::default()
    };
    let brokers = [format!("127.0.0.1:{}", secured.sasl_plaintext)];
    KafkaSettings::source(&brokers, &security, &BTreeMap::new(), ByteSize(1 << 20))
        .expect("settings")
}

#[test]
fn read_and_describe_suffice_and_missing_acls_are_named() {
    let secured = SecuredKafka::start_with_acls().expect("a broker");
    let kafka = &secured.kafka;
    let mut writer = Writer::start(kafka, "none", None).expect("writer");
    for topic in ["mine", "hidden"] {
        kafka.create_topic(topic, 1, &[("retention.ms", "77000")]).expect("topic");
        writer.send(topic, &[ProducerRecord::value("v")]).expect("sent");
    }
    let settings = source(&secured, PASSWORD);
    let topics = KafkaAdmin::new(&settings).expect("topics");
    assert!(topics.list(REQUEST_TIMEOUT).expect("list").described().is_empty());

    let principal = format!("User:{USER}");
    allow(kafka, &principal, "DESCRIBE", "mine");
    let mut consumer = SourceConsumer::open(&settings, fast_limits()).expect("consumer");
    let fault = consumer
        .assign(&[from("hidden", 0, 0)], REQUEST_TIMEOUT)
        .expect_err("may not be described");
    assert_eq!(fault.kind, FaultKind::SourceDenied, "{fault:?}");
    assert!(fault.object.contains("hidden") && fault.remedy.text().contains("Read"), "{fault:?}");

    // With Describe but not Read, the first fetch fails.
    let mut consumer = SourceConsumer::open(&settings, fast_limits()).expect("consumer");
    consumer.assign(&[from("mine", 0, 0)], REQUEST_TIMEOUT).expect("slots");
    let fault = wait_for("the denial", REQUEST_TIMEOUT, || {
        let next = consumer.next(Duration::ZERO);
        next.inspect(|fetched| assert!(fetched.is_none(), "{fetched:?}")).err()
    });
    assert_eq!(fault.kind, FaultKind::SourceDenied, "{fault:?}");
    assert!(fault.object.contains("mine") && fault.remedy.text().contains("Read"), "{fault:?}");

    allow(kafka, &principal, "READ", "mine");
    let mut consumer = SourceConsumer::open(&settings, fast_limits()).expect("consumer");
    let slots = consumer.assign(&[from("mine", 0, 0)], REQUEST_TIMEOUT).expect("slots");
    assert_eq!(read_to_ends(&mut consumer, slots).0.len(), 1);
    assert!(!kafka.topics().expect("topics").iter().any(|name| name.contains("offsets")));

    let listed = topics.list(REQUEST_TIMEOUT).expect("list").described();
    let [mine] = listed.as_slice() else { panic!("{listed:?}") };
    assert_eq!(mine.name, "mine");
    let at = OffsetSpec::Latest(IsolationLevel::Committed);
    assert_eq!(topics.offsets(&[("mine", 0)], at, REQUEST_TIMEOUT).expect("request"), [Ok(1)]);

    // Other operations name the ACL that they need.
    let configs = topics.config_overrides(&["mine"], REQUEST_TIMEOUT).expect("request");
    let fault = configs[0].1.clone().expect_err("configs");
    assert_eq!(fault.kind, FaultKind::SourceDenied);
    assert!(fault.remedy.text().contains("DescribeConfigs"), "{fault:?}");
    let fault =
        topics.delete_records(&[("mine", 0, 1)], REQUEST_TIMEOUT).expect("request").remove(0);
    assert!(fault.expect_err("records").remedy.text().contains("Delete"));
    let new = NewTopic {
        name: "new".to_owned(),
        partitions: 1,
        replicas: None,
        configs: BTreeMap::new().into(),
    };
    let fault =
        topics.create(&[new], REQUEST_TIMEOUT).expect("request").remove(0).1.expect_err("topic");
    assert!(fault.remedy.text().contains("Create"), "{fault:?}");
    let fault = topics
        .add_partitions(&[("mine", 2)], &|_, _| Ok(()), REQUEST_TIMEOUT)
        .expect("request")
        .remove(0)
        .1;
    assert!(fault.expect_err("partitions").remedy.text().contains("Alter"));
    let changes = BTreeMap::from([("retention.ms".to_owned(), None)]);
    let fault =
        topics.alter_configs(&[("mine", changes)], REQUEST_TIMEOUT).expect("request").remove(0).1;
    assert!(fault.expect_err("configs").remedy.text().contains("AlterConfigs"));
}

#[test]
fn wrong_password_is_login_error() {
    let mut consumer =
        SourceConsumer::open(&source(secured_broker(), "no"), fast_limits()).expect("consumer");
    let fault = consumer.assign(&[from("mine", 0, 0)], REQUEST_TIMEOUT / 4).expect_err("refused");
    assert_eq!(fault.kind, FaultKind::SourceLogin, "{fault:?}");
    assert!(fault.remedy.text().contains("source"), "{fault:?}");
}

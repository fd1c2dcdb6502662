//! Tests describing target topics, detecting changes to them, and gathering precheck facts.

use tidewire_delivery::startup::PinPolicy;
use tidewire_kafka::topics::{IdentifiedTopic, KafkaAdmin};
use tidewire_kafka::{KafkaSettings, TopicIdentityChecker, TransactionalClient as _, precheck};
use tidewire_shared::documents::spec::TopicChange;
use tidewire_shared::status::precheck::CheckResult;
use tidewire_shared::{FaultKind, TopicId};
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};

use crate::broker::{
    REQUEST_TIMEOUT, broker, fresh_topic, producer, settings, settings_at, unique_name,
};
use crate::precheck::{non_passing, only_finding, task};
use crate::{wait_for, wait_until};

/// Returns the current identities of existing topics.
pub(crate) fn pins(settings: &KafkaSettings, names: &[&str]) -> Vec<IdentifiedTopic> {
    let found =
        KafkaAdmin::new(settings).and_then(|topics| topics.identify(names, REQUEST_TIMEOUT));
    found
        .expect("a response")
        .into_iter()
        .map(|(name, it)| it.expect(&name).expect(&name))
        .collect()
}

#[test]
fn describes_topic_metadata_and_settings() {
    let kafka = broker();
    let (one, two, absent) = (fresh_topic(kafka, 1), unique_name("topic"), unique_name("absent"));
    kafka
        .create_topic(&two, 5, &[("cleanup.policy", "compact"), ("max.message.bytes", "4000")])
        .expect("topic");
    let topics = KafkaAdmin::new(&settings(kafka)).expect("topics");
    let results = topics.describe(&[&two, &absent, &one], REQUEST_TIMEOUT).expect("results");
    let names: Vec<_> = results.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, [&two, &absent, &one]);
    let facts =
        results.first().and_then(|(_, result)| result.clone().expect("described")).expect("there");
    assert_eq!((facts.partitions, facts.replication_factor), (5, 1));
    assert_eq!((facts.cleanup_policy.as_str(), facts.max_message_bytes), ("compact", 4000));
    assert_ne!(facts.id, TopicId::UNKNOWN);
    assert_eq!(results.get(1).map(|(_, result)| result.clone()), Some(Ok(None)));
}

#[test]
fn a_topic_that_is_deleted_recreated_or_grown_is_noticed() {
    let kafka = broker();
    let (topic, steady) = (fresh_topic(kafka, 2), fresh_topic(kafka, 1));
    let identity = TopicIdentityChecker::new(&settings(kafka)).expect("identity");
    let pins = pins(&settings(kafka), &[&topic, &steady]);
    let stop = PinPolicy::Keyed(TopicChange::Stop);
    assert_eq!(identity.check(&pins, stop, REQUEST_TIMEOUT).map(|changes| changes.len()), Ok(0));

    kafka.set_partitions(&topic, 3).expect("grow");
    let expect_permanent_error = |what: &str| {
        let fault =
            wait_for(what, REQUEST_TIMEOUT, || identity.check(&pins, stop, REQUEST_TIMEOUT).err());
        assert_eq!(fault.kind, FaultKind::TargetState, "{fault:?}");
        assert!(fault.object.contains(&topic) && !fault.remedy.is_empty());
        assert!(fault.message.contains(what), "{fault:?}");
    };
    expect_permanent_error("3 partitions");
    let growth = PinPolicy::Keyed(TopicChange::AcceptGrowth);
    assert_eq!(identity.check(&pins, growth, REQUEST_TIMEOUT).map(|changes| changes.len()), Ok(1));
    kafka.delete_topic(&topic).expect("delete");
    expect_permanent_error("does not exist any more");
    kafka.create_topic(&topic, 2, &[]).expect("again");
    expect_permanent_error("deleted and recreated");
    assert!(identity.check(&pins, growth, REQUEST_TIMEOUT).is_err());
    let any = PinPolicy::Keyed(TopicChange::Accept);
    assert_eq!(identity.check(&pins, any, REQUEST_TIMEOUT).map(|changes| changes.len()), Ok(1));
}

#[test]
fn precheck_inspects_healthy_target() {
    let kafka = broker();
    let (topic, absent) = (fresh_topic(kafka, 1), unique_name("absent"));
    let inspected = precheck::inspect(&settings(kafka), &[&topic, &absent]);
    assert_eq!(inspected.brokers, Ok(1));
    assert_eq!(inspected.transactions, Ok(()));
    assert!(
        matches!(inspected.topics.first(), Some((_, Ok(Some(facts)))) if facts.partitions == 1)
    );
    assert!(matches!(inspected.topics.get(1), Some((_, Ok(None)))));
    assert!(matches!(inspected.writable.first(), Some((_, Ok(())))));
    assert!(
        matches!(inspected.writable.get(1), Some((_, Err(fault))) if fault.kind == FaultKind::TargetState)
    );
    assert!(inspected.positions_topic.is_ok());
    assert_eq!(inspected.cluster.addresses, [kafka.bootstrap()]);
    let [health] = &inspected.health[..] else {
        panic!("expected one topic: {:?}", inspected.health)
    };
    assert_eq!((&health.topic, health.least_in_sync), (&topic, Some(1)));
    assert!(health.leaderless.is_empty(), "{health:?}");
}

#[test]
fn precheck_of_closed_port_reports_unreachable_brokers() {
    let inspected = precheck::inspect(&settings_at("127.0.0.1:1", 1 << 20), &["orders"]);
    let fault = inspected.brokers.expect_err("unreachable");
    assert_eq!(fault.kind, FaultKind::TargetUnreachable, "{fault:?}");
    assert!(!fault.remedy.is_empty());
    assert!(matches!(inspected.topics.first(), Some((_, Err(_)))));
}

#[test]
fn missing_acls_are_reported_per_topic() {
    let kafka = Kafka::start(KafkaOptions::authorizing()).expect("a dedicated broker");
    let settings = settings(&kafka);
    let (open, unwritable) = (fresh_topic(&kafka, 1), fresh_topic(&kafka, 1));
    let (hidden, write_only) = (fresh_topic(&kafka, 1), fresh_topic(&kafka, 1));
    let allow_only = |topic: &str, operations: &[&str]| {
        kafka.allow_only(topic, operations).expect("permissions");
        wait_until("the ACLs", || kafka.acls(topic).expect("ACLs").len() == operations.len());
    };
    allow_only(&unwritable, &["Describe", "DescribeConfigs"]);
    allow_only(&hidden, &["Alter"]);
    allow_only(&write_only, &["Write"]);

    let task = task(&kafka, &unwritable);
    let item = only_finding(&task, "topic_rights");
    assert_eq!(item.result, CheckResult::Fail);
    assert!(
        item.found.contains(&unwritable) && item.remedy.text().contains("kafka-acls"),
        "{item:?}"
    );
    allow_only(&unwritable, &[]);
    assert_eq!(non_passing(&task), [], "after it was granted");
    allow_only(&unwritable, &["Describe", "DescribeConfigs"]);

    let inspected = precheck::inspect(&settings, &[&open, &unwritable, &hidden, &write_only]);
    let kinds: Vec<_> = inspected
        .writable
        .iter()
        .map(|(_, may)| may.as_ref().map_err(|fault| fault.kind))
        .collect();
    let denied = Err(FaultKind::TargetDenied);
    assert_eq!(kinds, [Ok(&()), denied, denied, Ok(&())], "{:?}", inspected.writable);
    let topics: Vec<_> = inspected.topics.iter().map(|(_, answer)| answer).collect();
    assert!(matches!(topics.as_slice(), [Ok(Some(_)), Ok(Some(_)), Err(_), Err(_)]), "{topics:?}");
    let fault = |index: usize| topics.get(index).and_then(|answer| answer.as_ref().err());
    assert!(fault(2).is_some_and(|fault| fault.object.contains(&hidden)), "{topics:?}");
    assert!(
        fault(3).is_some_and(|fault| fault.remedy.text().contains("DescribeConfigs")),
        "{topics:?}"
    );

    let mut producer = producer(&settings, &unique_name("id"));
    let handle = producer.topic(&unwritable);
    producer.begin().expect("begin");
    producer.send(&handle, 0, None, b"x", &[]).expect("queued");
    let end = producer.commit(REQUEST_TIMEOUT);
    let fault = end.outcome.expect_err("denied");
    assert_eq!((end.clean, fault.kind), (false, FaultKind::TargetDenied), "{fault:?}");
    assert!(fault.object.contains(&unwritable), "{fault:?}");

    // `send` also reports the cause, before any commit.
    let mut producer = crate::broker::producer(&settings, &unique_name("id"));
    let handle = producer.topic(&unwritable);
    producer.begin().expect("begin");
    let fault = wait_for("the denial", REQUEST_TIMEOUT, || {
        producer.send(&handle, 0, None, b"x", &[]).err()
    });
    assert_eq!(fault.kind, FaultKind::TargetDenied, "{fault:?}");
    // The broker may reject the abort of a transaction that never started.
    let end = producer.abort(REQUEST_TIMEOUT);
    assert!(producer.is_unusable(), "{end:?}");
}

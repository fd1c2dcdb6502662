//! Tests topic administration, offset lookup and codec detection.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use tidewire_kafka::IsolationLevel;
use tidewire_kafka::codec::codec_of;
use tidewire_kafka::topics::{KafkaAdmin, NewTopic, OffsetSpec};
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{FaultKind, TopicId};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::broker::{
    REQUEST_TIMEOUT, broker, exclusive_broker, fresh_topic, settings, unique_name,
};
use crate::source::source;
use crate::wait_until;

fn config(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn creates_matching_topic_and_alters_it() {
    let kafka = broker();
    let name = unique_name("like");
    let overrides = [("retention.ms", "77000"), ("cleanup.policy", "compact,delete")];
    kafka.create_topic(&name, 3, &overrides).expect("topic");
    let topics = KafkaAdmin::new(&source(kafka)).expect("topics");
    let listed = topics.list(REQUEST_TIMEOUT).expect("list").described();
    let model = listed.iter().find(|topic| topic.name == name).expect("listed");
    assert_eq!((model.partitions, model.replicas), (3, 1));
    assert_ne!(model.id, TopicId::UNKNOWN);
    let configs = topics.config_overrides(&[&name, "absent"], REQUEST_TIMEOUT).expect("configs");
    assert_eq!(configs[0].1, Ok(Some(config(&overrides))));
    assert_eq!(configs[1].1, Ok(None));

    let target = KafkaAdmin::new(&settings(kafka)).expect("topics");
    let copy = NewTopic {
        name: unique_name("copy"),
        partitions: model.partitions,
        replicas: None,
        configs: config(&overrides).into(),
    };
    let created = target.create(std::slice::from_ref(&copy), REQUEST_TIMEOUT).expect("request");
    assert_eq!(created, [(copy.name.clone(), Ok(true))]);
    assert_eq!(
        target.create(std::slice::from_ref(&copy), REQUEST_TIMEOUT).expect("request")[0].1,
        Ok(false)
    );
    let changes = BTreeMap::from([
        ("retention.ms".to_owned(), Some("88000".to_owned())),
        ("cleanup.policy".to_owned(), None),
    ]);
    let altered =
        target.alter_configs(&[(copy.name.as_str(), changes)], REQUEST_TIMEOUT).expect("request");
    assert_eq!(altered[0].1, Ok(()));
    // The change propagates to the broker with a delay.
    let expected = Ok(Some(config(&[("retention.ms", "88000")])));
    wait_until("the altered settings", || {
        target.config_overrides(&[&copy.name], REQUEST_TIMEOUT).expect("configs")[0].1 == expected
    });
    let grown = target
        .add_partitions(&[(copy.name.as_str(), 5)], &|_, _| Ok(()), REQUEST_TIMEOUT)
        .expect("request");
    assert_eq!(grown[0].1, Ok(()));
    let fault = target
        .add_partitions(&[(copy.name.as_str(), 2)], &|_, _| Ok(()), REQUEST_TIMEOUT)
        .expect("request");
    let fault = fault[0].1.clone().expect_err("fewer");
    assert_eq!(fault.kind, FaultKind::Configuration, "{fault:?}");
    assert!(fault.remedy.text().contains("increased"), "{fault:?}");
}

#[test]
fn validate_only_requests_change_nothing() {
    let kafka = broker();
    let target = KafkaAdmin::new(&settings(kafka)).expect("topics");
    let name = unique_name("tried");
    let topic = |replicas| NewTopic {
        name: name.clone(),
        partitions: 1,
        replicas: Some(replicas),
        configs: config(&[]).into(),
    };
    assert_eq!(
        target.validate_create(&[topic(1)], REQUEST_TIMEOUT).expect("request")[0].1,
        Ok(true)
    );
    let fault = target.validate_create(&[topic(3)], REQUEST_TIMEOUT).expect("request")[0].1.clone();
    assert_eq!(fault.expect_err("replicas").kind, FaultKind::Configuration);
    assert_eq!(target.config_overrides(&[&name], REQUEST_TIMEOUT).expect("configs")[0].1, Ok(None));
    let plain = fresh_topic(kafka, 1);
    assert_eq!(
        target.validate_add_partitions(&[(&plain, 3)], REQUEST_TIMEOUT).expect("request")[0].1,
        Ok(())
    );
    let listed = target.list(REQUEST_TIMEOUT).expect("list").described();
    assert_eq!(listed.iter().find(|it| it.name == plain).map(|it| it.partitions), Some(1));
}

#[test]
fn topics_with_more_partitions_than_one_request_may_have_are_accepted() {
    let kafka = broker();
    let target = KafkaAdmin::new(&settings(kafka)).expect("topics");
    let topic = |_| NewTopic {
        name: unique_name("wide"),
        partitions: 128,
        replicas: Some(1),
        configs: config(&[("retention.ms", "77000")]).into(),
    };
    let topics: Vec<_> = (0..99).map(topic).collect();
    let outcomes = target.validate_create(&topics, REQUEST_TIMEOUT).expect("request");
    let accepted: Vec<_> = topics.iter().map(|topic| (topic.name.clone(), Ok(true))).collect();
    assert_eq!(outcomes, accepted);

    let narrow = [fresh_topic(kafka, 1), fresh_topic(kafka, 1)];
    let totals = narrow.each_ref().map(|name| (name.as_str(), 6_000));
    let outcomes = target.validate_add_partitions(&totals, REQUEST_TIMEOUT).expect("request");
    assert_eq!(outcomes, narrow.map(|name| (name, Ok(()))));
}

#[test]
fn mutation_quota_is_named_and_delays_only_the_next_creation() {
    let kafka = exclusive_broker();
    let alter = format!("--bootstrap-server {} --alter --client-defaults", kafka.bootstrap());
    kafka.configs_tool(&format!("{alter} --add-config controller_mutation_rate=1")).expect("quota");
    let target = KafkaAdmin::new(&settings(&kafka)).expect("topics");
    let topic = |partitions| NewTopic {
        name: unique_name("throttled"),
        partitions,
        replicas: Some(1),
        configs: config(&[]).into(),
    };

    // The quota allows a burst of about ten partitions, and charges validations too.
    wait_until("the quota is used up", || {
        target.validate_create(&[topic(8)], REQUEST_TIMEOUT).expect("request");
        target.mutation_quota().is_some()
    });
    let validated = target.validate_create(&[topic(3)], Duration::from_secs(2)).expect("request");
    assert_eq!(validated[0].1, Ok(true));
    assert_eq!(target.count_brokers(Duration::from_secs(2)), Ok(1));

    let quota = Cell::new(None);
    let progress = |_, _| {
        quota.set(quota.take().or_else(|| target.mutation_quota()));
        Ok(())
    };
    let created = target.create_reducing(&mut [topic(1)], &progress, REQUEST_TIMEOUT);
    kafka
        .configs_tool(&format!("{alter} --delete-config controller_mutation_rate"))
        .expect("quota");
    assert_eq!(created.expect("request")[0].1, Ok(true));
    let quota = quota.take().expect("the creation has waited");
    assert_eq!(quota.kind, FaultKind::TargetBusy);
    assert!(quota.message.contains("controller_mutation_rate"), "{quota}");
}

#[test]
fn rejected_requests_report_the_reason() {
    let kafka = broker();
    let target = KafkaAdmin::new(&settings(kafka)).expect("topics");
    let topic = |replicas, configs: &[(&str, &str)]| NewTopic {
        name: unique_name("refused"),
        partitions: 1,
        replicas,
        configs: config(configs).into(),
    };
    let plans = [topic(Some(3), &[]), topic(None, &[("cleanup.policy", "never")])];
    let results = target.create(&plans, REQUEST_TIMEOUT).expect("request");
    let fault = results[0].1.clone().expect_err("replicas");
    assert_eq!(fault.kind, FaultKind::Configuration, "{fault:?}");
    assert!(fault.remedy.text().contains("brokers"), "{fault:?}");
    let fault = results[1].1.clone().expect_err("policy");
    assert_eq!(fault.kind, FaultKind::Configuration, "{fault:?}");
    assert!(fault.message.contains("cleanup.policy"), "{fault:?}");
    let compacted = unique_name("compacted");
    kafka.create_topic(&compacted, 1, &[("cleanup.policy", "compact")]).expect("topic");
    let kept =
        target.delete_records(&[(compacted.as_str(), 0, -1)], REQUEST_TIMEOUT).expect("request");
    let fault = kept[0].clone().expect_err("compacted");
    assert_eq!(fault.kind, FaultKind::TargetDenied, "{fault:?}");
    assert!(fault.remedy.text().contains("compacted"), "{fault:?}");
}

#[test]
fn lists_offsets_and_deletes_records() {
    let kafka = broker();
    let topic = fresh_topic(kafka, 3);
    let at =
        |timestamp| ProducerRecord { timestamp: Some(timestamp), ..ProducerRecord::value("v") };
    let records: Vec<_> = [1_000, 2_000, 3_000].map(at).into();
    let mut writer = Writer::start(kafka, "none", Some(&unique_name("id"))).expect("writer");
    writer.begin().expect("begin");
    writer.send(&topic, &records).expect("sent");
    writer.commit().expect("commit");
    writer.begin().expect("begin");
    writer.send(&topic, &[at(4_000)]).expect("sent");
    let topics = KafkaAdmin::new(&source(kafka)).expect("topics");
    let partitions = [(topic.as_str(), 1), (topic.as_str(), 0)];
    let offsets = |at| {
        let results = topics.offsets(&partitions, at, REQUEST_TIMEOUT).expect("request");
        results.into_iter().map(|result| result.expect("an offset")).collect::<Vec<_>>()
    };
    assert_eq!(offsets(OffsetSpec::Earliest), [0, 0]);
    assert_eq!(offsets(OffsetSpec::Latest(IsolationLevel::Committed)), [0, 4]);
    assert_eq!(offsets(OffsetSpec::Latest(IsolationLevel::Uncommitted)), [0, 5]);
    assert_eq!(topics.stable_ends(&partitions), Ok((vec![0, 4], true)));
    let at_time = |millis| {
        let times = partitions.map(|(topic, number)| (topic, number, millis));
        let results = topics.offsets_for_times(&times, REQUEST_TIMEOUT).expect("request");
        results.into_iter().map(|result| result.expect("an answer")).collect::<Vec<_>>()
    };
    assert_eq!(at_time(1_500), [None, Some(1)]);
    // The commit marker after the records has the current time as its timestamp.
    assert_eq!(at_time(9_000), [None, Some(3)]);
    assert_eq!(at_time(9_000_000_000_000), [None, None]);
    let mixed = [("absent", 0), (topic.as_str(), 0)];
    let results = topics.offsets(&mixed, OffsetSpec::Earliest, REQUEST_TIMEOUT).expect("request");
    let fault = results[0].clone().expect_err("absent");
    assert_eq!(fault.kind, FaultKind::SourceBusy, "{fault:?}");
    assert_eq!(results[1], Ok(0));
    writer.commit().expect("commit");
    wait_until("the commit marker", || topics.stable_ends(&partitions) == Ok((vec![0, 6], false)));
    let below = [(topic.as_str(), 0, 2), (topic.as_str(), 1, -1)];
    let lows = topics.delete_records(&below, REQUEST_TIMEOUT).expect("request");
    assert_eq!(lows, [Ok(2), Ok(0)]);
    assert_eq!(offsets(OffsetSpec::Earliest), [0, 2]);
}

#[test]
fn offset_lookup_can_wait_for_a_late_leader() {
    let (kafka, topic) = (broker(), unique_name("late"));
    let client = || KafkaAdmin::new(&source(kafka)).expect("topics");
    let start = |topics: KafkaAdmin| {
        topics.offsets(&[(&topic, 0)], OffsetSpec::Earliest, 3 * REQUEST_TIMEOUT)
    };
    thread::scope(|scope| {
        let waiting = scope.spawn(|| start(client().waiting_for_leaders()));
        assert!(start(client()).is_err() && start(client()).is_err(), "the default gives up");
        kafka.create_topic(&topic, 1, &[]).expect("topic");
        assert_eq!(waiting.join().expect("no panic"), Ok(vec![Ok(0)]));
    });
}

#[test]
#[ignore = "long"]
fn detects_each_codec() {
    let kafka = broker();
    let mut expected = BTreeMap::new();
    let records: Vec<_> =
        (0..50).map(|_| ProducerRecord::value("aaaaaaaaaaaaaaaaaaaaaaaaaa")).collect();
    for (codec_name, codec) in [
        ("none", Compression::None),
        ("gzip", Compression::Gzip),
        ("snappy", Compression::Snappy),
        ("lz4", Compression::Lz4),
        ("zstd", Compression::Zstd),
    ] {
        let topic = unique_name(codec_name);
        kafka.create_topic(&topic, 2, &[]).expect("topic");
        // Use a transaction so that the last batch is an uncompressed commit marker.
        let mut writer =
            Writer::start(kafka, codec_name, Some(&unique_name("id"))).expect("writer");
        writer.begin().expect("begin");
        writer.send(&topic, &records).expect("sent");
        writer.commit().expect("commit");
        expected.insert(topic, Ok(codec));
    }
    let named = unique_name("named");
    kafka.create_topic(&named, 1, &[("compression.type", "zstd")]).expect("topic");
    expected.insert(named, Ok(Compression::Zstd));
    let empty = fresh_topic(kafka, 1);
    let mut names: Vec<&str> = expected.keys().map(String::as_str).collect();
    names.push(&empty);
    let started = Instant::now();
    assert_eq!(codec_of(&source(kafka), &names, REQUEST_TIMEOUT), Ok(expected));
    assert!(started.elapsed() < REQUEST_TIMEOUT, "the empty topic was read until the timeout");
}

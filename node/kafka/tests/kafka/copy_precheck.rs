//! Tests the copy precheck, from gathering facts to evaluating them, against two real clusters.

use std::time::Duration;

use CheckResult::{Fail, Pass, Warn};
use tidewire_copy::facts::CopyPrecheck;
use tidewire_copy::precheck::{CopyInput, check_copy};
use tidewire_delivery::facts::OtherTask;
use tidewire_kafka::topics::{KafkaAdmin, NewTopic, OffsetSpec, TopicConfig};
use tidewire_kafka::{KafkaSettings, positions, precheck};
use tidewire_samples::topic_rule as rule;
use tidewire_shared::TopicId;
use tidewire_shared::documents::spec::{
    Delivery, ExistingData, KafkaSecurity, KafkaStart, KafkaTask, SaslMechanism, SecurityProtocol,
    StartOffset, SyncConfigs, TopicRule,
};
use tidewire_shared::status::precheck::{CheckItem, CheckResult};
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};
use tidewire_testbed::servers::kafka_security::{PASSWORD, SecuredKafka, USER};
use tidewire_testbed::servers::old_kafka::{OldKafka, V0_10, V1_0};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::broker::{broker, other_cluster, secured_broker, set_config, settings};
use crate::{wait_for, wait_until};

fn task(source: &str, target: &str, rules: &[TopicRule]) -> KafkaTask {
    let brokers = |bootstrap: &str| bootstrap.split(',').map(str::to_owned).collect();
    let mut task = tidewire_samples::kafka_task();
    task.source.brokers = brokers(source);
    task.target.brokers = brokers(target);
    task.topics = rules.to_vec();
    task
}

fn gather_facts(task: &KafkaTask) -> CopyPrecheck {
    let from = &task.source;
    let bytes = task.limits.record_bytes;
    let source = KafkaSettings::source(&from.brokers, &from.security, &from.properties, bytes);
    precheck::inspect_copy(source, KafkaSettings::new(&task.target, bytes), task)
}

fn run_precheck(
    task: &KafkaTask,
    started_before: bool,
    neighbours: &[OtherTask],
) -> Vec<CheckItem> {
    let positions_in = started_before.then_some(TopicId::UNKNOWN);
    let input = CopyInput {
        task,
        positions_in,
        previous_targets: Ok(None),
        other_tasks: neighbours,
        facts: &gather_facts(task),
    };
    check_copy(&input)
}

fn items(task: &KafkaTask) -> Vec<CheckItem> {
    run_precheck(task, false, &[])
}

/// Returns the item with the given name.
fn named(items: &[CheckItem], name: &str) -> CheckItem {
    let found = items.iter().find(|item| item.name == name);
    found.unwrap_or_else(|| panic!("no {name} in {items:?}")).clone()
}

/// Returns the names and results of the items that did not pass.
fn non_passing(items: &[CheckItem]) -> Vec<(&str, CheckResult)> {
    let non_passing = items.iter().filter(|item| item.result != Pass);
    non_passing.map(|item| (item.name.as_str(), item.result)).collect()
}

fn fill(kafka: &Kafka, topic: &str, records: i64) {
    let mut writer = Writer::start(kafka, "none", None).expect("writer");
    let at = |n| ProducerRecord { timestamp: Some(1_000 * (n + 1)), ..ProducerRecord::value("v") };
    let records: Vec<_> = (0..records).map(at).collect();
    writer.send(topic, &records).expect("sent");
}

#[test]
fn reports_each_problem_in_its_precheck_item() {
    let (source, target) = (other_cluster(), broker());
    source.create_topic("orders", 2, &[("min.insync.replicas", "1")]).expect("topic");
    source.create_topic("clicks_a", 1, &[]).expect("topic");
    fill(source, "orders", 3);
    let rules = [rule(&["orders", "clicks_*"], "dr.{topic}")];
    let plain = task(&source.bootstrap(), &target.bootstrap(), &rules);

    let all = items(&plain);
    assert_eq!(non_passing(&all), [], "{all:?}");
    assert_eq!(named(&all, "topics_match").found, "2 topics, 3 partitions");
    let exist = named(&all, "topics_exist");
    assert_eq!(exist.found, "0 target topics exist, 2 will be created: dr.clicks_a, dr.orders");
    assert!(
        target.topics().expect("topics").iter().all(|it| !it.starts_with("dr.")),
        "the precheck creates no topics"
    );
    assert_eq!(named(&all, "source_version").found, "2.8 or later");

    let mixed = format!("{},{}", source.bootstrap(), target.bootstrap());
    let item = named(&items(&task(&mixed, &target.bootstrap(), &rules)), "source_connect");
    assert_eq!(item.result, Fail, "{item:?}");
    let both = format!(
        "{} belongs to a different cluster than {}",
        target.bootstrap(),
        source.bootstrap()
    );
    assert!(item.message.contains(&both), "{item:?}");

    check_start_positions(&plain);
    check_missing_topics(&plain);
    check_existing_data(&plain, target);
    check_topic_mismatches(&plain, target);
    check_loops(source, target);
}

/// Checks start positions: out-of-range offsets, omitted partitions and timestamps.
fn check_start_positions(plain: &KafkaTask) {
    let at = |offset| StartOffset { topic: "orders".to_owned(), partition: 0, offset };
    let from = |start| named(&items(&KafkaTask { start, ..plain.clone() }), "start_position");
    let item = from(KafkaStart::Offsets(vec![at(99)]));
    assert_eq!(item.result, Fail, "{item:?}");
    assert_eq!(item.found, "orders, partition 0 has the offsets 0 to 3, not 99");
    let item = from(KafkaStart::Offsets(vec![at(2)]));
    assert_eq!(item.result, Warn, "{item:?}");
    assert_eq!(item.found, "start.offsets has no entry for clicks_a/0, orders/1");
    let item = from(KafkaStart::Timestamp(1_500));
    assert_eq!((item.result, item.found.as_str()), (Pass, ONE_PARTITION_MATCHES));
    let item = from(KafkaStart::Timestamp(4_102_444_800_000));
    assert_eq!(item.result, Warn, "{item:?}");
    let begun = KafkaTask { start: KafkaStart::Offsets(vec![at(99)]), ..plain.clone() };
    assert_eq!(named(&run_precheck(&begun, true, &[]), "start_position").result, Pass);
}

const ONE_PARTITION_MATCHES: &str =
    "1 partition has records since start.timestamp, 2 begin at their end";

/// Checks missing topics and patterns that match nothing.
fn check_missing_topics(plain: &KafkaTask) {
    let of = |names: &[&str]| {
        let topics = vec![rule(names, "dr.{topic}")];
        named(&items(&KafkaTask { topics, ..plain.clone() }), "topics_match")
    };
    let item = of(&["orders", "ordres"]);
    assert_eq!((item.result, item.overridable), (Fail, true), "{item:?}");
    assert_eq!(item.found, "ordres does not exist at the source");
    let item = of(&["orders", "nothing_*"]);
    assert_eq!((item.result, item.found.as_str()), (Warn, "no topic matches nothing_*"));
    let item = of(&["nothing_*"]);
    assert_eq!((item.result, item.overridable), (Fail, false), "{item:?}");
}

/// Checks a non-empty target topic under each `existingData` policy and after the first start.
fn check_existing_data(plain: &KafkaTask, target: &Kafka) {
    target.create_topic("dr.orders", 1, &[]).expect("topic");
    fill(target, "dr.orders", 5);
    let under = |existing_data| KafkaTask { existing_data, ..plain.clone() };
    let all = items(&under(ExistingData::Stop));
    let item = named(&all, "topic_data");
    assert_eq!((item.result, item.found.as_str()), (Fail, "dr.orders holds up to 5 records"));
    let item = named(&all, "topic_partitions");
    assert_eq!(item.result, Warn, "{item:?}");
    assert_eq!(item.found, "dr.orders has 1 partition, orders has 2");
    assert_eq!(named(&items(&under(ExistingData::Append)), "topic_data").result, Warn);
    let item = named(&items(&under(ExistingData::Rewrite)), "topic_data");
    assert_eq!(item.result, Warn, "{item:?}");
    assert!(item.message.contains("deletes up to 5 records from 1 topic"), "{item:?}");
    let item = named(&run_precheck(&under(ExistingData::Stop), true, &[]), "topic_data");
    assert_eq!(item.result, Pass, "{item:?}");
    set_config(target, "dr.orders", "cleanup.policy", Some("compact"));
    let item = named(&items(&under(ExistingData::Rewrite)), "topic_data");
    assert!(item.result == Fail && item.message.contains("only compacted"), "{item:?}");
    let item = named(&items(&under(ExistingData::Append)), "topic_configs");
    assert_eq!((item.result, item.overridable), (Fail, true), "{item:?}");
    set_config(target, "dr.orders", "cleanup.policy", None);
}

/// Checks a target topic with more partitions, a lower size limit and `LogAppendTime`.
fn check_topic_mismatches(plain: &KafkaTask, target: &Kafka) {
    let configs = [("message.timestamp.type", "LogAppendTime"), ("max.message.bytes", "1000")];
    target.create_topic("dr.clicks_a", 4, &configs).expect("topic");
    let all = items(&KafkaTask { existing_data: ExistingData::Append, ..plain.clone() });
    let item = named(&all, "topic_partitions");
    assert_eq!(item.result, Warn, "{item:?}");
    assert!(item.found.contains("dr.clicks_a has 4 partitions, clicks_a has 1"), "{item:?}");
    let item = named(&all, "topic_configs");
    assert!(item.found.contains("LogAppendTime"), "{item:?}");
    assert_eq!(named(&all, "message_size").result, Pass, "the task may raise the limit");
    let sync_configs = SyncConfigs { enabled: false, ..SyncConfigs::default() };
    let item = named(&items(&KafkaTask { sync_configs, ..plain.clone() }), "message_size");
    assert_eq!((item.result, item.overridable), (Fail, true), "{item:?}");
    assert!(item.remedy.text().contains("--entity-name dr.clicks_a"), "{item:?}");
}

/// Checks replication loops: one cluster under two addresses, and a second task in the reverse
/// direction.
fn check_loops(source: &Kafka, target: &Kafka) {
    let (here, remote) = (source.bootstrap(), target.bootstrap());
    let again = here.replace("127.0.0.1", "localhost");
    let item = named(&items(&task(&here, &again, &[rule(&[], "dr.{topic}")])), "loop");
    assert_eq!((item.result, item.overridable), (Fail, false), "{item:?}");
    assert!(item.found.contains("orders to dr.orders to dr.dr.orders"), "{item:?}");
    let back = OtherTask {
        task: "back".to_owned(),
        brokers: vec![here.clone()],
        source_brokers: vec![remote.clone()],
        rules: vec![rule(&[], "{topic}")],
        topics: vec!["*".to_owned()],
        ..OtherTask::default()
    };
    let forth = task(&here, &remote, &[rule(&[], "dr.{topic}")]);
    let item = named(&run_precheck(&forth, false, std::slice::from_ref(&back)), "loop");
    assert_eq!(item.result, Fail, "{item:?}");
    assert!(item.found.contains("(task back)"), "{item:?}");
    let some = task(&here, &remote, &[rule(&["orders"], "dr.{topic}")]);
    let item = named(&run_precheck(&some, false, &[back]), "loop");
    assert_eq!(item.result, Pass, "{item:?}");
}

fn login(password: &str) -> KafkaSecurity {
    let sasl = tidewire_samples::sasl(SaslMechanism::ScramSha256, USER, password);
    let protocol = SecurityProtocol::SaslPlaintext;
    KafkaSecurity { protocol, sasl: Some(sasl), ..KafkaSecurity::default() }
}

#[test]
fn reports_missing_acls_with_grant_commands() {
    let source = secured_broker();
    let target = SecuredKafka::start_with_acls().expect("a broker without ACLs");
    source.kafka.create_topic("orders", 2, &[]).expect("topic");
    let at = |secured: &SecuredKafka| format!("127.0.0.1:{}", secured.sasl_plaintext);
    let mut task = task(&at(source), &at(&target), &[rule(&["orders"], "{topic}")]);
    task.source.security = login(PASSWORD);
    task.target.security = login(PASSWORD);
    task.existing_data = ExistingData::Rewrite;
    let principal = format!("User:{USER}");

    let all = items(&task);
    let item = named(&all, "source_rights");
    assert_eq!((item.result, item.found.as_str()), (Fail, "not authorized to read orders"));
    let command = "--add --allow-principal User:carrier --operation Read --operation Describe \
                   --operation DescribeConfigs --topic orders";
    assert!(item.remedy.text().contains(command), "{item:?}");
    assert_eq!(named(&all, "topics_match").result, Fail);
    assert_eq!(named(&all, "target_transactions").result, Fail, "{all:?}");

    let grant_source = |what| source.kafka.allow(&principal, what, "orders").expect("allowed");
    grant_source("DESCRIBE");
    wait_until("the precheck to notice", || named(&items(&task), "topics_match").result == Pass);
    assert_eq!(named(&items(&task), "source_rights").found, "not authorized to read orders");
    grant_source("READ");
    // The source settings are needed to create the target topic.
    wait_until("the precheck to notice", || {
        named(&items(&task), "source_rights").found.contains("settings of orders")
    });
    grant_source("DESCRIBE_CONFIGS");
    wait_until("the precheck to notice", || named(&items(&task), "source_rights").result == Pass);

    // Start with no ACLs on the target, then grant them one at a time.
    let acl_item = || named(&items(&task), "topic_rights");
    let item = acl_item();
    assert_eq!(item.result, Fail, "{item:?}");
    assert!(item.remedy.text().contains("--operation Describe --topic orders"), "{item:?}");
    let grant_target = |what| target.kafka.allow(&principal, what, "orders").expect("allowed");
    grant_target("DESCRIBE");
    wait_until("the precheck to notice", || {
        acl_item().found == "missing ACLs: Create (to create the topic) on orders"
    });
    target.kafka.create_topic("orders", 1, &[]).expect("topic");
    fill(&target.kafka, "orders", 2);
    let everything = "missing ACLs: Write (to produce records) on orders; DescribeConfigs (to read settings) \
         on orders; Alter (to add partitions) on orders; Delete (to delete records) on orders";
    wait_until("the precheck to notice", || acl_item().found == everything);
    for right in ["WRITE", "DESCRIBE_CONFIGS", "ALTER", "DELETE"] {
        grant_target(right);
    }
    wait_until("the precheck to notice", || acl_item().result == Warn);
    assert!(acl_item().found.contains("AlterConfigs on orders"), "{:?}", acl_item());
    grant_target("ALTER_CONFIGS");
    wait_until("the precheck to notice", || acl_item().result == Pass);
    check_positions_acls(&task, &target, &principal);
}

/// Checks the ACLs needed to create and use the positions topic.
fn check_positions_acls(task: &KafkaTask, target: &SecuredKafka, principal: &str) {
    let fault = || gather_facts(task).positions_topic.expect_err("refused");
    let grant = |what| target.kafka.allow(principal, what, positions::TOPIC).expect("allowed");
    grant("DESCRIBE");
    wait_until("the precheck to notice", || {
        fault().remedy.text().contains("grant the task's user Create")
    });
    target
        .kafka
        .create_topic(positions::TOPIC, 1, &[("cleanup.policy", "compact")])
        .expect("topic");
    grant("DESCRIBE_CONFIGS");
    grant("READ");
    wait_until("the precheck to notice", || {
        fault().message == "the task's user is missing the Write ACL"
    });
    grant("WRITE");
    wait_until("the precheck to notice", || gather_facts(task).positions_topic.is_ok());
}

#[test]
#[ignore = "long"]
fn distinguishes_connection_and_authentication_failures() {
    let secured = secured_broker();
    let remote = format!("127.0.0.1:{}", secured.sasl_plaintext);
    let closed_port = "127.0.0.1:1";
    let mut task = task(closed_port, &remote, &[rule(&["orders"], "{topic}")]);
    task.target.security = login("wrong");
    let all = items(&task);
    let names: Vec<_> = all.iter().map(|it| (it.name.as_str(), it.result)).collect();
    assert_eq!(names, [("source_connect", Fail), ("target_connect", Pass), ("target_auth", Fail)]);
    assert!(named(&all, "source_connect").remedy.text().contains("source.brokers"), "{all:?}");
    assert!(!format!("{all:?}").contains("wrong"), "{all:?}");

    // Swap the source and target.
    std::mem::swap(&mut task.source.brokers, &mut task.target.brokers);
    std::mem::swap(&mut task.source.security, &mut task.target.security);
    let all = items(&task);
    let names: Vec<_> = all.iter().map(|it| (it.name.as_str(), it.result)).collect();
    assert_eq!(names, [("source_connect", Pass), ("source_auth", Fail), ("target_connect", Fail)]);
    assert!(named(&all, "target_connect").remedy.text().contains("target.brokers"), "{all:?}");
    task.source.security = login(PASSWORD);
    assert_eq!(named(&items(&task), "source_auth").result, Pass);
}

/// Starts a broker of an old version with an `orders` topic.
fn old_broker(version: &str) -> OldKafka {
    let kafka = OldKafka::start(version).expect("a broker");
    kafka.create_topic("orders", 2).expect("topic");
    kafka
}

#[test]
#[ignore = "long"]
fn reports_limitations_of_old_brokers() {
    let (source, target) = (old_broker(V1_0), old_broker(V0_10));
    let rules = [rule(&["orders"], "{topic}"), rule(&["ord*"], "copy.{topic}")];
    let mut task = task(&source.bootstrap(), &target.bootstrap(), &rules);
    task.delivery = Delivery::AtLeastOnce;
    wait_until("the precheck to notice", || {
        named(&items(&task), "topics_exist").found == "1 target topic exists"
    });
    let all = items(&task);
    let expected =
        ["source_version", "target_version", "topic_configs", "message_size"].map(|it| (it, Warn));
    assert_eq!(non_passing(&all), expected, "{all:#?}");
    assert_eq!(named(&all, "source_version").found, "1.0 or later, older than 2.3");
    let item = named(&all, "target_version");
    assert_eq!(item.found, "older than 0.11", "{item:?}");
    assert!(
        item.message.contains("these brokers do not support headers, so a record with headers"),
        "{item:?}"
    );
    // An old broker can also create a missing target topic.
    task.topics = vec![rule(&["orders"], "copy.{topic}")];
    let item = named(&items(&task), "topics_exist");
    assert_eq!((item.result, item.found.as_str()), (Pass, WILL_BE_CREATED), "{item:?}");
    // Swap the source and target.
    (task.source.brokers, task.target.brokers) = (task.target.brokers, task.source.brokers);
    let all = items(&task);
    assert_eq!(non_passing(&all), expected, "{all:#?}");
    task.delivery = Delivery::ExactlyOnce;
    let item = named(&items(&task), "target_transactions");
    assert_eq!((item.result, item.found.as_str()), (Fail, "1.0 or later, older than 2.3"));
    assert!(item.message.contains("2.5"), "{item:?}");
}

const WILL_BE_CREATED: &str = "0 target topics exist, 1 will be created: copy.orders";

#[test]
#[ignore = "long"]
fn hundreds_of_topics_are_checked_without_timeouts() {
    time_precheck(200);
}

#[test]
#[ignore = "long"]
fn a_thousand_topics_are_checked_without_timeouts() {
    time_precheck(1_000);
}

/// Times the precheck with missing target topics and with existing ones.
fn time_precheck(number: u32) {
    let source = Kafka::start(KafkaOptions::default()).expect("a dedicated broker");
    let target = broker();
    let topics = KafkaAdmin::new(&settings(&source)).expect("topics");
    let many = (0..number).map(|number| NewTopic {
        name: format!("many_{number}"),
        partitions: 3,
        replicas: None,
        configs: TopicConfig::new().into(),
    });
    let created = topics.create(&many.collect::<Vec<_>>(), SETUP_TIMEOUT).expect("request");
    assert!(created.iter().all(|(_, outcome)| *outcome == Ok(true)));
    // The broker creates the logs after the controller has confirmed the topics.
    let last = format!("many_{}", number - 1);
    wait_for("the topics", SETUP_TIMEOUT, || {
        let is_listed =
            topics.list(SETUP_TIMEOUT).expect("list").described().len() >= number as usize;
        topics.all_offsets(&[(&last, 2)], OffsetSpec::Earliest).ok().filter(|_| is_listed)
    });
    let rules = [rule(&["many_*"], "{topic}")];
    let to_create = task(&source.bootstrap(), &target.bootstrap(), &rules);
    let remote = task(&source.bootstrap(), &source.bootstrap(), &rules);
    for (task, expected) in [(&to_create, vec![]), (&remote, vec![("loop", Fail)])] {
        let all = items(task);
        assert_eq!(non_passing(&all), expected, "{all:?}");
        let found = format!("{number} topics, {} partitions", 3 * number);
        assert_eq!(named(&all, "topics_match").found, found);
    }
}

const SETUP_TIMEOUT: Duration = Duration::from_secs(180);

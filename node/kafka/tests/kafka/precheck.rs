//! Tests each target precheck item on a real broker: its trigger, its text, and that it passes
//! after the remedy.

use std::time::Duration;

use tidewire_cdc::precheck::{TargetInput, check_target};
use tidewire_cdc::tables::objects::resolve;
use tidewire_cdc::topic_settings::new_topic_configs;
use tidewire_kafka::{KafkaSettings, TransactionalClient as _, TransactionalProducer, precheck};
use tidewire_shared::FaultKind;
use tidewire_shared::documents::spec::{
    CreateTopics, Delivery, KafkaSecurity, KafkaTarget, PostgresTask, RecordKey, SaslMechanism,
    SecurityProtocol,
};
use tidewire_shared::status::precheck::{CheckItem, CheckResult};
use tidewire_testbed::delay_proxy::DelayProxy;
use tidewire_testbed::network::Loopback;
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};
use tidewire_testbed::servers::kafka_security::{PASSWORD, USER};

use crate::broker::{
    REQUEST_TIMEOUT, allow, broker, broker_without_positions, fresh_topic, secured_broker,
    set_config, unique_name,
};
use crate::wait_until;

/// Returns a task that replicates one table to `topic`.
pub(crate) fn task(kafka: &Kafka, topic: &str) -> PostgresTask {
    let brokers = kafka.bootstrap().split(',').map(str::to_owned).collect();
    task_at(KafkaTarget { brokers, ..KafkaTarget::default() }, topic)
}

pub(crate) fn task_at(target: KafkaTarget, topic: &str) -> PostgresTask {
    let mut task = PostgresTask { target, ..tidewire_samples::postgres_task() };
    task.objects[0].topic = topic.into();
    task
}

fn run_precheck(spec: &PostgresTask) -> Vec<CheckItem> {
    let settings = KafkaSettings::new(&spec.target, spec.limits.record_bytes).expect("settings");
    let tables = resolve(&spec.objects, "shop", &[]).expect("tables");
    let topics: Vec<&str> = tables.iter().map(|table| table.topic.as_str()).collect();
    let facts = match spec.delivery {
        Delivery::ExactlyOnce => precheck::inspect(&settings, &topics),
        Delivery::AtLeastOnce => precheck::inspect_topics(&settings, &topics),
    };
    check_target(&TargetInput {
        spec,
        tables: &tables,
        positions_in: None,
        other_tasks: &[],
        source: None,
        observed: &facts,
        all_topics: Ok(&[]),
    })
}

/// The items that do not pass.
pub(crate) fn non_passing(spec: &PostgresTask) -> Vec<CheckItem> {
    let mut items = run_precheck(spec);
    items.retain(|item| item.result != CheckResult::Pass);
    items
}

/// Asserts that only the named item does not pass and that its texts are non-empty, then returns
/// it.
pub(crate) fn only_finding(spec: &PostgresTask, name: &str) -> CheckItem {
    let mut items = non_passing(spec);
    assert!(items.len() == 1 && items[0].name == name, "{name} alone: {items:#?}");
    let item = items.remove(0);
    assert!(!item.found.is_empty() && !item.message.is_empty() && !item.remedy.is_empty());
    item
}

/// Returns an item's finding, result and whether it can be overridden.
fn summary(item: &CheckItem) -> (&str, CheckResult, bool) {
    (&item.found, item.result, item.overridable)
}

#[test]
fn created_topic_accepts_maximum_record_size() {
    let (kafka, topic) = (broker(), unique_name("roomy"));
    let mut spec = task(kafka, &topic);
    spec.limits.record_bytes.0 = 32 << 20;
    let settings = KafkaSettings::new(&spec.target, spec.limits.record_bytes).expect("settings");
    let topics = tidewire_kafka::topics::KafkaAdmin::new(&settings).expect("client");
    let options = CreateTopics { partitions: 1, replication_factor: 1, ..Default::default() };
    spec.target.create_topics = Some(options.clone());
    topics
        .describe_or_create(
            &[&topic],
            &[&topic],
            &options,
            &|_| new_topic_configs(&spec, &spec.limits, false),
            &|_, _| Ok(()),
            REQUEST_TIMEOUT,
        )
        .expect("created");
    assert_eq!(non_passing(&spec), []);
}

#[test]
fn topic_problems_are_reported_until_repaired() {
    use CheckResult::{Fail, Warn};
    let kafka = broker();
    let topic = unique_name("prechecked");
    let mut spec = task(kafka, &topic);
    let item = only_finding(&spec, "topics_exist");
    assert_eq!(summary(&item), (&*format!("{topic} does not exist"), Fail, false));
    let bootstrap = kafka.bootstrap();
    let create = format!("kafka-topics.sh --bootstrap-server {bootstrap} --create --topic {topic}");
    assert_eq!(item.remedy.steps()[0].choices[0].commands, [create]);

    spec.target.create_topics =
        Some(CreateTopics { partitions: 3, replication_factor: 3, ..Default::default() });
    let item = only_finding(&spec, "topics_exist");
    assert_eq!(item.remedy.text(), "set target.createTopics.replicationFactor: 1");
    spec.target.create_topics =
        Some(CreateTopics { partitions: 3, replication_factor: 1, ..Default::default() });
    assert_eq!(non_passing(&spec), [], "the task creates the topic at startup");
    kafka.create_topic(&topic, 2, &[]).expect("topic");
    let item = only_finding(&spec, "topic_partitions");
    assert_eq!(summary(&item), (&*format!("{topic} has 2 partitions instead of 3"), Warn, false));
    kafka.set_partitions(&topic, 3).expect("grown");
    wait_until("the new partition", || non_passing(&spec).is_empty());

    let set = |name: &str, value: Option<&str>| set_config(kafka, &topic, name, value);
    set("max.message.bytes", Some("2000"));
    let item = only_finding(&spec, "topic_policy");
    let found = format!(
        "{topic} accepts up to 2000 bytes (max.message.bytes), but limits.recordBytes is \
             1048576"
    );
    assert_eq!(summary(&item), (&*found, Fail, true));
    assert!(item.remedy.text().contains("max.message.bytes=1064960"), "{item:?}");
    set("max.message.bytes", None);
    set("min.insync.replicas", Some("2"));
    let item = only_finding(&spec, "topic_policy");
    let found = format!("{topic} has min.insync.replicas 2 but replication factor 1");
    assert_eq!(summary(&item), (&*found, Fail, false));
    set("min.insync.replicas", None);
    set("cleanup.policy", Some("compact"));
    assert_eq!(only_finding(&spec, "topic_policy").result, Warn);
    spec.format.key = RecordKey::None;
    let item = only_finding(&spec, "topic_policy");
    assert!(
        item.result == Fail && item.found.contains("refuses records without a key"),
        "{item:?}"
    );
    set("cleanup.policy", None);
    assert_eq!(non_passing(&spec), []);
}

#[test]
fn rejects_positions_topic_with_delete_policy() {
    let kafka = broker_without_positions();
    let topic = fresh_topic(&kafka, 1);
    let spec = task(&kafka, &topic);
    assert_eq!(non_passing(&spec), [], "the task creates the topic at startup");
    let positions = "__tidewire_positions";
    kafka.create_topic(positions, 2, &[("cleanup.policy", "delete")]).expect("topic");
    let item = only_finding(&spec, "target_transactions");
    assert_eq!(summary(&item), (&*format!("topic {positions}"), CheckResult::Fail, false));
    assert_eq!(item.message, "cleanup.policy is `delete`: retention would delete positions");
    assert!(item.remedy.text().contains("cleanup.policy=compact"), "{item:?}");
    set_config(&kafka, positions, "cleanup.policy", Some("compact"));
    assert_eq!(non_passing(&spec), []);
}

#[test]
fn transactions_require_acls() {
    let secured = secured_broker();
    let (kafka, principal) = (&secured.kafka, format!("User:{USER}"));
    let topic = fresh_topic(kafka, 1);
    for (topic, operations) in [
        (&*topic, &["WRITE", "DESCRIBE_CONFIGS"][..]),
        ("__tidewire_positions", &["CREATE", "READ", "WRITE", "DESCRIBE_CONFIGS"]),
    ] {
        for operation in operations {
            allow(kafka, &principal, operation, topic);
        }
    }
    let sasl = tidewire_samples::sasl(SaslMechanism::ScramSha256, USER, PASSWORD);
    let security = KafkaSecurity {
        protocol: SecurityProtocol::SaslPlaintext,
        sasl: Some(sasl),
        ..KafkaSecurity::default()
    };
    let brokers = vec![format!("127.0.0.1:{}", secured.sasl_plaintext)];
    let spec = task_at(KafkaTarget { brokers, security, ..KafkaTarget::default() }, &topic);
    let item = only_finding(&spec, "target_transactions");
    assert_eq!((item.result, item.overridable), (CheckResult::Fail, false), "{item:?}");
    let remedy =
        "grant the task's user Describe and Write on transactional ids that begin with `tidewire-`";
    assert_eq!(item.remedy.text(), remedy, "{item:?}");
    kafka.allow_transactions(&principal, "DESCRIBE", "tidewire-").expect("allowed");
    assert_eq!(
        only_finding(&spec, "target_transactions").remedy.text(),
        remedy,
        "Describe alone is not enough"
    );
    kafka.allow_transactions(&principal, "WRITE", "tidewire-").expect("allowed");
    wait_until("the Write ACL", || non_passing(&spec).is_empty());
}

#[test]
fn transactions_require_a_sufficient_max_timeout() {
    let settings = vec![("transaction.max.timeout.ms".to_owned(), "20000".to_owned())];
    let short_timeout =
        Kafka::start(KafkaOptions { settings, ..KafkaOptions::default() }).expect("a broker");
    let mut spec = task(&short_timeout, &fresh_topic(&short_timeout, 1));
    let item = only_finding(&spec, "target_transactions");
    assert_eq!((item.result, item.overridable), (CheckResult::Fail, false), "{item:?}");
    let remedy = "raise transaction.max.timeout.ms on the brokers to at least 30000";
    assert_eq!(item.remedy.text(), remedy, "{item:?}");
    let settings = crate::broker::settings(&short_timeout);
    let mut producer = TransactionalProducer::create(&settings, "id").expect("producer");
    let fault = producer.init(REQUEST_TIMEOUT).expect_err("refused");
    assert_eq!((fault.kind, fault.remedy.text()), (FaultKind::Configuration, remedy));
    spec.delivery = Delivery::AtLeastOnce;
    assert_eq!(non_passing(&spec), [], "at_least_once uses no transactions");
}

/// The proxy delays the responses, but not TCP's acknowledgements. So does a busy broker.
#[test]
fn new_cluster_that_answers_slowly_passes() {
    let (kafka, _proxy) =
        DelayProxy::start_kafka(Default::default(), Duration::from_millis(600)).expect("a broker");
    assert_eq!(non_passing(&task(&kafka, &fresh_topic(&kafka, 1))), []);
}

#[test]
#[ignore = "needs root"]
fn distant_cluster_gets_a_warning_about_its_socket_buffer() {
    let item = Loopback::with_own(|loopback| {
        let kafka = Kafka::start(KafkaOptions::default()).expect("a broker");
        let spec = task(&kafka, &fresh_topic(&kafka, 1));
        assert_eq!(non_passing(&spec), []);
        loopback.delay(Duration::from_millis(12)).expect("a delay");
        only_finding(&spec, "target_network")
    })
    .expect("a namespace");
    assert_eq!(item.result, CheckResult::Warn);
    assert!(item.found.ends_with("socket.receive.buffer.bytes 102400"), "{item:?}");
}

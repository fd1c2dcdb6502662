//! Tasks run against brokers that behave like managed Kafka services.

use std::sync::OnceLock;

use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::{Kafka, KafkaOptions};
use tidewire_testbed::task::CopyDocument;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::copy_options::until;
use crate::error_reporting::assert_precheck_fails;
use crate::source_options::start;
use crate::task_fixture::{TIMEOUT, Task, cluster};

const DESCRIBE_CONFIGS: i16 = 32;

/// A broker behind a proxy that hides the settings which Redpanda does not report.
fn like_redpanda() -> &'static Kafka {
    static SHARED: OnceLock<(Kafka, KafkaProxy)> = OnceLock::new();
    let (kafka, _) = SHARED.get_or_init(|| {
        let proxy = KafkaProxy::reserve(1).unwrap();
        let advertised = Some(proxy.ports().unwrap());
        let kafka = Kafka::start(KafkaOptions { advertised, ..KafkaOptions::default() }).unwrap();
        for key in ["min.insync.replicas", "unclean.leader.election.enable"] {
            proxy.rewrite_responses(DESCRIBE_CONFIGS, key.as_bytes(), &b"x".repeat(key.len()));
        }
        proxy.serve(&kafka.broker_ports()).unwrap();
        (kafka, proxy)
    });
    kafka
}

/// A broker whose policy restricts topic settings.
fn like_confluent_cloud() -> &'static Kafka {
    static SHARED: OnceLock<Kafka> = OnceLock::new();
    SHARED.get_or_init(|| {
        let policies = ["create.topic.policy.class.name", "alter.config.policy.class.name"];
        let settings = policies.map(|key| (key.to_owned(), "ManagedTopicPolicy".to_owned())).into();
        Kafka::start(KafkaOptions { settings, ..KafkaOptions::default() }).unwrap()
    })
}

/// Creates a source topic with `configs` and returns the document of a task that copies it.
fn copy_document(name: &str, configs: &[(&str, &str)], target: &Kafka) -> String {
    kafka().create_topic(name, 1, configs).unwrap();
    let lines =
        &format!("shards: 1\ntopics: [{{match: [{name}]}}]\nsyncConfigs: {{enabled: true}}");
    CopyDocument { name, source: &kafka().bootstrap(), target: &target.bootstrap(), lines }.yaml()
}

/// Copies a record of a topic with `configs`.
fn copy_one_record(name: &str, configs: &[(&str, &str)], target: &Kafka) {
    let document = copy_document(name, configs, target);
    Writer::start(kafka(), "none", None)
        .unwrap()
        .send(name, &[ProducerRecord::value("one")])
        .unwrap();
    start(name, &document, &[]);
    cluster().wait(name, "caught-up", TIMEOUT).unwrap();
    assert_eq!(Reader::all(target, &[name]).unwrap().len(), 1);
}

#[test]
fn unreported_settings_do_not_block_a_postgres_task() {
    let mut task = Task::on_broker(like_redpanda(), "unreported", postgres(), |yaml| yaml);
    task.insert(1..=3);
    assert_eq!(task.delivered().len(), 3);
    let file = cluster().document(task.name, &task.document).unwrap();
    let report = cluster().json(&["task", "precheck", "-f", file.to_str().unwrap()]).unwrap();
    assert!(report.to_string().contains("do not report min.insync.replicas"), "{report}");
}

#[test]
fn unreported_settings_do_not_block_a_copy() {
    copy_one_record("unreported-copy", &[("min.insync.replicas", "1")], like_redpanda());
    cluster().cli_ok(&["task", "delete", "unreported-copy", "--yes"]).unwrap();
}

#[test]
fn positions_topic_is_created_without_rejected_tuning() {
    let target = like_confluent_cloud();
    let mut task = Task::on_broker(target, "restricted", postgres(), |yaml| yaml);
    task.insert(1..=3);
    assert_eq!(task.delivered().len(), 3);
    let configs = target.config_overrides("__tidewire_positions").unwrap();
    assert_eq!(configs, [("cleanup.policy".to_owned(), "compact".to_owned())].into());
}

#[test]
#[ignore = "waits for several rounds of configuration sync"]
fn rejected_tuning_does_not_block_a_copy_or_its_other_settings() {
    const SETTING: &str = "delete.retention.ms";
    let name = "tuned";
    let target = like_confluent_cloud();
    copy_one_record(name, &[("segment.bytes", "2000000"), ("min.compaction.lag.ms", "7")], target);
    let configs = target.config_overrides(name).unwrap();
    assert_eq!(configs, [("min.compaction.lag.ms".to_owned(), "7".to_owned())].into());
    for value in [Some("12345"), None] {
        kafka().alter_topic_config(name, &[(SETTING, value)]).unwrap();
        until("the setting is synchronised", || {
            target.config_overrides(name).unwrap().get(SETTING).map(String::as_str) == value
        });
    }
    cluster().cli_ok(&["task", "delete", name, "--yes"]).unwrap();
}

#[test]
fn rejected_required_setting_fails_the_precheck() {
    let configs = [("segment.bytes", "20000000"), ("max.message.bytes", "9000000")];
    let document = copy_document("oversized", &configs, like_confluent_cloud());
    let document = document + "limits: {recordBytes: 9MiB}\n";
    assert_precheck_fails(
        cluster(),
        &document,
        "topics_exist",
        &["max.message.bytes=9000000 is not allowed"],
    );
}

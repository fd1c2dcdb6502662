//! Tasks run against brokers that behave like managed Kafka services.

use std::sync::LazyLock;

use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::servers::like_confluent_cloud;
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::servers::KafkaOptions;

use super::{shared_document, start_shared};

const DESCRIBE_CONFIGS: i16 = 32;

/// A broker behind a proxy that hides the settings which Redpanda does not report.
fn like_redpanda() -> &'static Broker {
    static SHARED: LazyLock<(KafkaProxy, Broker)> = LazyLock::new(|| {
        let (proxy, broker) = Broker::behind_proxy(KafkaOptions::default()).unwrap();
        for key in ["min.insync.replicas", "unclean.leader.election.enable"] {
            proxy.rewrite_responses(DESCRIBE_CONFIGS, key.as_bytes(), &b"x".repeat(key.len()));
        }
        (proxy, broker)
    });
    &SHARED.1
}

/// Copies a record of a topic with `configs`, and returns the running task.
fn copy_one_record(name: &'static str, configs: &[(&str, &str)], target: &Broker) -> impl Task {
    kafka().create_topic(name, 1, configs).unwrap();
    let written = kafka().write(name, "record", 0..1);
    let task = start_shared(name, shared_document(name, target));
    task.catch_up();
    assert_eq!(target.values(name), written);
    task
}

#[test]
fn unreported_settings_do_not_block_a_postgres_task() {
    let mut task = CdcTask::named("unreported").kafka(like_redpanda()).start();
    task.insert(1..=3);
    assert_eq!(task.ids(), [1, 2, 3]);
    let (code, items) = cluster().precheck(&task.document);
    assert_eq!(code, 0, "{items:?}");
    assert_mentions(&json!(items).to_string(), &["do not report min.insync.replicas"]);
}

#[test]
fn unreported_settings_do_not_block_a_copy() {
    let configs = [("min.insync.replicas", "1")];
    copy_one_record("unreported-copy", &configs, like_redpanda()).run("delete --yes");
}

#[test]
fn positions_topic_is_created_without_rejected_tuning() {
    let mut task = CdcTask::named("restricted").kafka(like_confluent_cloud()).start();
    task.insert(1..=3);
    assert_eq!(task.ids(), [1, 2, 3]);
    let configs = task.kafka.config_overrides("__tidewire_positions").unwrap();
    assert_eq!(json!(configs), json!({"cleanup.policy": "compact"}));
}

#[test(guarantee = "Tasks work with brokers that hide or restrict topic settings")]
fn rejected_tuning_does_not_block_a_copy_or_its_other_settings() {
    let configs = [("segment.bytes", "2000000"), ("min.compaction.lag.ms", "7")];
    let task = copy_one_record("tuned", &configs, like_confluent_cloud());
    let configs = || json!(like_confluent_cloud().config_overrides("tuned").unwrap());
    assert_eq!(configs(), json!({"cleanup.policy": "delete", "min.compaction.lag.ms": "7"}));
    for value in [Some("12345"), None] {
        kafka().alter_topic_config("tuned", &[("delete.retention.ms", value)]).unwrap();
        until("the setting is synchronized", || configs()["delete.retention.ms"] == json!(value));
    }
    task.run("delete --yes");
}

#[test]
fn rejected_required_setting_fails_the_precheck() {
    let configs = [("segment.bytes", "20000000"), ("max.message.bytes", "9000000")];
    kafka().create_topic("oversized", 1, &configs).unwrap();
    let document = shared_document("oversized", like_confluent_cloud());
    cluster().assert_precheck_fails(
        document.with("limits.recordBytes: 9MiB"),
        "topics_exist",
        &["max.message.bytes=9000000 is not allowed"],
    );
}

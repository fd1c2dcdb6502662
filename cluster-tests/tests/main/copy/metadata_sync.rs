//! Synchronization of topic settings and ACLs.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::KafkaOptions;

#[test]
fn syncs_topic_configs_except_excluded_keys() {
    let task = CopyTask::new(1);
    let (source, target) = (&task.source, &task.target);
    let initial = [("segment.ms", "777000"), ("retention.ms", "500000000")];
    source.create_topic("orders", 1, &initial).unwrap();
    task.start(
        "shards: 2
         syncConfigs.exclude: [retention.ms, message.timestamp.type, segment.bytes]",
    );
    let settings = || json!(target.config_overrides("orders").unwrap());
    assert_eq!(settings(), json!({"segment.ms": "777000"}), "settings at creation");

    // The task must not touch a setting that exists only on the target.
    target.alter_topic_config("orders", &[("flush.messages", Some("1000"))]).unwrap();
    let changed = [
        ("segment.ms", Some("888000")),
        ("max.message.bytes", Some("2000000")),
        ("retention.ms", Some("800000000")),
        ("segment.bytes", Some("99000000")),
    ];
    source.alter_topic_config("orders", &changed).unwrap();
    let expected =
        json!({"flush.messages": "1000", "max.message.bytes": "2000000", "segment.ms": "888000"});
    until("the changes arrive", || settings() == expected);

    source.alter_topic_config("orders", &[("segment.ms", None)]).unwrap();
    let expected = json!({"flush.messages": "1000", "max.message.bytes": "2000000"});
    until("only the removed setting is gone", || settings() == expected);
    source.write("orders", "order", 0..5);
    task.prove(&["orders"]);
    assert_eq!(settings(), expected);
}

#[test]
fn syncs_read_acls_and_grants_write_only_to_task() {
    let source = Broker::start(KafkaOptions::with_anonymous_superuser());
    let task = CopyTask::between(source, acl_broker().clone(), TestCluster::start(1, 1));
    for topic in ["orders", "__kept_by_a_tool"] {
        task.source.create_topic(topic, 1, &[]).unwrap();
    }
    for (user, operation) in [("User:ann", "READ"), ("User:ann", "WRITE"), ("User:bob", "ALL")] {
        task.source.allow(user, operation, "orders").unwrap();
    }
    task.start("shards: 1\nsyncAcls: true\ntopics: [{all: true, rename: 'synced-acls.{topic}'}]");
    let acls = || task.target.acls("synced-acls.orders").unwrap();
    until("the ACLs are synchronized", || acls().len() >= 3);
    assert_eq!(acls(), ["User:ANONYMOUS ALL", "User:ann READ", "User:bob READ"]);
    let mut copies = task.target.topics().unwrap();
    copies.retain(|topic| topic.starts_with("synced-acls."));
    assert_eq!(copies, ["synced-acls.orders"], "a topic that starts with __ must be named");
}

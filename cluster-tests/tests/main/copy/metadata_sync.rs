//! Synchronization of topic settings and ACLs.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::KafkaOptions;

#[test(guarantee = "Topic settings follow the source")]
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
    assert_eq!(
        settings(),
        json!({"cleanup.policy": "delete", "segment.ms": "777000"}),
        "settings at creation"
    );

    // The task must not touch a setting that exists only on the target.
    target.alter_topic_config("orders", &[("flush.messages", Some("1000"))]).unwrap();
    let changed = [
        ("segment.ms", Some("888000")),
        ("max.message.bytes", Some("2000000")),
        ("retention.ms", Some("800000000")),
        ("segment.bytes", Some("99000000")),
    ];
    source.alter_topic_config("orders", &changed).unwrap();
    let expected = json!({
        "cleanup.policy": "delete",
        "flush.messages": "1000",
        "max.message.bytes": "2000000",
        "segment.ms": "888000",
    });
    until("the changes arrive", || settings() == expected);

    source.alter_topic_config("orders", &[("segment.ms", None)]).unwrap();
    let expected = json!({"cleanup.policy": "delete", "flush.messages": "1000", "max.message.bytes": "2000000"});
    until("only the removed setting is gone", || settings() == expected);
    source.write("orders", "order", 0..5);
    task.prove(&["orders"]);
    assert_eq!(settings(), expected);
}

#[test(guarantee = "A copy keeps all records on brokers that compact by default")]
fn target_keeps_all_records_on_brokers_that_compact() {
    let target = Broker::start(KafkaOptions::compacting());
    let task = CopyTask::between(Broker::lease(), target, TestCluster::start(1, 1));
    let (source, target) = (&task.source, &task.target);
    source.create_topic("inherits", 1, &[]).unwrap();
    source
        .create_topic("resets", 1, &[("cleanup.policy", "delete"), ("flush.ms", "9000")])
        .unwrap();
    task.start("shards: 1\nonBadRecord: {deadLetterTopic: rejected}");
    let settings = |topic| json!(target.config_overrides(topic).unwrap());

    // The task removes only an override that it has seen on the source, so wait for a
    // synchronization.
    source.alter_topic_config("resets", &[("flush.ms", Some("8000"))]).unwrap();
    until("the change arrives", || settings("resets")["flush.ms"] == "8000");
    source.alter_topic_config("resets", &[("cleanup.policy", None), ("flush.ms", None)]).unwrap();
    until("the removal arrives", || settings("resets")["flush.ms"].is_null());
    for topic in ["inherits", "resets", "rejected"] {
        assert_eq!(settings(topic)["cleanup.policy"], "delete", "{topic}");
    }

    target.create_topic("control", 1, &[]).unwrap();
    let record = [ProducerRecord { key: Some(b"same".to_vec()), ..ProducerRecord::value("v") }];
    let mut rounds = 0;
    until("the brokers have compacted a topic without a policy", || {
        rounds += 1;
        source.send("inherits", &record);
        source.send("resets", &record);
        task.catch_up();
        target.send("control", &record);
        target.records("control").len() < rounds
    });
    assert_eq!(["inherits", "resets"].map(|topic| target.records(topic).len()), [rounds; 2]);
}

#[test(guarantee = "Read ACLs follow the source")]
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

//! Tests for the target prechecks of CDC tasks.

use tidewire_delivery::facts::PartitionHealth;
use tidewire_delivery::precheck::earlier_position::{EarlierPosition, Successor};
use tidewire_delivery::shard_record::{ShardRecord, SourceIdentity, WrittenTopic};
use tidewire_shared::documents::spec::{
    BadRecord, CreateTopics, RecordKey, SaslMechanism, SecurityProtocol, TopicRewrite,
};
use tidewire_shared::{PgPosition, ShardId, TopicId, WallTime};

use super::*;

cases![
    each_target_problem_has_its_own_item,
    shared_topic_is_overridable_failure,
    imported_task_beside_its_running_connector_fails,
    imported_outbox_is_checked_against_the_topics_of_its_routes,
    topic_of_transactions_reveals_a_running_connector,
    topic_template_collisions_are_reported,
    unwritable_partitions_fail,
    compacted_topic_fails_with_keyless_records,
    login_failure_is_distinct_from_connection_failure,
    brokers_without_topic_ids_are_old,
    only_a_message_limit_of_a_topic_may_be_overridden,
    replication_factor_cannot_exceed_broker_count,
    unreported_settings_are_unknown_rather_than_wrong,
    only_the_latest_task_with_the_same_source_and_topic_is_a_predecessor
];

fn create_topics(setup: &mut Setup, partitions: i32) {
    setup.spec.target.create_topics =
        Some(CreateTopics { partitions, replication_factor: 3, ..Default::default() });
}

fn each_target_problem_has_its_own_item(check: &Check) {
    let denied = || Fault::new(FaultKind::TargetDenied, "topic orders", "denied");
    let away = Fault::new(FaultKind::TargetUnreachable, "brokers k:9092", "away").remedy("start");
    check.only("target_connect", Fail, |it| it.target.brokers = Err(away));
    let missing = check.only("topics_exist", Fail, |it| it.target.topics[0].1 = Ok(None));
    missing.fixed_by("target.createTopics.enabled", "true");
    for fault in [denied(), denied().remedy("grant it")] {
        check.only("topic_rights", Fail, |it| it.target.writable[0].1 = Err(fault));
    }
    check.only("topic_rights", Warn, |it| {
        it.spec.snapshot.verify_interval = Some("7d".parse().expect("a period"));
        it.target.unreadable.push(("orders".to_owned(), "grant it".into()));
    });
    check.only("topic_policy", Warn, |it| {
        it.topic().unclean_elections = true;
        it.topic().replication_factor = 3;
    });
    check.only("topic_policy", Fail, |it| it.topic().min_insync_replicas = 2);
    check.only("topic_policy", Warn, |it| it.target.brokers = Ok(3));
    let fault = denied().remedy("grant it");
    check.only("target_transactions", Fail, |it| it.target.transactions = Err(fault));
    check.only("target_transactions", Fail, |it| it.target.positions_topic = Ok(Some(topic())));
}

fn shared_topic_is_overridable_failure(check: &Check) {
    let other_task = |broker: &str, topics: &[&str], outcome| {
        check.item("topic_collision", outcome, |it| {
            it.target.cluster.addresses = vec!["10.0.0.1:9092".into()];
            it.other_tasks.push(OtherTask {
                task: "billing".into(),
                brokers: vec![broker.into()],
                topics: topics.iter().map(ToString::to_string).collect(),
                ..OtherTask::default()
            });
        })
    };
    other_task("K:9092", &["clicks", "orders"], Overridable).finds("billing writes to orders");
    other_task("k:9092", &["ord*"], Overridable);
    // The same cluster, reached through its advertised address.
    other_task("10.0.0.1:9092", &["orders"], Overridable);
    other_task("other:9092", &["orders"], Pass);
    other_task("k:9092", &["clicks", "x*"], Pass);
}

fn imported_task_beside_its_running_connector_fails(check: &Check) {
    for (active, outcome) in [("debezium", Overridable), ("tidewire_other", Pass)] {
        check.item("topic_collision", outcome, |it| {
            it.spec.format.debezium.debezium_version = "3.7".parse().ok();
            it.environment().active_slots = vec![active.into()];
        });
    }
}

/// Makes the task an imported outbox beside a connector that streams.
fn import_outbox(setup: &mut Setup, rewrite: Option<(&str, &str)>) {
    setup.spec.format.debezium.debezium_version = "3.7".parse().ok();
    setup.environment().active_slots = vec!["debezium".into()];
    setup.rule().topic = "event.{route}".into();
    setup.rule().outbox = Some(Box::default());
    let rewrite =
        rewrite.map(|(from, to)| TopicRewrite { from: from.to_owned().into(), to: to.into() });
    setup.rule().topic_rewrites = rewrite.into_iter().collect();
}

fn imported_outbox_is_checked_against_the_topics_of_its_routes(check: &Check) {
    let renamed = Some((r"event\.(order|user)", "{1}-events"));
    for (rewrite, existing, outcome) in [
        (None, "event.order", Overridable),
        (None, "clicks", Pass),
        (renamed, "order-events", Overridable),
        (renamed, "event.invoice", Overridable),
        (renamed, "event.order", Pass),
        (Some(("(.*)", "staging.{1}")), "event.order", Pass),
        (Some(("(.*)", "rehearsal.{1}")), "rehearsal.event.order", Pass),
    ] {
        check.item("topic_collision", outcome, |setup| {
            import_outbox(setup, rewrite);
            setup.all_topics = Ok(vec![existing.to_owned()]);
        });
    }
    check.item("topic_collision", Overridable, |setup| {
        import_outbox(setup, None);
        setup.all_topics = Err(Fault::new(FaultKind::TargetUnreachable, "brokers k:9092", "away"));
    });
}

fn topic_of_transactions_reveals_a_running_connector(check: &Check) {
    check.item("topic_collision", Overridable, |setup| {
        import_outbox(setup, None);
        setup.topic().name = "shop.transaction".into();
        let transactions = serde_json::json!({"topic": "shop.transaction"});
        setup.spec.format.debezium.transactions = serde_json::from_value(transactions).unwrap();
    });
}

fn topic_template_collisions_are_reported(check: &Check) {
    for (template, debezium, outcome) in [
        ("{schema}.{table}", Some("3.7"), Overridable),
        ("{schema}.{table}", None, Warn),
        ("all", None, Pass),
    ] {
        check.item("topic_collision", outcome, |it| {
            it.spec.format.debezium.debezium_version = debezium.map(|text| text.parse().unwrap());
            it.rule().topic = template.into();
            it.rule().tables = vec![public("a b"), public("a/b")];
        });
    }
}

fn unwritable_partitions_fail(check: &Check) {
    let with_health = |leaderless, in_sync, outcome| {
        check.item("topic_partitions", outcome, |it| {
            it.topic().min_insync_replicas = 2;
            it.topic().replication_factor = 3;
            let topic = "orders".into();
            it.target.health =
                vec![PartitionHealth { topic, leaderless, least_in_sync: Some(in_sync) }];
        })
    };
    with_health(vec![1, 3], 0, Overridable).finds("partitions 1, 3");
    with_health(Vec::new(), 1, Overridable).finds("min.insync.replicas");
    with_health(Vec::new(), 2, Pass);
    check.item("topic_partitions", Warn, |it| create_topics(it, 6));
}

fn compacted_topic_fails_with_keyless_records(check: &Check) {
    let compact = |it: &mut Setup| it.topic().cleanup_policy = "compact".into();
    let compacted = |outcome, change: fn(&mut Setup)| {
        check.item("topic_policy", outcome, |it| {
            compact(it);
            change(it);
        })
    };
    check.only("topic_policy", Warn, compact);
    compacted(Fail, |it| it.spec.format.key = RecordKey::None).finds("format.key");
    // Every record would become a dead letter.
    compacted(Fail, |it| {
        it.spec.format.key = RecordKey::None;
        it.spec.on_bad_record = BadRecord::DeadLetter("dead".into());
        it.spec.target.create_topics.get_or_insert_default().compact_after = "7d".parse().ok();
    });
    compacted(Overridable, |it| it.rule().operations.truncate = true).finds("TRUNCATE");
    compacted(Fail, |it| it.table().unique_keys.clear()).finds("Orders");
    compacted(Overridable, |it| {
        it.table().unique_keys.clear();
        it.spec.on_bad_record = BadRecord::DeadLetter("orders".into());
        it.rule().topic = "others".into();
    });
}

fn login_failure_is_distinct_from_connection_failure(check: &Check) {
    let fault = Fault::new(FaultKind::TargetDenied, "brokers k:9092", "login refused");
    let refused =
        |it: &mut Setup| it.target.brokers = Err(fault.clone().remedy("correct the password"));
    check.only("target_auth", Fail, refused);
    check.item("target_connect", Pass, refused);
    assert_eq!(Setup::items(refused).last().expect("an item").name, "target_auth");
    check.item("target_auth", Warn, |it| {
        let security = &mut it.spec.target.security;
        security.protocol = SecurityProtocol::SaslPlaintext;
        security.sasl = Some(tidewire_samples::sasl(SaslMechanism::Plain, "tide", "x"));
    });
    check.item("target_auth", Pass, |_| {});
}

fn brokers_without_topic_ids_are_old(check: &Check) {
    let old = |it: &mut Setup, release| {
        it.topic().id = TopicId::UNKNOWN;
        it.target.release = release;
    };
    check.only("target_version", Warn, |it| old(it, None));
    check.item("target_transactions", Fail, |it| old(it, Some(KafkaRelease::V2_3)));
    check
        .item("target_transactions", Fail, |it| {
            old(it, Some(KafkaRelease::V1_0));
            it.spec.snapshot.mode = tidewire_shared::documents::spec::SnapshotMode::Initial;
            it.spec.atomic = true;
        })
        .advises("delivery: at_least_once, snapshot.mode: never, atomic: false");
    check.item("target_version", Pass, |_| {});
}

fn only_a_message_limit_of_a_topic_may_be_overridden(check: &Check) {
    check.only("topic_policy", Overridable, |it| it.topic().max_message_bytes = 1_000);
    check.only("topic_policy", Fail, |it| {
        it.topic().max_message_bytes = 1_000;
        it.topic().min_insync_replicas = 2;
    });
}

fn replication_factor_cannot_exceed_broker_count(check: &Check) {
    for (brokers, outcome) in [(1, Fail), (3, Pass)] {
        check.item("topics_exist", outcome, |it| {
            create_topics(it, 4);
            it.target.topics[0].1 = Ok(None);
            it.target.brokers = Ok(brokers);
        });
    }
}

fn unreported_settings_are_unknown_rather_than_wrong(check: &Check) {
    let unreported = TopicFacts {
        cleanup_policy: String::new(),
        max_message_bytes: u64::MAX,
        min_insync_replicas: 0,
        replication_factor: 3,
        ..topic()
    };
    assert!(!unreported.is_on_legacy_brokers());
    let change = |it: &mut Setup| {
        *it.topic() = unreported.clone();
        it.target.positions_topic = Ok(Some(unreported.clone()));
        it.target.brokers = Ok(3);
    };
    check.item("topic_policy", Pass, change).finds("max.message.bytes, min.insync.replicas");
    check.item("target_transactions", Warn, change);
}

fn only_the_latest_task_with_the_same_source_and_topic_is_a_predecessor(check: &Check) {
    let Setup { spec, source, target, .. } = Setup::default();
    let task = CdcSuccessor { spec: &spec, source: &source, target: &target };
    let changed = |change: fn(&mut EarlierPosition<PgPosition>)| {
        let mut earlier = EarlierPosition {
            record: ShardRecord {
                cluster: "lost".parse().unwrap(),
                shard: ShardId { task: "old".parse().unwrap(), index: 0 },
                task_name: spec.name.to_string(),
                node: "local".into(),
                source: SourceIdentity::Postgres {
                    system_id: source.server.system_id,
                    database: String::new(),
                    hosts: Vec::new(),
                },
                topics: [("orders".into(), WrittenTopic { id: topic().id, ..<_>::default() })]
                    .into(),
                topic_patterns: Vec::new(),
                lineage: Default::default(),
                output_digest: 0,
                partition: 0,
                serial: 9,
                written_at: WallTime::from_millis(1),
                is_deleted: false,
            },
            orphaned: true,
            position: PgPosition {
                system_id: source.server.system_id,
                timeline: 1,
                lsn: Lsn(8),
                delivered: Lsn(8),
                inside: None,
                incarnation: 0,
                fingerprint: 0,
                next_ordinal: 0,
                publications: Vec::new().into(),
                slot_restart: Lsn::ZERO,
                tables: None,
                rejected_tables: Default::default(),
                last_version: 0,
            },
        };
        change(&mut earlier);
        earlier
    };
    assert!(task.follows(&changed(|_| {})));
    assert!(!task.follows(&changed(|other_server| other_server.position.system_id += 1)));
    assert!(!task.follows(&changed(|recreated_topic| {
        recreated_topic.record.topics.get_mut("orders").unwrap().id.0 += 1
    })));
    let renamed = changed(|earlier| earlier.record.task_name.push('2'));
    assert!(!task.follows(&renamed));
    let mut with_slot = source.clone();
    with_slot.environment.other_slots.push("tidewire_old".into());
    let task_with_slot = CdcSuccessor { source: &with_slot, ..task };
    assert!(task_with_slot.follows(&renamed));

    check.record(task.check(&[changed(|_| {})]), Overridable);
    check.record(task_with_slot.check(&[changed(|_| {})]), Overridable);
    let own = changed(|later| {
        (later.record.written_at, later.orphaned) = (WallTime::from_millis(2), false)
    });
    check.record(task.check(&[own, changed(|_| {})]), Pass);
}

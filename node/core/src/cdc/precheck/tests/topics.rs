//! Tests for the target prechecks of CDC tasks.

use tidewire_shared::spec::{CreateTopics, SaslMechanism, SecurityProtocol};

use super::*;
use crate::facts::{OtherTask, PartitionHealth};

fn other_task(brokers: &str, topics: &[&str]) -> OtherTask {
    OtherTask {
        task: "billing".into(),
        brokers: vec![brokers.into()],
        topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
        ..OtherTask::default()
    }
}

fn collision_item(
    spec: &PostgresTask,
    other_tasks: &[OtherTask],
    target_facts: &TargetPrecheck,
) -> CheckItem {
    let tables = resolve(&spec.objects, "shop", &[]);
    let items = check_target(&TargetInput {
        spec,
        tables: &tables,
        positions_in: None,
        other_tasks,
        source: None,
        observed: target_facts,
    });
    named(items, "topic_collision")
}

#[test]
fn shared_topic_is_overridable_failure() {
    use CheckResult::{Fail, Pass};
    let fine = || target(Some(topic()));
    let expected = (
        "topic_collision",
        Fail,
        "task billing writes to orders too",
        "consumers would see records from different sources in one topic",
        "choose other topics, or delete the task that is not needed",
        true,
    );
    let same = other_task("K:9092", &["clicks", "orders"]);
    assert_eq!(fields(&collision_item(&spec(), &[same], &fine())), expected);
    let pattern = other_task("k:9092", &["ord*"]);
    assert_eq!(fields(&collision_item(&spec(), &[pattern], &fine())), expected);
    // The same cluster, reached through a different broker address.
    let mut target_facts = fine();
    target_facts.cluster.addresses = vec!["10.0.0.1:9092".into()];
    assert_eq!(
        fields(&collision_item(
            &spec(),
            &[other_task("10.0.0.1:9092", &["orders"])],
            &target_facts
        )),
        expected
    );
    for apart in [other_task("other:9092", &["orders"]), other_task("k:9092", &["clicks", "x*"])] {
        let item = collision_item(&spec(), &[apart], &fine());
        let passed =
            ("topic_collision", Pass, "no other task writes to these topics", "", "", false);
        assert_eq!(fields(&item), passed);
    }
}

#[test]
fn topic_template_collisions_fail() {
    let mut spec = spec();
    spec.objects[0].topic = "{schema}.{table}".into();
    spec.objects[0].tables = ["a b", "a/b"].map(table_named).to_vec();
    let item = collision_item(&spec, &[], &target(None));
    let expected = (
        "topic_collision",
        CheckResult::Fail,
        "\"public\".\"a b\", \"public\".\"a/b\" map to the same topic public.a_b",
        "consumers would see records from different sources in one topic",
        "set a distinct topic for each table",
        true,
    );
    assert_eq!(fields(&item), expected);
    spec.objects[0].topic = "all".into();
    assert_eq!(collision_item(&spec, &[], &target(None)).result, CheckResult::Pass);
}

fn table_named(table: &str) -> TableName {
    TableName { schema: "public".into(), table: table.into() }
}

#[test]
fn unwritable_partitions_fail() {
    use CheckResult::{Fail, Pass, Warn};
    let with = |spec: &PostgresTask, health: PartitionHealth, min_insync_replicas| {
        let replicated = TopicFacts { min_insync_replicas, replication_factor: 3, ..topic() };
        let target_facts = TargetPrecheck { health: vec![health], ..target(Some(replicated)) };
        named(run_target_checks(spec, &target_facts), "topic_partitions")
    };
    let health = |leaderless: &[u32], least| PartitionHealth {
        topic: "orders".into(),
        leaderless: leaderless.to_vec(),
        least_in_sync: Some(least),
    };
    let message = "writes would block until enough brokers are available";
    let remedy = "start the brokers listed by `kafka-topics.sh --bootstrap-server k:9092 --describe \
         --unavailable-partitions` and `--under-min-isr-partitions`";
    let item = with(&spec(), health(&[1, 3], 0), 1);
    let found = "orders: no leader for partitions 1, 3";
    assert_eq!(fields(&item), ("topic_partitions", Fail, found, message, remedy, true));
    let item = with(&spec(), health(&[], 1), 2);
    let found = "orders: 1 replicas in sync, min.insync.replicas is 2";
    assert_eq!(fields(&item), ("topic_partitions", Fail, found, message, remedy, true));
    let item = with(&spec(), health(&[], 2), 2);
    assert_eq!(fields(&item), ("topic_partitions", Pass, "orders 4", "", "", false));

    let mut creating = spec();
    creating.target.create_topics =
        Some(CreateTopics { partitions: 6, replication_factor: 3, ..Default::default() });
    let item = with(&creating, health(&[], 3), 1);
    let expected = (
        "topic_partitions",
        Warn,
        "orders has 4 partitions instead of 6",
        "target.createTopics does not change topics that exist",
        "correct target.createTopics, or delete these topics if they are empty",
        false,
    );
    assert_eq!(fields(&item), expected);
}

#[test]
fn compacted_topic_fails_with_keyless_records() {
    let compacted = TopicFacts { cleanup_policy: "compact".into(), ..topic() };
    let target_facts = target(Some(compacted));
    let policy_item = |spec: &PostgresTask, change: fn(&mut SourcePrecheck)| {
        let mut source = source();
        change(&mut source);
        let tables = resolve(&spec.objects, "shop", &[]);
        let input = TargetInput {
            spec,
            tables: &tables,
            positions_in: None,
            other_tasks: &[],
            source: Some(&source),
            observed: &target_facts,
        };
        named(check_target(&input), "topic_policy")
    };
    assert_eq!(policy_item(&spec(), |_| {}).result, CheckResult::Warn, "every record has a key");
    let mut truncates = spec();
    truncates.objects[0].operations.truncate = true;
    let mut dead_letters = spec();
    dead_letters.on_bad_record = BadRecord::DeadLetter("orders".into());
    dead_letters.objects[0].topic = "others".into();
    let keyless = |target_facts: &mut SourcePrecheck| target_facts.tables[0].unique_keys.clear();
    for (spec, change, why, overridable) in [
        (
            &truncates,
            (|_| {}) as fn(&mut SourcePrecheck),
            "a TRUNCATE of \"public\".\"Orders\"",
            true,
        ),
        (&spec(), keyless, "\"public\".\"Orders\"", false),
        (&dead_letters, keyless, "\"public\".\"Orders\"", true),
    ] {
        let item = policy_item(spec, change);
        assert_eq!((item.result, item.overridable), (CheckResult::Fail, overridable), "{item:?}");
        assert!(item.found.contains(&format!("{why} has no key")), "{item:?}");
    }
}

#[test]
fn login_failure_is_distinct_from_connection_failure() {
    let fault = Fault::new(FaultKind::TargetDenied, "brokers k:9092", "login refused")
        .remedy("correct user and password");
    let target_facts = TargetPrecheck { brokers: Err(fault), ..target(None) };
    let items = run_target_checks(&spec(), &target_facts);
    let names: Vec<_> = items.iter().map(|item| (item.name.as_str(), item.result)).collect();
    assert_eq!(names, [("target_connect", CheckResult::Pass), ("target_auth", CheckResult::Fail)]);
    let expected = (
        "target_auth",
        CheckResult::Fail,
        "brokers k:9092",
        "login refused",
        "correct user and password",
        false,
    );
    assert_eq!(fields(&items[1]), expected);
    let mut plain = spec();
    plain.target.security.protocol = SecurityProtocol::SaslPlaintext;
    plain.target.security.sasl = Some(tidewire_samples::sasl(SaslMechanism::Plain, "tide", "x"));
    let item = named(run_target_checks(&plain, &target(Some(topic()))), "target_auth");
    let expected = (
        "target_auth",
        CheckResult::Warn,
        "user tide, PLAIN without TLS",
        "the password is sent unencrypted",
        "set target.security.protocol: sasl_ssl, or mechanism: SCRAM-SHA-512",
        false,
    );
    assert_eq!(fields(&item), expected);
    let item = named(run_target_checks(&spec(), &target(Some(topic()))), "target_auth");
    assert_eq!(
        fields(&item),
        ("target_auth", CheckResult::Pass, "no authentication", "", "", false)
    );
}

#[test]
fn brokers_without_topic_ids_are_old() {
    let old = TopicFacts { id: (0, 0), ..topic() };
    let target_facts = |release| TargetPrecheck { release, ..target(Some(old.clone())) };
    let item = only(run_target_checks(&spec(), &target_facts(None)));
    let expected = (
        "target_version",
        CheckResult::Warn,
        "older than 2.8: topics have no ids",
        "a recreated topic cannot be detected",
        "upgrade the brokers to 2.8 or later",
        false,
    );
    assert_eq!(fields(&item), expected);
    let items = run_target_checks(&spec(), &target_facts(Some(Release::V2_3)));
    let item = named(items, "target_transactions");
    assert_eq!(
        (item.result, item.found.as_str()),
        (CheckResult::Fail, "2.3 or later, older than 2.5")
    );
    let item = named(run_target_checks(&spec(), &target(Some(topic()))), "target_version");
    assert_eq!(fields(&item), ("target_version", CheckResult::Pass, "2.8 or later", "", "", false));
}

#[test]
fn only_a_message_limit_of_a_topic_may_be_overridden() {
    let of = |facts: TopicFacts| {
        named(run_target_checks(&spec(), &target(Some(facts))), "topic_policy").overridable
    };
    let small = TopicFacts { max_message_bytes: 1_000, ..topic() };
    assert!(of(small.clone()));
    assert!(!of(TopicFacts { min_insync_replicas: 2, ..small }));
}

#[test]
fn every_item_has_a_rule_in_report_order() {
    let mut names: Vec<String> = items(false, |_| {}).into_iter().map(|item| item.name).collect();
    names.extend(
        run_target_checks(&spec(), &target(Some(topic()))).into_iter().map(|item| item.name),
    );
    let rules = tidewire_shared::precheck::item_rules().iter().map(|it| it.name);
    let in_order: Vec<_> = rules.filter(|rule| names.iter().any(|name| name == rule)).collect();
    assert_eq!(names, in_order);
}

#[test]
fn replication_factor_cannot_exceed_broker_count() {
    use CheckResult::{Fail, Pass};
    let mut creating = spec();
    creating.target.create_topics =
        Some(CreateTopics { partitions: 4, replication_factor: 3, ..Default::default() });
    let mut target_facts = target(None);
    target_facts.topics = vec![("orders".into(), Ok(None))];
    target_facts.brokers = Ok(1);
    let item = named(run_target_checks(&creating, &target_facts), "topics_exist");
    let expected = (
        "topics_exist",
        Fail,
        "orders would be created with 3 replicas",
        "the replication factor exceeds the number of brokers (1)",
        "set target.createTopics.replicationFactor: 1",
        false,
    );
    assert_eq!(fields(&item), expected);
    target_facts.brokers = Ok(3);
    let item = named(run_target_checks(&creating, &target_facts), "topics_exist");
    assert_eq!((item.result, item.found.as_str()), (Pass, "0 exist, 1 will be created"));
}

#[test]
fn unreported_settings_are_unknown_rather_than_wrong() {
    let unreported = TopicFacts {
        cleanup_policy: String::new(),
        max_message_bytes: u64::MAX,
        min_insync_replicas: 0,
        replication_factor: 3,
        ..topic()
    };
    assert!(!unreported.is_on_legacy_brokers());
    let positions_topic = Ok(Some(unreported.clone()));
    let target_facts =
        TargetPrecheck { brokers: Ok(3), positions_topic, ..target(Some(unreported)) };
    let policy = named(run_target_checks(&spec(), &target_facts), "topic_policy");
    assert_eq!(policy.result, CheckResult::Pass);
    assert!(policy.found.ends_with("cleanup.policy, max.message.bytes, min.insync.replicas"));
    let positions = named(run_target_checks(&spec(), &target_facts), "target_transactions");
    assert_eq!(positions.result, CheckResult::Warn);
}

#[test]
fn only_the_latest_task_with_the_same_source_and_topic_is_a_predecessor() {
    use crate::cdc::precheck::CdcSuccessor;
    use crate::delivery::startup::TopicPin;
    use crate::precheck::earlier_position::{EarlierPosition, Successor};
    use tidewire_shared::{Lsn, PgPosition, ShardId};

    let (spec, source, target) = (spec(), source(), target(Some(topic())));
    let task = CdcSuccessor { spec: &spec, source: &source, target: &target };
    let changed = |change: fn(&mut EarlierPosition<PgPosition>)| {
        let mut earlier = EarlierPosition {
            cluster: "lost".parse().unwrap(),
            shard: ShardId { task: "old".parse().unwrap(), index: 0 },
            task_name: spec.name.to_string(),
            written_at_ms: 1,
            orphaned: true,
            topics: vec![TopicPin { name: "orders".into(), id: topic().id, partitions: 4 }],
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
                catalog_xmin: 0,
            },
        };
        change(&mut earlier);
        earlier
    };
    assert!(task.follows(&changed(|_| {})));
    assert!(!task.follows(&changed(|other_server| other_server.position.system_id += 1)));
    assert!(!task.follows(&changed(|recreated_topic| recreated_topic.topics[0].id.0 += 1)));
    let renamed = changed(|earlier| earlier.task_name.push('2'));
    assert!(!task.follows(&renamed));
    let mut with_slot = source.clone();
    with_slot.environment.other_slots.push("tidewire_old".into());
    assert!(CdcSuccessor { source: &with_slot, ..task }.follows(&renamed));

    assert_eq!(task.check(&[changed(|_| {})]).result, CheckResult::Fail);
    let own = changed(|later| (later.written_at_ms, later.orphaned) = (2, false));
    assert_eq!(task.check(&[own, changed(|_| {})]).result, CheckResult::Pass);
}

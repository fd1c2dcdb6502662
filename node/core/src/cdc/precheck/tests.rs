use tidewire_shared::precheck::{CheckItem, CheckResult};
use tidewire_shared::spec::{
    BadRecord, Managed, NamePattern, ObjectRule, PostgresTask, RecordKey, StartAt, TableName,
    TablePattern, TlsMode,
};
use tidewire_shared::{Fault, FaultKind, Lsn};

use super::*;
use crate::cdc::facts::{
    MismatchedPartition, ServerFacts, SlotFacts, SlotOwner, SourceEnvironment, SourcePrecheck,
    TableFacts, TargetPrecheck, UniqueKey,
};
use crate::cdc::objects::resolve;
use crate::facts::{ClusterFacts, Release, TopicFacts};

mod environment;
mod publication;
mod selection;
mod tables;
mod topics;

fn orders() -> TableName {
    TableName { schema: "public".into(), table: "Orders".into() }
}

fn spec() -> PostgresTask {
    let mut task = tidewire_samples::postgres_task();
    task.source.hosts = vec!["db:5432".into()];
    task.source.user = "tide".into();
    task.source.tls.mode = TlsMode::Disable;
    task.target.brokers = vec!["k:9092".into()];
    task.objects[0].tables = vec![orders()];
    task
}

fn key(name: &str, primary: bool, not_null: bool) -> UniqueKey {
    let columns = vec!["id".into()];
    UniqueKey {
        name: name.into(),
        primary,
        replica_identity: false,
        not_null,
        columns,
        ..UniqueKey::default()
    }
}

fn source() -> SourcePrecheck {
    SourcePrecheck {
        all_tables: Vec::new(),
        server: ServerFacts {
            system_id: 7,
            timeline: 1,
            flush_lsn: Lsn(0x200),
            version_num: 150_018,
            in_recovery: false,
            wal_level: "logical".into(),
        },
        version: "15.18".into(),
        may_replicate: Some(true),
        rds: false,
        may_create: true,
        slots: (10, 3),
        wal_senders: (10, 3),
        slot: None,
        publication: None,
        slot_predates_publication: false,
        tables: vec![TableFacts {
            name: orders(),
            oid: 1,
            kind: 'r',
            persistence: 'p',
            identity: 'd',
            reachable: true,
            selectable: true,
            owner: "shop_owner".into(),
            superuser_owned: false,
            owned: true,
            columns: Vec::new(),
            unique_keys: vec![key("orders_pkey", true, true)],
            ..TableFacts::default()
        }],
        mismatched_partitions: Vec::new(),
        shifted_partitions: Vec::new(),
        encoding: "UTF8".into(),
        environment: SourceEnvironment::default(),
    }
}

fn slot() -> SlotFacts {
    SlotFacts {
        name: "tidewire_k".into(),
        plugin: "pgoutput".into(),
        database: "shop".into(),
        temporary: false,
        two_phase: false,
        restart_lsn: None,
        confirmed_flush: None,
        wal_status: "reserved".into(),
        invalidation: None,
        active_pid: None,
        active_application: None,
        failover: false,
        synced: false,
    }
}

fn items(started_before: bool, change: impl FnOnce(&mut SourcePrecheck)) -> Vec<CheckItem> {
    let mut facts = source();
    change(&mut facts);
    run_checks(&spec(), started_before, &facts)
}

fn run_checks(spec: &PostgresTask, started_before: bool, facts: &SourcePrecheck) -> Vec<CheckItem> {
    run_with_slot_owners(spec, started_before, &[], facts)
}

/// Like [`run_checks`], with slots owned by other tasks.
fn run_with_slot_owners(
    spec: &PostgresTask,
    started_before: bool,
    slot_owners: &[SlotOwner],
    facts: &SourcePrecheck,
) -> Vec<CheckItem> {
    let tables = resolve(&spec.objects, "shop", &[]);
    check_source(&SourceInput {
        spec,
        tables: &tables,
        listed: &[],
        slot: "tidewire_k",
        publication: "tidewire_k",
        started_before,
        before: None,
        slot_owners,
        facts: Ok(facts),
    })
}

fn run_target_checks(spec: &PostgresTask, facts: &TargetPrecheck) -> Vec<CheckItem> {
    let tables = resolve(&spec.objects, "shop", &[]);
    check_target(&TargetInput {
        spec,
        tables: &tables,
        positions_in: None,
        other_tasks: &[],
        source: None,
        observed: facts,
    })
}

/// Returns the user-visible fields of an item.
fn fields(item: &CheckItem) -> (&str, CheckResult, &str, &str, &str, bool) {
    let CheckItem { name, result, found, message, remedy, overridable, .. } = item;
    (name, *result, found, message, remedy, *overridable)
}

fn named(items: Vec<CheckItem>, name: &str) -> CheckItem {
    let item = items.into_iter().find(|item| item.name == name);
    item.expect(name)
}

/// Asserts that exactly one item does not pass, and returns it.
fn only(items: Vec<CheckItem>) -> CheckItem {
    let mut problems: Vec<_> =
        items.into_iter().filter(|item| item.result != CheckResult::Pass).collect();
    assert_eq!(problems.len(), 1, "{problems:?}");
    let item = problems.remove(0);
    assert!(!item.remedy.is_empty() && !item.found.is_empty() && !item.message.is_empty());
    item
}

#[test]
fn valid_source_passes_all_checks() {
    let items = items(false, |_| {});
    let names: Vec<_> = items.iter().map(|item| item.name.as_str()).collect();
    let expected = [
        "source_connect",
        "source_version",
        "source_account",
        "wal_level",
        "replication_slots",
        "wal_senders",
        "slot_state",
        "publication",
        "tables_exist",
        "tables_keyed",
        "tables_logged",
        "partition_roots",
        "child_tables",
        "column_types",
        "large_objects",
        "snapshot",
        "long_transactions",
        "slot_failover",
        "synchronous_standby",
        "wal_retention",
        "heartbeat_rights",
        "slots_on_database",
        "clock_skew",
    ];
    assert_eq!(names, expected);
    assert!(items.iter().all(|item| item.result == CheckResult::Pass), "{items:?}");
}

#[test]
fn each_source_problem_fails_its_own_item() {
    type Change = fn(&mut SourcePrecheck);
    let cases: [(&str, Change); 16] = [
        ("source_connect", |facts| facts.server.in_recovery = true),
        ("source_version", |facts| facts.server.version_num = 100_023),
        ("source_account", |facts| facts.may_replicate = Some(false)),
        ("source_account", |facts| facts.may_create = false),
        ("wal_level", |facts| facts.server.wal_level = "replica".into()),
        ("replication_slots", |facts| facts.slots = (3, 3)),
        ("wal_senders", |facts| facts.wal_senders = (3, 3)),
        ("slot_state", |facts| {
            facts.slot = Some(SlotFacts { plugin: "wal2json".into(), ..slot() })
        }),
        ("tables_exist", |facts| facts.tables.clear()),
        ("tables_exist", |facts| facts.tables[0].selectable = false),
        ("tables_keyed", |facts| facts.tables[0].unique_keys.clear()),
        ("tables_keyed", |facts| {
            let other = UniqueKey { columns: vec!["code".into()], ..key("code", false, true) };
            facts.tables[0].identity = 'i';
            facts.tables[0].unique_keys.push(UniqueKey { replica_identity: true, ..other });
        }),
        ("tables_keyed", |facts| {
            let root_identity = facts.tables[0].identity;
            let name = TableName { schema: "public".into(), table: "orders_2026".into() };
            facts.mismatched_partitions.push(MismatchedPartition {
                name,
                root: orders(),
                root_identity,
            });
        }),
        ("tables_logged", |facts| facts.tables[0].persistence = 'u'),
        ("tables_logged", |facts| {
            (facts.tables[0].kind, facts.tables[0].identity) = ('f', 'n');
            facts.tables[0].unique_keys.clear();
        }),
        ("column_types", |facts| facts.encoding = "SQL_ASCII".into()),
    ];
    for (name, change) in cases {
        let item = only(items(false, change));
        assert_eq!((item.name.as_str(), item.result), (name, CheckResult::Fail), "{item:?}");
    }
    for warned in [190_000, 110_022, 120_022, 170_005] {
        let item = only(items(false, |facts| facts.server.version_num = warned));
        assert_eq!((item.name.as_str(), item.result), ("source_version", CheckResult::Warn));
    }
    for fine in [130_022, 170_006, 180_000] {
        let all = items(false, |facts| facts.server.version_num = fine);
        assert!(all.iter().all(|item| item.result == CheckResult::Pass), "{fine}: {all:?}");
    }
}

#[test]
fn partition_by_columns_must_be_in_replica_identity() {
    let mut spec = spec();
    spec.objects[0].partition_by = vec!["tenant".into()];
    let check = |identity: char| {
        let mut facts = source();
        facts.tables[0].identity = identity;
        facts.tables[0].columns = vec![environment::column("tenant", 23)];
        run_checks(&spec, false, &facts)
    };
    let item = only(check('d'));
    assert_eq!(item.name, "tables_keyed");
    assert!(item.found.contains("tenant") && item.remedy.ends_with("FULL;"), "{item:?}");
    assert!(check('f').iter().all(|item| item.result == CheckResult::Pass));
}

#[test]
fn existing_slot_must_exist() {
    let mut spec = spec();
    spec.source.slot = Managed::Existing("tidewire_k".into());
    let absent = named(run_checks(&spec, false, &source()), "slot_state");
    assert_eq!(absent.result, CheckResult::Fail);
    assert!(
        absent.remedy.contains("pg_create_logical_replication_slot('tidewire_k'"),
        "{absent:?}"
    );
}

#[test]
fn remedy_does_not_drop_another_consumers_slot() {
    let mut spec = spec();
    spec.source.slot = Managed::Existing("debezium".into());
    let check = |slot: SlotFacts| {
        let facts = SourcePrecheck { slot: Some(slot), ..source() };
        named(run_checks(&spec, false, &facts), "slot_state")
    };
    let theirs = || SlotFacts { name: "debezium".into(), ..slot() };
    for slot in [
        SlotFacts { database: "billing".into(), ..theirs() },
        SlotFacts { plugin: "wal2json".into(), ..theirs() },
    ] {
        let item = check(slot);
        assert_eq!(item.result, CheckResult::Fail);
        assert!(item.remedy.starts_with("use a different slot"), "{item:?}");
    }
    let lost = check(SlotFacts { wal_status: "lost".into(), ..theirs() });
    assert_eq!(lost.remedy, "SELECT pg_drop_replication_slot('debezium');");
}

#[test]
fn publication_newer_than_slot_warns() {
    let mut spec = spec();
    spec.source.slot = Managed::Existing("tidewire_k".into());
    spec.source.publication = Managed::Existing("tidewire_k".into());
    let check = |publication_is_younger, started_before| {
        let publication = publication::published(&["Orders"]);
        let (slot, publication) = (Some(slot()), Some(publication));
        let facts = SourcePrecheck {
            slot,
            publication,
            slot_predates_publication: publication_is_younger,
            ..source()
        };
        named(run_checks(&spec, started_before, &facts), "publication").result
    };
    assert_eq!(check(true, false), CheckResult::Warn);
    assert_eq!(check(false, false), CheckResult::Pass);
    assert_eq!(check(true, true), CheckResult::Pass, "the task is already past that LSN");
}

#[test]
fn slot_in_use_fails() {
    let mut spec = spec();
    spec.source.slot = Managed::Existing("tidewire_k".into());
    let facts = |active_pid| SourcePrecheck {
        slot: Some(SlotFacts {
            active_pid,
            active_application: Some("psql".into()),
            confirmed_flush: Some(Lsn(0x100)),
            ..slot()
        }),
        ..source()
    };
    let check = |owners: &[SlotOwner], active_pid| {
        named(run_with_slot_owners(&spec, false, owners, &facts(active_pid)), "slot_state")
    };
    let owner = |slot: &str, deleted| SlotOwner { slot: slot.into(), task: "old".into(), deleted };
    assert_eq!(check(&[owner("tidewire_j", false)], None).result, CheckResult::Pass);
    for (owners, active, fragments) in [
        (vec![owner("tidewire_k", false)], None, ["task old", "tidewire task terminate old"]),
        (vec![owner("tidewire_k", true)], None, ["deleted task old", "use a different slot"]),
        (vec![], Some(42), ["backend 42 `psql`", "pg_terminate_backend(42)"]),
    ] {
        let item = check(&owners, active);
        assert_eq!((item.result, item.overridable), (CheckResult::Fail, false));
        assert!(
            item.found.contains(fragments[0]) && item.remedy.contains(fragments[1]),
            "{item:?}"
        );
    }
    let later = named(run_with_slot_owners(&spec, true, &[], &facts(Some(42))), "slot_state");
    assert_eq!(later.result, CheckResult::Pass, "its own session");
}

#[test]
fn unreserved_slot_reports_retained_wal() {
    let mut facts = source();
    facts.publication = publication::published(&["Orders"]).into();
    facts.server.flush_lsn = Lsn(96 << 20);
    facts.environment.wal_keep_bytes = Some(16 << 20);
    let (restart_lsn, confirmed_flush) = (Some(Lsn(32 << 20)), Some(Lsn(32 << 20)));
    let mut check = |status: &str| {
        let wal_status = status.to_owned();
        facts.slot = Some(SlotFacts { wal_status, restart_lsn, confirmed_flush, ..slot() });
        named(run_checks(&spec(), true, &facts), "slot_state")
    };
    for fine in ["reserved", "extended", ""] {
        assert_eq!(check(fine).result, CheckResult::Pass, "{fine}");
    }
    let numbers = "wal_status unreserved, holds 64MiB of WAL, max_slot_wal_keep_size 16MiB";
    let item = check("unreserved");
    assert_eq!(item.result, CheckResult::Warn);
    assert!(item.found.ends_with(numbers), "{item:?}");
    assert!(
        item.remedy.contains("ALTER SYSTEM SET max_slot_wal_keep_size = '51200MB'"),
        "{item:?}"
    );
    let lost = check("lost");
    assert_eq!(lost.result, CheckResult::Fail);
    assert!(lost.found.ends_with("max_slot_wal_keep_size 16MiB"), "{lost:?}");
}

#[test]
fn start_lsn_must_be_in_slot_range() {
    let mut spec = spec();
    let confirmed_flush = Some(Lsn(0x100));
    let facts = SourcePrecheck { slot: Some(SlotFacts { confirmed_flush, ..slot() }), ..source() };
    let mut check = |start: u64, started_before: bool| {
        spec.start = StartAt::Lsn(Lsn(start));
        named(run_checks(&spec, started_before, &facts), "slot_state")
    };
    assert_eq!(check(0x100, false).result, CheckResult::Pass);
    assert_eq!(check(0x200, false).result, CheckResult::Pass, "the end of the WAL");
    for outside in [0xFF, 0x201] {
        let item = check(outside, false);
        assert_eq!(item.result, CheckResult::Fail, "{outside}");
        assert!(item.found.contains("from 0/100 to 0/200") && item.remedy.contains("start: now"));
        assert_eq!(
            check(outside, true).result,
            CheckResult::Pass,
            "start is ignored after the first run"
        );
    }
}

#[test]
fn unmatched_pattern_warns() {
    let mut spec = spec();
    let name = |glob: &str| NamePattern::Glob(glob.into());
    spec.objects[0].patterns = vec![
        TablePattern { schema: name("publc"), table: name("*") },
        TablePattern { schema: name("public"), table: name("Ord*") },
    ];
    spec.objects[0].exclude = vec![TablePattern { schema: name("public"), table: name("Odrers*") }];
    let item = only(run_checks(&spec, false, &source()));
    assert_eq!((item.name.as_str(), item.result), ("tables_exist", CheckResult::Warn));
    assert_eq!(
        item.found,
        "1 table; no table matches `publc.*`; no table is excluded by `public.Odrers*`"
    );
}

#[test]
fn started_task_requires_its_slot() {
    let published = || Some(publication::published(&["Orders"]));
    let item = only(items(true, |facts| facts.publication = published()));
    assert_eq!(item.name, "slot_state");
    let healthy = items(true, |facts| {
        facts.publication = published();
        facts.slot = Some(slot());
        facts.slots = (3, 3);
    });
    assert!(healthy.iter().all(|item| item.result == CheckResult::Pass), "{healthy:?}");
}

#[test]
fn the_narrowest_identity_is_proposed() {
    let remedy = |identity: char, keys: Vec<UniqueKey>| {
        only(items(false, |facts| {
            facts.tables[0].identity = identity;
            facts.tables[0].unique_keys = keys;
        }))
        .remedy
    };
    let table = "ALTER TABLE \"public\".\"Orders\" REPLICA IDENTITY";
    assert_eq!(remedy('n', vec![key("pk", true, true)]), format!("{table} DEFAULT;"));
    assert_eq!(
        remedy('d', vec![key("b", false, true), key("a", false, false)]),
        format!("{table} USING INDEX \"b\";")
    );
    assert_eq!(remedy('d', vec![key("a", false, false)]), format!("{table} FULL;"));
}

#[test]
fn unreachable_source_produces_one_item() {
    let fault = Fault::new(FaultKind::SourceUnreachable, "db:5432", "refused").remedy("start it");
    let (slot, publication, started_before) = ("s", "p", false);
    let spec = spec();
    let items = check_source(&SourceInput {
        spec: &spec,
        tables: &[],
        listed: &[],
        slot,
        publication,
        started_before,
        before: None,
        slot_owners: &[],
        facts: Err(&fault),
    });
    assert_eq!(items.len(), 1);
    assert_eq!(only(items).name, "source_connect");
}

fn topic() -> TopicFacts {
    TopicFacts {
        name: "orders".into(),
        id: (1, 2),
        partitions: 4,
        cleanup_policy: "delete".into(),
        max_message_bytes: 1_048_588,
        min_insync_replicas: 1,
        replication_factor: 1,
        unclean_elections: false,
    }
}

fn target(topic: Option<TopicFacts>) -> TargetPrecheck {
    TargetPrecheck {
        brokers: Ok(1),
        cluster: ClusterFacts {
            id: Some("k".into()),
            addresses: vec!["k:9092".into()],
            link: None,
        },
        release: Some(Release::V2_8),
        health: Vec::new(),
        topics: vec![("orders".into(), Ok(topic))],
        writable: vec![("orders".into(), Ok(()))],
        transactions: Ok(()),
        positions_topic: Ok(None),
    }
}

#[test]
fn each_target_problem_has_its_own_item() {
    use CheckResult::{Fail, Warn};
    assert!(
        run_target_checks(&spec(), &target(Some(topic())))
            .iter()
            .all(|i| i.result == CheckResult::Pass)
    );
    let fault = || Fault::new(FaultKind::TargetDenied, "topic orders", "denied").remedy("grant it");
    let away = Fault::new(FaultKind::TargetUnreachable, "brokers k:9092", "away").remedy("start");
    let mut keyless = spec();
    keyless.format.key = RecordKey::None;
    let compact = || Some(TopicFacts { cleanup_policy: "compact".into(), ..topic() });
    let small = Some(TopicFacts { max_message_bytes: 1_000, ..topic() });
    let strict = Some(TopicFacts { min_insync_replicas: 2, ..topic() });
    let unclean = Some(TopicFacts { unclean_elections: true, replication_factor: 3, ..topic() });
    let fine = || target(Some(topic()));
    let cases = [
        ("target_connect", Fail, spec(), TargetPrecheck { brokers: Err(away), ..fine() }),
        ("topics_exist", Fail, spec(), target(None)),
        (
            "topic_rights",
            Fail,
            spec(),
            TargetPrecheck { writable: vec![("orders".into(), Err(fault()))], ..fine() },
        ),
        ("topic_policy", Warn, spec(), target(compact())),
        ("topic_policy", Warn, spec(), target(unclean)),
        ("topic_policy", Fail, keyless, target(compact())),
        ("topic_policy", Fail, spec(), target(small)),
        ("topic_policy", Fail, spec(), target(strict)),
        ("topic_policy", Warn, spec(), TargetPrecheck { brokers: Ok(3), ..fine() }),
        (
            "target_transactions",
            Fail,
            spec(),
            TargetPrecheck { transactions: Err(fault()), ..fine() },
        ),
        (
            "target_transactions",
            Fail,
            spec(),
            TargetPrecheck { positions_topic: Ok(Some(topic())), ..fine() },
        ),
    ];
    for (name, result, spec, facts) in cases {
        let item = only(run_target_checks(&spec, &facts));
        assert_eq!((item.name.as_str(), item.result), (name, result), "{item:?}");
    }
}

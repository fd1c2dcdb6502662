//! Tests for the prechecks of the source's environment.

use std::time::Duration;

use tidewire_shared::ByteSize;
use tidewire_shared::documents::spec::{HeartbeatMode, SlotFailover};

use super::*;
use crate::values::facts::{HeartbeatPrivileges, HostFacts, OpenTransactionFacts, Topology};

cases![
    long_transactions_warn,
    slot_failover_setup_is_checked,
    wal_retention_limits_warn,
    heartbeat_requires_privileges,
    heartbeat_table_must_be_published,
    second_task_on_database_warns,
    clock_skew_warns
];

fn long_transactions_warn(check: &Check) {
    let open = |age_ms: Option<u64>, prepared| OpenTransactionFacts {
        description: "pid 7 (app in shop, active)".into(),
        prepared,
        age: age_ms.map(Duration::from_millis),
        end_statement: "SELECT pg_terminate_backend(7);".into(),
    };
    let with = |slot, transactions, outcome| {
        check.item("long_transactions", outcome, |it| {
            it.source.slot = slot;
            it.environment().open_transactions = transactions;
        })
    };
    with(None, vec![open(Some(10_000), false)], Warn).finds("pid 7");
    with(None, vec![open(Some(9_999), false)], Pass);
    with(None, vec![open(None, false)], Pass);
    let item = with(Some(slot()), vec![open(Some(600_000), false), open(Some(5), true)], Warn);
    assert_eq!(item.finds("600 s").commands().len(), 1);
}

fn slot_failover_setup_is_checked(check: &Check) {
    use SlotFailover::{Auto, Off, On};
    check.item("slot_failover", Pass, |_| {});
    let unsupported = check.item("slot_failover", Fail, |it| it.spec.source.slot_failover = On);
    unsupported.fixed_by("source.slot.failover", "auto");
    let with_standby = |version_num, failover, awaited: &[&str], outcome| {
        check.item("slot_failover", outcome, |it| {
            it.source.server.version_num = version_num;
            it.spec.source.slot_failover = failover;
            let primary = HostFacts {
                version_num,
                physical_slots: vec!["b".into(), "idle".into()],
                connected_standbys: vec![Some("b".into())],
                awaited_slots: awaited.iter().map(ToString::to_string).collect(),
                ..HostFacts::default()
            };
            let standby = HostFacts {
                address: "db2:5432".into(),
                in_recovery: true,
                is_logical: true,
                sends_feedback: true,
                syncs_slots: true,
                ..HostFacts::default()
            };
            it.environment().topology =
                Topology { primary, others: vec![standby], unreachable: Vec::new() };
        })
    };
    with_standby(150_018, Auto, &[], Warn);
    let under_patroni = check
        .item("slot_failover", Warn, |it| it.environment().topology.primary.has_patroni = true);
    under_patroni.runs("ignore_slots=[{type: logical");
    with_standby(180_000, Off, &[], Warn);
    with_standby(180_000, Auto, &[], Warn).runs("= 'b';");
    with_standby(180_000, Auto, &["b", "gone"], Fail).finds("gone").runs("= 'b';");
    with_standby(180_000, Auto, &["b"], Pass);
    let not_synchronized = check.item("slot_failover", Fail, |it| {
        it.source.server.version_num = 170_006;
        it.spec.source.slot_failover = On;
        it.use_existing_slot(slot());
    });
    not_synchronized.runs(r#"ALTER_REPLICATION_SLOT "tidewire_k""#);
}

fn wal_retention_limits_warn(check: &Check) {
    check.item("wal_retention", Pass, |_| {});
    let item = check.item("wal_retention", Warn, |it| {
        it.environment().wal_keep_bytes = Some(1 << 30);
        it.environment().idle_slot_timeout = Duration::from_hours(12);
    });
    item.runs("max_slot_wal_keep_size = '51200MB'").runs("idle_replication_slot_timeout = 0");
    check.item("wal_retention", Pass, |it| {
        it.environment().wal_keep_bytes = Some(1 << 30);
        it.spec.source.wal_budget.limit = ByteSize(1 << 30);
    });
}

fn heartbeat_requires_privileges(check: &Check) {
    let name = "heartbeat_rights";
    check.item(name, Pass, |_| {});
    let emit = "pg_catalog.pg_logical_emit_message(boolean,text,text)";
    check
        .item(name, Fail, |it| it.environment().denied_emit_functions = vec![emit.into()])
        .runs(emit);
    let off = check.item(name, Warn, |it| it.spec.source.heartbeat.mode = HeartbeatMode::Off);
    off.fixed_by("source.heartbeat.mode", "auto");
    let with_access = |schema, table, outcome| {
        check.item(name, outcome, |it| {
            it.spec.source.heartbeat.mode = HeartbeatMode::Table;
            it.source.may_create = false;
            it.environment().heartbeat =
                HeartbeatPrivileges { schema, usage: true, table, owned: true };
        })
    };
    with_access(Some(true), Some(false), Fail).runs("GRANT SELECT, INSERT, UPDATE, DELETE");
    with_access(None, None, Fail).runs("CREATE SCHEMA");
    with_access(Some(false), None, Fail).runs("GRANT USAGE, CREATE");
    with_access(Some(true), Some(true), Pass);
    with_access(Some(true), None, Pass);
}

fn heartbeat_table_must_be_published(check: &Check) {
    let with = |privileges, publication, facts, outcome| {
        check.item("heartbeat_rights", outcome, |it| {
            it.spec.source.heartbeat.mode = HeartbeatMode::Table;
            it.spec.source.publication = publication;
            it.environment().heartbeat = privileges;
            it.source.publication = facts;
        })
    };
    let theirs =
        HeartbeatPrivileges { schema: Some(true), usage: true, table: Some(true), owned: false };
    let mut complete = published(&["Orders", "dts_postgres_heartbeat"]);
    complete.tables[1].name.schema = "tidewire".into();
    with(theirs, Managed::Managed, None, Fail).runs("OWNER TO");
    with(theirs, Managed::Managed, Some(complete.clone()), Pass);

    let existing = || Managed::Existing("shop pub".into());
    for privileges in [theirs, HeartbeatPrivileges { table: None, ..theirs }] {
        with(privileges, existing(), Some(published(&["Orders"])), Fail).runs("ADD TABLE");
    }
    with(theirs, existing(), Some(complete), Pass);

    let outside = HeartbeatPrivileges { usage: false, owned: true, ..theirs };
    with(outside, Managed::Managed, None, Fail).runs("GRANT USAGE").runs("GRANT SELECT");
}

fn second_task_on_database_warns(check: &Check) {
    let slots = vec!["audit".into(), "tidewire_other".into()];
    check.item("slots_on_database", Warn, |it| it.environment().other_slots = slots).finds("other");
    check.item("slots_on_database", Pass, |it| it.environment().other_slots = vec!["audit".into()]);
}

fn clock_skew_warns(check: &Check) {
    for (ahead_ms, error_ms, outcome) in [(-5_000, 0, Warn), (2, 3, Pass), (1_700, 700, Pass)] {
        check.item("clock_skew", outcome, |it| {
            it.environment().clock_ahead_ms = ahead_ms;
            it.environment().clock_error = Duration::from_millis(error_ms);
        });
    }
}

//! Tests for the server, account and slot prechecks.

use tidewire_shared::documents::spec::StartAt;

use super::*;

cases![
    each_server_problem_fails_its_own_item,
    server_version_is_checked,
    unreachable_source_produces_one_item,
    existing_slot_must_exist,
    remedy_does_not_drop_another_consumers_slot,
    slot_in_use_fails,
    unreserved_slot_reports_retained_wal,
    start_lsn_must_be_in_slot_range,
    started_task_requires_its_slot
];

fn each_server_problem_fails_its_own_item(check: &Check) {
    check.only("source_connect", Fail, |it| it.source.server.in_recovery = true);
    check.only("source_account", Fail, |it| it.source.may_replicate = Some(false));
    check.only("source_account", Fail, |it| it.source.may_create = false);
    check.only("wal_level", Fail, |it| it.source.server.wal_level = "replica".into());
    check.passes(|it| {
        it.source.server.wal_level = "replica".into();
        it.source.server.version_num = 190_000;
    });
    check.only("replication_slots", Fail, |it| it.source.slots.limit = 3);
    check.only("wal_senders", Fail, |it| it.source.wal_senders.limit = 3);
    check.only("replication_slots", Fail, |it| it.source.slots.reserved = 7);
    check.only("wal_senders", Fail, |it| it.source.wal_senders.reserved = 33);
    check.passes(|it| it.source.slots.reserved = 6);
}

fn server_version_is_checked(check: &Check) {
    let version = |major: u32, minor: u32| {
        move |it: &mut Setup| {
            it.source.server.version_num = major * 10_000 + minor;
            it.source.version = format!("{major}.{minor}");
        }
    };
    check.only("source_version", Fail, version(10, 23));
    for (major, minor) in [(20, 0), (11, 22), (12, 22), (17, 5)] {
        check.only("source_version", Warn, version(major, minor));
    }
    for (major, minor) in [(13, 22), (17, 6), (18, 0), (19, 0)] {
        check.passes(version(major, minor));
    }
}

fn unreachable_source_produces_one_item(check: &Check) {
    let fault = Fault::new(FaultKind::SourceUnreachable, "db:5432", "refused").remedy("start it");
    let unreachable = |it: &mut Setup| it.source_fault = Some(fault.clone());
    check.only("source_connect", Fail, unreachable);
    assert_eq!(Setup::items(unreachable)[1].name, "target_connect");
}

fn existing_slot_must_exist(check: &Check) {
    let item =
        check.item("slot_state", Fail, |it| it.spec.source.slot = Managed::Existing(SLOT.into()));
    item.runs("pg_create_logical_replication_slot('tidewire_k'");
}

fn remedy_does_not_drop_another_consumers_slot(check: &Check) {
    let commands =
        |slot| check.item("slot_state", Fail, |it| it.use_existing_slot(slot)).commands();
    let theirs = || SlotFacts { name: "debezium".into(), ..slot() };
    assert_eq!(commands(SlotFacts { database: "billing".into(), ..theirs() }), [""; 0]);
    assert_eq!(commands(SlotFacts { plugin: "wal2json".into(), ..theirs() }), [""; 0]);
    let lost = SlotFacts { wal_status: "lost".into(), ..theirs() };
    assert_eq!(commands(lost), ["SELECT pg_drop_replication_slot('debezium');"]);

    let own = SlotFacts { plugin: "wal2json".into(), ..slot() };
    check.only("slot_state", Fail, |it| it.source.slot = Some(own)).runs("pg_drop");
}

fn slot_in_use_fails(check: &Check) {
    let owned = |name: &'static str, deleted| {
        move |it: &mut Setup| {
            it.use_existing_slot(slot());
            it.slot_owners = vec![SlotOwner { slot: name.into(), task: "old".into(), deleted }];
        }
    };
    check.item("slot_state", Pass, owned("tidewire_j", false));
    check.item("slot_state", Fail, owned(SLOT, false)).finds("task old").runs("terminate old");
    check.item("slot_state", Fail, owned(SLOT, true)).finds("deleted task old");

    let active =
        || SlotFacts { active_pid: Some(42), active_application: Some("psql".into()), ..slot() };
    let item = check.item("slot_state", Fail, |it| it.use_existing_slot(active()));
    item.finds("backend 42 `psql`").runs("pg_terminate_backend(42)");
    // The session is the task's own.
    check.item("slot_state", Pass, |it| {
        it.started();
        it.use_existing_slot(active());
    });
}

fn unreserved_slot_reports_retained_wal(check: &Check) {
    let with_status = |status: &str, outcome| {
        check.item("slot_state", outcome, |it| {
            it.started();
            it.source.server.flush_lsn = Lsn(96 << 20);
            it.environment().wal_keep_bytes = Some(16 << 20);
            let slot = it.source.slot.as_mut().expect("a slot");
            slot.wal_status = status.into();
            slot.restart_lsn = Some(Lsn(32 << 20));
            slot.confirmed_flush = slot.restart_lsn;
        })
    };
    for fine in ["reserved", "extended", ""] {
        with_status(fine, Pass);
    }
    with_status("unreserved", Warn).finds("64MiB").finds("16MiB").runs("'51200MB'");
    with_status("lost", Fail).finds("16MiB");
}

fn start_lsn_must_be_in_slot_range(check: &Check) {
    let start_at = |lsn, started_before, outcome| {
        check.item("slot_state", outcome, |it| {
            it.spec.start = StartAt::Lsn(Lsn(lsn));
            it.started_before = started_before;
            it.source.slot = Some(SlotFacts { confirmed_flush: Some(Lsn(0x100)), ..slot() });
        })
    };
    start_at(0x100, false, Pass);
    start_at(0x200, false, Pass);
    for outside in [0xFF, 0x201] {
        start_at(outside, false, Fail).finds("from 0/100 to 0/200");
        start_at(outside, true, Pass);
    }
}

fn started_task_requires_its_slot(check: &Check) {
    check.only("slot_state", Fail, |it| {
        it.started();
        it.source.slot = None;
    });
    check.passes(|it| {
        it.started();
        it.source.slots.limit = 3;
    });
}

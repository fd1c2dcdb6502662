//! Standbys of the source: failover to them, and their effect on a task.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::{Postgres, free_port};

use crate::cdc::support::{
    V15, V17, V18, deliver, has_row, has_slot, logical_slots, switch_wal, wait_for_verdict,
};

/// Starts a task whose hosts are `primary` and `N` further ports, which it returns for standbys.
fn start<const N: usize>(name: &str, primary: &Postgres, lines: &str) -> (CdcTask, [u16; N]) {
    let ports = [(); N].map(|()| free_port().unwrap());
    let standbys = ports.map(|port| format!(", '127.0.0.1:{port}'")).concat();
    let hosts = format!("source.hosts: [{}{standbys}]", primary.address().hosts());
    (CdcTask::named(name).server(primary).with(&hosts).with(lines).start(), ports)
}

/// A host that is down may still have the slot.
fn delete_with_dead_hosts(task: &CdcTask) {
    assert_mentions(&task.run("delete --yes"), &["left behind", &task.slot]);
    task.run("delete --forget");
}

/// Starts a standby that has a copy of the task's slot.
fn synced_standby(task: &CdcTask, primary: &Postgres, port: u16) -> Postgres {
    let standby = primary.standby(port).unwrap();
    standby.wait_synced(&task.slot).unwrap();
    standby
}

/// Replaces `primary` with a standby that has all of its changes, and delivers 200 more rows.
fn fail_over(task: &mut CdcTask, mut primary: Postgres, port: u16, first: i32) -> Postgres {
    let standby = synced_standby(task, &primary, port);
    task.insert(first..=first + 99);
    standby.wait_replayed(&mut task.client).unwrap();
    primary.kill();
    standby.promote().unwrap();
    task.reconnect(standby.address());
    deliver(task, first + 100..=first + 199);
    standby
}

/// Replaces `primary` with a standby that lacks whatever `write` does.
fn fail_over_losing<T>(
    task: &mut CdcTask,
    (mut primary, port): (Postgres, u16),
    write: impl FnOnce(&mut CdcTask) -> T,
) -> (Postgres, T) {
    let mut standby = synced_standby(task, &primary, port);
    standby.wait_replayed(&mut task.client).unwrap();
    standby.kill();
    let written = write(task);
    primary.kill();
    standby.resume().unwrap();
    standby.promote().unwrap();
    task.reconnect(standby.address());
    (standby, written)
}

#[test]
fn fails_over_to_promoted_standby_on_postgres_18() {
    let first = dedicated_postgres(V18, &[]);
    let (mut task, ports) =
        start::<2>("promoted-18", &first, "objects.0.operations: [insert, delete]");
    let second = fail_over(&mut task, first, ports[0], 1);
    task.pause();
    let is_synced = "failover AND wal_status = 'reserved'";
    assert!(has_slot(&mut task, is_synced), "the task must use the synchronized slot");
    task.resume();

    // The next primary lacks WAL that the task has confirmed. That WAL produced no records, so the
    // task must continue.
    let (_third, idle) = fail_over_losing(&mut task, (second, ports[1]), |task| {
        task.sql("CREATE TABLE idle (id int); INSERT INTO idle SELECT generate_series(1, 10000)");
        // The server streams these updates in many chunks, and the task filters them all out.
        task.sql("UPDATE t SET note = repeat('x', 15000)");
        let idle = task.texts("SELECT pg_current_wal_flush_lsn()::text").concat();
        let is_confirmed = format!("confirmed_flush_lsn >= '{idle}'");
        until("the task has confirmed the idle WAL", || has_slot(task, &is_confirmed));
        idle
    });
    let forks_earlier = format!("SELECT WHERE pg_last_wal_replay_lsn() < '{idle}'");
    assert!(has_row(&mut task.client, &forks_earlier));
    deliver(&mut task, 201..=210);
    delete_with_dead_hosts(&task);
}

#[test(
    guarantee = "The task follows a promoted standby, and stops if delivered changes are missing \
                 there"
)]
fn fails_over_twice_and_recovers_after_timeline_divergence() {
    const LOSS: &str = "no longer exist at the source";
    let first = dedicated_postgres(V17, &[]);
    let (mut task, ports) = start::<3>("promoted", &first, "");
    let second = fail_over(&mut task, first, ports[0], 1);
    let third = fail_over(&mut task, second, ports[1], 201);
    let _fourth = fail_over_losing(&mut task, (third, ports[2]), |task| deliver(task, 401..=410));
    task.insert(411..=415);
    task.wait_for_error("Failed", &["SourceHistory", "timeline", LOSS, "task recover promoted"]);
    assert_eq!(task.ids_in("promoted").len(), 410, "nothing of the new timeline is delivered");
    task.exits("recover --yes", 0, &[LOSS]);
    task.insert(416..=420);
    let mut delivered = task.delivered().split_off(410);
    delivered.sort_unstable();
    let deletes = (401..=410).map(|id| format!("DELETE t {id}"));
    let inserts = (411..=420).map(|id| format!("INSERT t {id}"));
    assert_eq!(delivered, Vec::from_iter(deletes.chain(inserts)));
    assert_mentions(&task.run("history"), &[LOSS]);
    delete_with_dead_hosts(&task);
}

#[test]
fn promoted_standby_without_slot_fails_task() {
    let mut first = dedicated_postgres(V15, &[]);
    let (mut task, [port]) = start("unslotted", &first, "");
    let second = first.standby(port).unwrap();
    deliver(&mut task, 1..=3);
    wait_for_verdict(&task, "no", "task recover");
    second.wait_replayed(&mut task.client).unwrap();
    first.kill();
    second.promote().unwrap();
    let error = ["SourceState", &task.slot, "does not exist any more", "task recover unslotted"];
    task.wait_for_error("Failed", &error);
    task.reconnect(second.address());
    task.insert(4..=4);
    task.run("recover --yes");
    task.insert(5..=6);
    assert_eq!(task.ids(), [1, 2, 3, 4, 5, 6]);
    delete_with_dead_hosts(&task);
}

#[test]
fn task_ignores_restarted_old_primary() {
    let mut old = dedicated_postgres(V17, &[]);
    let (mut task, [port]) = start("old-primary", &old, "");
    let new = synced_standby(&task, &old, port);
    deliver(&mut task, 1..=5);
    task.pause();
    new.wait_replayed(&mut task.client).unwrap();
    old.kill();
    new.promote().unwrap();
    old.resume().unwrap();
    // Writes to the old primary must not be delivered.
    task.reconnect(old.address());
    task.insert(1_000..=1_005);
    task.reconnect(new.address());
    task.insert(6..=10);
    task.resume();
    assert_eq!(task.ids(), Vec::from_iter(1..=10));
    let skipped = format!("skipping 127.0.0.1:{}, which also accepts writes", old.address().port);
    task.wait_for_log(&[&skipped]);

    // The position is now on the new timeline, which is not in the old primary's history.
    task.kill_walsender();
    task.insert(11..=15);
    assert_eq!(task.ids(), Vec::from_iter(1..=15));
    let changes = task.changes(&task.name);
    assert!(changes.is_sorted_by(|a, b| a.id < b.id), "record IDs must increase");
    task.run("delete --yes");
    assert_eq!([&old, &new].map(|it| logical_slots(it.address(), "true")), [0, 0]);
}

#[test]
fn standby_is_named_as_the_cause() {
    let server = dedicated_postgres(V17, &[]);
    let mut task = CdcTask::named("reader-endpoint").server(&server).create();
    let standby = server.standby(free_port().unwrap()).unwrap();
    task.set(&format!("source.hosts: [{}]", standby.address().hosts()));
    let cause = ["is a standby", "add the primary"];
    cluster().assert_precheck(&task.document, "source_connect", "fail", &cause);
}

#[test]
fn disconnected_standby_that_blocks_decoding_degrades_the_task() {
    let server = dedicated_postgres(V17, &[]);
    let mut task = CdcTask::named("awaited").server(&server).start();
    let mut standby = server.standby(free_port().unwrap()).unwrap();
    server.wait_for_standby().unwrap();
    deliver(&mut task, 1..=10);
    standby.kill();
    task.insert(11..=20);
    let message = "only after its standbys have received them, and standby is not connected";
    let status = task.wait_degraded(message);
    assert!(status["delayMs"].as_u64() > Some(0), "{status}");
    task.wait_for_log(&[message]);
    assert_eq!(task.ids_in("awaited").len(), 10);
    standby.resume().unwrap();
    assert_eq!(task.verify_inserts(), 20);
    task.wait_healthy();
}

#[test]
fn synchronous_standby_wildcard_fails_the_precheck_and_warns_when_overridden() {
    // There is no standby, so commits must not wait for one.
    let settings = [("synchronous_standby_names", "*"), ("synchronous_commit", "local")];
    let server = dedicated_postgres(V17, &settings);
    let mut task = CdcTask::named("sync-standby").server(&server).create();
    let setting = ["synchronous_standby_names = '*'"];
    cluster().assert_precheck(&task.document, "synchronous_standby", "fail", &setting);

    task.launch("--override synchronous_standby");
    task.wait_for_log(&["can become a synchronous standby"]);
    task.wait_for(|status| {
        items(&status["problems"]).any(|problem| problem["cause"] == "synchronous_standby")
    });
    let state = "SELECT sync_state FROM pg_stat_replication";
    until("the task is chosen as the synchronous standby", || task.texts(state) == ["sync"]);
}

#[test(guarantee = "A task that would survive a failover of its source says so, and no former \
                 primary retains WAL for it")]
fn verdict_holds_through_a_switchover_that_leaves_no_stale_slot() -> Result<()> {
    let mut first = dedicated_postgres(V17, &[]);
    let (mut task, [port]) = start("switchover", &first, "");
    let second = first.standby(port)?;
    wait_for_synchronized_slot(&mut task);
    assert_mentions(&task.run("describe"), &["survives a failover of the source: yes"]);

    first.switch_over_to(&second)?;
    task.reconnect(second.address());
    deliver(&mut task, 1..=3);
    until("the stale slot is dropped", || logical_slots(first.address(), "NOT synced") == 0);
    task.run("delete --yes");
    Ok(())
}

/// A first copy is usable once the slot has passed a later list of running transactions.
fn wait_for_synchronized_slot(task: &mut CdcTask) {
    until("the standby has the slot", || {
        task.sql("SELECT pg_log_standby_snapshot()");
        task.status()["sourceFailover"]["survives"] == "yes"
    });
}

#[test]
fn stale_copy_of_an_existing_slot_is_reported_and_counts_against_the_budget() -> Result<()> {
    let mut pair = PostgresPair::start(V17)?;
    let lines =
        "source.slot.name: theirs\nsource.publication.name: theirs\nsource.walBudget.warn: 40MiB";
    let mut task = CdcTask::named("stale-copy").server_at(&pair.address()).with(lines).create();
    task.sql("CREATE PUBLICATION theirs FOR TABLE t");
    task.sql("SELECT pg_create_logical_replication_slot('theirs', 'pgoutput', failover => true)");
    task.launch("");
    wait_for_synchronized_slot(&mut task);

    pair.primary.switch_over_to(&pair.standby)?;
    task.reconnect(&pair.address());
    wait_for_verdict(&task, "unknown", "pg_drop_replication_slot('theirs')");
    switch_wal(&mut task, 4);
    until("the task's own slot retains little", || {
        task.sql("SELECT pg_log_standby_snapshot()");
        logical_slots(pair.standby.address(), "pg_current_wal_lsn() - restart_lsn < 1000000") == 1
    });
    deliver(&mut task, 1..=3);
    task.wait_for(|status| status["wal"]["state"] == "warn");
    task.pause();
    task.wait_for(|status| status["wal"]["state"] == "warn");
    assert_eq!(logical_slots(pair.primary.address(), "NOT synced"), 1);
    Ok(())
}

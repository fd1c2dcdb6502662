//! Reporting of replication delay and retained WAL, heartbeats, and the WAL budget.

use std::time::{Duration, Instant};

use postgres::Client;
use serde_json::Value;
use tidewire_cluster_tests::postgres;
use tidewire_testbed::process::Frozen;
use tidewire_testbed::servers::Postgres;

use crate::source_failures::{V17, dedicated_server};
use crate::source_options::until;
use crate::task_fixture::{TABLE, TIMEOUT, Task, cluster};

fn start_with_wal_budget(name: &'static str, server: &Postgres) -> Task {
    let budget = "  walBudget: {warn: 40MiB, limit: 100MiB, atLimit: drop_slot}\ntarget:\n";
    Task::with(name, server, TABLE, |yaml| yaml.replace("target:\n", budget))
}

const SLOT_EXISTS: &str = "SELECT 1 FROM pg_replication_slots WHERE slot_name = $1::text::name";

#[test]
fn paused_task_reports_retained_wal_and_drops_slot_at_limit() {
    let mut task = start_with_wal_budget("budget", postgres());
    task.pause();
    let mut state = |awaited: &str| {
        let end = Instant::now() + TIMEOUT;
        loop {
            task.sql("SELECT pg_logical_emit_message(false, 'x', 'x'); SELECT pg_switch_wal()");
            let status = cluster().task("budget").unwrap();
            if status.pointer("/wal/state") == Some(&Value::from(awaited)) {
                return status;
            }
            assert!(Instant::now() < end, "timed out waiting for WAL state {awaited}: {status}");
            std::thread::sleep(Duration::from_secs(2));
        }
    };
    let warned = state("warn");
    assert!(warned["walRetainedBytes"].as_u64() >= Some(40 << 20), "{warned}");
    let slot = task.slot.clone();
    let lost =
        ["SourceState", slot.as_str(), "walBudget.limit", "drop_slot", "lost", "--to now --yes"];
    let end = Instant::now() + TIMEOUT;
    while cluster().task("budget").unwrap()["phase"] != "Failed" {
        assert!(Instant::now() < end, "timed out waiting for the slot to be dropped");
        task.sql("SELECT pg_logical_emit_message(false, 'x', 'x'); SELECT pg_switch_wal()");
        std::thread::sleep(Duration::from_secs(1));
    }
    task.wait_for_error("Failed", &lost);
    assert!(task.client.query(SLOT_EXISTS, &[&slot]).unwrap().is_empty());
    task.assert_resume_fails(&[&slot, "does not exist any more"]);
    task.rewind_as_suggested();
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
}

#[test]
fn streaming_task_drops_slot_at_wal_limit() {
    // On the shared server, this test's WAL would count against other tests' budgets.
    let server = dedicated_server(V17, &[]);
    let mut task = start_with_wal_budget("overdrawn", &server);
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    // An open transaction pins the slot's `restart_lsn`.
    let mut open = task.address.connect().unwrap();
    open.batch_execute("BEGIN; INSERT INTO t VALUES (0, 'open')").unwrap();
    for _ in 0..8 {
        task.sql("SELECT pg_logical_emit_message(false, 'x', 'x'); SELECT pg_switch_wal()");
    }
    let slot = task.slot.clone();
    task.wait_for_error("Failed", &["SourceState", &slot, "walBudget.limit", "drop_slot", "lost"]);
    drop(open);
    until("the slot is dropped", || task.client.query(SLOT_EXISTS, &[&slot]).unwrap().is_empty());
    task.rewind_as_suggested();
    task.insert(4..=6);
    assert_eq!(task.verify_inserts(), 6);
}

#[test]
fn table_heartbeats_are_not_delivered_or_counted() {
    let heartbeat = "  heartbeat: {mode: table, interval: 1s}\ntarget:\n";
    let mut task =
        Task::with("beats", postgres(), TABLE, |yaml| yaml.replace("target:\n", heartbeat));
    task.insert(1..=2);
    assert_eq!(task.verify_inserts(), 2);
    let row = "SELECT update_time, revice_lsn::pg_lsn, dts_service_time \
               FROM tidewire.dts_postgres_heartbeat WHERE slot_name = $1";
    let slot = task.slot.clone();
    let last_heartbeat =
        |client: &mut Client| client.query_one(row, &[&slot]).unwrap().get::<_, i64>(2);
    let first = last_heartbeat(&mut task.client);
    std::thread::sleep(Duration::from_secs(3));
    assert!(last_heartbeat(&mut task.client) > first);
    let status = cluster().task("beats").unwrap();
    assert_eq!(status.pointer("/counters/filtered"), Some(&Value::from(0)), "{status}");
    assert_eq!(status.pointer("/counters/transactions"), Some(&Value::from(1)), "{status}");
    assert!(status["delayMs"].as_u64() < Some(2_000), "{status}");
    assert_eq!(task.verify_inserts(), 2);
    cluster().cli_ok(&["task", "delete", "beats"]).unwrap();
    let left = "SELECT 1 FROM tidewire.dts_postgres_heartbeat";
    let end = Instant::now() + TIMEOUT;
    while !task.client.query(left, &[]).unwrap().is_empty() {
        assert!(Instant::now() < end, "the heartbeat row was not deleted with the task");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// On an idle database, only heartbeats show whether the replication stream is working.
#[test]
fn idle_database_delay_reflects_stalled_stream() {
    let mut task = Task::start("idle", postgres());
    let caught_up = || {
        let status = cluster().task("idle").unwrap();
        status["delayMs"] == 0 && status["caughtUp"] == true
    };
    until("the task has caught up", caught_up);
    let sender = "SELECT active_pid FROM pg_replication_slots WHERE slot_name = $1::text::name";
    let sender: i32 = task.client.query_one(sender, &[&task.slot]).unwrap().get(0);
    let frozen = Frozen::new(sender.cast_unsigned()).unwrap();
    until("the task reports a delay", || {
        cluster().task("idle").unwrap()["delayMs"].as_u64() > Some(5_000)
    });
    assert!(!caught_up());
    drop(frozen);
    until("the task has caught up again", caught_up);
    task.insert(1..=2);
    assert_eq!(task.verify_inserts(), 2);
}

/// The server flushes an open transaction's WAL in whole pages. The flush LSN then lies inside a
/// record, where the stream cannot reach it.
#[test]
fn open_transaction_causes_no_delay_with_heartbeats() {
    let server = dedicated_server(V17, &[("autovacuum", "off")]);
    let off = "  heartbeat: {mode: off, interval: 1h}\ntarget:\n";
    let mut task = Task::with("unfinished", &server, TABLE, |yaml| yaml.replace("target:\n", off));
    // The background writer would otherwise write a WAL record within 15 s.
    let writer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'";
    let writer: i32 = task.client.query_one(writer, &[]).unwrap().get(0);
    let _frozen = Frozen::new(writer.cast_unsigned()).unwrap();
    let mut open = task.address.connect().unwrap();
    open.batch_execute("BEGIN").unwrap();
    let mut write_pages = || {
        let pages = "SELECT pg_logical_emit_message(true, 'x', repeat('x', 2000000))::text";
        let end: String = open.query_one(pages, &[]).unwrap().get(0);
        let flushed = format!("SELECT '{end}' - pg_current_wal_flush_lsn() < 1500000");
        until("the WAL is flushed", || open.query_one(&flushed, &[]).unwrap().get(0));
    };
    write_pages();
    let lagging = || cluster().task("unfinished").unwrap()["delayMs"].as_u64() > Some(2_000);
    until("the task reports a delay with heartbeats off", lagging);
    for (before, mode) in [("mode: off", "mode: message"), ("mode: message", "mode: table")] {
        task.apply(|yaml| yaml.replace(before, mode));
        cluster().wait(task.name, "caught-up", TIMEOUT).unwrap();
        write_pages();
        cluster().wait(task.name, "caught-up", TIMEOUT).unwrap();
    }
}

#[test]
fn zero_wal_limit_is_never_reached_while_streaming_and_paused() {
    let budget = "  walBudget: {limit: 0}\ntarget:\n";
    let mut task =
        Task::with("zero-limit", postgres(), TABLE, |yaml| yaml.replace("target:\n", budget));
    let measured = || {
        let status = cluster().task("zero-limit").unwrap();
        assert_ne!(status["phase"], "Failed", "{}", status["error"]);
        status["walRetainedBytes"].as_u64() > Some(0) && status["wal"]["state"] == "ok"
    };
    until("retained WAL is reported while streaming", measured);
    task.pause();
    task.insert(1..=3);
    until("retained WAL is reported while paused", measured);
    assert_eq!(task.client.query(SLOT_EXISTS, &[&task.slot]).unwrap().len(), 1);
}

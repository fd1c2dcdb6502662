//! Heartbeat modes, and the delay that a task reports for an idle source.

use std::thread;

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{V17, deliver, has_row, open_transaction};

#[test]
fn table_heartbeats_are_not_delivered_or_counted() {
    let heartbeat = "source.heartbeat: {mode: table, interval: 1s}";
    let mut task = CdcTask::named("beats").with(heartbeat).start();
    deliver(&mut task, 1..=2);
    let row = format!(
        "SELECT dts_service_time::text, update_time, revice_lsn::pg_lsn
         FROM tidewire.dts_postgres_heartbeat WHERE slot_name = '{}'",
        task.slot
    );
    let first = until("a heartbeat is written", || task.texts(&row).pop());
    until("a later heartbeat is written", || task.texts(&row).concat() > first);
    assert_eq!(task.verify_inserts(), 2);
    let status = task.wait_for(|status| status["delayMs"].as_u64().is_some_and(|ms| ms < 2_000));
    let counters = &status["counters"];
    assert!(counters["filtered"] == 0 && counters["transactions"] == 1, "{status}");
    task.run("delete");
    until("the heartbeat row is deleted with the task", || task.texts(&row).is_empty());
}

#[test(guarantee = "`heartbeat.mode` decides what is written to the source")]
fn heartbeat_mode_decides_what_is_written() {
    // A message is written only while nothing else writes WAL, which includes table heartbeats.
    let server = dedicated_postgres(V17, &[]);
    let start = |name: &str, mode: &str| {
        let heartbeat = format!("source.heartbeat: {{interval: 1s, mode: {mode}}}");
        let task = CdcTask::named(&format!("beats-{name}")).server(&server);
        let mut task = task.with(&heartbeat).start();
        let slot = format!("'beats_{name}'");
        task.sql(&format!(
            "SELECT pg_create_logical_replication_slot({slot}, 'test_decoding', true)"
        ));
        task
    };
    let has_message = |task: &mut CdcTask| {
        let changes = format!("pg_logical_slot_get_changes('{}', NULL, NULL)", task.name);
        let messages = "WHERE data LIKE 'message:%prefix: tidewire%'";
        has_row(&mut task.client, &format!("SELECT FROM {} {messages}", changes.replace('-', "_")))
    };
    let mut off = start("off", "off");
    let mut message = start("message", "message");
    until("a heartbeat message is written", || has_message(&mut message));
    let mut table = start("table", "table, table: public.beats");
    until("a heartbeat row is written", || {
        table.texts("SELECT count(*)::text FROM beats WHERE dts_service_time > 0") == ["1"]
    });
    // Leave the other tasks time for two more heartbeats.
    thread::sleep(Duration::from_secs(2));
    assert!(!has_message(&mut off) && !has_message(&mut table));
    assert_eq!(table.verify_inserts(), 0, "heartbeat rows must not be delivered");
}

/// On an idle database, only heartbeats show whether the replication stream is working.
#[test]
fn idle_database_delay_reflects_stalled_stream() {
    // A frozen process could hold a lock that other tests need.
    let server = dedicated_postgres(V17, &[]);
    let mut task = CdcTask::named("idle").server(&server).start();
    let is_caught_up = |status: &Value| status["delayMs"] == 0 && status["caughtUp"] == true;
    task.wait_for(is_caught_up);
    let frozen = Frozen::new(task.walsender()).unwrap();
    let status = task.wait_for(|status| status["delayMs"].as_u64() > Some(5_000));
    assert!(!is_caught_up(&status));
    drop(frozen);
    task.wait_for(is_caught_up);
    deliver(&mut task, 1..=2);
}

/// The server flushes an open transaction's WAL in whole pages. The flush LSN then lies inside a
/// record, where the stream cannot reach it.
#[test]
fn open_transaction_causes_no_delay_with_heartbeats() {
    let server = dedicated_postgres(V17, &[("autovacuum", "off")]);
    let off = "source.heartbeat: {mode: off, interval: 1h}";
    let mut task = CdcTask::named("unfinished").server(&server).with(off).start();
    // The background writer would otherwise write a WAL record within 15 s.
    let writer = "SELECT pid::text FROM pg_stat_activity WHERE backend_type = 'background writer'";
    let _frozen = Frozen::new(task.texts(writer).concat().parse().unwrap()).unwrap();
    let mut open = open_transaction(&task, "");
    let mut write_pages = || {
        let pages = "SELECT pg_logical_emit_message(true, 'x', repeat('x', 2000000))::text";
        let end: String = open.query_one(pages, &[]).unwrap().get(0);
        let flushed = format!("SELECT WHERE '{end}' - pg_current_wal_flush_lsn() < 1500000");
        until("the WAL is flushed", || has_row(&mut open, &flushed));
    };
    write_pages();
    task.wait_for(|status| status["delayMs"].as_u64() > Some(2_000));
    for mode in ["message", "table"] {
        task.update(&format!("source.heartbeat: {{mode: {mode}, interval: 1h}}"));
        task.catch_up();
        write_pages();
        task.catch_up();
    }
}

#[test]
fn another_reader_sees_no_automatic_heartbeat() {
    let server = dedicated_postgres(V17, &[("autovacuum", "off")]);
    let mut task =
        CdcTask::named("beside").server(&server).with("source.heartbeat.interval: 1s").start();
    task.sql("SELECT pg_create_logical_replication_slot('theirs', 'test_decoding')");
    let next_xid = "txid_snapshot_xmax(txid_current_snapshot())";
    let first = task.texts(&format!("SELECT {next_xid}::text")).concat();
    until("three heartbeats are written", || {
        has_row(&mut task.client, &format!("SELECT WHERE {next_xid} >= {first} + 3"))
    });
    assert_eq!(
        task.texts("SELECT data FROM pg_logical_slot_get_changes('theirs', NULL, NULL)"),
        [""; 0]
    );
}

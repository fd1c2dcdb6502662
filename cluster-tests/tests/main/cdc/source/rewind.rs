//! `task rewind` after the source has lost changes. The error names the loss. Every change after
//! the new position then arrives exactly once, and the rewind is recorded.

use std::thread;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::Postgres;

use crate::cdc::support::{
    AT_LEAST_ONCE, V15, V17, V18, has_row, has_slot, open_transaction, switch_wal,
};

/// Starts a task with identity headers, and delivers the rows 1 to 3.
fn start(name: &str, server: &Postgres, lines: &str) -> CdcTask {
    let task = CdcTask::named(name).server(server);
    let mut task = task.with("format: {type: dts_avro, headers: identity}").with(lines).start();
    task.insert(1..=3);
    assert_delivered(&task, &[1, 2, 3]);
    task
}

/// Asserts that exactly these rows arrived, in order and with strictly increasing record IDs.
#[track_caller]
fn assert_delivered(task: &CdcTask, expected: &[i32]) {
    assert_eq!(task.ids(), expected);
    let record_ids: Vec<_> = task.changes(&task.name).iter().map(|change| change.id).collect();
    assert!(record_ids.is_sorted_by(|a, b| a < b), "{record_ids:?}");
}

/// Asserts that the task's history and log both record the rewind.
#[track_caller]
fn assert_rewind_recorded(task: &CdcTask, expected: &str) {
    assert_mentions(&task.run("history"), &[expected, "@"]);
    task.wait_for_log(&[expected, "incarnation 1"]);
}

fn check_advanced_slot(name: &str, lines: &str) {
    let mut task = start(name, postgres(), lines);
    let slot = &task.slot.clone();
    task.exits("rewind --to slot --yes", 4, &["only a paused or failed task"]);
    task.pause();
    task.insert(4..=5);
    task.sql(&format!("SELECT pg_replication_slot_advance('{slot}', pg_current_wal_lsn())"));
    task.insert(6..=7);
    task.assert_resume_fails(&[slot, "moved ahead", &format!("task recover {name}")]);
    task.exits("rewind --to slot", 2, &["will be skipped"]);
    task.exits("rewind --to FF/0 --yes", 4, &["specify slot, now or an LSN"]);
    task.assert_resume_fails(&[slot, "moved ahead"]);
    assert_mentions(&task.rewind("slot"), &["will be skipped"]);
    task.insert(8..=8);
    assert_delivered(&task, &[1, 2, 3, 6, 7, 8]);
    assert_rewind_recorded(&task, "will be skipped");
    let records = kafka().records(name);
    let incarnations: Vec<_> = records.iter().map(|record| record.header("tw.inc")).collect();
    assert_eq!(incarnations[..3], [None, None, None]);
    assert_eq!(incarnations[3..], vec![Some("1".to_owned()); 3]);
}

#[test]
fn rewind_recovers_from_advanced_slot() {
    check_advanced_slot("ahead", "");
}

fn check_dropped_slot(name: &str, lines: &str) {
    let mut task = start(name, postgres(), lines);
    let slot = &task.slot.clone();
    let drop_slot = format!("SELECT pg_drop_replication_slot('{slot}')");
    task.pause();
    task.sql(&drop_slot);
    task.insert(4..=4);
    task.sql(&format!("SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')"));
    task.insert(5..=5);
    task.assert_resume_fails(&[slot, "moved ahead", "not delivered"]);
    task.rewind("slot");
    assert_delivered(&task, &[1, 2, 3, 5]);

    task.pause();
    task.sql(&drop_slot);
    task.insert(6..=6);
    task.assert_resume_fails(&[slot, "does not exist any more"]);
    assert_eq!(commands(&task.status()["error"]), [format!("tidewire task recover {name}")]);
    task.exits("rewind --to slot --yes", 4, &["task recover"]);
    assert_mentions(&task.rewind("now"), &[&format!("slot {slot} is recreated")]);
    task.insert(7..=8);
    assert_delivered(&task, &[1, 2, 3, 5, 7, 8]);
    assert_rewind_recorded(&task, "is recreated");
}

#[test(guarantee = "A lost slot stops the task, and the suggested rewind recovers it")]
fn rewind_recovers_from_dropped_or_recreated_slot() {
    check_dropped_slot("regained", "");
}

fn check_invalidated_slot(name: &str, version: &str, lines: &str, reason: &str) {
    let server = dedicated_postgres(version, &[("max_slot_wal_keep_size", "16MB")]);
    let mut task = start(name, &server, lines);
    task.pause();
    task.insert(4..=5);
    switch_wal(&mut task, 4);
    task.sql("CHECKPOINT");
    let slot = &task.slot;
    task.assert_resume_fails(&[slot, "invalidated", reason, "task recover"]);
    task.rewind("now");
    task.insert(6..=7);
    assert_delivered(&task, &[1, 2, 3, 6, 7]);
    assert_rewind_recorded(&task, "will be skipped");
}

#[test]
fn rewind_recovers_from_invalidated_slot() {
    check_invalidated_slot("invalidated", V18, "", "wal_removed");
}

/// Recreates the publication while a transaction is open. The transaction's earlier changes can no
/// longer be decoded.
fn check_recreated_publication(name: &str, version: &str, lines: &str) {
    let server = dedicated_postgres(version, &[]);
    let mut task = start(name, &server, lines);
    let publication = &task.slot.clone();
    let mut open = open_transaction(&task, "INSERT INTO t VALUES (100, 'open')");
    task.sql(&format!("DROP PUBLICATION {publication}"));
    task.insert(4..=4);
    let with = "WITH (publish = 'insert, update, delete')";
    task.sql(&format!("CREATE PUBLICATION {publication} FOR TABLE t {with}"));
    task.wait_for_error("Failed", &[publication]);
    until("the stream has ended", || has_slot(&mut task, "NOT active"));
    task.assert_resume_fails(&[publication, "dropped and created again", "task recover"]);
    let commit = thread::spawn(move || {
        let waiters = "SELECT FROM pg_locks WHERE locktype = 'transactionid' AND NOT granted";
        until("the rewind waits for the transaction", || has_row(&mut open, waiters));
        open.batch_execute("COMMIT").unwrap();
    });
    assert_mentions(&task.rewind("now"), &["the publication was recreated"]);
    commit.join().unwrap();
    task.insert(5..=6);
    assert_delivered(&task, &[1, 2, 3, 5, 6]);

    task.sql(&format!("DROP PUBLICATION {publication}"));
    task.wait_for_error("Failed", &[publication]);
    task.assert_resume_fails(&[publication, "does not exist any more", "task recover"]);
    task.rewind("now");
    task.insert(7..=8);
    assert_delivered(&task, &[1, 2, 3, 5, 6, 7, 8]);
}

#[test(guarantee = "A recreated publication stops the task, and the suggested rewind recovers it")]
fn rewind_recovers_from_recreated_publication() {
    check_recreated_publication("recreated-publication", V17, "");
}

#[test]
fn rewind_recovers_on_other_postgresql_versions() {
    check_invalidated_slot("invalidated-15", V15, "", "the required WAL was removed");
    check_recreated_publication("recreated-publication-15", V15, "");
    check_recreated_publication("recreated-publication-18", V18, "");
}

#[test]
fn rewind_recovers_at_least_once_task() {
    check_advanced_slot("ahead-alo", AT_LEAST_ONCE);
    check_dropped_slot("regained-alo", AT_LEAST_ONCE);
    check_invalidated_slot("invalidated-alo", V15, AT_LEAST_ONCE, "the required WAL was removed");
    check_recreated_publication("recreated-publication-alo", V17, AT_LEAST_ONCE);
}

#[test]
fn narrowed_publication_loses_only_unpublished_changes() {
    let mut task = start("narrowed", postgres(), "");
    task.pause();
    task.insert(4..=5);
    task.sql(&format!("ALTER PUBLICATION {} DROP TABLE t", task.slot));
    task.insert(6..=6);
    task.assert_resume_fails(&[&task.slot, "no longer publishes public.t", "--to "]);
    assert_mentions(&task.rewind_as_suggested(), &[", unchanged"]);
    task.insert(7..=8);
    assert_delivered(&task, &[1, 2, 3, 4, 5, 7, 8]);
}

#[test]
fn rewind_to_the_durable_position_repeats_nothing() {
    let mut task = start("unmoved", postgres(), "");
    task.pause();
    task.exits("rewind --to 0/1 --yes", 4, &["or an LSN from"]);
    let positions = cluster().query("positions show unmoved");
    let durable = positions[0]["record"]["position"]["lsn"].as_str().unwrap();
    task.exits(&format!("rewind --to {durable} --yes"), 0, &[", unchanged"]);
    task.resume();
    task.insert(4..=5);
    assert_delivered(&task, &[1, 2, 3, 4, 5]);
}

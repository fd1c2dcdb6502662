//! The WAL that a task's slot retains, and its budget.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{V17, deliver, has_slot, open_transaction, switch_wal};

const BUDGET: &str = "source.walBudget: {warn: 40MiB, limit: 100MiB, atLimit: drop_slot}";
const OVER_BUDGET: [&str; 5] =
    ["SourceState", "walBudget.limit", "drop_slot", "lost", "task recover"];

fn wait_for_dropped_slot(task: &mut CdcTask) {
    task.wait_for_error("Failed", &[&OVER_BUDGET[..], &[&task.slot]].concat());
    until("the slot is dropped", || !has_slot(task, "true"));
}

#[test(guarantee = "Retained WAL is reported, and the slot can be dropped at a limit")]
fn paused_task_reports_retained_wal_and_drops_slot_at_limit() {
    let server = dedicated_postgres(V17, &[]);
    let mut task = CdcTask::named("budget").server(&server).with(BUDGET).start();
    task.pause();
    switch_wal(&mut task, 4);
    let status = task.wait_for(|status| status["wal"]["state"] == "warn");
    assert!(status["walRetainedBytes"].as_u64() >= Some(40 << 20), "{status}");
    switch_wal(&mut task, 4);
    wait_for_dropped_slot(&mut task);
    task.assert_resume_fails(&[&task.slot, "does not exist any more"]);
    task.rewind("now");
    deliver(&mut task, 1..=3);
}

#[test]
fn streaming_task_drops_slot_at_wal_limit() {
    let server = dedicated_postgres(V17, &[]);
    let mut task = CdcTask::named("overdrawn").server(&server).with(BUDGET).start();
    deliver(&mut task, 1..=3);
    // An open transaction pins the slot's `restart_lsn`.
    let open = open_transaction(&task, "INSERT INTO t VALUES (0, 'open')");
    switch_wal(&mut task, 8);
    wait_for_dropped_slot(&mut task);
    drop(open);
    task.rewind("now");
    deliver(&mut task, 4..=6);
}

#[test]
fn zero_wal_limit_is_never_reached_while_streaming_and_paused() {
    let mut task = CdcTask::named("zero-limit").with("source.walBudget: {limit: 0}").start();
    let is_measured = |status: &Value| {
        assert_ne!(status["phase"], "Failed", "{status}");
        status["walRetainedBytes"].as_u64() > Some(0) && status["wal"]["state"] == "ok"
    };
    task.wait_for(is_measured);
    task.pause();
    task.insert(1..=3);
    task.wait_for(is_measured);
    assert!(has_slot(&mut task, "true"));
}

/// The predicted failover time is the takeover time plus the time to decode the retained WAL.
#[test]
fn predicted_failover_time_tracks_retained_wal() {
    let server = dedicated_postgres(V17, &[]);
    let mut task = CdcTask::named("predicted").server(&server).start();
    let predicted = |status: &Value| status["predictedFailoverMs"].as_u64().unwrap();
    let retained = |status: &Value| status["walRetainedBytes"].as_u64().unwrap();
    task.wait_for(|status| predicted(status) > 0);
    // An open transaction pins the slot's `restart_lsn`.
    let mut open = open_transaction(&task, "INSERT INTO t VALUES (0, 'open')");
    switch_wal(&mut task, 14);
    let peak = task.wait_for(|status| retained(status) > 200_000_000);
    // The estimate assumes decoding at 100 MB/s, and two seconds for the takeover.
    let decoding = retained(&peak) / 100_000;
    assert!((decoding + 1_000..=decoding + 4_000).contains(&predicted(&peak)), "{peak}");
    open.batch_execute("COMMIT").unwrap();
    let mut id = 0;
    until("the predicted time drops", || {
        // The slot advances once the task has confirmed a change after a checkpoint.
        id += 1;
        task.sql("CHECKPOINT");
        task.insert(id..=id);
        predicted(&task.status()) < predicted(&peak)
    });
    task.verify_inserts();
}

//! Servers that hang with their connections open. Only a timeout detects this, and requests that
//! they had already received take effect late.

use std::thread;

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{V15, V17, deliver, has_row, restarts};

/// The task's receive timeout is twice this setting, and at least 25 s.
const SHORT_TIMEOUT: (&str, &str) = ("wal_sender_timeout", "10s");

fn freeze_idle_walsender(task: &mut CdcTask) -> Frozen {
    let pid = task.walsender();
    until("the walsender is frozen while it waits", || freeze_if_idle(task, pid))
}

/// Freezes all SQL sessions of the task. One of them polls the end of the WAL.
fn freeze_idle_sessions(task: &mut CdcTask) -> Vec<Frozen> {
    let sessions = "SELECT pid::text FROM pg_stat_activity WHERE datname = current_database() \
        AND application_name LIKE 'tidewire%' AND backend_type = 'client backend'";
    until("the sessions are frozen while they wait", || -> Option<Vec<_>> {
        let pids = task.texts(sessions);
        pids.iter().map(|pid| freeze_if_idle(task, pid.parse().unwrap())).collect()
    })
}

/// A busy process may hold locks, and the task of a busy walsender does not time out.
fn freeze_if_idle(task: &mut CdcTask, pid: u32) -> Option<Frozen> {
    let idle =
        format!("SELECT FROM pg_stat_activity WHERE pid = {pid} AND wait_event_type = 'Client'");
    let frozen = Frozen::new(pid).ok()?;
    has_row(&mut task.client, &idle).then_some(frozen)
}

/// The three tasks share the wait for the stall threshold.
#[test(guarantee = "A stalled stream degrades the task")]
fn silent_walsender_degrades_its_task_but_long_transactions_and_rate_limits_do_not() {
    let server = dedicated_postgres(V17, &[]);
    let start = |name, lines| CdcTask::named(name).server(&server).with(lines).start();
    let (mut stalled, mut patient) = (start("stalled", ""), start("patient", ""));
    let mut limited = start("limited", "limits.bytesPerSecond: 1KiB");
    // The first row uses up the allowance of several minutes.
    limited.sql("INSERT INTO t VALUES (0, repeat('x', 500000))");
    limited.wait_for_delivery(0).unwrap();
    limited.insert(1..=1);
    patient.sql("BEGIN");
    patient.insert(1..=5_000);
    assert_eq!(stalled.verify_inserts(), 0);
    let frozen = freeze_idle_walsender(&mut stalled);
    let mut rows = 0;
    until("the stall is reported", || {
        // For the patient task, this is WAL of another database.
        rows += 1;
        stalled.insert(rows..=rows);
        let tasks = cluster().query("task list");
        let is_degraded =
            |name: &str| items(&tasks).any(|it| it["name"] == name && it["health"] == "degraded");
        assert!(!is_degraded("patient") && !is_degraded("limited"), "{tasks}");
        is_degraded("stalled")
    });
    stalled.wait_degraded("has delivered nothing");
    assert_eq!((stalled.ids_in("stalled"), limited.ids_in("limited")), (vec![], vec![0]));
    limited.wait_healthy();
    drop(frozen);
    stalled.verify_inserts();
    stalled.wait_healthy();
    patient.wait_healthy();
}

/// Tests both together, because each takes about 30 seconds to time out.
#[test(guarantee = "A broker or a WAL sender that hangs loses and duplicates nothing")]
fn frozen_walsender_and_broker_time_out_without_loss_or_duplicates() {
    let (server, broker) = (dedicated_postgres(V17, &[SHORT_TIMEOUT]), Broker::lease());
    let mut unsent = CdcTask::named("unsent").server(&server).start();
    let mut unwritten = CdcTask::named("unwritten").server(&server).kafka(&broker).start();
    deliver(&mut unsent, 1..=5);
    deliver(&mut unwritten, 1..=5);
    // Only a task that polls the end of the WAL can be caught up.
    unsent.catch_up();
    let mut frozen = freeze_idle_sessions(&mut unsent);
    frozen.push(freeze_idle_walsender(&mut unsent));
    frozen.push(Frozen::new(broker.broker_pid(0).unwrap()).unwrap());
    unsent.insert(6..=9);
    unwritten.insert(6..=9);
    unsent.wait_for_error("Synchronizing", &["SourceUnreachable", "the end of the WAL"]);
    unwritten.wait_for_error("Synchronizing", &["TargetUnreachable", "target.brokers"]);
    let silence = "no data received on the replication stream for 25s";
    unsent.wait_for_error("Retrying", &["SourceUnreachable", silence]);
    unwritten.wait("Retrying");
    drop(frozen);
    deliver(&mut unsent, 10..=12);
    deliver(&mut unwritten, 10..=12);
}

/// Before PostgreSQL 16, a WAL sender sends nothing while it decodes a materialized view refresh.
/// The task must not time out. The test freezes the WAL sender to simulate slow decoding.
#[test]
fn busy_silent_walsender_does_not_time_out() {
    let server = dedicated_postgres(V15, &[SHORT_TIMEOUT, ("max_wal_size", "8GB")]);
    let mut task = CdcTask::named("refreshed").server(&server).start();
    deliver(&mut task, 1..=2);
    let pid = task.walsender();
    task.sql("CREATE MATERIALIZED VIEW many AS SELECT generate_series(1, 4000000) AS n");
    let busy = format!("SELECT FROM pg_stat_activity WHERE pid = {pid} AND wait_event IS NULL");
    let frozen = until("the WAL sender is frozen while it is busy", || {
        let frozen = Frozen::new(pid).unwrap();
        has_row(&mut task.client, &busy).then_some(frozen)
    });
    // Longer than the receive timeout for an idle server.
    thread::sleep(Duration::from_secs(32));
    drop(frozen);
    task.insert(3..=3);
    cluster().wait("refreshed", "caught-up", Duration::from_secs(300)).unwrap();
    assert_eq!(task.ids_in("refreshed"), [1, 2, 3]);
    assert_eq!(restarts(&task.status()), 0);
}

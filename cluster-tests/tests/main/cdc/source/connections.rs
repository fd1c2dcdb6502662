//! Server restarts, restores, and connections that the server refuses.

use jiff::Timestamp;
use tidewire_cluster_tests::chaos::SourceStop;
use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{
    V17, deliver, switch_wal, tolerant_writer, while_writing, with_own_role,
};

#[test(main_path, guarantee = "A restart or crash of PostgreSQL loses and duplicates nothing")]
fn server_restart_in_any_mode_loses_nothing() {
    let mut server = dedicated_postgres(V17, &[("max_prepared_transactions", "2")]);
    let mut task = CdcTask::named("restarts").server(&server).start();
    // A prepared transaction survives all the restarts and is delivered when it commits.
    task.sql("BEGIN; INSERT INTO t VALUES (0, 'x'); PREPARE TRANSACTION 'half'");
    // An unacknowledged insert may have committed, so the test compares with the table.
    let mut write = tolerant_writer(&task);
    let insert = |id| write(&format!("INSERT INTO t VALUES ({id}), (-{id})"));
    while_writing(insert, || {
        task.wait_for_delivery(100).unwrap();
        for stop in [SourceStop::Fast, SourceStop::Immediate, SourceStop::Kill] {
            faults::restart_source(&task, &mut server, stop).unwrap();
            task.wait_for_more_records().unwrap();
        }
    });
    task.reconnect(server.address());
    task.sql("COMMIT PREPARED 'half'");
    task.verify_inserts();
}

/// Once the restored server's WAL has passed the task's position, only the slot's `restart_lsn`
/// reveals the restore.
#[test(guarantee = "The task stops if the source was restored from a backup")]
fn restore_from_backup_is_detected_after_wal_advances() {
    let mut server = dedicated_postgres(V17, &[]);
    let mut task = CdcTask::named("backdated").server(&server).start();
    deliver(&mut task, 1..=100);
    // A slot that is backed up before it has confirmed these rows would deliver them again.
    let end = task.texts("SELECT pg_current_wal_flush_lsn()::text").concat();
    let is_confirmed =
        format!("SELECT (confirmed_flush_lsn >= '{end}')::text FROM pg_replication_slots");
    until("the slot has confirmed the rows", || task.texts(&is_confirmed) == ["true"]);
    task.pause();
    server.take_snapshot().unwrap();
    task.reconnect(server.address());
    let backup_lsn = task.texts("SELECT restart_lsn::text FROM pg_replication_slots").concat();
    task.resume();
    let mut id = 100;
    until("the position record has a newer restart_lsn", || {
        id += 1;
        task.sql("CHECKPOINT");
        task.insert(id..=id);
        let positions = cluster().query("positions show backdated");
        let recorded = positions[0]["record"]["position"]["slotRestart"].as_str()?;
        let is_newer = format!("SELECT ('{recorded}'::pg_lsn > '{backup_lsn}')::text");
        (task.texts(&is_newer) == ["true"]).then_some(())
    });
    task.insert(100_001..=100_100);
    let delivered = task.ids();

    task.pause();
    server.restore_snapshot().unwrap();
    task.reconnect(server.address());
    // Advance the WAL beyond the task's position.
    task.insert(200_001..=200_100);
    switch_wal(&mut task, 1);
    task.insert(200_101..=200_200);
    task.assert_resume_fails(&["restored", "restart_lsn", "task recover"]);
    assert_eq!(task.ids_in("backdated"), delivered);
    task.rewind("slot");
    assert_eq!(task.ids()[delivered.len()..], Vec::from_iter(200_001..=200_200));
}

#[test]
fn reports_and_recovers_from_changed_password_and_revoked_privilege() {
    let mut task = with_own_role("rotated", TABLE).start();
    // Delivery implies that all sessions are open, and they survive a password change.
    deliver(&mut task, 1..=1);
    task.sql("ALTER ROLE rotated PASSWORD 'two'");
    task.insert(2..=2);
    until("the row is delivered", || kafka().records("rotated").len() == 2);
    task.kill_walsender();
    assert_eq!(task.wait_for_error("Retrying", &["rotated", "28P01"])["health"], "degraded");
    task.insert(3..=3);
    task.sql("ALTER ROLE rotated PASSWORD 'one'");
    assert_eq!(task.verify_inserts(), 3);

    task.sql("ALTER ROLE rotated NOREPLICATION");
    task.kill_walsender();
    task.wait_for_error("Failed", &["SourceDenied", "42501", "REPLICATION"]);
    task.sql("ALTER ROLE rotated REPLICATION");
    task.insert(4..=4);
    task.resume();
    assert_eq!(task.verify_inserts(), 4);
}

#[test(guarantee = "A poll of the source that keeps failing is a problem until it succeeds")]
fn poll_that_cannot_connect_is_a_problem() {
    let cluster = TestCluster::with_flag("failing_job=1s");
    let builder = with_own_role("unpolled", TABLE).cluster(cluster);
    let mut task = builder.with("objects.0.tables: ['public.*']").start();
    deliver(&mut task, 1..=3);
    task.sql("ALTER ROLE unpolled CONNECTION LIMIT 0");

    // The stream and the poll of the WAL keep their sessions.
    until("the failing poll is a problem", || {
        task.sql(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
             WHERE usename = 'unpolled' AND backend_type = 'client backend' AND query ~ 'pg_class'",
        );
        let status = task.status();
        let mut problems = items(&status["problems"]);
        problems.any(|problem| {
            let text = problem.to_string();
            problem["cause"] == "source_tables"
                && text.contains("53300")
                && text.contains("CONNECTION LIMIT")
        })
    });

    task.sql("ALTER ROLE unpolled CONNECTION LIMIT -1");
    task.sql("SET ROLE unpolled; CREATE TABLE u (id int PRIMARY KEY); RESET ROLE");
    task.wait_for_log(&["table public.u is published"]);
    task.wait_for(|status| {
        let mut problems = items(&status["problems"]);
        status["phase"] == "Synchronizing"
            && problems.all(|problem| problem["cause"] != "source_tables")
    });
}

/// An exceeded connection limit falls under `retry.other`, not `retry.connection`.
#[test]
fn task_fails_when_its_retry_window_expires_and_can_be_resumed() {
    let mut task =
        with_own_role("crowded", TABLE).with("retry: {connection: 10m, other: 1m}").start();
    deliver(&mut task, 1..=3);
    task.sql("ALTER ROLE crowded CONNECTION LIMIT 0");
    task.insert(4..=5);
    task.kill_walsender();
    let status = task.wait_for_error("Retrying", &["SourceBusy", "53300"]);
    let retry = &status["shards"][0]["retry"];
    let [since, end]: [Timestamp; 2] =
        ["since", "until"].map(|key| retry[key].as_str().unwrap().parse().unwrap());
    // The minute begins after the lost connection, which had its own, longer window.
    assert!((60..180).contains(&end.duration_since(since).as_secs()), "{retry}");
    task.wait("Failed");
    assert!(Timestamp::now() >= end, "the task failed before {end}");
    task.wait_for_error("Failed", &["SourceBusy", "53300"]);
    task.sql("ALTER ROLE crowded CONNECTION LIMIT -1");
    task.resume();
    assert_eq!(task.verify_inserts(), 5);
}

#[test(
    guarantee = "`task wait --for caught-up` succeeds only after it has read the end of the source"
)]
fn wait_for_caught_up_does_not_rely_on_the_report_while_the_source_refuses_connections() {
    let mut task = with_own_role("unconnectable", TABLE).start();
    deliver(&mut task, 1..=3);
    task.wait_for(|status| status["caughtUp"] == true);
    task.sql("ALTER ROLE unconnectable CONNECTION LIMIT 0");
    until("the wait names the refusal", || {
        task.exits("wait --for caught-up --timeout 8s", 6, &[]).stderr.contains("53300")
    });
    task.sql("ALTER ROLE unconnectable CONNECTION LIMIT -1");
    task.catch_up();
}

//! Errors of a running task. Each problem must produce one clear error with an object and a remedy,
//! lose no data, and clear once its cause is fixed.

use jiff::Timestamp;
use tidewire_cluster_tests::prelude::*;
use tidewire_postgres::SourceConnector;
use tidewire_shared::documents::spec::PostgresSource;
use tidewire_shared::{Lsn, SecretRef};
use tidewire_testbed::servers::postgres::{POSTGRES_VERSION, PostgresAddress, StopMode};

use super::support::disruptable;

/// Waits until the task retries after an error, and checks its retry window and next attempt.
#[track_caller]
fn wait_for_retry(task: &CdcTask, fragments: &[&str]) {
    task.wait_for_error("Retrying", fragments);
    // The error is reported at once, and the next attempt only after the pipeline has stopped.
    let status = task.wait_for(|status| status["shards"][0]["retry"].is_object());
    let retry = &status["shards"][0]["retry"];
    let time = |key: &str| retry[key].as_str().unwrap().parse::<Timestamp>().unwrap();
    assert!((time("since")..=time("until")).contains(&time("nextAttempt")), "{retry}");
    let is_outage = retry["error"]["kind"].as_str().unwrap().ends_with("Unreachable");
    let window = time("until").duration_since(time("since"));
    assert_eq!(window.as_mins(), if is_outage { 720 } else { 10 }, "{retry}");
}

/// Pauses the task and waits until the server has noticed.
fn release_slot(task: &mut CdcTask) {
    task.pause();
    let active =
        format!("SELECT active::text FROM pg_replication_slots WHERE slot_name = '{}'", task.slot);
    until("the slot is inactive", || task.texts(&active) == ["false"]);
}

#[test]
fn task_retries_while_slot_is_in_use() -> Result<()> {
    let mut task = CdcTask::start("taken");
    release_slot(&mut task);
    let PostgresAddress { host, port, user, password, database, .. } = task.address.clone();
    let (hosts, password) = (vec![format!("{host}:{port}")], Some(SecretRef::Value(password)));
    let source = PostgresSource { hosts, database, user, password, ..PostgresSource::default() };
    let (runtime, slot) = (tokio::runtime::Runtime::new()?, task.slot.as_str());
    let stream = runtime.block_on(async {
        let client =
            SourceConnector::new(&source, "somebody else").unwrap().replicate().await.unwrap();
        client.start(slot, Lsn::ZERO, &[slot]).await.unwrap()
    });
    task.run("resume");
    let fragments = ["SourceBusy", slot, "another client", "somebody else", "pg_terminate_backend"];
    wait_for_retry(&task, &fragments);
    drop((stream, runtime));
    task.insert(1..=1);
    assert_eq!(task.ids(), [1]);
    Ok(())
}

#[test(main_path, guarantee = "Resuming a task never skips the changes of a moved or dropped slot")]
fn advanced_or_dropped_slot_prevents_resume() {
    let mut task = CdcTask::start("moved");
    task.insert(1..=1);
    assert_eq!(task.ids(), [1]);
    release_slot(&mut task);
    task.insert(2..=2);
    let slot = task.slot.clone();
    task.sql(&format!("SELECT pg_replication_slot_advance('{slot}', pg_current_wal_lsn())"));
    task.assert_resume_fails(&[&slot, "was moved ahead", "not delivered"]);
    task.sql(&format!("SELECT pg_drop_replication_slot('{slot}')"));
    task.assert_resume_fails(&[&slot, "does not exist any more"]);
}

#[test]
fn dropped_slot_fails_running_task() {
    let mut task = CdcTask::start("dropped");
    let drop_slot = format!(
        "SELECT pg_terminate_backend(active_pid, 10000) FROM pg_replication_slots
         WHERE slot_name = '{0}'; SELECT pg_drop_replication_slot('{0}')",
        task.slot
    );
    until("the slot is dropped before the task reconnects", || {
        task.client.batch_execute(&drop_slot).is_ok()
    });
    task.wait_for_error("Failed", &["SourceState", &task.slot, "does not exist"]);
    task.insert(1..=1);
    task.assert_resume_fails(&[&task.slot, "task recover dropped"]);
}

#[test]
fn dropped_publication_fails_running_task() {
    let mut task = CdcTask::start("unpublished");
    task.insert(1..=1);
    assert_eq!(task.ids(), [1]);
    let publication = task.slot.clone();
    task.sql(&format!("DROP PUBLICATION {publication}"));
    task.wait_for_error("Failed", &["SourceState", &publication, "dropped"]);
    task.assert_resume_fails(&[&publication, "task recover unpublished"]);
    task.run("delete");
}

#[test]
fn deleted_or_recreated_topic_fails_task() -> Result<()> {
    let mut task = CdcTask::named("lost").kafka(&Broker::lease()).start();
    task.insert(1..=1);
    assert_eq!(task.ids(), [1]);
    task.kafka.delete_topic("lost")?;
    task.insert(2..=2);
    task.wait_for_error("Failed", &["TargetState", "topic lost"]);
    task.assert_resume_fails(&["topic lost"]);
    task.kafka.create_topic("lost", 1, &[])?;
    task.assert_resume_fails(&["topic lost", "recreated", "onTopicChange: accept,"]);
    assert_eq!(task.stable_records()?, 0);
    task.update("target.onTopicChange: accept");
    task.resume();
    task.insert(3..=3);
    assert_eq!(task.ids(), [2, 3]);
    Ok(())
}

#[test(guarantee = "Without a dead-letter topic, an oversized record stops the task")]
fn oversized_record_fails_task_until_limit_is_raised() -> Result<()> {
    let mut task = CdcTask::start("wide");
    task.insert(1..=1);
    kafka().alter_topic_config("wide", &[("max.message.bytes", Some("2000"))])?;
    task.sql("INSERT INTO t SELECT 2, string_agg(md5(g::text), '') FROM generate_series(1, 200) g");
    task.wait_for_error("Failed", &["Encode", "wide", "max.message.bytes"]);
    kafka().alter_topic_config("wide", &[("max.message.bytes", None)])?;
    task.insert(3..=3);
    task.resume();
    assert_eq!(task.ids(), [1, 2, 3]);

    task.sql("INSERT INTO t VALUES (4, repeat('y', 2000000))");
    let status = task.wait_for_error("Failed", &["Encode", "public.t", "recordBytes"]);
    assert!(!status["error"].to_string().contains("yyyy"), "row values stay out of errors");
    Ok(())
}

#[test]
fn task_recovers_from_broker_and_database_outages() -> Result<()> {
    let mut source = dedicated_postgres(POSTGRES_VERSION, &[]);
    let mut task = disruptable("outages", 1, 1).server(&source).start();
    task.kafka.kill_broker(0);
    task.insert(1..=100);
    wait_for_retry(&task, &["TargetUnreachable", "target.brokers"]);
    task.kafka.restart_broker(0)?;
    task.catch_up();

    source.kill();
    wait_for_retry(&task, &["SourceUnreachable"]);
    // A backend can briefly outlive the postmaster and block its restart.
    until("PostgreSQL restarts", || source.resume().map(Some));
    task.reconnect(source.address());
    task.insert(101..=200);
    source.restart(StopMode::Fast)?;
    task.reconnect(source.address());
    task.insert(201..=300);
    assert_eq!(task.ids(), Vec::from_iter(1..=300));
    Ok(())
}

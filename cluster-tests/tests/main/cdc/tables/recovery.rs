//! `task recover` and `source.onSlotLoss`, when the same database has lost the slot.

use std::process::Stdio;

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::deployment::guide_block;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::postgres::POSTGRES_VERSION;

use super::{assert_topic_equals, first_difference, table_status, wait_for_drift, wait_for_table};
use crate::cdc::support::{
    DEBEZIUM, V17, has_slot, json_text, open_transaction, slowly, switch_wal, tolerant_writer,
    while_writing,
};

pub(super) const SHOP: &str = "CREATE TABLE t (id int PRIMARY KEY, note text);
    CREATE TABLE users (id int PRIMARY KEY, email text);
    CREATE TABLE events (id int PRIMARY KEY, aggregateid text DEFAULT 'key', payload text)";
pub(super) const ROWS: &str = "INSERT INTO t SELECT g, 'x' FROM generate_series(1, 600) g;
    INSERT INTO users VALUES (1, 'secret'); INSERT INTO events (id, payload) VALUES (1, 'old')";
/// Changes that leave the multiples of 3 alone.
pub(super) const MISSED: &str = "UPDATE t SET note = 'missed' WHERE id % 3 = 1;
    DELETE FROM t WHERE id % 6 = 2; INSERT INTO users VALUES (2, 'secret');
    INSERT INTO t SELECT g, 'missed' FROM generate_series(1001, 1100) g";

/// Begins a task with a plain table, a masked one and an outbox.
pub(super) fn shop(name: &str) -> CdcBuilder<'static> {
    CdcTask::named(name).schema(&format!("{SHOP}; {ROWS}")).with(DEBEZIUM).with(&format!(
        "objects.0.tables: [public.t, public.users]
         objects.0.topic: '{name}.{{table}}'
         objects.0.masks: [{{matching: ['.*email'], replace: '***'}}]
         objects.1: {{tables: [public.events], topic: {name}, outbox: {{expandPayload: false}}}}
         partition: by_record_key
         snapshot.mode: initial
         target.createTopics: {{enabled: true, partitions: 3, replicationFactor: 1}}"
    ))
}

/// Returns a writer that competes for the rows of [`MISSED`].
pub(super) fn competing_writer(task: &CdcTask) -> impl FnMut(i32) + Send + use<> {
    let mut sql = tolerant_writer(task);
    move |round| {
        let id = round * 37 % 200 * 3 + 1 + round % 2;
        let upsert =
            format!("INSERT INTO t VALUES ({id}) ON CONFLICT (id) DO UPDATE SET note = {round}");
        sql(&if round % 3 == 0 { format!("DELETE FROM t WHERE id = {id}") } else { upsert });
    }
}

/// Waits until the tables that can be repaired have no warning.
pub(super) fn wait_for_repairs(task: &CdcTask) {
    task.wait_for(|status| {
        let is_repaired = |name| {
            let table = table_status(status, name);
            table.is_object() && table["repair"].is_null() && table["warning"].is_null()
        };
        status["phase"] == "Synchronizing" && ["t", "users"].into_iter().all(is_repaired)
    });
}

/// Asserts that the topics of a [`shop`] have the changes of [`MISSED`], and nothing twice or
/// unmasked.
pub(super) fn assert_recovered(task: &mut CdcTask) {
    task.sql("INSERT INTO events (id, payload) VALUES (2, 'new')");
    assert_topic_equals(task, "t");
    let records = task.kafka.records(&format!("{}.t", task.name));
    let events = records.iter().filter(|record| record.value.is_some()).map(Record::json);
    let ids = events.filter_map(|event| event["after"]["id"].as_i64());
    assert_eq!(ids.filter(|id| id % 3 == 0 && *id <= 600).count(), 200);
    assert_eq!(task.kafka.values(&task.name), [r#""old""#, r#""new""#]);
    let users = task.kafka.values(&format!("{}.users", task.name));
    assert!(
        users.len() == 2 && users.iter().all(|it| it.contains(r#""email":"***""#)),
        "{users:?}"
    );
}

/// Runs the commands in a section of the guide, and `change_server` in place of its comment.
/// Returns their output.
pub(super) fn follow_guide(
    task: &mut CdcTask,
    heading: &str,
    mut change_server: impl FnMut(&mut CdcTask),
) -> String {
    let mut text = String::new();
    for line in guide_block("replacing-postgresql.md", heading).unwrap().lines() {
        let Some(command) = line.strip_prefix("tidewire ") else {
            change_server(task);
            continue;
        };
        let file = task.cluster.file(&task.document);
        let command = command.replace("orders.yaml", &file).replace("orders", &task.name);
        let output = task.cluster.exits(&command, 0, &[]);
        text.extend([output.stdout, output.stderr]);
    }
    text
}

#[test(guarantee = "A recovery restores the topics after a lost slot, and repeats no row or event")]
fn dropped_slot_is_recovered_under_writes_and_node_kills() -> Result<()> {
    let task = shop("recovered").cluster(TestCluster::start(1, 2)).kafka(&Broker::lease());
    let mut task = task.start();
    task.catch_up();
    while_writing(slowly(competing_writer(&task)), || {
        task.drop_slot(MISSED);
        task.wait_for_error("Failed", &["does not exist any more", "task recover recovered"]);
        task.exits("recover", 2, &["--yes", "outbox events are not sent again"]);
        assert!(!has_slot(&mut task, "true"), "an unconfirmed recovery has created the slot");
        task.update("limits.rowsPerSecond: 20");

        // The node dies when it has created the slot, but not yet recorded the gap.
        task.cluster.points.arm("before_rewind_commit").unwrap();
        let spawn_recover = |task: &CdcTask| {
            let mut command = task.cluster.command();
            command.args(["task", "recover", "recovered", "--yes"]);
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
        };
        let mut command = spawn_recover(&task);
        let node = faults::wait_blocked_at(&task, "before_rewind_commit").unwrap();
        task.cluster.kill(&node.name).unwrap();
        task.cluster.points.release("before_rewind_commit").unwrap();
        command.kill().unwrap();
        command.wait().unwrap();
        task.cluster.restart(&node.name).unwrap();
        until("the recovery is accepted", || {
            let mut command = spawn_recover(&task);
            until("the command ends or resumes the task", || {
                command.try_wait().unwrap().is_some() || task.status()["phase"] != "Failed"
            });
            command.kill().unwrap();
            command.wait().unwrap();
            task.status()["phase"] != "Failed"
        });

        task.wait_for(|status| status["health"] == "degraded");
        wait_for_table(&task, "t", |table| table["repair"]["written"].as_u64() > Some(0));
        faults::kill_owner(&mut task).unwrap();
        task.update("limits: {}");
        wait_for_repairs(&task);
    });
    assert_recovered(&mut task);
    wait_for_drift(&task, "events", "changes_missed");
    task.wait_healthy();
    assert_mentions(&task.cluster.run("audit task recovered"), &["recover"]);
    Ok(())
}

#[test]
fn invalidated_slot_is_recovered_automatically_three_times() {
    let server = dedicated_postgres(V17, &[("max_slot_wal_keep_size", "32MB")]);
    let task = shop("self-recovered").server(&server).with("source.onSlotLoss: repair");
    let mut task = task.start();
    task.catch_up();
    let recoveries = |task: &CdcTask| task.run("history").matches("for onSlotLoss").count();
    while_writing(competing_writer(&task), || {
        // An open transaction pins the slot's `restart_lsn`, and delays the new slot until it ends.
        let mut open = open_transaction(&task, "INSERT INTO users VALUES (0, 'secret')");
        switch_wal(&mut task, 5);
        task.sql("CHECKPOINT");
        task.wait_for_error("Failed", &["invalidated"]);
        task.sql(MISSED);
        open.batch_execute("ROLLBACK").unwrap();
        until("the task has recovered", || recoveries(&task) == 1);
        wait_for_repairs(&task);
    });
    assert_recovered(&mut task);

    for round in 2..=3 {
        task.drop_slot(&format!("DELETE FROM t WHERE id = {round} * 3"));
        until("the task has recovered", || recoveries(&task) == round);
        wait_for_repairs(&task);
    }
    task.drop_slot("DELETE FROM t WHERE id = 12");
    task.wait_for_error("Failed", &["does not exist any more"]);
    std::thread::sleep(Duration::from_secs(6));
    assert_eq!((recoveries(&task), &task.status()["phase"]), (3, &json!("Failed")));
    assert_mentions(&follow_guide(&mut task, "A lost slot", |_| ()), &["public.t", "repaired"]);
    assert_topic_equals(&mut task, "t");
}

#[test]
fn slot_that_the_budget_drops_is_recovered_automatically() {
    let server = dedicated_postgres(V17, &[]);
    let task = CdcTask::named("budget-recovered").server(&server).with(DEBEZIUM).with(
        "source.walBudget: {warn: 40MiB, limit: 100MiB, atLimit: drop_slot}
         source.onSlotLoss: repair",
    );
    let mut task = task.start();
    task.insert(1..=3);
    task.catch_up();
    let open = open_transaction(&task, "INSERT INTO t VALUES (0, 'open')");
    switch_wal(&mut task, 8);
    task.wait_for_error("Failed", &["drop_slot"]);
    task.sql("DELETE FROM t WHERE id = 2");
    drop(open);
    task.wait_healthy();
    until("the delete is repaired", || first_difference(&mut task, "t").is_none());
}

#[test]
fn table_without_a_key_keeps_its_warning() {
    let schema =
        format!("{TABLE}; CREATE TABLE log (line text); ALTER TABLE log REPLICA IDENTITY FULL");
    let task = CdcTask::named("recovered-keyless").schema(&schema).with(DEBEZIUM);
    let mut task = task.with("objects.0.tables: [public.t, public.log]").start();
    task.exits("recover --yes", 4, &["paused or failed"]);
    task.run("pause --release-slot");
    task.exits("pause --release-slot", 0, &["cannot catch up"]);
    assert!(!has_slot(&mut task, "true"));
    assert_eq!(task.texts(super::PUBLISHED), [""; 0]);
    task.sql("INSERT INTO log VALUES ('missed'); INSERT INTO t VALUES (1, 'found')");
    let report = task.query("recover --yes");
    assert_eq!(report["tables"][0]["written"], 1, "{report}");
    assert_mentions(&report["sourceTables"].to_string(), &["it has no key"]);
    wait_for_drift(&task, "log", "changes_missed");
    assert!(json_text(&task.name).contains("found"));
}

#[test]
fn table_that_was_restored_from_a_dump_is_repaired() {
    let mut task = shop("recovered-restore").start();
    task.catch_up();
    task.run("pause --release-slot");
    task.sql(&format!("DROP TABLE t; {TABLE}; INSERT INTO t VALUES (1, 'restored')"));
    task.run("recover --yes");
    assert_topic_equals(&mut task, "t");
}

#[test]
fn deletes_of_expired_records_are_reported_as_unknown() -> Result<()> {
    let mut task = CdcTask::named("recovered-expired").with(DEBEZIUM).start();
    task.insert(1..=30);
    task.run("pause --release-slot");
    task.kafka.delete_records(&task.name, 0, 25)?;
    task.sql("DELETE FROM t WHERE id <= 20");

    let output = task.exits("recover --yes", 0, &["deletes cannot be known"]);
    assert_mentions(&output.stdout, &["warning: table public.t", "cannot be known"]);
    task.run("verify --repair --yes");
    assert_eq!(table_status(&task.status(), "t")["drift"][0]["cause"], "deletes_unknown");
    Ok(())
}

#[test]
fn restore_that_replaces_the_publication_is_recovered() {
    let task = CdcTask::named("restored-publication").with(DEBEZIUM);
    let mut task = task.with("objects.0.tables: ['public.*']\nsnapshot.mode: initial").start();
    task.insert(1..=3);
    task.catch_up();
    let publication = task.slot.clone();
    task.sql(&format!(
        "DROP PUBLICATION {publication}; DROP TABLE t; {TABLE}; INSERT INTO t VALUES (1, 'dumped');
         CREATE PUBLICATION {publication} FOR TABLE t WITH (publish_via_partition_root)"
    ));
    task.wait_for_error("Failed", &["task recover"]);

    // The dump lacks most of the topic's keys.
    assert_mentions(&task.exits("recover --yes", 4, &[]).stdout, &["confirm the deletes"]);
    task.run("verify --repair --yes");
    assert_topic_equals(&mut task, "t");
}

#[test]
fn slot_with_a_backlog_is_released_only_after_a_confirmation() {
    // The WAL of other tests could exceed the limit for counting.
    let server = dedicated_postgres(POSTGRES_VERSION, &[]);
    let mut task = CdcTask::named("released-backlog").server(&server).start();
    task.insert(1..=2);
    task.catch_up();
    task.pause();
    task.insert(3..=5);
    task.exits("pause --release-slot", 2, &["discards 3 undelivered changes", "--yes"]);
    assert!(has_slot(&mut task, "true"));
    task.run("pause --release-slot --yes");
    assert!(!has_slot(&mut task, "true"));
}

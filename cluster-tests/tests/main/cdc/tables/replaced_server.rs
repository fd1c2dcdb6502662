//! A task continues on a copy of its database, or after `pg_upgrade`.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::Postgres;

use super::recovery::{
    MISSED, ROWS, SHOP, assert_recovered, competing_writer, follow_guide, shop, wait_for_repairs,
};
use super::{assert_topic_equals, wait_for_table};
use crate::cdc::support::{DEBEZIUM, V18, json_text, switch_wal, while_writing};

/// Creates the task's database on `server`, and puts that address into the document.
fn move_to(task: &mut CdcTask, server: &Postgres, schema: &str) {
    server
        .connect()
        .unwrap()
        .batch_execute(&format!(r#"CREATE DATABASE "{}""#, task.name))
        .unwrap();
    task.reconnect(server.address());
    // The tables get other OIDs.
    task.sql(&format!("CREATE TABLE other (); {schema}"));
    task.set(&format!("source.hosts: [{}]", server.address().hosts()));
}

#[test]
fn logical_copy_at_a_new_address_is_recovered_under_writes_and_a_node_kill() -> Result<()> {
    let (old, new) = (dedicated_postgres(V18, &[]), dedicated_postgres(V18, &[]));
    let task = shop("moved").server(&old).cluster(TestCluster::start(1, 2)).kafka(&Broker::lease());
    let mut task = task.start();
    switch_wal(&mut task, 3);
    task.sql("UPDATE t SET note = 'old server' WHERE id = 1");
    let output = follow_guide(&mut task, "Another server", |task| {
        assert_eq!(task.texts("SELECT slot_name::text FROM pg_replication_slots"), [""; 0]);
        move_to(task, &new, &format!("{SHOP}; {ROWS}; {MISSED}"));
    });
    assert_mentions(
        &output,
        &["is not the one that the task last read", "LSNs go backwards", "600"],
    );
    while_writing(competing_writer(&task), || faults::kill_owner(&mut task).unwrap());
    assert_recovered(&mut task);
    Ok(())
}

#[test(guarantee = "A recovery against the wrong database loses no key")]
fn wrong_database_loses_no_key() {
    const SCHEMA: &str = "CREATE TABLE t (id int PRIMARY KEY, contact text)";
    let other = dedicated_postgres(V18, &[]);
    let task = CdcTask::named("misplaced").with(DEBEZIUM).with(
        "objects.0.tables: ['public.t*']
         source.onSlotLoss: repair",
    );
    let mut task = task.schema(SCHEMA).start();
    task.insert(1..=10);
    task.catch_up();
    task.pause();
    move_to(&mut task, &other, SCHEMA);
    task.update("");
    task.assert_resume_fails(&["different database cluster", "task recover misplaced"]);
    task.exits("recover --yes", 4, &["missing or empty"]);

    task.insert(9..=30);
    let output = task.exits("recover --yes", 4, &[]);
    assert_mentions(&(output.stdout + &output.stderr), &["--repair"]);
    assert_eq!(task.kafka.records(&task.name).len(), 10);
    task.run("verify --repair --yes");
    assert_topic_equals(&mut task, "t");
    task.wait_healthy();
    task.run("delete --yes");
}

#[test]
fn hidden_column_that_was_renamed_stays_hidden_on_another_server() {
    let other = dedicated_postgres(V18, &[]);
    let task = CdcTask::named("moved-hidden").with(DEBEZIUM).with(
        "objects.0.tables: ['public.t*']
         objects.0.masks: [{matching: ['.*note'], replace: '***'}]",
    );
    let mut task = task.start();
    task.insert(1..=1);
    task.run("pause --release-slot");
    let renamed = "ALTER TABLE t RENAME note TO remark; INSERT INTO t VALUES (1, 'secret')";
    move_to(&mut task, &other, &format!("{TABLE}; {renamed}"));
    task.update("");
    drop(task.output("recover --yes --timeout 5s"));
    task.sql("INSERT INTO t VALUES (2, 'secret')");
    wait_for_table(&task, "t", |table| table.to_string().contains("remark"));
    // The task cannot catch up, so another table shows that the stream has passed that row.
    task.sql("CREATE TABLE then_more (id int PRIMARY KEY)");
    wait_for_table(&task, "then_more", |table| table["state"] == "streaming");
    task.sql("INSERT INTO then_more VALUES (1)");
    until("a later row is delivered", || json_text(&task.name).contains("then_more"));
    assert!(!json_text(&task.name).contains("secret"));
    task.run("delete --yes");
}

/// `pg_upgrade` refuses a slot from which anything can still be decoded.
#[test(guarantee = "A paused task does not keep `pg_upgrade` from running")]
fn paused_task_has_confirmed_its_last_change_and_heartbeat() {
    let heartbeat = "source.heartbeat: {mode: table, interval: 1s}";
    let mut task = CdcTask::named("confirmed").with(heartbeat).start();
    task.insert(1..=3);
    task.pause();
    let slot = task.slot.clone();
    let pending = format!(
        "SELECT data::text FROM pg_logical_slot_peek_binary_changes('{slot}', NULL, NULL,
           'proto_version', '1', 'publication_names', '{slot}', 'messages', 'true')"
    );
    let pending = until("the slot is free", || task.client.query(&pending, &[]).ok());
    assert_eq!(pending.len(), 0);
}

/// Upgrades to 18 between writes and node kills, and returns the number of snapshot records of `t`.
fn upgrade_from(major: u32, heading: &str) -> Result<usize> {
    let old = dedicated_postgres(&format!("{major}.conda"), &[]);
    let task = shop(&format!("upgraded-{major}")).server(&old).cluster(TestCluster::start(1, 2));
    let mut task = task.with("source.heartbeat: {mode: table, interval: 1s}").start();
    task.catch_up();
    while_writing(competing_writer(&task), || faults::kill_owner(&mut task).unwrap());
    let mut server = Some(old);
    follow_guide(&mut task, heading, |task| {
        let upgraded = server.take().unwrap().upgrade("18.conda").unwrap();
        task.reconnect(server.insert(upgraded).address());
        task.sql(MISSED);
    });
    assert!(task.texts("SHOW server_version")[0].starts_with("18."));
    while_writing(competing_writer(&task), || faults::kill_owner(&mut task).unwrap());
    wait_for_repairs(&task);
    assert_recovered(&mut task);
    Ok(json_text(&format!("{}.t", task.name)).matches(r#""op":"r""#).count())
}

#[test]
#[ignore = "needs micromamba"]
fn task_is_recovered_after_pg_upgrade_from_15() -> Result<()> {
    assert!(upgrade_from(15, "pg_upgrade from 16 or earlier")? > 600);
    Ok(())
}

#[test]
#[ignore = "needs micromamba"]
fn task_continues_without_a_repair_after_pg_upgrade_from_17() -> Result<()> {
    assert_eq!(upgrade_from(17, "pg_upgrade from 17 or later")?, 600);
    Ok(())
}

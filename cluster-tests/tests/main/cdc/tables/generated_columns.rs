//! Generated columns in keys and replica identities.

use tidewire_cluster_tests::prelude::*;

use super::{assert_matches, init, wait_for_table};
use crate::cdc::support::{DEBEZIUM, V17, V18, json_text};

const ADD_COLUMN: &str = "ALTER TABLE t ADD loud text GENERATED ALWAYS AS (upper(note)) STORED";
const SNAPSHOTS: &str = "snapshot: {mode: initial, onDrift: repair}";

#[test(guarantee = "A new generated column does not make the application's updates fail")]
fn generated_column_neither_fails_updates_nor_appears_in_records() {
    let server = dedicated_postgres(V18, &[]);
    let schema =
        format!("{TABLE}; ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1, 'quiet')");
    let task = CdcTask::named("generated-later").server(&server).schema(&schema);
    let mut task = task.with(DEBEZIUM).with(SNAPSHOTS).start();
    task.catch_up();

    task.sql(ADD_COLUMN);
    task.sql("INSERT INTO t VALUES (2, 'quiet'); UPDATE t SET note = 'quiet too' WHERE id = 1");
    task.run("snapshot --wait");
    task.sql("DELETE FROM t WHERE id = 2");
    assert_matches(&task, "");
    task.wait_healthy();

    // The task decodes these changes after the column is gone.
    task.pause();
    task.sql("UPDATE t SET note = 'quiet at last'; ALTER TABLE t DROP loud");
    task.resume();
    task.catch_up();
    let records = json_text(task.name());
    assert!(records.contains("quiet at last") && !records.contains("QUIET"), "{records}");
}

#[test]
fn generated_column_that_the_task_never_sees_reveals_no_hidden_value() {
    let server = dedicated_postgres(V18, &[]);
    let task = CdcTask::named("generated-unseen").server(&server).with(DEBEZIUM);
    let mut task = task.with("objects.0.columns.exclude: [note]").start();
    task.insert(1..=1);
    task.catch_up();

    task.pause();
    task.sql(ADD_COLUMN);
    task.sql("INSERT INTO t VALUES (2, 'quiet')");
    task.sql("ALTER TABLE t DROP loud");
    task.resume();
    task.catch_up();
    let records = json_text(task.name());
    assert!(records.contains(r#""after":{"id":2}"#) && !records.contains("QUIET"), "{records}");
}

#[test]
fn generated_column_whose_name_an_ordinary_one_has_taken_reveals_no_hidden_value() {
    let server = dedicated_postgres(V18, &[]);
    let task = CdcTask::named("generated-replaced").server(&server).with(DEBEZIUM);
    let mut task = task.with(SNAPSHOTS).with("objects.0.columns.exclude: [note]").start();
    task.insert(1..=1);
    task.catch_up();

    task.pause();
    task.sql(ADD_COLUMN);
    task.sql("INSERT INTO t VALUES (2, 'quiet')");
    task.sql("ALTER TABLE t DROP loud, ADD loud text");
    task.sql("INSERT INTO t VALUES (3, 'quiet', 'public')");
    task.resume();
    task.wait_for_log(&["may have been generated from a hidden one"]);
    until("the repair delivers the skipped row", || {
        let records = json_text(task.name());
        records.contains(r#"{"id":2,"loud":null}"#) && records.contains(r#""loud":"public""#)
    });
    assert!(!json_text(task.name()).contains("QUIET"));
}

#[test]
fn generated_column_that_an_older_transaction_has_replaced_is_repaired() {
    let server = dedicated_postgres(V18, &[]);
    let task = CdcTask::named("generated-older").server(&server).with(DEBEZIUM);
    let mut task = task.with(SNAPSHOTS).with("objects.0.columns.exclude: [note]").start();
    task.insert(1..=1);
    task.catch_up();

    task.pause();
    task.sql(ADD_COLUMN);
    let mut migration = task.address.connect().unwrap();
    migration.batch_execute("BEGIN; SELECT txid_current()").unwrap();
    task.sql("INSERT INTO t VALUES (2, 'quiet')");
    migration.batch_execute("ALTER TABLE t DROP loud, ADD loud text; COMMIT").unwrap();
    task.resume();
    task.wait_for_log(&["may have replaced a generated one"]);
    until("the repair corrects the row", || {
        json_text(task.name()).contains(r#"{"id":2,"loud":null}"#)
    });
}

#[test]
fn column_that_may_be_a_dropped_generated_one_is_repaired_under_its_new_name() {
    let server = dedicated_postgres(V18, &[]);
    let schema = format!("{TABLE}; ALTER TABLE t ADD gone int; ALTER TABLE t DROP gone");
    let task = CdcTask::named("generated-doubt").server(&server).schema(&schema).with(DEBEZIUM);
    let mut task = task.with(SNAPSHOTS).with("objects.0.columns.exclude: [note]").start();
    task.insert(1..=1);
    task.catch_up();

    task.pause();
    task.sql("ALTER TABLE t ADD draft text");
    task.sql("UPDATE t SET draft = 'filled'");
    task.sql("ALTER TABLE t RENAME draft TO title; INSERT INTO t VALUES (2)");
    task.resume();
    task.wait_for_log(&["may have been generated from a hidden one"]);
    until("the repair delivers the value", || {
        json_text(task.name()).contains(r#""title":"filled""#)
    });
}

#[test]
fn publication_of_an_earlier_release_gets_generated_columns() {
    let server = dedicated_postgres(V18, &[]);
    let mut task = CdcTask::named("generated-upgrade").server(&server).start();
    task.insert(1..=1);
    task.catch_up();
    task.pause();
    let publications = task.texts("SELECT pubname::text FROM pg_publication");
    for name in &publications {
        task.sql(&format!("ALTER PUBLICATION {name} SET (publish_generated_columns = none)"));
    }

    // The task reports each statement as a gap, which a resume accepts.
    until("the task resumes", || task.output("resume --wait").code == 0);
    let stored = "SELECT pubname::text FROM pg_publication WHERE pubgencols = 's'";
    assert_eq!(task.texts(stored).len(), publications.len());
}

#[test]
fn generated_column_of_a_key_is_delivered_from_postgresql_18() {
    let server = dedicated_postgres(V18, &[]);
    let schema = "CREATE TABLE t (n int, id int GENERATED ALWAYS AS (n * 2) STORED PRIMARY KEY);
        INSERT INTO t VALUES (1), (2)";
    let task = CdcTask::named("generated-key").server(&server).schema(schema);
    let mut task = task.with(DEBEZIUM).with(SNAPSHOTS).start();
    wait_for_table(&task, "t", |table| table["state"] == "streaming");
    task.sql("INSERT INTO t VALUES (3); DELETE FROM t WHERE n = 1");
    task.catch_up();
    assert_mentions(&json_text(task.name()), &[r#"{"n":2,"id":4}"#, r#"{"n":3,"id":6}"#]);
    assert_matches(&task, "");
}

#[test(guarantee = "Rows arrive although their primary key has a generated column")]
fn rows_arrive_if_the_primary_key_has_an_unpublished_column() -> Result<()> {
    let server = dedicated_postgres(V17, &[]);
    let kafka = Broker::lease();
    let mut client = server.connect()?;
    client.batch_execute(
        "CREATE TABLE t (n int, id int GENERATED ALWAYS AS (n * 2) STORED PRIMARY KEY);
         ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t SELECT generate_series(1, 10)",
    )?;
    let (machine, _) = init(server.address(), &kafka, Format::DebeziumJson, "");
    let _run = machine.run("");
    machine.catch_up("shop");
    client.batch_execute("INSERT INTO t SELECT generate_series(11, 20)")?;
    machine.catch_up("shop");

    let records = kafka.records("shop.public.t");
    let rows: Vec<_> = records.iter().map(|record| record.json()["after"]["n"].take()).collect();
    assert_eq!(rows, (1..=20).collect::<Vec<_>>());
    Ok(())
}

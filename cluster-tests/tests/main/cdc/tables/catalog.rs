//! DDL that outruns the task. The stored catalog supplies what the source no longer has, and no
//! table stops the others.

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::prelude::*;

use super::{assert_topic_equals, wait_for_drift, wait_for_table};
use crate::cdc::support::{AT_LEAST_ONCE, DEBEZIUM, V17, json_values, keys, open_transaction};

const FULL: &str = "CREATE TABLE u (id int PRIMARY KEY, code int NOT NULL); \
                    ALTER TABLE u REPLICA IDENTITY FULL";

fn on_all_tables(name: &str, schema: &str) -> CdcBuilder<'static> {
    let task = CdcTask::named(name).schema(&format!("{TABLE}; {schema}"));
    task.with(DEBEZIUM).with("objects.0.tables: ['public.*']")
}

fn is_streaming(table: &Value) -> bool {
    table["state"] == "streaming"
}

#[test]
fn each_incarnation_of_a_staging_table_is_a_new_table() {
    let mut task =
        on_all_tables("staging", "").with("snapshot: {mode: new_tables, onDrift: repair}").start();
    for round in 1..=150 {
        task.sql(&format!(
            "DROP TABLE IF EXISTS staging; CREATE TABLE staging (id int PRIMARY KEY);
             INSERT INTO staging VALUES (-{round})"
        ));
        task.insert(round..=round);
        match round % 50 {
            0 => drop(wait_for_table(&task, "staging", is_streaming)),
            _ => std::thread::sleep(Duration::from_millis(40)),
        }
    }
    assert_topic_equals(&mut task, "t");
    until("only the last incarnation's row remains", || {
        super::first_difference(&mut task, "staging").is_none()
    });
}

fn check_keys_survive_a_pause(name: &str, lines: &str) {
    let schema = format!(
        "{FULL}; CREATE TABLE v (LIKE u INCLUDING ALL); ALTER TABLE v REPLICA IDENTITY FULL"
    );
    let mut task = on_all_tables(name, &schema).with(lines).start();
    task.catch_up();
    task.pause();
    task.sql("INSERT INTO u VALUES (1, 10); INSERT INTO v VALUES (2, 20)");
    task.sql("DROP TABLE u; ALTER TABLE v DROP CONSTRAINT v_pkey, ADD PRIMARY KEY (code)");
    task.sql("INSERT INTO v VALUES (3, 30)");
    task.resume();
    task.catch_up();
    assert_eq!(keys(&task, name), [r#"{"id":1}"#, r#"{"id":2}"#, r#"{"code":30}"#]);
    wait_for_drift(&task, "v", "key_changed");
}

#[test(guarantee = "Rows keep their keys across DDL during a pause")]
fn rows_keep_their_key_if_the_table_is_dropped_or_rekeyed_during_a_pause() {
    check_keys_survive_a_pause("kept-keys", "");
}

#[test]
fn at_least_once_task_keeps_its_catalog_too() {
    check_keys_survive_a_pause("kept-keys-alo", AT_LEAST_ONCE);
}

#[test]
fn table_that_was_never_seen_is_delivered_without_a_key() {
    let publication = "CREATE PUBLICATION theirs FOR ALL TABLES WITH (publish_via_partition_root)";
    let task = on_all_tables("never-seen", publication);
    let mut task = task.with("source.publication: {mode: existing, name: theirs}").start();
    task.sql(&format!("{FULL}; INSERT INTO u VALUES (1, 10); DROP TABLE u"));
    task.insert(2..=2);
    assert_eq!(json_values(&task, "never-seen")[0]["after"], json!({"id": 1, "code": 10}));
    assert_eq!(keys(&task, "never-seen"), ["", r#"{"id":2}"#]);
    task.wait_for_log(&["public.u", "without a key"]);
}

#[test]
fn new_table_waits_for_its_topic() {
    kafka().create_topic("no-topic-t", 1, &[]).unwrap();
    let task = on_all_tables("no-topic", "").with("objects.0.topic: 'no-topic-{table}'");
    let mut task = task.with("snapshot.mode: new_tables").start();
    task.sql(&format!("{FULL}; INSERT INTO u VALUES (1, 10)"));
    let table = wait_for_table(&task, "u", |table| table["error"].is_object());
    assert_mentions(&table.to_string(), &["waiting", "no-topic-u", "does not exist"]);
    task.insert(1..=1);
    until("the other table is delivered", || kafka().records("no-topic-t").len() == 1);
    kafka().create_topic("no-topic-u", 1, &[]).unwrap();
    wait_for_table(&task, "u", is_streaming);
    assert_eq!(json_values(&task, "no-topic-u").len(), 1);
}

#[test]
fn resume_does_not_wait_for_a_table_that_is_being_rewritten() {
    let server = dedicated_postgres(V17, &[]);
    let mut task = on_all_tables("rewriting", FULL).server(&server).start();
    task.pause();
    let mut migration = open_transaction(&task, "ALTER TABLE u ALTER code TYPE bigint");
    task.insert(1..=1);
    task.resume();
    task.wait_for_delivery(0).unwrap();
    let table = wait_for_table(&task, "u", |table| table["state"] == "waiting");
    assert_mentions(&table["error"].to_string(), &["migration"]);
    migration.batch_execute("INSERT INTO u VALUES (2, 20); COMMIT").unwrap();
    wait_for_table(&task, "u", is_streaming);
    assert_topic_equals(&mut task, "u");
}

#[test(guarantee = "Each new definition of a table is announced once")]
fn each_new_definition_is_announced_once() {
    kafka().create_topic("announced-schemas", 1, &[]).unwrap();
    let task = on_all_tables("announced", "");
    let mut task = task.with("schemaChanges: {topic: announced-schemas}").start();
    task.insert(1..=2);
    task.catch_up();
    task.pause();
    task.insert(3..=3);
    task.sql("ALTER TABLE t ADD price numeric(8,2)");
    task.insert(4..=5);
    task.resume();
    let records = json_values(&task, "announced-schemas");
    let [first, second] = records.as_slice() else { panic!("{records:?}") };
    assert_eq!((&first["table"], &first["before"]), (&json!("public.t"), &Value::Null));
    assert_eq!((&second["before"], &second["after"]["key"]), (&first["after"], &json!(["id"])));
    let price = json!({"name": "price", "type": "numeric", "typeModifier": (8 << 16) + 2 + 4});
    assert_eq!(second["after"]["columns"][2], price);
    assert_ne!(first["lsn"], second["lsn"]);
}

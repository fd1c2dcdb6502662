//! Changes are delivered with the types, keys and text that they were written with.

use postgres::Client;
use serde_json::{Value, json};
use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::reader::Record;
use tidewire_testbed::servers::postgres::PostgresAddress;

use crate::source_options::{document, json, records, start, until};
use crate::task_fixture::{TIMEOUT, cluster};

/// Creates a database and a topic. Returns a connection and a `debezium_json` task for table `t`.
fn prepare(name: &str, encoding: &str, schema: &str) -> (Client, String) {
    let server = postgres().address().clone();
    let create = format!(
        "CREATE DATABASE {name} ENCODING '{encoding}' TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'"
    );
    server.connect().unwrap().batch_execute(&create).unwrap();
    let address = PostgresAddress { database: name.to_owned(), ..server };
    let mut client = address.connect().unwrap();
    client.batch_execute(schema).unwrap();
    kafka().create_topic(name, 1, &[]).unwrap();
    (client, document(&address, name, "").replace("canal_json", "debezium_json"))
}

fn delivered(name: &str) -> Vec<Record> {
    cluster().wait(name, "caught-up", TIMEOUT).unwrap();
    records(name)
}

/// The precheck item `tables_keyed` for a task document.
fn tables_keyed(name: &str, yaml: &str) -> Value {
    let file = cluster().document(name, yaml).unwrap();
    let report =
        cluster().cli_ok(&["task", "precheck", "-f", file.to_str().unwrap(), "-o", "json"]);
    let report: Value = serde_json::from_str(&report.unwrap()).unwrap();
    report["items"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["name"] == "tables_keyed")
        .unwrap()
        .clone()
}

/// Asserts that the precheck warns about `found`, and that the remedy's SQL clears the warning.
fn assert_warns_until_repaired(name: &str, schema: &str, found: &str) {
    let (mut client, yaml) = prepare(name, "UTF8", schema);
    let item = tables_keyed(name, &yaml);
    assert_eq!(item["result"], "warn", "{item}");
    assert!(item["found"].as_str().unwrap().contains(found), "{item}");
    client.batch_execute(item["remedy"].as_str().unwrap().split(';').next().unwrap()).unwrap();
    assert_eq!(tables_keyed(name, &yaml)["result"], "pass");
}

#[test]
fn dropped_enum_and_domain_array_keep_their_values() {
    let schema = "CREATE TYPE status AS ENUM ('new', 'paid'); CREATE DOMAIN amount AS int; \
         CREATE TABLE t (id int PRIMARY KEY, s status, past status[], a amount[]); \
         INSERT INTO t VALUES (1, 'new', '{new}', '{1,2}')";
    let (mut client, yaml) = prepare("retyped", "UTF8", schema);
    start("retyped", &yaml, &[]);
    let migration = "UPDATE t SET s = 'paid'; CREATE TYPE next AS ENUM ('paid'); \
         ALTER TABLE t ALTER s TYPE next USING s::text::next; DROP TYPE status CASCADE";
    client.batch_execute(migration).unwrap();
    let expected = json!({"id": 1, "s": "paid", "past": ["new"], "a": [1, 2]});
    assert_eq!(json(&delivered("retyped")[0])["after"], expected);
    cluster().cli_ok(&["task", "delete", "retyped", "--yes"]).unwrap();
}

#[test]
fn key_column_renamed_during_a_pause_keeps_the_record_key() {
    let name = "rekeyed";
    let schema = "CREATE TABLE t (id int PRIMARY KEY, n int); ALTER TABLE t REPLICA IDENTITY FULL; \
         INSERT INTO t VALUES (1, 0)";
    let (mut client, yaml) = prepare(name, "UTF8", schema);
    start(name, &yaml, &[]);
    cluster().cli_ok(&["task", "pause", name, "--wait", "--timeout", "60s"]).unwrap();
    for statement in ["UPDATE t SET n = 1", "ALTER TABLE t RENAME id TO k", "UPDATE t SET n = 2"] {
        client.batch_execute(statement).unwrap();
    }
    cluster().cli_ok(&["task", "resume", name, "--wait", "--timeout", "60s"]).unwrap();
    let key = |record: Record| String::from_utf8(record.key.unwrap_or_default()).unwrap();
    let keys: Vec<_> = delivered(name).into_iter().map(key).collect();
    assert_eq!(keys, [r#"{"id":1}"#, r#"{"k":1}"#]);
    until("the key change is logged", || {
        cluster().cli_ok(&["task", "logs", name]).unwrap().contains("changes from (id) to (k)")
    });
    cluster().cli_ok(&["task", "delete", name, "--yes"]).unwrap();
}

#[test]
fn unconvertible_win1252_text_is_dead_lettered() {
    let name = "western";
    let (mut client, yaml) =
        prepare(name, "WIN1252", "CREATE TABLE t (id int PRIMARY KEY, n text)");
    kafka().create_topic("western-dead", 1, &[]).unwrap();
    start(name, &format!("{yaml}onBadRecord: {{deadLetterTopic: western-dead}}\n"), &[]);
    client.batch_execute(r"INSERT INTO t VALUES (1, E'\xe2\x80\x9d'), (2, 'café €')").unwrap();
    let rows: Vec<_> = delivered(name).iter().map(|it| json(it)["after"].clone()).collect();
    assert_eq!(rows, [json!({"id": 2, "n": "café €"})]);
    let dead: Vec<_> = records("western-dead").iter().map(|it| json(it)["row"].clone()).collect();
    assert_eq!(dead, [r#"{"new":{"id":"1","n":"\\xe2809d"}}"#]);
    cluster().cli_ok(&["task", "delete", name, "--yes"]).unwrap();
}

#[test]
fn precheck_warns_of_a_deferrable_primary_key() {
    let schema =
        "CREATE TABLE t (id int PRIMARY KEY DEFERRABLE); ALTER TABLE t REPLICA IDENTITY FULL";
    assert_warns_until_repaired("postponed", schema, "has a DEFERRABLE primary key");
}

#[test]
fn precheck_warns_of_toasted_values() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, body text); \
         ALTER TABLE t ALTER body SET STORAGE EXTERNAL; INSERT INTO t VALUES (1, repeat('x', 9000))";
    assert_warns_until_repaired("toasted", schema, "holds TOASTed values");
}

#[test]
fn resuming_accepts_the_proposed_key_for_one_replacement_only() {
    let name = "proposed";
    let schema = "CREATE TABLE t (id int PRIMARY KEY); ALTER TABLE t REPLICA IDENTITY FULL";
    let (mut client, yaml) = prepare(name, "UTF8", schema);
    start(name, &yaml, &[]);
    for id in [1, 2] {
        cluster().cli_ok(&["task", "pause", name, "--wait", "--timeout", "60s"]).unwrap();
        client.batch_execute(&format!("INSERT INTO t VALUES ({id})")).unwrap();
        client.batch_execute("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id)").unwrap();
        cluster().cli_ok(&["task", "resume", name]).unwrap();
        until("Failed", || cluster().task(name).unwrap()["phase"] == "Failed");
        let error = cluster().task(name).unwrap()["error"].to_string();
        assert!(error.contains("proposed key: (id)"), "{error}");
        cluster().cli_ok(&["task", "resume", name, "--wait", "--timeout", "60s"]).unwrap();
        cluster().wait(name, "caught-up", TIMEOUT).unwrap();
    }
    let keys: Vec<_> = records(name).into_iter().map(|record| record.key.unwrap()).collect();
    assert_eq!(keys, [br#"{"id":1}"#, br#"{"id":2}"#]);
    cluster().cli_ok(&["task", "delete", name, "--yes"]).unwrap();
}

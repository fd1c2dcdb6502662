//! PostgreSQL source options: existing slots and publications, start positions and heartbeat modes.
//! Also covers invalid UTF-8 in `SQL_ASCII` databases.

use std::time::{Duration, Instant};

use postgres::Client;
use serde_json::Value;
use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::task::TaskDocument;

use crate::task_fixture::{PASSWORD, TIMEOUT, cluster};

pub(crate) fn document(address: &PostgresAddress, name: &str, source: &str) -> String {
    let bootstrap = kafka().bootstrap();
    let document = TaskDocument {
        name,
        postgres: address,
        bootstrap: &bootstrap,
        objects: &[("public.t", name)],
        format: "canal_json",
        partition: "by_primary_key",
    };
    document.yaml().replace("target:\n", &format!("{source}target:\n"))
}

/// Applies a task document, starts the task and waits until it is running.
pub(crate) fn start(name: &str, yaml: &str, options: &[&str]) {
    let file = cluster().document(name, yaml).unwrap();
    let apply = ["task", "apply", "-f", file.to_str().unwrap(), "--start", "--wait"];
    cluster().cli_ok(&[&apply[..], &["--timeout", "60s"], options].concat()).unwrap();
}

pub(crate) fn records(topic: &str) -> Vec<Record> {
    Reader::all(kafka(), &[topic]).unwrap()
}

pub(crate) fn json(record: &Record) -> Value {
    serde_json::from_slice(record.value.as_deref().unwrap()).unwrap()
}

/// Waits until the task has caught up and returns the delivered row IDs.
fn ids(name: &str) -> Vec<String> {
    cluster().wait(name, "caught-up", TIMEOUT).unwrap();
    records(name).iter().map(|it| json(it)["data"][0]["id"].as_str().unwrap().to_owned()).collect()
}

fn text(client: &mut Client, query: &str) -> String {
    client.query_one(query, &[]).unwrap().get(0)
}

/// Counts the heartbeat messages written since the previous call.
fn messages(client: &mut Client) -> i64 {
    let query = "SELECT count(*) FROM pg_logical_slot_get_changes('others_look', NULL, NULL) \
                 WHERE data LIKE 'message:%prefix: tidewire%'";
    client.query_one(query, &[]).unwrap().get(0)
}

pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(300));
    }
}

#[test]
#[ignore = "long"]
fn honors_existing_slot_start_position_and_heartbeat_mode() {
    let address = postgres().create_database("others").unwrap();
    let mut client = address.connect().unwrap();
    let slots = "SELECT pg_create_logical_replication_slot('others_a', 'pgoutput'), \
         pg_create_logical_replication_slot('others_b', 'pgoutput'), \
         pg_create_logical_replication_slot('others_look', 'test_decoding')";
    for statement in [
        "CREATE TABLE t (id int PRIMARY KEY, note text)",
        "CREATE PUBLICATION theirs FOR TABLE t \
         WITH (publish = 'insert, update, delete', publish_via_partition_root = true)",
        slots,
        "INSERT INTO t SELECT generate_series(1, 3)",
    ] {
        client.batch_execute(statement).unwrap();
    }
    let lsn = text(&mut client, "SELECT pg_current_wal_insert_lsn()::text");
    client.batch_execute("INSERT INTO t SELECT generate_series(4, 6)").unwrap();
    for topic in ["others-now", "others-later", "others-beats", "others-rows"] {
        kafka().create_topic(topic, 1, &[]).unwrap();
    }
    let existing = |slot: &str, mode: &str| {
        format!(
            "  slot: {{mode: existing, name: {slot}}}\n  \
             publication: {{mode: existing, name: theirs}}\n  \
             heartbeat: {{mode: {mode}, interval: 1s}}\n"
        )
    };
    let now = document(&address, "others-now", &existing("others_a", "off"));
    let value = format!("{{value: {}}}", address.password);
    let now = now.replace(&value, &format!("{{env: {PASSWORD}}}"));
    start("others-now", &format!("{now}displayName: Die Läden\n"), &[]);
    assert_eq!(cluster().task("others-now").unwrap()["displayName"], "Die Läden");
    let later = document(&address, "others-later", &existing("others_b", "off"));
    let file = cluster().folder().join("password");
    std::fs::write(&file, format!("{}\n", address.password)).unwrap();
    let later = later.replace(&value, &format!("{{file: {}}}", file.display()));
    start("others-later", &later.replace("start: now", &format!("start: {{lsn: {lsn}}}")), &[]);
    assert_eq!(
        ids("others-now"),
        ["1", "2", "3", "4", "5", "6"],
        "the task must start at the slot's position"
    );
    assert_eq!(ids("others-later"), ["4", "5", "6"]);

    messages(&mut client);
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(messages(&mut client), 0, "mode off");
    let heartbeat = "  heartbeat: {mode: message, interval: 1s}\n";
    start("others-beats", &document(&address, "others-beats", heartbeat), &[]);
    until("a heartbeat message is written", || messages(&mut client) > 0);
    cluster().cli_ok(&["task", "delete", "others-beats"]).unwrap();
    let rows = "  heartbeat: {mode: table, interval: 1s, table: public.beats}\n";
    start("others-rows", &document(&address, "others-rows", rows), &[]);
    let heartbeat_rows = "SELECT count(*)::text FROM public.beats WHERE dts_service_time > 0";
    until("a heartbeat row is written", || text(&mut client, heartbeat_rows) == "1");
    messages(&mut client);
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(messages(&mut client), 0, "table mode must not emit messages");
    assert_eq!(records("others-rows").len(), 0, "heartbeat rows must not be delivered");

    for task in ["others-now", "others-later", "others-rows"] {
        cluster().cli_ok(&["task", "delete", task]).unwrap();
    }
    let remaining_slots = "SELECT string_agg(slot_name::text, ' ' ORDER BY slot_name) FROM pg_replication_slots \
         WHERE database = 'others'";
    assert_eq!(
        text(&mut client, remaining_slots),
        "others_a others_b others_look",
        "existing slots must not be dropped"
    );
    assert_eq!(text(&mut client, "SELECT string_agg(pubname, ' ') FROM pg_publication"), "theirs");
}

#[test]
fn invalid_utf8_fails_task_or_goes_to_dead_letter_topic() {
    let name = "ascii";
    let default = postgres().address().clone();
    let create =
        "CREATE DATABASE ascii ENCODING 'SQL_ASCII' TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'";
    default.connect().unwrap().batch_execute(create).unwrap();
    let address = PostgresAddress { database: name.to_owned(), ..default };
    let mut client = address.connect().unwrap();
    client.batch_execute("CREATE TABLE t (id int PRIMARY KEY, note text)").unwrap();
    kafka().create_topic(name, 1, &[]).unwrap();
    kafka().create_topic("ascii-dead", 1, &[]).unwrap();
    let yaml = document(&address, name, "");
    let file = cluster().document(name, &yaml).unwrap();
    let apply = ["task", "apply", "-f", file.to_str().unwrap(), "--start"];
    let refused = cluster().cli(&apply).unwrap();
    assert_eq!(refused.code, 5, "{}", refused.stderr);
    assert!(refused.stderr.contains("column_types") && refused.stderr.contains("SQL_ASCII"));
    start(name, &yaml, &["--override", "column_types"]);

    for insert in ["(1, 'first')", "(2, E'caf\\xE9')", "(3, E'na\\xC3\\xAFve')"] {
        client.batch_execute(&format!("INSERT INTO t VALUES {insert}")).unwrap();
    }
    let task = || cluster().task(name).unwrap();
    until("Failed", || task()["phase"] == "Failed");
    let error = task()["error"].clone();
    eprintln!("{error}");
    assert_eq!(error["kind"], "Encode", "{error}");
    for (part, fragment) in [
        ("object", "table public.t at "),
        ("object", "key hash"),
        ("message", "column note holds bytes that are not UTF-8"),
        ("remedy", "deadLetterTopic"),
    ] {
        assert!(error[part].as_str().unwrap().contains(fragment), "{fragment}: {error}");
    }
    assert!(!error.to_string().contains("caf"), "{error}");

    let lines = "onBadRecord: {deadLetterTopic: ascii-dead}\n";
    start(name, &format!("{yaml}{lines}"), &["--override", "column_types"]);
    assert_eq!(ids(name), ["1", "3"]);
    assert_eq!(json(&records(name)[1])["data"][0]["note"], "naïve");
    let dead_letters = records("ascii-dead");
    assert_eq!(dead_letters.len(), 1);
    let row: Value = serde_json::from_str(json(&dead_letters[0])["row"].as_str().unwrap()).unwrap();
    assert_eq!(row["new"], serde_json::json!({"id": "2", "note": "\\x636166e9"}));
    let log = cluster().cli_ok(&["task", "logs", name]).unwrap();
    let line = "wrote 1 change to dead-letter topic ascii-dead: table public.t at ";
    assert!(log.contains(line), "{log}");
    check_invalid_utf8_with_row_filter(&address, &mut client);
    cluster().cli_ok(&["task", "delete", name, "--yes"]).unwrap();
}

/// Columns that `where` reads must be valid UTF-8. Other columns matter only in matching rows.
fn check_invalid_utf8_with_row_filter(address: &PostgresAddress, client: &mut Client) {
    let (name, dead) = ("ascii-where", "ascii-where-dead");
    for topic in [name, dead] {
        kafka().create_topic(topic, 1, &[]).unwrap();
    }
    let alter = "ALTER TABLE t ADD COLUMN rest text; ALTER TABLE t REPLICA IDENTITY FULL";
    client.batch_execute(alter).unwrap();
    let lines = format!("    where: \"note <> 'no'\"\nonBadRecord: {{deadLetterTopic: {dead}}}\n");
    let yaml = document(address, name, "") + &lines;
    start(name, &yaml, &["--override", "column_types"]);
    let rows = "(11, 'yes', 'x'), (12, 'no', E'\\xE9'), (13, E'\\xE9', 'x'), (14, 'yes', E'\\xE9')";
    client.batch_execute(&format!("INSERT INTO t VALUES {rows}")).unwrap();
    assert_eq!(ids(name), ["11"]);
    let keys: Vec<_> = records(dead).into_iter().map(|record| record.key.unwrap()).collect();
    assert_eq!(keys, [&b"{\"id\":\"13\"}"[..], b"{\"id\":\"14\"}"]);
    cluster().cli_ok(&["task", "delete", name, "--yes"]).unwrap();
}

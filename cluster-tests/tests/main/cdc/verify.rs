//! Compares topics with their tables by `task verify`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use serde_json::{Value, json};
use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::cluster::CliOutput;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::task_fixture::{TABLE, TIMEOUT, Task, cluster};

/// Stores long values of `body` out of line, so that updates do not send them.
const TOASTED: &str = "CREATE TABLE t (id int PRIMARY KEY, note text, body text); \
                       ALTER TABLE t ALTER body SET STORAGE EXTERNAL";

/// Runs one `task verify` at a time, because the tests share nodes that refuse a third.
fn run_verify(task: &str, flags: &[&str]) -> CliOutput {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    cluster().cli(&[&["task", "verify", task], flags].concat()).unwrap()
}

/// Returns the exit code and the report.
fn verify(task: &str, flags: &[&str]) -> (i32, Value) {
    let output = run_verify(task, &[&["-o", "json"], flags].concat());
    let report = serde_json::from_str(&output.stdout);
    (output.code, report.unwrap_or_else(|_| panic!("no report: {}", output.stderr)))
}

#[track_caller]
fn assert_matches(task: &str, flags: &[&str]) -> Value {
    let (code, report) = verify(task, flags);
    assert_eq!((code, &report["result"]), (0, &json!("match")), "{report}");
    report
}

#[track_caller]
fn assert_inconclusive(task: &str, flags: &[&str], reason: &str) {
    let (code, report) = verify(task, flags);
    let reasons = report["tables"][0]["reasons"].to_string();
    assert!(code == 4 && reasons.contains(reason), "{code}: {report}");
}

/// Asserts that row 1 is missing, row 2 is extra and row 3 is different, and nothing else.
#[track_caller]
fn assert_finds_planted_rows(task: &str) {
    let (code, report) = verify(task, &["--show-keys"]);
    let table = &report["tables"][0];
    let counts = ["missing", "extra", "different", "unverified"].map(|kind| table[kind].clone());
    assert_eq!((code, counts), (1, [1, 1, 1, 0].map(Value::from)), "{report}");
    let keys = [("missing", "id=1"), ("extra", "id=2"), ("different", "id=3")];
    assert_eq!(table["keys"], json!(keys.map(|(kind, key)| json!({"kind": kind, "key": key}))));
    assert_eq!(table["columns"], json!(["note"]));
}

/// Runs `check` while rows from ID 100 on are inserted, updated, deleted and given new keys.
fn under_load(task: &Task, check: impl FnOnce() + Send) {
    let (mut client, stop) = (task.address.connect().unwrap(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let id = 100 + round * 37 % 900;
                let writes = format!(
                    "INSERT INTO t VALUES ({id}, 'new', repeat('b', 3000)) \
                       ON CONFLICT (id) DO UPDATE SET note = 'round {round}'; \
                     DELETE FROM t WHERE id IN ({id} + 1, {id} + 2); \
                     UPDATE t SET id = {id} + 2 WHERE id = {id} + 3"
                );
                client.batch_execute(&writes).unwrap();
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        let checked = scope.spawn(check).join();
        stop.store(true, Ordering::Relaxed);
        checked.unwrap();
    });
}

fn finds_only_planted_rows(name: &'static str, format: &str) -> Task {
    let topic = format!("{name}-rows");
    kafka().create_topic(&topic, 3, &[]).unwrap();
    let mut task = Task::with(name, postgres(), TOASTED, |yaml| {
        yaml.replace("dts_avro", format)
            .replace(&format!("topic: {name}"), &format!("topic: {topic}"))
    });
    assert_eq!(assert_matches(name, &[])["tables"][0]["rows"], 0);
    task.sql("INSERT INTO t VALUES (1, 'confidential'); DELETE FROM t");
    task.sql("INSERT INTO t VALUES (2, 'deleted'), (3, 'old')");
    cluster().wait(name, "caught-up", TIMEOUT).unwrap();
    let outdated = Reader::all(kafka(), &[&topic]).unwrap();
    task.sql(
        "INSERT INTO t VALUES (1, 'confidential'); DELETE FROM t WHERE id = 2; \
         UPDATE t SET note = 'new' WHERE id = 3; \
         INSERT INTO t SELECT g, 'x', repeat('a', 3000) FROM generate_series(100, 1000) g",
    );
    under_load(&task, || {
        assert_matches(name, &["--table", "t"]);
        // Repeating the first records undoes the later changes of rows 1 to 3.
        let records = outdated.into_iter().map(|record| ProducerRecord {
            partition: record.partition,
            key: record.key,
            value: record.value,
            ..ProducerRecord::default()
        });
        let mut writer = Writer::start(kafka(), "none", None).unwrap();
        writer.send(&topic, &records.collect::<Vec<_>>()).unwrap();
        assert_finds_planted_rows(name);
    });
    task
}

#[test]
fn no_false_alarm_under_load_and_planted_rows_are_found() {
    let task = finds_only_planted_rows("verified", "debezium_json");
    let output = run_verify(task.name, &[]);
    assert!(
        output.stdout.contains("differs") && !output.stdout.contains("id="),
        "{}",
        output.stdout
    );
    assert_eq!(cluster().logged("confidential").unwrap(), 0);
}

#[test]
#[ignore = "long"]
fn other_formats_are_verified() {
    finds_only_planted_rows("verified-avro", "dts_avro");
    finds_only_planted_rows("verified-canal", "canal_json");
    finds_only_planted_rows("verified-shareplex", "shareplex_json");
}

#[test]
#[ignore = "long"]
fn applies_the_rules_of_the_task_and_explains_impossible_comparisons() {
    let name = "verified-rules";
    let tables = format!(
        "{TABLE}; ALTER TABLE t ADD hidden text; \
         CREATE TABLE log (line text); ALTER TABLE log REPLICA IDENTITY FULL"
    );
    let mut task = Task::with(name, postgres(), &tables, |yaml| {
        format!(
            "{yaml}    where: id > 5\n    columns: {{exclude: [hidden]}}\n    \
             rename: {{table: u, columns: {{note: remark}}}}\n  \
             - {{tables: [public.log], topic: {name}}}\n"
        )
    });
    task.insert(1..=10);
    task.sql("INSERT INTO log VALUES ('a'), ('a'), ('b'); DELETE FROM log WHERE line = 'b'");
    task.sql("ALTER TABLE t ADD empty text");
    let report = assert_matches(name, &[]);
    assert_eq!([&report["tables"][0]["rows"], &report["tables"][1]["rows"]], [2, 5]);

    task.sql("ALTER TABLE t ADD filled int DEFAULT 1");
    assert_inconclusive(name, &["--table", "public.t"], "never delivered");
    task.sql("UPDATE t SET note = note");
    assert_matches(name, &[]);
    let end = Reader::all(kafka(), &[name]).unwrap().last().unwrap().offset;
    kafka().delete_records(name, 0, end).unwrap();
    assert_inconclusive(name, &[], "retention");

    let refused = |flags: &[&str], code: i32, message: &str| {
        let output = run_verify(name, flags);
        assert!(output.code == code && output.stderr.contains(message), "{}", output.stderr);
    };
    refused(&["--table", "absent"], 3, "table absent");
    task.pause();
    refused(&[], 4, "Synchronizing");
}

#[test]
#[ignore = "long"]
fn stops_when_the_client_disconnects() {
    let mut task = Task::start("verified-abandoned", postgres());
    let mut writer = task.address.connect().unwrap();
    writer.batch_execute("BEGIN; INSERT INTO t VALUES (0)").unwrap();
    // More commands than a node runs at once, each of which waits for the open transaction.
    for _ in 0..3 {
        let output = run_verify(task.name, &["--timeout", "3s"]);
        assert!(output.code == 6 && output.stderr.contains("not verified"), "{}", output.stderr);
    }
    writer.batch_execute("COMMIT").unwrap();
    task.insert(1..=2);
    assert_eq!(assert_matches(task.name, &["--timeout", "15s"])["tables"][0]["rows"], 3);
}

#[test]
#[ignore = "long"]
fn finds_three_planted_rows_among_a_million() {
    let name = "verified-million";
    let rows = "INSERT INTO t SELECT g, 'x' FROM generate_series(1, 1000001) g WHERE g <> 2";
    let _task = Task::with(name, postgres(), &format!("{TABLE}; {rows}"), |yaml| {
        format!("{}snapshot: {{mode: initial}}\n", yaml.replace("dts_avro", "debezium_json"))
    });
    assert_inconclusive(name, &[], "snapshot has not finished");
    cluster().wait(name, "caught-up", TIMEOUT * 10).unwrap();
    let source = json!({"db": name, "schema": "public", "table": "t"});
    let planted =
        [("d", "before", 1), ("c", "after", 2), ("u", "after", 3)].map(|(op, image, id)| {
            let row = json!({"id": id, "note": "planted"});
            ProducerRecord::value(json!({"op": op, image: row, "source": source}).to_string())
        });
    Writer::start(kafka(), "none", None).unwrap().send(name, &planted).unwrap();
    assert_finds_planted_rows(name);
}

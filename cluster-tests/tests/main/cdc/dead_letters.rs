//! Dead-lettering of oversized records, and the row rate limit.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;
use serde_json::Value;
use tidewire_cluster_tests::{Fixture, faults, kafka};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::task::TaskDocument;

const TIMEOUT: Duration = Duration::from_secs(60);
const TABLE: &str = "public.notes";

fn create(client: &mut Client) -> anyhow::Result<()> {
    Ok(client.batch_execute("CREATE TABLE notes (id int PRIMARY KEY, note text)")?)
}

/// Starts another task on the table, with `lines` appended to its document.
fn start_task(fixture: &Fixture<'_>, name: &str, lines: &str) {
    fixture.kafka.create_topic(name, 1, &[]).unwrap();
    let document = TaskDocument {
        name,
        postgres: &fixture.address,
        bootstrap: &fixture.kafka.bootstrap(),
        objects: &[(TABLE, name)],
        format: "canal_json",
        partition: "by_primary_key",
    };
    fixture.cluster.apply_and_start(&format!("{}{lines}", document.yaml())).unwrap();
    fixture.cluster.wait(name, "Synchronizing", TIMEOUT).unwrap();
}

fn records(fixture: &Fixture<'_>, topic: &str) -> Vec<Record> {
    Reader::all(fixture.kafka, &[topic]).unwrap()
}

fn json(record: &Record) -> Value {
    serde_json::from_slice(record.value.as_deref().unwrap()).unwrap()
}

#[test]
fn oversized_record_is_dead_lettered_and_rate_limit_applies() {
    let mut fixture = Fixture::with_tables("records", 1, kafka(), &[TABLE], create).unwrap();
    let dead_topic = "records-dead";
    let lines =
        format!("onBadRecord: {{deadLetterTopic: {dead_topic}}}\nlimits: {{recordBytes: 20KiB}}\n");

    // The precheck requires the dead-letter topic to exist.
    let missing = fixture.cluster.document("dead", &document(&fixture, &lines)).unwrap();
    let checked = fixture.cluster.cli(&[
        "task",
        "apply",
        "-f",
        missing.to_str().unwrap(),
        "--start",
        "--wait",
    ]);
    let checked = checked.unwrap();
    assert_eq!(checked.code, 5, "{}", checked.stderr);
    assert!(
        checked.stderr.contains(dead_topic) || checked.stdout.contains(dead_topic),
        "{}",
        checked.stderr
    );
    fixture.cluster.cli_ok(&["task", "delete", "records-b"]).unwrap();

    fixture.kafka.create_topic(dead_topic, 1, &[]).unwrap();
    start_task(&fixture, "records-c", &lines);
    start_task(&fixture, "records-slow", "limits: {rowsPerSecond: 200}\n");
    let insert = "INSERT INTO notes SELECT n, CASE n WHEN 7 THEN repeat('ä\"', 30000) ELSE 'n' END \
                  FROM generate_series(1, 700) AS n";
    let started = Instant::now();
    fixture.client.batch_execute(insert).unwrap();

    // After a one-second burst, the remaining rows are limited to 200 per second.
    fixture.cluster.wait("records-slow", "caught-up", TIMEOUT).unwrap();
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(2_400), "700 rows in {elapsed:?}");
    assert_eq!(records(&fixture, "records-slow").len(), 700);

    fixture.cluster.wait("records-c", "caught-up", TIMEOUT).unwrap();
    assert_eq!(records(&fixture, "records-c").len(), 699);
    let dead_letters = records(&fixture, dead_topic);
    assert_eq!(json(&dead_letters[0])["parts"], dead_letters.len());
    let row: String =
        dead_letters.iter().map(|l| json(l)["row"].as_str().unwrap().to_owned()).collect();
    let row: Value = serde_json::from_str(&row).unwrap();
    assert_eq!(row["new"]["note"].as_str().unwrap(), "ä\"".repeat(30_000), "the row is not lost");
    let (first, dead_letter) = (&dead_letters[0], json(&dead_letters[0]));
    assert_eq!((&dead_letter["task"], &dead_letter["table"]), (&"records-c".into(), &TABLE.into()));
    assert_eq!(first.key.as_deref(), Some(&b"{\"id\":\"7\"}"[..]));
    let header = |name: &str| first.headers.iter().any(|(header, _)| header == name);
    assert!(header("tw.lsn") && header("tw.seq") && header("tw.xid"), "{:?}", first.headers);
    let task = fixture.cluster.task("records-c").unwrap();
    assert_eq!(task["counters"]["deadLetters"], 1, "{task}");
    assert_eq!(task["counters"]["insert"], 700, "{task}");
    let log = fixture.cluster.cli_ok(&["task", "logs", "records-c"]).unwrap();
    let line = format!("wrote 1 change to dead-letter topic {dead_topic}: table {TABLE} at ");
    assert!(log.contains(&line) && log.contains("is over the limit of 20480"), "{log}");
}

/// Every tenth row is oversized. Each row and each dead-letter part must appear exactly once.
#[test]
#[ignore = "long"]
fn rows_and_dead_letters_arrive_once_across_failover() {
    const ROWS: usize = 4_000;
    let mut fixture = Fixture::with_tables("letters", 2, kafka(), &[TABLE], create).unwrap();
    let dead_topic = "letters-dead";
    fixture.kafka.create_topic(dead_topic, 1, &[]).unwrap();
    let lines =
        format!("onBadRecord: {{deadLetterTopic: {dead_topic}}}\nlimits: {{recordBytes: 20KiB}}\n");
    start_task(&fixture, "letters-c", &lines);
    let address = fixture.address.clone();
    let load = thread::spawn(move || {
        let mut client = address.connect().unwrap();
        for row in 1..=ROWS {
            let size = if row % 10 == 0 { 30_000 } else { 1 };
            let insert = format!("INSERT INTO notes VALUES ({row}, repeat('x', {size}))");
            client.batch_execute(&insert).unwrap();
            thread::sleep(Duration::from_millis(4));
        }
    });
    for _ in 0..2 {
        let owner = fixture.cluster.owner("letters-c").unwrap();
        let before = records(&fixture, "letters-c").len();
        faults::kill_node(&mut fixture, &owner).unwrap();
        assert!(before < ROWS * 9 / 10, "the workload finished before the owner was killed");
        fixture.cluster.wait("letters-c", "Synchronizing", TIMEOUT).unwrap();
    }
    load.join().unwrap();
    fixture.cluster.wait("letters-c", "caught-up", TIMEOUT).unwrap();
    let (mut rows, mut dead_letters) = (BTreeMap::new(), BTreeMap::new());
    for record in records(&fixture, "letters-c") {
        *rows.entry(json(&record)["data"][0]["id"].to_string()).or_insert(0) += 1;
    }
    let mut parts = 0;
    for record in records(&fixture, dead_topic) {
        let dead_letter = json(&record);
        let part = dead_letter["part"].as_u64().unwrap();
        parts += if part == 1 { dead_letter["parts"].as_u64().unwrap() } else { 0 };
        *dead_letters.entry((record.key.unwrap(), part)).or_insert(0) += 1;
    }
    assert_eq!((rows.len(), dead_letters.len() as u64), (ROWS * 9 / 10, parts));
    assert_eq!(dead_letters.keys().filter(|(_, part)| *part == 1).count(), ROWS / 10);
    assert!(
        rows.values().chain(dead_letters.values()).all(|times| *times == 1),
        "found duplicates"
    );
}

fn document(fixture: &Fixture<'_>, lines: &str) -> String {
    let document = TaskDocument {
        name: "records-b",
        postgres: &fixture.address,
        bootstrap: &fixture.kafka.bootstrap(),
        objects: &[(TABLE, &fixture.topic)],
        format: "canal_json",
        partition: "by_primary_key",
    };
    format!("{}{lines}", document.yaml())
}

//! Compares topics with their tables by `task verify`.

use tidewire_cluster_tests::prelude::*;

use super::{assert_inconclusive, assert_matches, report, verify};
use crate::cdc::support::{DEBEZIUM, V17, open_transaction, while_writing};

/// Stores long values of `body` out of line, so that updates do not send them.
const TOASTED: &str = "CREATE TABLE t (id int PRIMARY KEY, note text, body text); \
                       ALTER TABLE t ALTER body SET STORAGE EXTERNAL";

/// Asserts that row 1 is missing, row 2 is extra and row 3 is different, and nothing else.
#[track_caller]
fn assert_finds_planted_rows(task: &CdcTask) {
    let table = &report(task, "--show-keys", 1)["tables"][0];
    let counts = ["missing", "extra", "different", "unverified"].map(|kind| table[kind].clone());
    assert_eq!(counts, [1, 1, 1, 0], "{table}");
    let keys = [("missing", "id=1"), ("extra", "id=2"), ("different", "id=3")];
    assert_eq!(table["keys"], json!(keys.map(|(kind, key)| json!({"kind": kind, "key": key}))));
    assert_eq!(table["columns"], json!(["note"]));
}

fn finds_only_planted_rows(name: &str, format: &str) -> CdcTask {
    let task = CdcTask::named(name).schema(TOASTED).partitions(3);
    let mut task = task.with(&format!("format: {{type: {format}}}")).start();
    assert_eq!(assert_matches(&task, "")[0]["rows"], 0);
    task.sql("INSERT INTO t VALUES (1, 'confidential'); DELETE FROM t");
    task.sql("INSERT INTO t VALUES (2, 'deleted'), (3, 'old')");
    task.catch_up();
    let outdated =
        kafka().records(name).into_iter().map(|Record { partition, key, value, .. }| {
            ProducerRecord { partition, key, value, ..ProducerRecord::default() }
        });
    task.sql(
        "INSERT INTO t VALUES (1, 'confidential'); DELETE FROM t WHERE id = 2;
         UPDATE t SET note = 'new' WHERE id = 3;
         INSERT INTO t SELECT g, 'x', repeat('a', 3000) FROM generate_series(100, 400) g",
    );
    // Rows from ID 100 on are inserted, updated, deleted and given new keys. A key change writes
    // the body too, because the new key's row would otherwise lack it.
    let mut client = task.address.connect().unwrap();
    let write = |round| {
        let id = 100 + round * 37 % 300;
        let statements = format!(
            "INSERT INTO t VALUES ({id}, 'new', repeat('b', 3000))
               ON CONFLICT (id) DO UPDATE SET note = 'round {round}';
             DELETE FROM t WHERE id IN ({id} + 1, {id} + 2);
             UPDATE t SET id = {id} + 2, body = repeat('c', 3000) WHERE id = {id} + 3"
        );
        client.batch_execute(&statements).unwrap();
    };
    while_writing(write, || {
        assert_matches(&task, "--table t");
        // Repeating the first records undoes the later changes of rows 1 to 3.
        kafka().send(name, &Vec::from_iter(outdated));
        assert_finds_planted_rows(&task);
    });
    task
}

#[test(
    main_path,
    guarantee = "`task verify` finds missing, extra and different rows, with no false alarm under \
                 load"
)]
fn no_false_alarm_under_load_and_planted_rows_are_found() {
    let task = finds_only_planted_rows("verified", "debezium_json");
    let text = verify(&task, "", 1, &[]).stdout;
    assert!(text.contains("differs") && !text.contains("id="), "{text}");
    assert_eq!(cluster().logged("confidential").unwrap(), 0);
}

#[test]
fn other_formats_are_verified() {
    finds_only_planted_rows("verified-avro", "dts_avro");
    finds_only_planted_rows("verified-canal", "canal_json");
    finds_only_planted_rows("verified-shareplex", "shareplex_json");
}

#[test]
fn applies_the_rules_of_the_task_and_explains_impossible_comparisons() {
    let name = "verified-rules";
    let schema = "CREATE TABLE t (id int PRIMARY KEY, note text, hidden text);
                  CREATE TABLE log (line text); ALTER TABLE log REPLICA IDENTITY FULL";
    let task = CdcTask::named(name).schema(schema).with(
        "objects.0.where: id > 5
         objects.0.columns: {exclude: [hidden]}
         objects.0.rename: {table: u, columns: {note: remark}}
         objects.1: {tables: [public.log], topic: verified-rules}",
    );
    let mut task = task.start();
    task.insert(1..=10);
    task.sql("INSERT INTO log VALUES ('a'), ('a'), ('b'); DELETE FROM log WHERE line = 'b'");
    task.sql("ALTER TABLE t ADD empty text");
    let tables = assert_matches(&task, "");
    assert_eq!([&tables[0]["rows"], &tables[1]["rows"]], [2, 5]);

    task.sql("ALTER TABLE t ADD filled int DEFAULT 1");
    assert_inconclusive(&task, "--table public.t", "never delivered");
    task.sql("UPDATE t SET note = note");
    assert_matches(&task, "");
    let end = kafka().records(name).last().unwrap().offset;
    kafka().alter_topic_config(name, &[("retention.ms", Some("600000"))]).unwrap();
    kafka().delete_records(name, 0, end).unwrap();
    assert_inconclusive(&task, "", "retention");

    verify(&task, "--table absent", 3, &["table absent"]);
    task.pause();
    verify(&task, "", 4, &["Synchronizing"]);
}

#[test]
fn stops_when_the_client_disconnects() {
    let server = dedicated_postgres(V17, &[]);
    let mut task = CdcTask::named("verified-abandoned").server(&server).start();
    let mut writer = open_transaction(&task, "INSERT INTO t VALUES (0)");
    // More commands than a node runs at once, each of which waits for the open transaction.
    for _ in 0..3 {
        verify(&task, "--timeout 3s", 6, &["not verified"]);
    }
    writer.batch_execute("COMMIT").unwrap();
    task.insert(1..=2);
    assert_eq!(assert_matches(&task, "")[0]["rows"], 3);
}

#[test]
fn finds_three_planted_rows_among_a_million() {
    let name = "verified-million";
    let rows = "INSERT INTO t SELECT g, 'x' FROM generate_series(1, 1000001) g WHERE g <> 2";
    let server = dedicated_postgres(V17, &[]);
    let task = CdcTask::named(name).server(&server).schema(&format!("{TABLE}; {rows}"));
    let task = task.kafka(&Broker::lease()).cluster(TestCluster::start(1, 1));
    let task = task.with(DEBEZIUM).with("snapshot.mode: initial").start();
    assert_inconclusive(&task, "", "snapshot has not finished");
    task.cluster.wait(name, "caught-up", Duration::from_secs(600)).unwrap();
    let source = json!({"db": name, "schema": "public", "table": "t"});
    let planted =
        [("d", "before", 1), ("c", "after", 2), ("u", "after", 3)].map(|(op, image, id)| {
            let row = json!({"id": id, "note": "planted"});
            let value = json!({"op": op, image: row, "source": source}).to_string();
            let key = Some(json!({"id": id}).to_string().into_bytes());
            ProducerRecord { key, ..ProducerRecord::value(value) }
        });
    task.kafka.send(name, &planted);
    assert_finds_planted_rows(&task);
}

/// The table is empty, as the topic was at its last stable offset.
#[test]
fn extra_row_is_found_behind_the_open_transaction_of_another_producer() -> Result<()> {
    let name = "verified-held-back";
    let mut task = CdcTask::start(name);
    let mut writer = Writer::start(kafka(), "none", Some(name))?;
    writer.begin()?;
    writer.send(name, &[ProducerRecord::value("aborted")])?;
    task.sql("INSERT INTO t VALUES (1); TRUNCATE t");
    task.catch_up();
    assert_eq!(kafka().stable_offsets(name)?, 0);
    let abort = std::thread::spawn(move || {
        // Longer than a reader waits for the markers of a committed transaction.
        std::thread::sleep(Duration::from_secs(6));
        writer.abort()
    });
    assert_eq!(report(&task, "", 1)["tables"][0]["extra"], 1);
    abort.join().unwrap()
}

#[test]
fn rows_that_take_each_others_keys_without_their_values_are_no_difference() {
    let task = CdcTask::named("verified-swapping").schema(TOASTED).with(DEBEZIUM);
    let mut task = task.with("source.unchangedValues: placeholder").start();
    task.sql(
        "INSERT INTO t SELECT g, 'x', repeat(md5(g::text), 375) FROM generate_series(1, 20) g",
    );
    let mut client = task.address.connect().unwrap();
    let take_next_key = |_| {
        let statement =
            "UPDATE t SET id = (SELECT max(id) + 1 FROM t) WHERE id = (SELECT min(id) FROM t)";
        client.batch_execute(statement).unwrap();
    };
    while_writing(take_next_key, || {
        until("every row has a new key", || {
            task.texts("SELECT (min(id) > 20)::text FROM t") == ["true"]
        });
        for _ in 0..3 {
            assert_inconclusive(&task, "", "never delivered");
        }
    });
}

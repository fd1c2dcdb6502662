//! `snapshot.method: auto` and `format.lsn: rising`, and snapshots and repairs during an upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::cdc::changelog::{self, CHANGELOG};
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::binary;
use tidewire_testbed::previous_release;
use tidewire_testbed::servers::Registry;

use super::{assert_topic_equals, lose, table_status, wait_for_drift, wait_for_table};
use crate::cdc::support::{
    DEBEZIUM, V17, open_transaction, slowly, tolerant_writer, while_writing,
};

/// The table lock prevents a deadlock with [`writer`], which locks its rows in another order.
const MISSED: &str = "LOCK TABLE t IN SHARE MODE;
    UPDATE t SET n = n + 1 WHERE number % 3 = 0; DELETE FROM t WHERE number % 10 = 1;
    INSERT INTO t VALUES ('missed', 0, 0)";

/// Only the server can order the keys.
fn with_rows(name: &str, rows: u32) -> CdcBuilder<'static> {
    CdcTask::named(name).partitions(2).with(CHANGELOG).schema(&format!(
        r#"CREATE FUNCTION label(int) RETURNS text
             RETURN translate(md5($1::text), '01234', 'ABé''\');
           CREATE TABLE t (id text COLLATE "en-x-icu" PRIMARY KEY, number int, n int);
           ALTER TABLE t REPLICA IDENTITY FULL;
           INSERT INTO t SELECT label(g), g, 0 FROM generate_series(1, {rows}) g"#
    ))
}

/// Each transaction changes one row twice, and changes a key, inserts and deletes at any place.
fn writer(task: &CdcTask) -> impl FnMut(i32) + Send + use<> {
    let mut sql = tolerant_writer(task);
    move |round| {
        let number = round * 37 % 100;
        sql(&format!(
            "UPDATE t SET n = n + 1 WHERE number = {number}; UPDATE t SET n = n + 1 WHERE number = {number};
             UPDATE t SET id = label(-{round}) WHERE number = {number} + 1;
             DELETE FROM t WHERE number = {number} + 2;
             INSERT INTO t VALUES (label({round} + 10000), {number} + 2, 0)"
        ));
    }
}

/// Waits until the snapshot has read more than `rows` rows, and asserts that it is not done.
fn wait_past(task: &CdcTask, rows: u64) {
    wait_for_table(task, "t", |table| {
        assert_ne!(table["state"], "streaming", "the snapshot has ended");
        table["snapshot"]["rows"].as_u64() > Some(rows)
    });
}

#[track_caller]
fn assert_valid(task: &mut CdcTask) {
    task.catch_up();
    wait_for_table(task, "t", |table| table.is_object() && table["warning"].is_null());
    changelog::check(&task.kafka.records(&task.name), &mut task.client).unwrap();
}

fn has_update_of_a_repair(task: &CdcTask) -> bool {
    let mut records = task.kafka.records(&task.name);
    records.retain(|record| record.value.is_some());
    let mut events = records.iter().map(Record::json);
    events.any(|event| event["op"] == "u" && event["source"]["snapshot"] == "incremental")
}

#[test(guarantee = "Each record of a changelog continues the previous one of its key, and has a \
                 higher `source.lsn`")]
fn changelog_and_versions_hold_through_a_snapshot_and_a_recovery_under_writes() {
    let mut task = with_rows("changelog", 3_000).with("snapshot.rowsPerSecond: 100").create();
    while_writing(writer(&task), || {
        task.launch("");
        wait_past(&task, 200);
        task.update("snapshot.rowsPerSecond: 3000");
        task.catch_up();

        task.drop_slot(MISSED);
        task.wait_for_error("Failed", &["task recover"]);
        task.run("recover --yes");
    });
    assert_valid(&mut task);
    assert!(has_update_of_a_repair(&task));
}

#[test]
fn scan_that_starts_over_continues_as_a_repair_across_kills() {
    let task = with_rows("rescanned", 3_000).encoding("LATIN1").cluster(TestCluster::start(1, 2));
    let mut task = task.with("snapshot.rowsPerSecond: 50").start();
    while_writing(writer(&task), || {
        wait_past(&task, 100);
        faults::kill_owner(&mut task).unwrap();
        wait_past(&task, 400);
        task.sql("VACUUM FULL t");
        wait_for_drift(&task, "t", "changes_withheld");
        assert_ne!(task.status()["caughtUp"], true);

        task.update("snapshot.rowsPerSecond: 600");
        wait_for_table(&task, "t", |table| table["repair"]["written"].as_u64() > Some(0));
        faults::kill_owner(&mut task).unwrap();
        task.catch_up();
    });
    assert_valid(&mut task);
}

const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];
const NODES: [&str; 2] = ["node-1", "node-2"];

/// Restarts these members with `binary`, one at a time, and waits until they report its release.
/// Returns that release.
fn roll(task: &mut CdcTask, members: &[&str], binary: &Path) -> Value {
    for member in members {
        task.cluster.replace_binary(member, binary).unwrap();
        task.cluster.wait_for_members().unwrap();
    }
    until("the members report the release of their binary", || {
        let output = task.cluster.cli_with(binary, &["version", "-o", "json"])?;
        let processes: Value = serde_json::from_str(&output.stdout)?;
        // The first process is the client.
        let release = &processes[0]["version"];
        let rolled = items(&processes).filter(|process| {
            members.iter().any(|name| process["name"] == *name) && process["version"] == *release
        });
        ensure!(rolled.count() == members.len(), "{processes}");
        Ok(Some(release.clone()))
    })
}

#[test(guarantee = "A changelog stays valid if its snapshot and its repair span a rolling upgrade")]
#[ignore = "needs the previous release"]
fn snapshot_and_repair_of_the_previous_release_continue_after_a_rolling_upgrade() {
    let (old, new) = (previous_release::binary().unwrap(), binary().unwrap());
    let options = ClusterOptions { binary: Some(old.clone()), ..ClusterOptions::of(3, 2) };
    let task = with_rows("upgraded", 3_000).encoding("LATIN1").with("snapshot.rowsPerSecond: 10");
    let mut task = task.cluster(TestCluster::with(options).unwrap()).start();

    while_writing(writer(&task), || {
        wait_past(&task, 50);
        roll(&mut task, &COORDINATORS, &new);
        roll(&mut task, &NODES, &new);
        let table = wait_for_table(&task, "t", |table| table["snapshot"]["rows"].is_u64());
        wait_past(&task, table["snapshot"]["rows"].as_u64().unwrap() + 50);

        // The rewrite turns the rest of the snapshot into a repair, which the previous release
        // begins.
        roll(&mut task, &NODES, &old);
        task.sql("VACUUM FULL t");
        wait_for_drift(&task, "t", "changes_withheld");
        wait_for_table(&task, "t", |table| table["repair"]["activity"].is_string());
        roll(&mut task, &NODES, &new);
        wait_for_table(&task, "t", |table| table["repair"]["activity"].is_string());

        task.update("snapshot.rowsPerSecond: 3000");
        task.catch_up();
    });
    assert_valid(&mut task);
}

/// The rows of the table whose snapshot and repair span an upgrade and its rollback.
const COUNTER_ROWS: usize = 15_000;
/// The rows up to this ID count their updates in `n`. The others never change.
const COUNTERS: u8 = 50;
/// The names and topics of a task that repairs that table, and of one that takes its snapshot.
const BACKFILLS: [&str; 2] = ["rolled-repair", "rolled-snapshot"];

fn snapshot_document(task: &CdcTask) -> Document {
    let name = BACKFILLS[1];
    let lines = format!("name: {name}\nobjects.0.topic: {name}\nsnapshot.mode: initial");
    task.document.clone().with(&lines)
}

/// Returns how many of the rows that never change are still missing from a topic.
fn missing_rows(task: &CdcTask, topic: &str) -> usize {
    let records = task.kafka.records(topic);
    let ids = records.iter().map(|record| record.json()["after"]["id"].as_u64().unwrap());
    let delivered: BTreeSet<_> = ids.filter(|id| *id > u64::from(COUNTERS)).collect();
    COUNTER_ROWS - usize::from(COUNTERS) - delivered.len()
}

/// Waits until the repair and the snapshot have written further rows, and asserts that neither is
/// done.
fn wait_for_backfills(task: &CdcTask) {
    for topic in BACKFILLS {
        let before = missing_rows(task, topic);
        let missing = until(&format!("{topic} has further rows"), || {
            Some(missing_rows(task, topic)).filter(|missing| *missing < before)
        });
        assert_ne!(missing, 0, "{topic} is already complete");
    }
}

/// Asserts that a topic has each update once and in order, each unchanged row once, and no
/// outdated row.
fn assert_each_change_once(task: &mut CdcTask, topic: &str) {
    (&task.cluster, topic).catch_up();
    let mut counters = BTreeMap::new();
    for event in task.kafka.records(topic).iter().map(Record::json) {
        let id = event["after"]["id"].as_i64().unwrap();
        let is_first = !counters.contains_key(&id);
        assert!(is_first || id <= i64::from(COUNTERS), "{topic} repeats {event}");

        let counter = counters.entry(id).or_insert(0_i64);
        *counter += i64::from(event["op"] == "u");
        assert_eq!(event["after"]["n"], *counter, "{event} in {topic}");
    }
    let delivered: Vec<_> = counters.iter().map(|(id, n)| format!("{id} {n}")).collect();
    let rows = task.texts("SELECT id || ' ' || n FROM t ORDER BY id");
    assert_eq!(delivered.len(), rows.len(), "in {topic}");
    assert_eq!(delivered.iter().zip(&rows).find(|(record, row)| record != row), None, "in {topic}");
    assert!(counters[&1] > 0, "the table was not written to");
}

#[test(guarantee = "A snapshot and a repair continue through a rolling upgrade and its rollback, \
                 and each change is delivered once")]
#[ignore = "needs the previous release"]
fn snapshot_and_repair_deliver_each_change_once_through_an_upgrade_and_its_rollback() {
    let (old, new) = (previous_release::binary().unwrap(), binary().unwrap());
    let options = ClusterOptions { binary: Some(old.clone()), ..ClusterOptions::of(3, 2) };
    // Without a changelog, every change has a record. The repair finds the existing rows missing.
    let task = CdcTask::named(BACKFILLS[0]).with(DEBEZIUM).schema(&format!(
        "CREATE TABLE t (id int PRIMARY KEY, n int);
         INSERT INTO t SELECT g, 0 FROM generate_series(1, {COUNTER_ROWS}) g"
    ));
    let task = task.kafka(&Broker::lease()).cluster(TestCluster::with(options).unwrap());
    let mut task = task.with("limits.rowsPerSecond: 20").start();
    task.kafka.create_topic(BACKFILLS[1], 1, &[]).unwrap();
    task.cluster.apply_and_start(snapshot_document(&task)).unwrap();

    let mut sql = tolerant_writer(&task);
    let count = move |round: i32| {
        sql(&format!("UPDATE t SET n = n + 1 WHERE id = {round} % {COUNTERS} + 1"));
    };
    while_writing(slowly(count), || {
        task.exits("verify --repair --yes --timeout 8s", 6, &["the repair continues"]);
        wait_for_backfills(&task);

        roll(&mut task, &COORDINATORS, &new);
        let upgraded = roll(&mut task, &NODES, &new);
        wait_for_backfills(&task);

        roll(&mut task, &NODES, &old);
        assert_ne!(roll(&mut task, &COORDINATORS, &old), upgraded);
        wait_for_backfills(&task);

        task.update("limits: {}");
        task.cluster.apply(snapshot_document(&task), "");
        for topic in BACKFILLS {
            until(&format!("{topic} has all rows"), || missing_rows(&task, topic) == 0);
        }
    });
    for topic in BACKFILLS {
        assert_each_change_once(&mut task, topic);
    }
}

#[test]
fn requested_snapshot_repeats_no_row() {
    let mut task = with_rows("refilled", 200).start();
    task.catch_up();
    task.run("snapshot --wait");
    assert_eq!(task.kafka.records(&task.name).len(), 200);
    assert_valid(&mut task);
}

#[test]
fn change_of_a_row_that_differs_gives_a_warning_once() {
    let mut task = with_rows("discontinued", 20).start();
    task.catch_up();
    task.sql("ALTER TABLE t ALTER n TYPE int USING n + 1; UPDATE t SET n = 5 WHERE number = 1");
    wait_for_drift(&task, "t", "changelog_broken");
    wait_for_table(&task, "t", |table| table["warning"].to_string().contains("deduplicate"));
    assert_topic_equals(&mut task, "t");

    task.run("dismiss");
    task.run("verify --repair --yes");
    assert_eq!(table_status(&task.status(), "t")["warning"], Value::Null);

    task.sql("ALTER TABLE t ADD added int DEFAULT 1; UPDATE t SET n = 6 WHERE number = 1");
    wait_for_drift(&task, "t", "changelog_broken");
}

#[test]
fn identity_that_is_set_after_the_first_records_gives_a_warning_and_upserts() {
    let mut task = CdcTask::named("latefull").with(CHANGELOG).start();
    task.insert(1..=2);
    task.catch_up();
    task.sql("ALTER TABLE t REPLICA IDENTITY FULL");
    wait_for_drift(&task, "t", "changelog_broken");
    assert_mentions(&task.run("consumer --for flink"), &["upsert-kafka"]);
}

#[test]
fn transaction_that_is_open_during_a_snapshot_has_the_higher_version() -> Result<()> {
    let server = dedicated_postgres(V17, &[]);
    let exact = "format: {type: debezium_json, lsn: rising, debeziumVersion: '3.7'}";
    for (name, keys) in [("opennative", ""), ("opendebezium", exact)] {
        let task = with_rows(name, 3_000).server(&server).with(keys);
        let mut task = task.with("snapshot.rowsPerSecond: 300").start();
        wait_past(&task, 0);
        let mut open = open_transaction(&task, "UPDATE t SET n = 1");
        task.catch_up();
        open.batch_execute("COMMIT")?;

        task.update("snapshot.rowsPerSecond: 100000");
        lose(&mut task, MISSED);
        task.run("verify --repair --yes");
        task.sql("UPDATE t SET n = 9 WHERE number < 10");
        assert_valid(&mut task);
    }
    Ok(())
}

#[test]
fn repair_takes_its_old_rows_from_avro_records() -> Result<()> {
    let mut registry = Registry::start()?;
    let format = format!(
        "format: {{type: debezium_json, lsn: rising, valueEncoding: avro, schemaRegistry: {{url: '{}'}}}}",
        registry.url()
    );
    let mut task = with_rows("oldavro", 20).with(&format).create();
    task.sql(
        "ALTER TABLE t ADD place point DEFAULT '(1,2.5)', ADD amounts numeric[] DEFAULT '{1.5,NULL}',
           ADD share real DEFAULT 0.1, ADD at timestamp DEFAULT now(), ADD raw bytea DEFAULT 'a'",
    );
    task.launch("");
    lose(&mut task, MISSED);
    task.run("verify --repair --yes");

    let values = task.kafka.records(&task.name).into_iter().filter_map(|record| record.value);
    let events = values.map(|value| registry.decode(&value).unwrap().unwrap().1);
    assert_eq!(changelog::consume(events)?.len(), 19);
    Ok(())
}

#[test(guarantee = "A recovery withholds changes only up to a deadline")]
fn recovery_withholds_changes_only_until_its_deadline() {
    let mut task =
        with_rows("deadline", 20).cluster(TestCluster::with_flag("withholding=3s")).start();
    task.catch_up();
    task.update("snapshot.rowsPerSecond: 1");
    task.drop_slot("INSERT INTO t SELECT label(g), g, 0 FROM generate_series(21, 9000) g");
    task.wait_for_error("Failed", &["task recover"]);
    task.output("recover --yes --timeout 5s");
    task.wait_for_log(&["the gap of table public.t ends at"]);

    task.sql("INSERT INTO t VALUES ('after the deadline', 0, 0)");
    until("the change arrives", || {
        task.kafka.values(&task.name).concat().contains("after the deadline")
    });
    let table = wait_for_drift(&task, "t", "changelog_broken");
    assert!(table["repair"].is_object(), "{table}");
}

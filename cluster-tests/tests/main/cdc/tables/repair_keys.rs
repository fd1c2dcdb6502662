//! Repairs and verifications as a consumer sees them that keeps the last record of each partition
//! and key.

use std::collections::BTreeSet;

use tidewire_cluster_tests::prelude::*;

use super::{
    assert_inconclusive, assert_matches, lose, report, verify, wait_for_drift, wait_for_table,
};
use crate::cdc::support::DEBEZIUM;

/// Returns the keys that compaction would leave, once for each partition that has them.
fn live_keys(task: &CdcTask) -> Vec<String> {
    task.catch_up();
    let mut live = BTreeSet::new();
    for Record { partition, key, value, .. } in task.kafka.records(&task.name) {
        let address = (String::from_utf8(key.unwrap()).unwrap(), partition);
        live.remove(&address);
        live.extend(value.map(|_| address));
    }
    live.into_iter().map(|(key, _)| key).collect()
}

#[test(main_path, guarantee = "A repair deletes a row under its own key bytes")]
fn keys_with_another_encoding_are_replaced() {
    let mut task = CdcTask::named("rekeyed-text").with(DEBEZIUM).partitions(3).start();
    task.insert(1..=3);
    task.catch_up();
    task.sql("ALTER TABLE t ALTER id TYPE text");
    wait_for_drift(&task, "t", "rewritten");
    let table = &report(&task, "", 1)["tables"][0];
    assert_eq!([&table["missing"], &table["extra"]], [3, 3]);
    let table = &task.query("verify --repair --yes")["tables"][0];
    assert_eq!([&table["written"], &table["deleted"]], [3, 3]);
    task.sql("DELETE FROM t WHERE id <> '2'");
    assert_eq!(live_keys(&task), [r#"{"id":"2"}"#]);
}

#[test(guarantee = "A repair deletes a row in its own partition")]
fn row_is_deleted_from_its_earlier_partition() {
    let schema = format!("{TABLE}; ALTER TABLE t REPLICA IDENTITY FULL");
    let task = CdcTask::named("repartitioned").schema(&schema).with(DEBEZIUM).partitions(2);
    let mut task = task.with("objects.0.partitionBy: [note]").start();
    task.insert(1..=1);
    lose(&mut task, "UPDATE t SET note = 'y'");
    wait_for_drift(&task, "t", "changes_missed");
    task.run("verify --repair --yes");
    assert_eq!(live_keys(&task).len(), 1);
    assert_matches(&task, "");
    task.sql("DELETE FROM t");
    assert_eq!(live_keys(&task), [""; 0]);
}

#[test(main_path, guarantee = "A repair deletes no rows of another table")]
fn key_that_has_moved_to_another_table_of_the_topic_is_not_deleted() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id);
         CREATE TABLE rest PARTITION OF t DEFAULT; INSERT INTO t SELECT generate_series(1, 20)";
    let task = CdcTask::named("moved-leaf").schema(schema).with(DEBEZIUM).with(
        "objects.0.tables: ['public.*']
         partitionedTables: leaves
         snapshot.mode: initial",
    );
    let mut task = task.start();
    task.catch_up();
    task.sql(
        "CREATE TABLE low (LIKE t INCLUDING ALL); INSERT INTO low TABLE rest; TRUNCATE rest;
         ALTER TABLE t ATTACH PARTITION low FOR VALUES FROM (0) TO (100)",
    );
    wait_for_table(&task, "low", |table| table["state"] == "streaming");
    let output = verify(&task, "--repair --table rest --yes", 4, &[]);
    assert_mentions(&output.stdout, &["were not deleted", "same record keys"]);
    assert_eq!(live_keys(&task).len(), 20);
}

#[test]
fn key_of_a_table_that_had_the_same_name_is_not_deleted() {
    let schema = "CREATE TABLE t (id int, n int, PRIMARY KEY (id, n)); CREATE TABLE u (id int PRIMARY KEY, n int)";
    let task = CdcTask::named("swapped-keys").schema(schema).with(DEBEZIUM);
    let mut task = task.with("objects.0.tables: ['public.*']\nkeyChange: keep").start();
    task.sql("INSERT INTO t VALUES (1, 1)");
    task.catch_up();
    task.sql("ALTER TABLE t RENAME TO v; ALTER TABLE u RENAME TO t");
    wait_for_table(&task, "v", |table| table["state"] == "streaming");
    assert_mentions(&verify(&task, "--repair --yes", 4, &[]).stdout, &["were not deleted"]);
    assert_eq!(live_keys(&task).len(), 1);

    task.sql("ALTER TABLE v RENAME n TO m");
    verify(&task, "--repair --table t --yes", 4, &[]);
    assert_eq!(live_keys(&task).len(), 1);
}

#[test(guarantee = "A repair keeps the rows of a renamed table, also without record keys")]
fn row_of_a_renamed_table_is_not_deleted_from_a_topic_without_record_keys() {
    let schema =
        "CREATE TABLE t (id int, n int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY, n int);
         CREATE TABLE codes (code int PRIMARY KEY)";
    let task = CdcTask::named("swapped-unkeyed").schema(schema);
    let task = task.with("format: {type: debezium_json, key: none}");
    let mut task = task.with("objects.0.tables: ['public.*']").start();
    task.sql("INSERT INTO t VALUES (1, 2); INSERT INTO codes VALUES (3)");
    task.catch_up();

    task.sql(
        "TRUNCATE codes; ALTER TABLE t RENAME TO v; ALTER TABLE u RENAME TO t;
         ALTER TABLE v DROP id; ALTER TABLE v RENAME n TO m",
    );
    wait_for_table(&task, "v", |table| table["state"] == "streaming");
    assert_mentions(&verify(&task, "--repair --yes", 4, &[]).stdout, &["were not deleted"]);

    task.catch_up();
    let records = task.kafka.records(&task.name);
    let changes = records.iter().filter(|record| record.value.is_some()).map(Record::json);
    let deletes = changes.filter(|change| change["op"] == "d");
    let tables: Vec<_> = deletes.map(|change| change["source"]["table"].clone()).collect();
    assert_eq!(tables, ["codes"], "a row that fits no other table is still deleted");
}

#[test]
fn row_whose_key_another_table_has_deleted_is_no_match() {
    let schema = format!("{TABLE}; CREATE TABLE u (LIKE t INCLUDING ALL)");
    let task = CdcTask::named("shared-key").schema(&schema).with(DEBEZIUM);
    let mut task = task.with("objects.0.tables: ['public.*']").start();
    task.sql("INSERT INTO t VALUES (1); INSERT INTO u VALUES (1); DELETE FROM u");
    assert_eq!(live_keys(&task), [""; 0]);
    assert_inconclusive(&task, "--table t", "same record keys");
    task.run("verify --repair --table t --yes");
    assert_eq!(live_keys(&task).len(), 1);
}

#[test]
fn key_that_another_table_writes_during_the_repair_is_not_deleted() {
    let schema = format!("{TABLE}; CREATE TABLE u (LIKE t INCLUDING ALL)");
    let task = CdcTask::named("moved-meanwhile").schema(&schema).with(DEBEZIUM);
    let lines = "objects.0.tables: ['public.*']\nsnapshot: {rowsPerSecond: 20}";
    let mut task = task.with(lines).start();
    task.insert(1..=100);
    task.sql("TRUNCATE t");
    wait_for_drift(&task, "t", "rewritten");
    // The repair looks up its keys after the comparison, once the table's writers have ended.
    let mut writer = task.address.connect().unwrap();
    task.sql("INSERT INTO t SELECT generate_series(1001, 1060)");
    task.exits("verify --repair --table t --yes --timeout 1s", 6, &["the repair continues"]);
    wait_for_table(&task, "t", |table| table["repair"].to_string().contains("reading table"));
    writer.batch_execute("BEGIN; INSERT INTO t VALUES (0)").unwrap();
    wait_for_table(&task, "t", |table| {
        table["error"].to_string().contains("waits for transaction")
    });
    task.sql("INSERT INTO u SELECT generate_series(1, 100)");
    writer.batch_execute("ROLLBACK").unwrap();
    wait_for_table(&task, "t", |table| {
        table["warning"].to_string().contains("same record keys") || table["warning"].is_null()
    });
    assert_eq!(live_keys(&task).len(), 160);
}

#[test]
fn keys_that_lack_a_new_key_column_are_replaced() {
    let mut task = CdcTask::named("rekeyed-wider").with(DEBEZIUM).partitions(3).start();
    task.insert(1..=2);
    task.catch_up();
    task.sql(
        "ALTER TABLE t ADD zone int DEFAULT 7, DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (zone, id)",
    );
    wait_for_table(&task, "t", |table| table["warning"].is_string());
    task.run("verify --repair --yes");

    let keys = live_keys(&task).into_iter().map(|key| key.parse::<Value>().unwrap());
    assert_eq!(Value::from_iter(keys), json!([{"zone": 7, "id": 1}, {"zone": 7, "id": 2}]));
    assert_matches(&task, "");
}

#[test]
fn keys_that_the_new_key_column_cannot_hold_are_deleted_by_their_bytes() {
    let mut task = CdcTask::named("rekeyed-uuid").with(DEBEZIUM).partitions(3).start();
    task.insert(1..=2);
    task.catch_up();
    task.sql(
        "ALTER TABLE t RENAME id TO provider_id;
         ALTER TABLE t DROP CONSTRAINT t_pkey, ADD id uuid PRIMARY KEY DEFAULT gen_random_uuid()",
    );
    wait_for_drift(&task, "t", "rewritten");

    task.run("verify --repair --yes");
    let expected = task.texts(r#"SELECT format('{"id":"%s"}', id) FROM t ORDER BY id"#);
    assert_eq!(live_keys(&task), expected);
}

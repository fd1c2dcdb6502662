//! A truncate that is not delivered becomes deletes, and costs no other change its record.

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::cdc::changelog::{self, CHANGELOG};
use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::servers::acl_broker;

use super::{assert_matches, assert_topic_equals, wait_for_drift, wait_for_table};

const FULL: &str = "ALTER TABLE t REPLICA IDENTITY FULL";
const RELOAD: &str = "TRUNCATE t; INSERT INTO t SELECT generate_series(11, 30), now()";

fn loaded(name: &str, schema: &str) -> CdcBuilder<'static> {
    let schema = format!("{schema}; INSERT INTO t SELECT generate_series(1, 20), 'first'");
    CdcTask::named(name).partitions(2).with(CHANGELOG).schema(&schema)
}

fn with_changelog(name: &str) -> CdcBuilder<'static> {
    loaded(name, &format!("{TABLE}; {FULL}"))
}

fn events(task: &CdcTask, operation: &str) -> Vec<Value> {
    let records = task.kafka.records(&task.name);
    let events = records.iter().filter(|record| record.value.is_some()).map(Record::json);
    events.filter(|event| event["op"] == operation).collect()
}

fn wait_until_unwarned(task: &CdcTask) {
    task.catch_up();
    wait_for_table(task, "t", |table| table.is_object() && table["warning"].is_null());
}

#[test(guarantee = "A truncate becomes deletes, and every later change arrives")]
fn every_row_of_repeated_reloads_arrives() {
    let mut task = with_changelog("reloaded").start();
    task.catch_up();
    task.pause();
    for _ in 0..3 {
        task.sql(RELOAD);
    }
    task.sql(&format!("{RELOAD}; {RELOAD}"));
    task.resume();

    wait_until_unwarned(&task);
    assert_eq!(["c", "d", "u"].map(|operation| events(&task, operation).len()), [100, 100, 0]);
    changelog::check(&task.kafka.records(&task.name), &mut task.client).unwrap();
}

#[test]
fn deletes_of_a_table_with_the_default_identity_have_its_key_in_every_format() {
    for (index, format) in
        ["debezium_json", "dts_avro", "canal_json", "shareplex_json"].iter().enumerate()
    {
        let task = loaded(&format!("reloaded-{index}"), TABLE)
            .with(&format!("format: {{type: {format}}}"));
        // Only the truncate can delete the rows, because the table is too large for a repair.
        let mut task = task.with("snapshot.maxRepairRows: 1").start();
        task.catch_up();
        task.sql(RELOAD);
        task.catch_up();
        assert_matches(&task, "");
    }
}

#[test(guarantee = "Consumers of a table without a key learn of a truncate")]
fn each_copy_of_a_row_without_a_key_is_deleted() {
    let schema =
        format!("CREATE TABLE t (id int, note text); {FULL}; INSERT INTO t VALUES (1, 'first')");
    let mut task = loaded("reloaded-keyless", &schema).start();
    task.catch_up();
    task.sql("DELETE FROM t WHERE id = 2");
    task.sql(RELOAD);
    task.sql(RELOAD);

    wait_until_unwarned(&task);
    let deletes = events(&task, "d");
    let twins = deletes.iter().filter(|event| event["before"] == json!({"id": 1, "note": "first"}));
    assert_eq!((deletes.len(), twins.count()), (41, 2));
}

const KEYLESS: &str = "CREATE TABLE t (id int, note text); ALTER TABLE t REPLICA IDENTITY FULL";

/// Replaces `t` as dbt does, and waits until the new table's rows have arrived.
fn replace(task: &mut CdcTask, note: &str) {
    task.sql(&format!(
        "CREATE TABLE t__dbt_tmp AS SELECT generate_series(1, 20) id, '{note}' note;
         ALTER TABLE t__dbt_tmp REPLICA IDENTITY FULL;
         ALTER TABLE t RENAME TO t__dbt_backup; ALTER TABLE t__dbt_tmp RENAME TO t;
         DROP TABLE t__dbt_backup"
    ));
    until("the new rows arrive", || {
        events(task, "r").iter().filter(|event| event["after"]["note"] == note).count() == 20
    });
}

fn rebuild(task: &mut CdcTask, note: &str) {
    replace(task, note);
    wait_until_unwarned(task);
}

#[test(guarantee = "Consumers of a table without a key learn that it was replaced")]
fn rows_of_a_replaced_table_without_a_key_are_deleted() {
    let objects = "objects.0: {tables: ['public.*'], topic: rebuilt}";
    let mut task = loaded("rebuilt", KEYLESS).with(objects).start();
    task.catch_up();
    let first_load = task.kafka.end_offsets(&task.name).unwrap().written;
    rebuild(&mut task, "second");

    // The next night, retention has removed the first table's records.
    for (partition, end) in first_load {
        task.kafka.delete_records(&task.name, partition, end).unwrap();
    }
    rebuild(&mut task, "third");
    let deletes = events(&task, "d");
    let count = |note: &str| deletes.iter().filter(|event| event["before"]["note"] == note).count();
    assert_eq!(["first", "second", "third"].map(count), [20, 20, 0]);
}

#[test]
fn expired_rows_of_a_replaced_table_are_reported_once() {
    let objects = "objects.0: {tables: ['public.*'], topic: rebuilt-expired}";
    let mut task = loaded("rebuilt-expired", KEYLESS).with(objects).start();
    task.catch_up();
    task.kafka.delete_records(&task.name, 0, 1).unwrap();
    replace(&mut task, "second");
    task.wait_for_cause("deletes_unknown");
    rebuild(&mut task, "third");
}

#[test]
fn replaced_table_gets_no_truncate_if_drift_only_warns() {
    let objects = "objects.0: {tables: ['public.*'], topic: rebuilt-warned, \
                   operations: [insert, update, delete, truncate]}";
    let mut task =
        loaded("rebuilt-warned", KEYLESS).with(objects).with("snapshot.onDrift: warn").start();
    task.catch_up();
    replace(&mut task, "second");
    task.wait_for_cause("replaced");
    assert_eq!(events(&task, "t").len(), 0);
}

#[test]
fn replaced_table_without_a_key_gets_a_truncate_if_those_are_delivered() {
    let objects = "objects.0: {tables: ['public.*'], topic: rebuilt-truncate, \
                   operations: [insert, update, delete, truncate]}";
    let mut task = loaded("rebuilt-truncate", KEYLESS).with(objects).start();
    task.catch_up();
    rebuild(&mut task, "second");

    for partition in 0..2 {
        let mut records = task.kafka.records(&task.name);
        records.retain(|record| record.partition == partition);
        let mut notes: Vec<_> =
            records.iter().map(|record| record.json()["after"]["note"].take()).collect();
        notes.dedup();
        notes.retain(|note| note != "first" && note != "second");
        assert_eq!(notes, [Value::Null], "one truncate in partition {partition}");
    }
    assert_eq!(assert_matches(&task, "")[0]["rows"], 20);
}

#[test]
fn reload_reads_no_record_before_the_previous_truncate() {
    let mut task = with_changelog("reloaded-again").start();
    task.catch_up();
    let first_load = task.kafka.end_offsets(&task.name).unwrap().written;
    task.sql(RELOAD);
    wait_until_unwarned(&task);

    // Whatever wanted these records would warn that they have expired.
    for (partition, end) in first_load {
        task.kafka.delete_records(&task.name, partition, end).unwrap();
    }
    task.sql(RELOAD);
    wait_until_unwarned(&task);
    assert_eq!(events(&task, "d").len(), 40);
}

#[test(guarantee = "Changes wait for a truncate only up to a limit")]
fn changes_flow_if_the_topic_is_not_read_in_time() {
    let cluster = TestCluster::with_flag("truncate_read=0s");
    let mut task = with_changelog("reloaded-slowly").cluster(cluster).start();
    task.catch_up();
    assert_mentions(&task.run("consumer --for flink"), &["debezium-json"]);
    task.sql(RELOAD);
    task.wait_for_log(&["was not read within"]);

    wait_for_table(&task, "t", |table| table["warning"].to_string().contains("deduplicate"));
    assert_eq!(events(&task, "c").len(), 20);
    assert_topic_equals(&mut task, "t");

    task.run("dismiss");
    assert_mentions(&task.run("consumer --for flink"), &["upsert-kafka"]);
}

#[test]
fn delete_of_a_row_that_was_inserted_while_unlogged_breaks_the_changelog() {
    let schema = format!("{TABLE}; {FULL}; CREATE PUBLICATION theirs FOR ALL TABLES");
    let builder = loaded("once-unlogged", &schema);
    let mut task = builder.with("source.publication: {mode: existing, name: theirs}").start();
    wait_until_unwarned(&task);

    task.pause();
    task.sql("ALTER TABLE t SET UNLOGGED");
    task.insert(21..=21);
    task.sql("ALTER TABLE t SET LOGGED");
    task.sql("DELETE FROM t WHERE id = 21");
    task.resume();
    wait_for_drift(&task, "t", "changelog_broken");
}

#[test]
fn truncate_deletes_no_foreign_rows_while_the_other_tasks_are_unknown() {
    let cluster = TestCluster::with_flag("truncate_read=1s");
    let builder = loaded("reloaded-headless", TABLE).cluster(cluster);
    let mut task = builder.with("snapshot.deleteForeignRows: true").start();
    task.catch_up();

    task.cluster.kill("c1").unwrap();
    task.sql(RELOAD);
    until("the new rows arrive", || events(&task, "c").len() == 20);
    assert_eq!(events(&task, "d").len(), 0);
}

#[test]
fn rows_arrive_although_the_topic_may_not_be_read() {
    let mut task = with_changelog("reloaded-unread").kafka(acl_broker()).create();
    task.kafka.allow_only(&task.name, &["Describe", "DescribeConfigs", "Write"]).unwrap();
    until("the ACLs apply", || task.kafka.acls(&task.name).unwrap().len() == 3);
    cluster().assert_precheck(&task.document, "topic_rights", "warn", &["no Read ACL"]);
    task.launch("");
    task.catch_up();

    task.sql(RELOAD);
    wait_for_drift(&task, "t", "changes_missed");
    wait_for_table(&task, "t", |table| table["warning"].to_string().contains("Describe and Read"));

    task.pause();
    task.kafka.allow_only(&task.name, &[]).unwrap();
    until("the ACLs are gone", || task.kafka.acls(&task.name).unwrap().is_empty());
    assert_eq!(events(&task, "c").len(), 20);
}

//! Tables to which a template gives the same topic.

use tidewire_cluster_tests::prelude::*;

use super::{assert_matches, assert_topic_equals, wait_for_drift, wait_for_table};
use crate::cdc::support::DEBEZIUM;

const KEYS: &str = "objects.0: {tables: ['*.*']}
    snapshot.mode: initial
    target.createTopics: {enabled: true, partitions: 1}";

/// Returns the statements that create tables with one row each, all of which have the same key.
fn create(tables: &[&str]) -> String {
    let create =
        |it| format!("CREATE TABLE {it} (id int PRIMARY KEY); INSERT INTO {it} VALUES (1);");
    tables.iter().map(create).collect()
}

/// Returns the table of each record in the topic `TASK.ENDING`.
fn sources(task: &CdcTask, ending: &str) -> Vec<Value> {
    let records = task.kafka.records(&format!("{}.{ending}", task.name));
    records.iter().map(|record| record.json()["source"]["table"].take()).collect()
}

#[test(main_path, guarantee = "Tables share a topic only if the document asks for it")]
fn joining_table_never_gets_the_topic_of_another() {
    let schema = format!(
        "CREATE SCHEMA public_a; CREATE PUBLICATION every FOR ALL TABLES WITH (publish_via_partition_root); {}",
        create(&["商品", "public_a.b"])
    );
    let task = CdcTask::named("own-topics").schema(&schema).with(DEBEZIUM).with(KEYS);
    let mut task = task.with("source.publication: {mode: existing, name: every}").start();
    task.catch_up();

    // Kafka cannot have both `public_a.b` and `public.a_b`.
    task.sql(&create(&["库存", "a_b"]));
    assert_topic_equals(&mut task, "a_b");
    assert_matches(&task, "");

    // The first topic stays reserved, also against a table that only the stream still knows.
    task.pause();
    task.sql("INSERT INTO 商品 VALUES (2); DROP TABLE 商品; ALTER TABLE a_b RENAME TO 订单");
    task.sql(&format!("{} DROP TABLE 临时; INSERT INTO 库存 VALUES (2)", create(&["临时"])));
    task.resume();
    assert_topic_equals(&mut task, "订单");
    assert_topic_equals(&mut task, "库存");
    assert_eq!(sources(&task, "public.__"), ["商品"; 2]);
    assert_eq!(sources(&task, "public.__-889dff370c66"), ["临时"]);

    // Its first row may have arrived both in the stream and in its snapshot.
    let mut stock = sources(&task, "public.__-cb423305cca9");
    stock.dedup();
    assert_eq!(stock, ["库存"]);
}

#[test]
fn tables_that_debezium_merged_have_a_warning_until_they_are_separated() {
    let task = CdcTask::named("merged-names").schema(&create(&["商品", "库存"]));
    let mut task =
        task.with(KEYS).with("format: {type: debezium_json, debeziumVersion: '3.7'}").create();
    task.launch("--override topic_collision");
    let table = wait_for_drift(&task, "商品", "topic_shared");
    assert_mentions(&table["warning"].to_string(), &["public.库存", "escapeNames"]);
    task.catch_up();
    assert_eq!(sources(&task, "public.__").len(), 2);

    task.update("objects.0: {tables: ['*.*'], escapeNames: true}");
    wait_for_table(&task, "商品", |it| it["state"] == "streaming" && it["warning"].is_null());
    task.catch_up();
    assert_eq!(sources(&task, "public._u5546_u54c1"), ["商品"]);
    assert_eq!(sources(&task, "public._u5e93_u5b58"), ["库存"]);
}

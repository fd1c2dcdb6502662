//! The comparisons of `snapshot.verifyInterval`.

use tidewire_cluster_tests::commands;
use tidewire_cluster_tests::prelude::*;

use super::{
    assert_matches, assert_topic_equals, first_difference, table_status, wait_for_drift,
    wait_for_table,
};
use crate::cdc::support::DEBEZIUM;

const KEYS: &str = "objects.0: {tables: ['public.*']}
    target.createTopics: {enabled: true, partitions: 1}
    snapshot.mode: initial
    snapshot.onDrift: repair
    snapshot.verifyInterval: 1h";

fn last_match(task: &CdcTask, table: &str) -> Value {
    next_match(task, table, &Value::Null)
}

/// Waits until a table has matched at another time than `earlier`, and returns that time.
fn next_match(task: &CdcTask, table: &str, earlier: &Value) -> Value {
    let is_new = |at: &Value| at.is_string() && at != earlier;
    wait_for_table(task, table, |it| is_new(&it["comparison"]["matchedAt"]))["comparison"]["matchedAt"].take()
}

/// Starts a task that compares a table of three rows every second, and waits for the first match.
fn start_matched(name: &str) -> CdcTask {
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, g FROM generate_series(1, 3) g");
    let builder = CdcTask::named(name).schema(&schema).with(DEBEZIUM).with(KEYS);
    let task = builder.with("snapshot.verifyInterval: 1s").start();
    last_match(&task, "t");
    task
}

/// Changes row 1 and removes row 2, in the topic only.
fn alter_topic(task: &CdcTask, topic: &str) {
    let source = json!({"db": task.name, "schema": "public", "table": "t"});
    let records = [("u", "after", 1), ("d", "before", 2)].map(|(op, image, id)| {
        let value = json!({"op": op, image: {"id": id, "note": "altered"}, "source": source});
        let key = Some(json!({"id": id}).to_string().into_bytes());
        ProducerRecord { key, ..ProducerRecord::value(value.to_string()) }
    });
    task.kafka.send(topic, &records);
}

#[test]
fn size_limit_of_a_compared_topic_counts_records_and_not_offsets() {
    // The flag lowers the limit to 10 records.
    let cluster = TestCluster::with_flag("few_compared_records");
    let builder = CdcTask::named("compared-large").cluster(cluster);
    let mut task = builder.with(DEBEZIUM).with(KEYS).with("snapshot.verifyInterval: 1s").start();

    // Each commit adds a transaction marker, so the topic then has 16 offsets.
    for id in 1..=8 {
        task.insert(id..=id);
        task.catch_up();
    }
    let running_match = next_match(&task, "t", &last_match(&task, "t"));
    next_match(&task, "t", &running_match);

    task.insert(9..=11);
    let table = wait_for_table(&task, "t", |table| {
        table["comparison"]["obstacle"].to_string().contains("more than 10 records")
    });
    assert_eq!(items(&table["drift"]).count(), 0, "{table}");
}

#[test(guarantee = "A scheduled comparison reports altered and removed rows, and repairs nothing")]
fn scheduled_comparison_reports_altered_rows_and_only_a_request_repairs_them() {
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, 'x' FROM generate_series(1, 3) g");
    let mut task =
        CdcTask::named("compared-hourly").schema(&schema).with(DEBEZIUM).with(KEYS).start();
    let first_match = last_match(&task, "t");

    // If `t` were due after the restart, it would have its turn before the second new table.
    task.pause();
    task.resume();
    for table in ["u", "v"] {
        task.sql(&format!("CREATE TABLE {table} (LIKE t INCLUDING ALL)"));
        last_match(&task, table);
    }
    assert_eq!(last_match(&task, "t"), first_match);

    let topic = table_status(&task.status(), "t")["topic"].as_str().unwrap().to_owned();
    alter_topic(&task, &topic);
    assert!(first_difference(&mut task, "t").is_some());
    task.update("snapshot.verifyInterval: 1s");
    let table = wait_for_drift(&task, "t", "unexplained");
    assert_mentions(&table["drift"].to_string(), &["1 missing row and 1 different row"]);

    // A repair would go before further comparisons.
    for table in ["u", "v", "u"] {
        next_match(&task, table, &last_match(&task, table));
    }
    assert_eq!(task.kafka.records(&topic).len(), 5);

    let status = task.wait_for(|status| status["problems"][0]["cause"] == "unexplained");
    let repair = commands(&status["problems"][0]).into_iter().find(|it| it.contains("--repair"));
    task.cluster.exits(repair.unwrap().trim_start_matches("tidewire"), 0, &[]);
    assert_topic_equals(&mut task, "t");
    next_match(&task, "t", &first_match);
    task.wait_for(|status| status["problems"][0].is_null());
}

#[test]
fn stray_record_is_reported_until_it_is_dismissed_and_the_rest_is_compared() {
    let mut task = start_matched("compared-stray");
    let topic = table_status(&task.status(), "t")["topic"].as_str().unwrap().to_owned();
    task.kafka.send(&topic, &[ProducerRecord::value("hello")]);

    let status = task.wait_for(|status| status["problems"][0]["cause"] == "stray_records");
    assert_mentions(&status["problems"][0].to_string(), &["1 record in another format"]);
    assert_eq!(assert_matches(&task, "")[0]["strayRecords"], 1);
    let [dismiss] = commands(&status["problems"][0])[..] else { panic!("{status}") };
    task.cluster.run(dismiss.trim_start_matches("tidewire "));
    let running_match = next_match(&task, "t", &last_match(&task, "t"));
    next_match(&task, "t", &running_match);
    assert_eq!(task.status()["problemCount"], 0);

    // The repair of a truncated table has to delete rows.
    task.sql("TRUNCATE t; INSERT INTO t VALUES (4, 'x')");
    task.exits("verify --repair --yes", 0, &[]);
    assert_eq!(assert_matches(&task, "")[0]["rows"], 1);
}

#[test]
fn new_key_that_no_record_has_yet_is_no_unexplained_difference() {
    let mut task = start_matched("compared-rekeyed");

    task.sql("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (note)");
    wait_for_table(&task, "t", |table| {
        assert!(!table["drift"].to_string().contains("unexplained"), "{table}");
        table["comparison"]["obstacle"].to_string().contains("its key has changed")
    });
}

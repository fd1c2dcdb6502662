//! The compaction and the size limit of the topics that a task creates for its tables.

use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::servers::like_confluent_cloud;

use super::{assert_topic_equals, first_difference, wait_for_drift, wait_for_table};
use crate::cdc::support::DEBEZIUM;

/// Inserts 1.3 MB that LZ4 cannot compress.
const LARGE_ROW: &str =
    "INSERT INTO t SELECT 1, string_agg(encode(sha256(int4send(g)), 'base64'), '')
    FROM generate_series(1, 30000) g";

fn start(name: &str, kafka: &Broker, lines: &str) -> CdcTask {
    let keyless = "CREATE TABLE log (id int); ALTER TABLE log REPLICA IDENTITY FULL";
    let task = CdcTask::named(name).schema(&format!("{TABLE}; {keyless}")).kafka(kafka);
    let keys = format!(
        "objects.0: {{tables: ['public.*']}}
         snapshot: {{mode: initial, onDrift: repair}}
         source.unchangedValues: fetch
         onBadRecord: {{deadLetterTopic: {name}}}
         target.createTopics: {{enabled: true, partitions: 1, compactAfter: 7d, raiseSizeLimit: true}}"
    );
    let task = task.with(DEBEZIUM).with(&keys).with(lines).start();
    task.catch_up();
    task
}

#[test]
fn large_row_arrives_once_the_document_allows_it() {
    let mut task = start("raised-limit", kafka(), "");
    task.sql(LARGE_ROW);
    wait_for_drift(&task, "t", "changes_rejected");

    task.update("limits.recordBytes: 8MB");
    wait_for_table(&task, "t", |table| table["state"] == "streaming" && table["warning"].is_null());
    assert!(first_difference(&mut task, "t").is_none());
}

#[test]
fn row_beyond_what_the_brokers_allow_becomes_a_dead_letter() {
    let mut task = start("refused-limit", like_confluent_cloud(), "limits.recordBytes: 16MB");
    task.wait_for_log(&["could not raise max.message.bytes", "is not allowed"]);
    task.sql(&format!("{LARGE_ROW}; INSERT INTO log VALUES (1)"));
    wait_for_drift(&task, "t", "changes_rejected");
    assert_topic_equals(&mut task, "log");
    assert_eq!(task.kafka.records("refused-limit")[0].json()["parts"], 3);
}

#[test]
fn topic_of_a_keyed_table_is_compacted_and_outlasts_its_key() {
    let mut task = start("compacted-table", kafka(), "");
    let configs = |table| {
        json!(kafka().config_overrides(&format!("compacted-table.public.{table}")).unwrap())
    };
    assert_eq!(
        configs("t"),
        json!({"cleanup.policy": "compact", "min.compaction.lag.ms": "604800000"})
    );
    assert_eq!(configs("log"), json!({}));
    cluster().assert_precheck(&task.document, "topic_policy", "pass", &[]);
    let partial_rows = task.document.clone().without("source.unchangedValues");
    cluster().assert_precheck(&partial_rows, "topic_policy", "warn", &["is compacted"]);

    task.sql("ALTER TABLE t DROP CONSTRAINT t_pkey; INSERT INTO t VALUES (1)");
    wait_for_drift(&task, "t", "changes_rejected");
    task.sql("ALTER TABLE t ADD PRIMARY KEY (id)");
    until("the row is delivered", || first_difference(&mut task, "t").is_none());
}

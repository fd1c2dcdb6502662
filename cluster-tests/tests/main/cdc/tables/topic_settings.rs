//! The compaction and the size limit of the topics that a task creates for its tables.

use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::servers::like_confluent_cloud;
use tidewire_testbed::servers::KafkaOptions;

use super::{
    assert_matches, assert_topic_equals, first_difference, wait_for_drift, wait_for_table,
};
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

#[test(guarantee = "A task raises the size limit of its topics")]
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

#[test(guarantee = "Only the topics of keyed tables are compacted")]
fn topic_of_a_keyed_table_is_compacted_and_outlasts_its_key() {
    let mut task = start("compacted-table", kafka(), "");
    let configs = |table| {
        json!(kafka().config_overrides(&format!("compacted-table.public.{table}")).unwrap())
    };
    assert_eq!(
        configs("t"),
        json!({
            "cleanup.policy": "compact",
            "min.compaction.lag.ms": "604800000",
            "max.compaction.lag.ms": "1209600000",
        })
    );
    assert_eq!(configs("log"), json!({"cleanup.policy": "delete"}));
    cluster().assert_precheck(&task.document, "topic_policy", "pass", &[]);
    let partial_rows = task.document.clone().without("source.unchangedValues");
    cluster().assert_precheck(&partial_rows, "topic_policy", "warn", &["is compacted"]);

    task.sql("ALTER TABLE t DROP CONSTRAINT t_pkey; INSERT INTO t VALUES (1)");
    wait_for_drift(&task, "t", "changes_rejected");
    task.sql("ALTER TABLE t ADD PRIMARY KEY (id)");
    until("the row is delivered", || first_difference(&mut task, "t").is_none());
}

#[test]
fn topic_is_created_despite_a_short_maximum_lag_of_the_brokers() {
    let mut options = KafkaOptions::default();
    options.settings.push(("log.cleaner.max.compaction.lag.ms".into(), "86400000".into()));
    let mut task = start("short-lag", &Broker::start(options), "");
    task.insert(1..=1);
    assert_topic_equals(&mut task, "t");
}

#[test(guarantee = "A topic that ceases to be compacted is reported")]
fn topic_that_ceases_to_be_compacted_is_reported_and_recreated_as_compacted() {
    let changelogs = "snapshot: {mode: initial, onDrift: repair, method: auto}";
    let mut task = start("uncompacted", kafka(), changelogs);
    task.sql("CREATE TABLE whole (id int PRIMARY KEY); ALTER TABLE whole REPLICA IDENTITY FULL");
    wait_for_table(&task, "whole", |table| table["state"] == "streaming");
    assert_mentions(&task.run("consumer --for flink --table whole"), &["upsert-kafka"]);

    let topic = "uncompacted.public.t";
    kafka().alter_topic_config(topic, &[("cleanup.policy", Some("delete"))]).unwrap();
    wait_for_drift(&task, "t", "topic_expires");

    kafka().delete_topic(topic).unwrap();
    let table =
        wait_for_table(&task, "t", |table| table["error"].to_string().contains("was deleted"));
    assert_mentions(
        &table.to_string(),
        &["--config", "cleanup.policy=compact", "min.compaction.lag.ms"],
    );
}

/// Two tables share a topic that the task creates, and two share one without a policy, as releases
/// up to 0.6.0 created it.
#[test(guarantee = "A new topic keeps all records on brokers that compact by default")]
fn shared_topic_keeps_all_records_on_brokers_that_compact() {
    let tables = ["a", "b", "c", "d"];
    let schema = tables.map(|table| format!("CREATE TABLE {table} (id int PRIMARY KEY);")).concat();
    let document = "objects: [{tables: [public.a, public.b], topic: created}, {tables: [public.c, public.d], topic: inherited}]
         source.unchangedValues: fetch
         target.createTopics: {enabled: true, partitions: 1}";
    let kafka = Broker::start(KafkaOptions::compacting());
    let builder = CdcTask::named("inherited").schema(&schema).kafka(&kafka);
    let mut task = builder.with(DEBEZIUM).with(document).start();

    let mut rounds = 0;
    until("the brokers have compacted the topic without a policy", || {
        rounds += 1;
        task.sql(&tables.map(|table| format!("INSERT INTO {table} VALUES ({rounds});")).concat());
        task.catch_up();
        kafka.records("inherited").len() < 2 * rounds
    });
    assert_eq!(kafka.config_overrides("created").unwrap()["cleanup.policy"], "delete");
    assert_eq!(kafka.records("created").len(), 2 * rounds);

    let status = task.wait_for(|status| status["problems"][0]["cause"] == "inherited_compaction");
    let problem = &status["problems"][0];
    assert_eq!(problem["object"], "topic inherited", "{status}");
    let [end_compaction, _, repair] = commands(problem)[..] else { panic!("{problem}") };
    kafka.configs_tool(end_compaction.trim_start_matches("kafka-configs.sh")).unwrap();
    task.wait_for(|status| status["problemCount"] == 0);
    task.cluster.run(repair.trim_start_matches("tidewire "));
    assert_matches(&task, "");
}

#[test(guarantee = "A table that has left is shown with its topic")]
fn table_that_has_left_is_shown_with_its_topic() {
    let mut task = start("former-tables", kafka(), "unpublishableTables: leave_out");
    task.sql("INSERT INTO t VALUES (1); INSERT INTO log VALUES (1)");
    task.catch_up();
    task.sql("DROP TABLE log; CREATE SCHEMA archive; ALTER TABLE t SET SCHEMA archive");

    for name in ["t", "log"] {
        let table = wait_for_table(&task, name, |table| table["state"] == "left_out");
        assert_mentions(
            &table.to_string(),
            &[&format!("topic former-tables.public.{name} keeps its rows")],
        );
    }
    task.exits("dismiss --table public.log", 3, &["has left the task"]);
    task.wait_healthy();
}

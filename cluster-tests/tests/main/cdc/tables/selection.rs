//! Which tables and columns the patterns of a task select.

use tidewire_cluster_tests::prelude::*;

use super::{PUBLISHED, assert_matches, assert_topic_equals, wait_for_drift, wait_for_table};
use crate::cdc::support::DEBEZIUM;

const EVENTS: &str = "CREATE TABLE events (id int PRIMARY KEY) PARTITION BY RANGE (id);
    CREATE TABLE events_1 PARTITION OF events FOR VALUES FROM (0) TO (10) PARTITION BY RANGE (id);
    CREATE TABLE events_1_rest PARTITION OF events_1 DEFAULT";

fn assert_events_are_excluded(name: &str, statement: &str, lines: &str) -> CdcTask {
    let task = CdcTask::named(name).schema(&format!("{TABLE}; {EVENTS}; {statement}"));
    let task = task.with("objects.0.tables: ['public.*']\nobjects.0.exclude: [public.events]");
    let mut task = task.with(lines).start();
    task.sql(
        "CREATE TABLE events_2 PARTITION OF events FOR VALUES FROM (10) TO (20);
         CREATE TABLE events_3 PARTITION OF events DEFAULT PARTITION BY RANGE (id);
         CREATE TABLE events_3_rest PARTITION OF events_3 DEFAULT;
         INSERT INTO events VALUES (2), (12), (22)",
    );
    task.insert(1..=1);
    assert_eq!(task.delivered(), ["INSERT t 1"]);
    task
}

#[test(guarantee = "Excluding a table excludes its partitions")]
fn excluding_a_table_excludes_its_partitions() {
    let mut task = assert_events_are_excluded("excluded-root", "", "");
    assert_eq!(task.texts(PUBLISHED), ["t"]);
}

#[test]
fn partitions_in_an_existing_publication_are_excluded_with_their_table() {
    let lines = "source.publication: {mode: existing, name: theirs}\npartitionedTables: leaves";
    let publish = "CREATE PUBLICATION theirs FOR ALL TABLES";
    let mut task = assert_events_are_excluded("excluded-leaves", publish, lines);
    task.sql("CREATE TABLE events_4 PARTITION OF events FOR VALUES FROM (30) TO (40) PARTITION BY RANGE (id);
         CREATE TABLE events_4_rest PARTITION OF events_4 DEFAULT; INSERT INTO events VALUES (32)");
    assert_eq!(task.delivered(), ["INSERT t 1"]);
}

#[test(guarantee = "A mask that an earlier pattern disables is reported")]
fn shadowed_mask_gives_a_warning_and_fails_the_precheck() {
    let task = CdcTask::named("shadowed").with(
        "objects.0.tables: ['public.*']
         objects.1: {tables: ['public.t*'], masks: [{columns: [card], replace: '*'}]}",
    );
    let mut task = task.start();
    task.sql("ALTER TABLE t ADD card text; INSERT INTO t VALUES (1)");
    let finding = ["objects[1] does not hide column card"];
    assert_mentions(&wait_for_drift(&task, "t", "column_exposed").to_string(), &finding);

    let new = task.document.clone().with("name: shadowed-new");
    cluster().assert_precheck(&new, "column_types", "fail", &finding);
}

fn leaving_out(name: &str, schema: &str) -> CdcTask {
    let task = CdcTask::named(name).schema(schema).with(DEBEZIUM).with(
        "objects.0: {tables: ['public.*']}
         unpublishableTables: leave_out
         snapshot: {mode: initial, onDrift: repair}
         target.createTopics: {enabled: true, partitions: 1, replicationFactor: 1}",
    );
    task.start()
}

#[test(guarantee = "A table without a key is shown as left out, and joins once it can")]
fn table_without_a_key_is_left_out_until_it_has_one() {
    let mut task = leaving_out("left-out", &format!("{TABLE}; CREATE TABLE log (id int)"));
    task.sql("CREATE UNLOGGED TABLE cache (id int PRIMARY KEY)");
    task.sql("CREATE TABLE archive AS SELECT 1 AS id");
    wait_for_table(&task, "cache", |table| table["state"] == "left_out");
    let table = wait_for_table(&task, "archive", |table| table["state"] == "left_out");
    task.wait_for(|status| status["health"] == "healthy" && status["caughtUp"] == true);
    assert_eq!(items(&assert_matches(&task, "")).count(), 1);
    assert_eq!(task.texts(PUBLISHED), ["t"]);

    task.sql(commands(&table["error"])[0]);
    assert_topic_equals(&mut task, "archive");
}

#[test]
fn table_that_loses_its_key_leaves_the_publication_and_is_repaired_on_its_return() {
    let mut task = leaving_out("unpublished-key", TABLE);
    task.insert(1..=3);
    task.catch_up();
    task.sql("ALTER TABLE t DROP CONSTRAINT t_pkey");
    wait_for_table(&task, "t", |table| table["topic"].is_null() && table["state"] == "waiting");
    let status = task.wait_for(|status| status["health"] == "degraded");
    assert_mentions(&status["tables"][0]["error"].to_string(), &["REPLICA IDENTITY FULL"]);

    task.sql("UPDATE t SET note = 'y'; DELETE FROM t WHERE id = 2");
    task.sql("ALTER TABLE t ADD PRIMARY KEY (id)");
    wait_for_table(&task, "t", |table| table["state"] == "streaming" && table["warning"].is_null());
    assert_topic_equals(&mut task, "t");
    task.wait_healthy();
}

#[test(guarantee = "A dropped partition of an excluded table is not delivered")]
fn dropped_partition_of_an_excluded_table_is_not_delivered() {
    let schema = format!(
        "{TABLE}; CREATE TABLE hidden (id int PRIMARY KEY) PARTITION BY RANGE (id);
         CREATE TABLE part PARTITION OF hidden DEFAULT; CREATE PUBLICATION theirs FOR ALL TABLES"
    );
    let keys = "objects.0.tables: ['public.*']
        objects.0.exclude: [public.hidden]
        partitionedTables: leaves
        source.publication: {mode: existing, name: theirs}";
    let mut task = CdcTask::named("dropped-leaf").schema(&schema).with(keys).start();
    task.pause();
    task.sql("INSERT INTO hidden VALUES (1); INSERT INTO t VALUES (2); DROP TABLE part");
    // The task has stored the exclusion of `part`, but never sees this partition.
    task.sql("CREATE TABLE unseen PARTITION OF hidden DEFAULT; INSERT INTO hidden VALUES (3); DROP TABLE unseen");
    task.resume();

    task.catch_up();
    assert_eq!(task.ids(), [2]);
    task.wait_for_log(&["public.unseen", "may have been a partition of an excluded table"]);
}

#[test]
fn new_table_joins_without_a_leader() {
    let task = CdcTask::named("leaderless-join").cluster(TestCluster::start(1, 1));
    let mut task = task.with("objects.0.tables: ['public.*']").start();
    task.catch_up();
    let coordinator = task.cluster.leader().unwrap().name;
    task.cluster.kill(&coordinator).unwrap();

    task.sql("CREATE TABLE later (id int PRIMARY KEY)");
    until("the table is published", || task.texts(PUBLISHED) == ["later", "t"]);
    task.sql("INSERT INTO later VALUES (1)");
    until("the row arrives", || task.kafka.records(&task.name).len() == 1);

    task.cluster.restart(&coordinator).unwrap();
    super::wait_for_table(&task, "later", |table| table["state"] == "streaming");
}

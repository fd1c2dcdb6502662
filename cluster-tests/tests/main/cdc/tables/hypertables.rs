//! The hypertables of TimescaleDB, whose catalog these tests imitate.

use tidewire_cluster_tests::cdc::HYPERTABLE;
use tidewire_cluster_tests::prelude::*;

use super::{
    PUBLISHED, assert_inconclusive, assert_matches, assert_topic_equals, first_difference,
    wait_for_drift, wait_for_table,
};
use crate::cdc::support::DEBEZIUM;

const THEIRS: &str = "source.publication: {mode: existing, name: theirs}";

fn start(name: &str, statements: &str, lines: &str) -> CdcTask {
    let schema = format!("{TABLE}; {HYPERTABLE}; CALL chunk(1); {statements}");
    let task = CdcTask::named(name).schema(&schema).with(DEBEZIUM);
    let keys = "source.hypertables: true\nsnapshot: {mode: initial, onDrift: repair}";
    task.with(keys).with(lines).start()
}

fn wait_until_equal(task: &mut CdcTask) {
    until("the topic equals the hypertable", || first_difference(task, "t").is_none());
    wait_for_table(task, "t", |table| table["warning"].is_null() && table["error"].is_null());
}

fn operations(task: &CdcTask) -> String {
    task.catch_up();
    let records = task.kafka.records(&task.name).into_iter().filter(|it| it.value.is_some());
    records.map(|record| record.json()["op"].as_str().unwrap().to_owned()).collect()
}

#[test(guarantee = "A hypertable's rows arrive under its name")]
fn chunks_are_delivered_under_the_name_of_their_hypertable() {
    let mut task = start("hypertable", "CALL chunk(2)", "");
    assert_topic_equals(&mut task, "t");
    task.sql("CALL chunk(3); DROP TABLE _timescaledb_internal._hyper_1_1_chunk");
    wait_until_equal(&mut task);
    until("the new chunk is published", || task.texts(PUBLISHED).len() == 3);

    task.sql("UPDATE t SET note = 'y'");
    assert_eq!(operations(&task), "rrdruu");
    assert_eq!(assert_matches(&task, "")[0]["rows"], 2);
}

#[test]
fn chunk_that_is_published_from_its_creation_is_streamed_even_if_it_is_gone() {
    let mut task = start("hypertable-all", "CREATE PUBLICATION theirs FOR ALL TABLES", THEIRS);
    task.catch_up();
    task.pause();
    task.sql("CALL chunk(2); CALL chunk(3); DELETE FROM t WHERE id = 2");
    task.sql("DROP TABLE _timescaledb_internal._hyper_1_2_chunk");
    task.resume();
    assert_eq!(operations(&task), "rccd");
}

#[test]
fn chunk_that_an_existing_publication_lacks_is_reported_and_then_repaired() {
    let mut task = start("hypertable-theirs", "CREATE PUBLICATION theirs FOR TABLE t", THEIRS);
    task.catch_up();
    task.sql("CALL chunk(2)");
    let table = wait_for_table(&task, "t", |table| table["error"].is_object());
    until("a repair has read the chunk", || first_difference(&mut task, "t").is_none());
    task.sql("DELETE FROM t WHERE id = 2");
    assert_ne!(task.output("wait --for caught-up --timeout 3s").code, 0);
    task.sql(commands(&table["error"])[0]);
    wait_until_equal(&mut task);
}

#[test(guarantee = "A hypertable whose rows are not delivered makes the task degraded")]
fn hypertable_without_the_key_is_degraded_and_its_chunks_leave_with_it() {
    let other = "CREATE TABLE u (id int PRIMARY KEY)";
    let mut task = start("hypertable-off", other, "source.hypertables: false");
    let status = task.wait_for(|status| status["health"] == "degraded");
    assert_mentions(&status["tables"][0]["error"].to_string(), &["source.hypertables: true"]);
    task.update("source.hypertables: true");
    wait_until_equal(&mut task);

    task.update("objects.0.tables: [public.u]");
    until("only the other table is published", || task.texts(PUBLISHED) == ["u"]);
}

#[test(guarantee = "A repair never deletes the rows of a compressed chunk")]
fn compressed_chunk_gives_a_warning_and_its_rows_are_not_deleted() {
    let mut task = start("hypertable-compressed", "", "");
    task.catch_up();
    task.sql(
        "TRUNCATE _timescaledb_internal._hyper_1_1_chunk; INSERT INTO timescaledb_information.chunks
         VALUES ('_timescaledb_internal', '_hyper_1_1_chunk', true)",
    );
    wait_for_drift(&task, "t", "chunk_compressed");
    assert_inconclusive(&task, "", "compressed chunks");
    assert_ne!(task.output("verify --repair --yes").code, 0);
    assert_eq!(operations(&task), "r");
}

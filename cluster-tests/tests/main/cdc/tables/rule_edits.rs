//! Edits of the document and migrations after which a topic has values that the document hides.

use std::collections::BTreeMap;

use tidewire_cluster_tests::cdc::changelog::CHANGELOG;
use tidewire_cluster_tests::prelude::*;

use super::{table_status, wait_for_drift};

/// Returns the rows that compaction would leave.
fn last_rows(task: &CdcTask) -> Value {
    let records = task.kafka.records(&task.name);
    let last: BTreeMap<_, _> = records.iter().map(|record| (&record.key, record)).collect();
    last.values().filter(|it| it.value.is_some()).map(|it| it.json()["after"].take()).collect()
}

#[test]
fn edit_of_a_rule_is_announced_and_repaired() {
    let schema = format!("{TABLE}; INSERT INTO t VALUES (1, 'clear'), (2, 'clear')");
    let mut task = CdcTask::named("edited-rule").schema(&schema).with(CHANGELOG).start();
    task.catch_up();

    for (edit, rows) in [
        (
            "masks: [{columns: [note], replace: x}]",
            json!([{"id": 1, "note": "x"}, {"id": 2, "note": "x"}]),
        ),
        ("columns: {exclude: [note]}", json!([{"id": 1}, {"id": 2}])),
        ("where: id > 1", json!([{"id": 2}])),
    ] {
        task.set(&format!("objects.0.{edit}"));
        let apply = format!("task apply -f {}", cluster().file(&task.document));
        cluster().exits(&apply, 0, &["other rows or values"]);
        until("the topic follows the edit", || last_rows(&task) == rows);
    }
}

#[test]
fn clear_value_that_looks_like_a_digest_is_not_repeated() {
    let token = "ab".repeat(32);
    let schema = format!(
        "{TABLE}; ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1, '{token}')"
    );
    let mut task = CdcTask::named("hexadecimal").schema(&schema).with(CHANGELOG).start();
    task.catch_up();
    task.pause();
    task.sql("TRUNCATE t");
    task.set("objects.0.masks: [{columns: [note], hash: {salt: {value: s}}}]");
    cluster().apply(&task.document, "");
    task.resume();

    until("the row is deleted", || last_rows(&task) == json!([]));
    let records = task.kafka.records(&task.name);
    assert_eq!(
        records.iter().filter(|it| it.value.is_some() && it.text().contains(&token)).count(),
        1
    );
}

#[test]
fn copy_of_a_hidden_column_gets_a_warning() {
    let keys = r"objects.0: {tables: ['public.*'], columns: {excludeMatching: ['public\.t\.note']}}
        target.createTopics: {enabled: true, partitions: 1}";
    let mut task = CdcTask::named("shadow-copy").with(CHANGELOG).with(keys).start();
    task.catch_up();

    task.sql(
        "CREATE TABLE _t_new (LIKE t INCLUDING ALL); CREATE TABLE unrelated (code int PRIMARY KEY, note text);
         ALTER TABLE t ADD note_new text",
    );
    assert_mentions(&wait_for_drift(&task, "t", "column_copied").to_string(), &["note_new"]);
    wait_for_drift(&task, "_t_new", "column_copied");
    assert_eq!(table_status(&task.status(), "unrelated")["warning"], Value::Null);
}

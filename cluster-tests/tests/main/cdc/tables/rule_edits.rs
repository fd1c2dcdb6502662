//! Edits of the document and migrations after which a topic has values that the document hides.

use std::collections::BTreeMap;

use tidewire_cluster_tests::cdc::changelog::CHANGELOG;
use tidewire_cluster_tests::prelude::*;

use super::{table_status, wait_for_drift, wait_for_table};

/// Returns the rows that compaction would leave.
fn last_rows(task: &CdcTask) -> Value {
    let records = task.kafka.records(&task.name);
    let last: BTreeMap<_, _> = records.iter().map(|record| (&record.key, record)).collect();
    last.values().filter(|it| it.value.is_some()).map(|it| it.json()["after"].take()).collect()
}

#[test(guarantee = "An edit of a rule is announced and repaired")]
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

#[test(guarantee = "A warning about revealed values outlasts its table")]
fn warning_about_revealed_values_outlasts_its_table_until_it_is_dismissed() {
    // The first entry takes the table that the second is meant to mask.
    let lines = "objects.0: {tables: ['public.t*'], topic: '{database}.{schema}.{table}'}
        objects.1: {tables: ['public.*_backup'], masks: [{matching: ['.*note'], replace: x}]}
        target.createTopics: {enabled: true, partitions: 1}";
    let mut task = CdcTask::named("dropped-copy").with(CHANGELOG).with(lines).start();
    task.insert(1..=1);
    task.catch_up();
    task.sql("CREATE TABLE t_backup (LIKE t INCLUDING ALL); INSERT INTO t_backup TABLE t");
    wait_for_drift(&task, "t_backup", "column_exposed");
    task.catch_up();

    task.sql("DROP TABLE t_backup");
    wait_for_table(&task, "t_backup", |table| table["state"] == "left_out");
    task.pause();
    task.resume();
    task.catch_up();
    let is_exposure = |problem: &&Value| problem["kind"] == "column_exposed";
    let status = task.status();
    let problem = items(&status["problems"]).find(is_exposure).expect("the problem remains");
    assert_mentions(&problem.to_string(), &["dropped-copy.public.t_backup", "task dismiss"]);

    task.run("dismiss --table t_backup");
    task.wait_for(|status| {
        status["phase"] == "Synchronizing"
            && table_status(status, "t")["state"] == "streaming"
            && !items(&status["problems"]).any(|problem| is_exposure(&problem))
    });
}

//! Edits of the document and migrations after which a topic has values that the document hides.

use std::collections::BTreeMap;

use tidewire_cluster_tests::cdc::changelog::CHANGELOG;
use tidewire_cluster_tests::prelude::*;

use super::{table_status, wait_for_drift, wait_for_table};

const HIDES_NOTE: &str = r"objects.0: {tables: ['public.*'], columns: {excludeMatching: ['public\.t\.note']}}
    target.createTopics: {enabled: true, partitions: 1}";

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

#[test(guarantee = "A copy of a hidden column gets a warning")]
fn copy_of_a_hidden_column_gets_a_warning() {
    let mut task = CdcTask::named("shadow-copy").with(CHANGELOG).with(HIDES_NOTE).start();
    task.catch_up();

    task.sql(
        "CREATE TABLE _t_new (LIKE t INCLUDING ALL); CREATE TABLE unrelated (code int PRIMARY KEY, note text);
         ALTER TABLE t ADD note_new text",
    );
    assert_mentions(&wait_for_drift(&task, "t", "column_copied").to_string(), &["note_new"]);
    wait_for_drift(&task, "_t_new", "column_copied");
    assert_eq!(table_status(&task.status(), "unrelated")["warning"], Value::Null);
}

#[test]
fn column_that_cannot_hold_a_hidden_value_gets_no_warning() {
    let mut task = CdcTask::named("no-copy").with(CHANGELOG).with(HIDES_NOTE).start();
    task.insert(1..=1);
    task.catch_up();

    // The copy's warning shows that the task has compared its catalog with the source.
    task.sql(
        "ALTER TABLE t ADD note_changed_at timestamptz; CREATE TABLE t_old (LIKE t INCLUDING ALL)",
    );
    wait_for_drift(&task, "t_old", "column_copied");
    assert_eq!(table_status(&task.status(), "t")["warning"], Value::Null);
}

#[test]
fn rebuilt_table_gets_a_warning_only_for_a_column_that_is_new() {
    let schema = format!(
        "{TABLE}; CREATE TABLE t_model (LIKE t INCLUDING ALL); INSERT INTO t_model VALUES (1, 'a')"
    );
    let lines = HIDES_NOTE.replace("columns:", "exclude: [public.tmp], columns:");
    let mut task =
        CdcTask::named("rebuilt-model").schema(&schema).with(CHANGELOG).with(&lines).start();
    task.insert(1..=1);
    task.catch_up();
    let rebuild = |columns: &str| {
        format!(
            "CREATE TABLE tmp (LIKE t INCLUDING ALL{columns}); INSERT INTO tmp VALUES (2, 'b');
             DROP TABLE t_model; ALTER TABLE tmp RENAME TO t_model"
        )
    };

    // The copy's warning shows that the task has compared its catalog with the source.
    task.sql(&rebuild(""));
    task.sql("CREATE TABLE t_old (LIKE t INCLUDING ALL)");
    wait_for_drift(&task, "t_old", "column_copied");
    let table = wait_for_table(&task, "t_model", |table| table["state"] == "streaming");
    assert!(!table.to_string().contains("column_copied"), "{table}");

    task.sql(&rebuild(", note_plain text"));
    assert_mentions(
        &wait_for_drift(&task, "t_model", "column_copied").to_string(),
        &["note_plain"],
    );
}

#[test(guarantee = "A warning about revealed values outlasts its table")]
fn warning_about_revealed_values_outlasts_its_table_until_it_is_dismissed() {
    let mut task = CdcTask::named("dropped-copy").with(CHANGELOG).with(HIDES_NOTE).start();
    task.insert(1..=1);
    task.catch_up();
    task.sql("CREATE TABLE t_backup (LIKE t INCLUDING ALL); INSERT INTO t_backup TABLE t");
    wait_for_drift(&task, "t_backup", "column_copied");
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

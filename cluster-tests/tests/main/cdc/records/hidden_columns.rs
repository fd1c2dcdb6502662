//! DDL that would reveal a masked or excluded column.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{DEBEZIUM, json_text};

const USERS: &str =
    "CREATE TABLE t (id int PRIMARY KEY, email text); INSERT INTO t VALUES (1, 'secret')";

/// Starts a task for all tables, which repairs them by itself, and waits for its snapshot.
fn start(name: &str, schema: &str, expression: &str) -> CdcTask {
    let task = CdcTask::named(name).schema(schema).with(DEBEZIUM).with(&masks(expression));
    let lines = "objects.0.tables: ['public.*']\nsnapshot: {mode: initial, onDrift: repair}";
    let task = task.with(lines).start();
    task.catch_up();
    task
}

fn masks(expression: &str) -> String {
    format!("objects.0.masks: [{{matching: ['{expression}'], replace: '***'}}]")
}

fn delivered(task: &CdcTask) -> String {
    json_text(task.name())
}

/// Waits until the task reports `cause` or delivers `marker`, and asserts that it has revealed nothing.
#[track_caller]
fn assert_withheld(task: &CdcTask, cause: &str, marker: &str) {
    until("the task refuses or delivers", || {
        task.status().to_string().contains(cause) || delivered(task).contains(marker)
    });
    assert!(!delivered(task).contains("secret"), "{}", delivered(task));
    task.wait_for(|it| it["health"] == "degraded" && it["tables"].to_string().contains(cause));
}

#[test]
fn column_that_only_a_snapshot_has_masked_is_withheld_after_a_rename() {
    let mut task = start("hidden-renamed", USERS, ".*email");
    task.sql("ALTER TABLE t RENAME email TO contact; INSERT INTO t VALUES (2, 'secret')");
    assert_withheld(&task, "renamed to contact", "contact");

    task.update(&masks(".*(email|contact)"));
    until("the row is repaired", || delivered(&task).contains(r#"{"id":2,"contact":"***"}"#));
    task.wait_healthy();
    assert!(!delivered(&task).contains("secret"));
}

#[test]
fn repair_does_not_publish_a_column_whose_name_has_passed_to_another() {
    let mut task = start("hidden-replaced", USERS, ".*email");
    task.sql("ALTER TABLE t RENAME email TO legacy; ALTER TABLE t ADD email text");
    until("the repair fails or delivers", || {
        task.status().to_string().contains("renamed to legacy")
            || delivered(&task).contains("legacy")
    });
    // The catalog now has the new names, and survives a restart.
    task.pause();
    task.sql("INSERT INTO t VALUES (2, 'secret', 'secret')");
    task.resume();
    assert_withheld(&task, "changes were not replicated", "legacy");

    task.update("objects.0.masks: []");
    task.sql("INSERT INTO t VALUES (3, 'revealed', 'revealed')");
    until("the document reveals it", || delivered(&task).contains(r#""legacy":"revealed""#));
}

#[test]
fn detached_partition_inherits_the_masks_of_its_table() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, email text) PARTITION BY RANGE (id);
        CREATE TABLE part (email text, id int PRIMARY KEY);
        ALTER TABLE t ATTACH PARTITION part DEFAULT; INSERT INTO t VALUES (1, 'secret')";
    let mut task = start("hidden-detached", schema, r"public\.t\.email");
    task.sql("ALTER TABLE t DETACH PARTITION part");
    assert_withheld(&task, "column email of table public.t", r#""table":"part""#);

    task.update(&masks(".*email"));
    until("the partition is delivered", || delivered(&task).contains(r#""table":"part""#));
    assert!(!delivered(&task).contains("secret"));
}

#[test]
fn table_whose_mask_no_longer_fits_degrades_the_task() {
    let mut task = start("hidden-boolean", USERS, ".*email");
    task.sql("ALTER TABLE t ADD has_email boolean; INSERT INTO t VALUES (2, 'secret', true)");
    assert_withheld(&task, "changes were not replicated", "has_email");
}

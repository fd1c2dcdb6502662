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

/// Waits until the task reports `cause` or delivers `marker`, and asserts that it has revealed
/// nothing.
#[track_caller]
fn assert_withheld(task: &CdcTask, cause: &str, marker: &str) {
    until("the task refuses or delivers", || {
        task.status().to_string().contains(cause) || delivered(task).contains(marker)
    });
    assert!(!delivered(task).contains("secret"), "{}", delivered(task));
    task.wait_for(|it| it["health"] == "degraded" && it["tables"].to_string().contains(cause));
}

#[test(main_path, guarantee = "A rename does not reveal a masked column")]
fn column_that_only_a_snapshot_has_masked_is_withheld_after_a_rename() {
    let mut task = start("hidden-renamed", USERS, ".*email");
    task.sql("ALTER TABLE t RENAME email TO contact; INSERT INTO t VALUES (2, 'secret')");
    assert_withheld(&task, "renamed to contact", "contact");
    task.wait_for(|it| it["tables"].to_string().contains("the last repair failed"));

    task.update(&masks(".*(email|contact)"));
    until("the row is repaired", || delivered(&task).contains(r#"{"id":2,"contact":"***"}"#));
    task.wait_healthy();
    assert!(!delivered(&task).contains("secret"));
}

#[test(guarantee = "A repair does not reveal a masked column")]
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

#[test(guarantee = "A detached partition keeps its masks")]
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

#[test(guarantee = "A change of type does not reveal a truncated column")]
fn table_waits_if_a_truncated_column_gets_a_type_that_cannot_be_truncated() {
    let schema = format!("{USERS}; ALTER TABLE t ADD email_count int");
    let task = CdcTask::named("hidden-retyped").schema(&schema).with(DEBEZIUM).with(
        "objects.0.tables: ['public.*']
         objects.0.masks: [{matching: ['.*email.*'], truncate: 2}]
         snapshot: {mode: initial, onDrift: repair}",
    );
    let mut task = task.start();
    task.catch_up();
    assert!(
        delivered(&task).contains(r#""email":"se","email_count":null"#),
        "{}",
        delivered(&task)
    );

    task.sql("ALTER TABLE t ALTER email TYPE text[] USING ARRAY[email]");
    task.sql("INSERT INTO t VALUES (2, '{secret}')");
    assert_withheld(&task, "its mask cannot truncate", r#""email":["#);
    task.wait_for(|status| {
        status["problems"].to_string().contains("add email to `columns.exclude`")
    });
    assert!(!delivered(&task).contains("secret"));

    task.update("objects.0.columns: {exclude: [email]}");
    until("the row is repaired", || delivered(&task).contains(r#"{"id":2,"email_count":null}"#));
    assert!(!delivered(&task).contains("secret"));
}

#[test]
fn column_that_an_include_list_omits_cannot_take_an_included_name() {
    let schema = format!("{USERS}; ALTER TABLE t ADD note text");
    let task = CdcTask::named("hidden-omitted").schema(&schema).with(DEBEZIUM).with(
        r"objects.0.tables: ['public.*']
          objects.0.columns: {includeMatching: ['.*\.(id|note)']}
          snapshot.mode: initial",
    );
    let mut task = task.start();
    task.catch_up();
    task.sql("ALTER TABLE t DROP note; ALTER TABLE t RENAME email TO note");
    task.sql("INSERT INTO t VALUES (2, 'secret')");
    assert_withheld(&task, "renamed to note", r#""id":2"#);
}

#[test]
fn new_leaf_partition_inherits_the_renamed_column_of_its_siblings() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, email text) PARTITION BY LIST (id);
        CREATE TABLE one PARTITION OF t FOR VALUES IN (1); INSERT INTO t VALUES (1, 'secret')";
    let task = CdcTask::named("hidden-leaf").schema(schema).with(DEBEZIUM).with(&masks(".*email"));
    let lines = "objects.0.tables: ['public.*']\nsnapshot.mode: initial\npartitionedTables: leaves";
    let mut task = task.with(lines).start();
    task.catch_up();
    task.sql(
        "ALTER TABLE t RENAME email TO contact; CREATE TABLE two PARTITION OF t FOR VALUES IN (2);
         INSERT INTO t VALUES (2, 'secret')",
    );
    assert_withheld(&task, "column contact was masked", r#""table":"two""#);
}

#[test]
fn renamed_column_of_a_dropped_table_is_withheld() {
    let mut task = start("hidden-dropped", USERS, ".*email");
    task.pause();
    task.sql(
        "ALTER TABLE t RENAME email TO legacy; ALTER TABLE t ADD email text;
         INSERT INTO t VALUES (2, 'secret'); COMMIT; DROP TABLE t;
         CREATE TABLE u (id int PRIMARY KEY)",
    );
    task.resume();
    task.catch_up();
    assert!(!delivered(&task).contains("secret"), "{}", delivered(&task));
    task.wait_for_log(&["renamed to legacy"]);
}

#[test]
fn omitted_column_is_withheld_if_its_table_passes_to_another_rule() {
    let task = CdcTask::named("hidden-passed").schema(USERS).with(DEBEZIUM).with(
        "objects.0.tables: ['public.t*']
         objects.0.columns: {include: [id]}
         objects.1: {tables: ['public.*'], topic: hidden-passed}
         snapshot.mode: initial",
    );
    let mut task = task.start();
    task.catch_up();
    task.sql("ALTER TABLE t RENAME TO u");
    assert_withheld(&task, "column email of table public.t", r#""table":"u""#);
}

/// The publication's column list follows a rename, which must not look like someone's change to it.
#[test]
fn included_column_whose_name_has_passed_to_another_does_not_stop_the_task() {
    let task = CdcTask::named("hidden-listed").with(DEBEZIUM).with(
        "objects.0.tables: ['public.*']
         objects.0.columns: {include: [id, email]}
         source.filterOn: server
         snapshot.mode: initial",
    );
    let mut task = task.schema(&format!("{USERS}; ALTER TABLE t ADD other text")).start();
    task.pause();
    task.sql("ALTER TABLE t RENAME email TO legacy; ALTER TABLE t ADD email text");
    task.resume();
    task.sql("CREATE TABLE u (id int PRIMARY KEY, email text); INSERT INTO u VALUES (1, 'other')");
    task.wait_for(|status| status["phase"] == "Failed" || delivered(&task).contains("other"));
    assert_eq!(task.status()["phase"], "Synchronizing");
}

#[test]
fn mask_that_follows_a_rename_does_not_expose_pending_changes() {
    let task = CdcTask::named("hidden-pending").schema(USERS).with(DEBEZIUM);
    let mut task = task.with("objects.0.masks: [{columns: [email], replace: '***'}]").start();
    task.sql("INSERT INTO t VALUES (2, 'secret')");
    task.catch_up();
    task.pause();
    task.sql("INSERT INTO t VALUES (3, 'secret'); COMMIT; ALTER TABLE t RENAME email TO contact");
    task.update("objects.0.masks: [{columns: [contact], replace: '***'}]");
    task.run("resume");
    let is_delivered = |task: &CdcTask| delivered(task).contains(r#""id":3"#);
    task.wait_for(|it| {
        it["error"].to_string().contains("still called email") || is_delivered(&task)
    });
    assert!(!is_delivered(&task), "{}", delivered(&task));

    task.set("objects.0.masks: [{columns: [email, contact], replace: '***'}]");
    task.cluster.apply(&task.document, "--override column_types");
    task.resume();
    task.catch_up();
    assert!(is_delivered(&task) && !delivered(&task).contains("secret"));

    // The override is stored, so it also covers later mistakes.
    task.set("objects.0.masks: [{columns: [contact, emial], replace: '***'}]");
    let file = task.cluster.file(&task.document);
    task.cluster.exits(
        &format!("task apply -f {file}"),
        0,
        &["column_types (overridden)", "emial"],
    );
}

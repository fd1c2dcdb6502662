//! Changes that the WAL does not carry. Each gives its table a warning, which lasts if rows differ.

use tidewire_cluster_tests::prelude::*;

use super::{assert_topic_equals, table_status, wait_for_drift, wait_for_table};
use crate::cdc::support::DEBEZIUM;

const PLAIN: &str = "CREATE TABLE # (id int PRIMARY KEY, n int, doc text);
     ALTER TABLE # ALTER doc SET STORAGE EXTERNAL";
const PARTITIONED: &str =
    "CREATE TABLE # (id int PRIMARY KEY, n int, doc text) PARTITION BY RANGE (id);
     CREATE TABLE other.#1 PARTITION OF # FOR VALUES FROM (0) TO (2);
     CREATE TABLE other.#2 PARTITION OF # FOR VALUES FROM (2) TO (9);
     CREATE TABLE other.#3 (LIKE # INCLUDING ALL); INSERT INTO other.#3 VALUES (9)";

/// A table, its definition, a statement, and the cause of the drift if there is any. `#` is the
/// name.
const CASES: &[(&str, &str, &str, Option<&str>)] = &[
    ("truncated", PLAIN, "TRUNCATE #", Some("rewritten")),
    ("filled", PLAIN, "ALTER TABLE # ADD c text NOT NULL DEFAULT 'EUR'", Some("column_changed")),
    ("retyped", PLAIN, "ALTER TABLE # ALTER n TYPE text USING n || '!'", Some("rewritten")),
    ("recomputed", PLAIN, "ALTER TABLE # ALTER n TYPE int USING n * 2", Some("rewritten")),
    ("rekeyed", PLAIN, "UPDATE # SET id = 5 WHERE id = 1", Some("value_missing")),
    (
        "attached",
        PARTITIONED,
        "ALTER TABLE # ATTACH PARTITION other.#3 DEFAULT",
        Some("partition_attached"),
    ),
    ("detached", PARTITIONED, "ALTER TABLE # DETACH PARTITION other.#1", Some("partition_removed")),
    ("emptied", PARTITIONED, "TRUNCATE other.#1", Some("rewritten")),
    ("shortened", PARTITIONED, "DROP TABLE other.#1", Some("partition_removed")),
    (
        "returned",
        PARTITIONED,
        "ALTER TABLE # DETACH PARTITION other.#1; UPDATE other.#1 SET n = 0;
         ALTER TABLE # ATTACH PARTITION other.#1 FOR VALUES FROM (0) TO (2)",
        Some("partition_removed"),
    ),
    (
        "loaded",
        PARTITIONED,
        "CREATE TABLE other.#4 (LIKE # INCLUDING ALL);
         DO $$ BEGIN INSERT INTO other.#4 VALUES (20); EXCEPTION WHEN others THEN RAISE; END $$;
         ALTER TABLE # ATTACH PARTITION other.#4 DEFAULT; INSERT INTO # VALUES (21)",
        Some("partition_attached"),
    ),
    (
        "transient",
        PARTITIONED,
        "CREATE TABLE other.#4 PARTITION OF # DEFAULT; INSERT INTO # VALUES (20); COMMIT;
         TRUNCATE other.#4",
        Some("rewritten"),
    ),
    (
        "relabeled",
        PLAIN,
        "CREATE TYPE e AS ENUM ('x'); ALTER TABLE # ADD c e; UPDATE # SET c = 'x'; COMMIT;
         ALTER TYPE e RENAME VALUE 'x' TO 'y'",
        Some("column_changed"),
    ),
    (
        "renamed",
        PLAIN,
        "ALTER TABLE # ADD c int; UPDATE # SET c = 1; ALTER TABLE # RENAME c TO d",
        Some("column_changed"),
    ),
    ("widened", PLAIN, "ALTER TABLE # ADD c text", None),
    ("vacuumed", PLAIN, "VACUUM FULL #", None),
    (
        "extended",
        PARTITIONED,
        "CREATE TABLE other.#4 PARTITION OF # DEFAULT; INSERT INTO # VALUES (20)",
        None,
    ),
];

#[test(guarantee = "A change that the WAL does not carry leaves a warning")]
fn unstreamed_changes_leave_a_warning_until_they_are_repaired() {
    let schema = CASES.iter().map(|(name, definition, ..)| definition.replace('#', name) + ";");
    let task = CdcTask::named("drift")
        .schema(&format!("CREATE SCHEMA other; {}", String::from_iter(schema)));
    let task = task.with(DEBEZIUM).with(
        "objects.0: {tables: ['public.*'], topic: 'unstreamed.{table}'}
         target.createTopics: {enabled: true, partitions: 1, replicationFactor: 1}",
    );
    let mut task = task.start();
    for (name, ..) in CASES {
        task.sql(&format!("INSERT INTO {name} VALUES (1, 1, repeat('x', 3000)), (2, 2, 'y')"));
    }
    task.catch_up();
    task.sql("ALTER TABLE filled ADD early int DEFAULT 1");
    wait_for_drift(&task, "filled", "column_changed");
    task.run("dismiss --table filled");
    assert_eq!(table_status(&task.status(), "filled")["drift"], json!([]));

    task.pause();
    CASES.iter().for_each(|(name, _, statement, _)| task.sql(&statement.replace('#', name)));
    task.resume();
    for (name, .., cause) in CASES {
        let Some(cause) = cause else { continue };
        let command = format!("tidewire task verify drift --repair --table public.{name} --yes");
        assert_mentions(&wait_for_drift(&task, name, cause)["warning"].to_string(), &[&command]);
    }
    task.wait_for_log(&["table public.vacuumed has no warning any more"]);
    assert!(!task.run("logs").contains("public.extended may not match"));
    let warnings = CASES.iter().filter(|(.., cause)| cause.is_some()).count();
    task.wait_for(|status| status["tableWarnings"] == warnings);
    // Only a paused task shows the stored number.
    until("the leader has stored the number", || {
        task.pause();
        let is_stored = task.status()["tableWarnings"] == warnings;
        if !is_stored {
            task.resume();
            task.wait_for(|status| status["tableWarnings"] == warnings);
        }
        is_stored
    });
    assert_mentions(&cluster().run("task list"), &[&format!("{warnings} tables: had a warning")]);
    task.resume();
    let status = task.status();
    for (name, .., cause) in CASES {
        let causes = items(&table_status(&status, name)["drift"]).map(|it| it["cause"].as_str());
        // Any update of the first row also omits its `doc`.
        let causes = Vec::from_iter(causes.filter(|it| *it != Some("value_omitted")));
        assert_eq!(causes, Vec::from_iter(cause.map(Some)), "{name}");
    }
    cluster().wait_for_sample(
        r#"tidewire_task_table_drift{task="drift",table="public.truncated",cause="rewritten"} 1"#,
    );

    task.run("verify --repair --yes");
    CASES.iter().for_each(|(name, ..)| assert_topic_equals(&mut task, name));
    task.wait_for(|status| items(&status["tables"]).all(|table| table["warning"].is_null()));
}

#[test]
fn warning_does_not_depend_on_what_the_stream_delivers() {
    let all = "objects.0.operations: [insert, update, delete, truncate]";
    let rewrite = "ALTER TABLE t ALTER note TYPE text USING 'new'";
    let reload = format!("TRUNCATE t; INSERT INTO t VALUES (1, 'x'); COMMIT; {rewrite}");
    let flattened =
        format!("{all}\nformat: {{type: debezium_json, flatten: {{deletes: rewrite}}}}");
    let schema = "CREATE TABLE t (id int, note text, at timestamp(3) DEFAULT now(),
                                  PRIMARY KEY (id, at))";
    for (name, lines, statements, cause) in [
        ("flattened", &*flattened, "TRUNCATE t", "rewritten"),
        ("reloaded", all, &reload, "rewritten"),
        ("undeleted", "objects.0.operations: [insert, update]", rewrite, "rewritten"),
        ("refined", "", "ALTER TABLE t ALTER at TYPE timestamp(6)", "column_changed"),
    ] {
        let task = CdcTask::named(&format!("suspect-{name}")).schema(schema).with(DEBEZIUM);
        let mut task = task.with(lines).start();
        task.insert(1..=1);
        task.catch_up();
        task.pause();
        task.sql(statements);
        task.resume();
        wait_for_drift(&task, "t", cause);
        let table = &task.query("verify --repair --yes")["tables"][0];
        assert!(table["written"] == 1 || table["deleted"] == 1, "{name}: {table}");
    }
}

#[test]
fn dead_letter_gives_its_table_a_warning_even_if_the_task_stops_at_once() {
    kafka().create_topic("suspect-dead", 1, &[]).unwrap();
    let task = CdcTask::named("suspect-rejected").with(
        "onBadRecord: {deadLetterTopic: suspect-dead}
         limits.recordBytes: 2KiB",
    );
    let mut task = task.start();
    task.sql("INSERT INTO t VALUES (1, repeat('x', 3000))");
    task.catch_up();
    task.pause();
    task.resume();
    wait_for_drift(&task, "t", "changes_rejected");
}

#[test]
fn rewrite_restarts_a_running_snapshot() {
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, 'old' FROM generate_series(1, 400) g");
    let task = CdcTask::named("drift-snapshot").schema(&schema).with(DEBEZIUM);
    let mut task = task.with("snapshot: {mode: initial, rowsPerSecond: 100}").start();
    let table = wait_for_table(&task, "t", |table| table["snapshot"]["rows"].as_u64() > Some(0));
    assert_eq!(table["state"], "snapshotting");
    task.sql("ALTER TABLE t ALTER note TYPE text USING 'new'");
    task.wait_for_log(&["starts over"]);
    assert_topic_equals(&mut task, "t");
}

#[test]
fn table_that_was_unlogged_for_a_while_joins_again_with_a_warning() {
    let schema = format!(
        "{TABLE}; CREATE TABLE kept (id int PRIMARY KEY);
         CREATE PUBLICATION theirs FOR ALL TABLES WITH (publish_via_partition_root)"
    );
    let task =
        CdcTask::named("drift-unlogged").schema(&schema).with("objects.0.tables: ['public.*']");
    let mut task = task.with("source.publication: {mode: existing, name: theirs}").start();
    task.insert(1..=1);
    task.catch_up();
    task.sql("ALTER TABLE t SET UNLOGGED");
    wait_for_table(&task, "t", Value::is_null);
    task.sql("DELETE FROM t; ALTER TABLE t SET LOGGED");
    wait_for_table(&task, "t", |table| table["drift"][0].is_object());
}

#[test]
fn filter_outside_the_new_replica_identity_stops_no_other_table() {
    let schema = format!(
        "{TABLE}; CREATE TABLE u (LIKE t INCLUDING ALL); ALTER TABLE t REPLICA IDENTITY FULL;
         ALTER TABLE u REPLICA IDENTITY FULL"
    );
    let task = CdcTask::named("drift-unfilterable").schema(&schema);
    let task = task.with("objects.0.tables: ['public.*']");
    let mut task = task.with("objects.0.where: \"note <> 'hidden'\"").start();
    task.sql("INSERT INTO u VALUES (1, 'x'); ALTER TABLE u REPLICA IDENTITY DEFAULT");
    until("the application can update the table", || {
        anyhow::Ok(task.client.execute("UPDATE u SET note = 'y'", &[])? == 1)
    });
    task.sql("INSERT INTO t VALUES (2, 'x')");
    wait_for_drift(&task, "u", "changes_skipped");
    task.exits("wait --for caught-up --timeout 3s", 6, &["public.u"]);
    until("the other table continues", || task.ids_in(task.name()).contains(&2));
    assert_eq!(task.ids_in(task.name()), [1, 2]);
}

#[test]
fn renamed_excluded_column_is_withheld_and_stops_no_other_table() {
    let schema = format!("{TABLE}; CREATE TABLE u (LIKE t INCLUDING ALL)");
    let task =
        CdcTask::named("drift-excluded").schema(&schema).with("objects.0.tables: ['public.*']");
    let mut task = task.with("objects.0.columns: {exclude: [note]}").start();
    task.sql(
        "INSERT INTO u VALUES (1); ALTER TABLE u RENAME note TO secret; INSERT INTO u VALUES (2)",
    );
    task.sql("ALTER TABLE u ADD more int; INSERT INTO u VALUES (3); INSERT INTO t VALUES (4)");
    wait_for_drift(&task, "u", "changes_skipped");
    until("the other table continues", || task.ids_in(task.name()).contains(&4));
    assert_eq!(task.ids_in(task.name()), [1, 4]);
}

#[test]
fn dropped_field_of_a_nested_composite_type_gives_a_warning() {
    let schema = "CREATE TYPE pair AS (a int, b int); CREATE TYPE wrapper AS (pair pair);
        CREATE TABLE t (id int PRIMARY KEY, items wrapper[])";
    let mut task = CdcTask::named("composite").schema(schema).with(DEBEZIUM).start();
    task.sql("INSERT INTO t VALUES (1, ARRAY[ROW((1, 2))::wrapper])");
    // A repair waits until the task has read the table's definition.
    task.run("verify --repair --yes");

    task.sql("ALTER TYPE pair DROP ATTRIBUTE a");
    assert_mentions(&wait_for_drift(&task, "t", "column_changed").to_string(), &["composite"]);
    assert_eq!(task.query("verify --repair --yes")["tables"][0]["written"], 1);
}

#[test]
fn only_a_table_within_the_limit_is_repaired_automatically() {
    let schema = format!("{TABLE}; CREATE TABLE large (LIKE t INCLUDING ALL)");
    let task = CdcTask::named("repair-limit").schema(&schema).with(DEBEZIUM);
    let lines = "objects.0.tables: ['public.*']\nsnapshot: {onDrift: repair, maxRepairRows: 2}";
    let mut task = task.with(lines).start();
    task.sql("INSERT INTO t VALUES (1), (2); INSERT INTO large VALUES (3), (4), (5)");
    task.catch_up();

    task.sql("ALTER TABLE t ADD n int DEFAULT 7; ALTER TABLE large ADD n int DEFAULT 7");
    task.wait_for_log(&["public.t is repaired: 2 written", "public.large has more rows"]);
    assert!(table_status(&task.status(), "large")["warning"].is_string());
    assert_eq!(task.query("verify --repair --table large --yes")["tables"][0]["written"], 3);
}

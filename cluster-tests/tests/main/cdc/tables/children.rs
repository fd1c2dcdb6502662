//! Partitions and inheritance children. Publishing them must not break the source's applications.

use std::thread;

use tidewire_cluster_tests::prelude::*;

use super::PUBLISHED;

const PARTITIONED: &str = "CREATE TABLE t (id int PRIMARY KEY, note text) PARTITION BY RANGE (id);
    CREATE TABLE p1 PARTITION OF t FOR VALUES FROM (0) TO (10);
    CREATE TABLE p2 (id int PRIMARY KEY, note text)";
const ATTACH: &str = "ALTER TABLE t ATTACH PARTITION p2 FOR VALUES FROM (10) TO (20)";

#[test(guarantee = "A partition is replicated while it is attached")]
fn partitions_are_replicated_only_while_attached() {
    let mut task = CdcTask::named("partitions").schema(PARTITIONED).start();
    task.insert(1..=1);
    task.sql(&format!("INSERT INTO p2 VALUES (11, 'before'); {ATTACH}"));
    task.insert(12..=12);
    task.sql("INSERT INTO p2 VALUES (13, 'x'); ALTER TABLE t DETACH PARTITION p1");
    task.sql("INSERT INTO p1 VALUES (2, 'alone')");
    task.insert(14..=14);
    assert_eq!(task.ids(), [1, 12, 13, 14]);
}

#[test]
fn replicated_table_survives_attach_and_detach() {
    // The next publication check must not unpublish the table.
    let leave_time_for_check = || thread::sleep(Duration::from_secs(4));
    let task = CdcTask::named("attached").schema(PARTITIONED);
    let mut task = task.with("objects.0.tables: [public.t, 'public.p*']").start();
    task.insert(1..=1);
    task.sql(&format!("INSERT INTO p2 VALUES (11, 'alone'); {ATTACH}"));
    task.insert(12..=12);
    leave_time_for_check();
    task.insert(2..=2);
    task.sql("INSERT INTO p2 VALUES (13, 'x'); ALTER TABLE t DETACH PARTITION p2");
    task.sql("INSERT INTO p2 VALUES (14, 'alone')");
    leave_time_for_check();
    task.sql("INSERT INTO p2 VALUES (15, 'alone')");
    assert_eq!(task.ids(), [1, 11, 12, 2, 13, 14, 15]);
}

#[test]
fn unlogged_partition_is_reported() {
    let mut task = CdcTask::named("unlogged-partition").schema(PARTITIONED).create();
    task.sql("CREATE UNLOGGED TABLE scratch PARTITION OF t DEFAULT");
    cluster().assert_precheck(&task.document, "child_tables", "warn", &["scratch", "unlogged"]);
    task.sql("ALTER TABLE scratch SET LOGGED");
    cluster().assert_precheck(&task.document, "child_tables", "pass", &[]);
}

#[test]
fn unselected_inheritance_children_are_reported_and_not_published() {
    let mut task = CdcTask::named("inherit-keyless").create();
    task.sql("CREATE TABLE child () INHERITS (t); CREATE TABLE grandchild () INHERITS (child)");
    task.launch("");
    task.sql("INSERT INTO t VALUES (1); INSERT INTO child VALUES (2); UPDATE t SET note = 'x'");
    assert_eq!(task.texts(PUBLISHED), ["t"]);
    assert_eq!(task.delivered(), ["INSERT t 1", "UPDATE t 1"]);
    let warning = ["\"child", "grandchild", "not selected"];
    cluster().assert_precheck(&task.document, "child_tables", "warn", &warning);
    task.wait_for_log(&["\"grandchild\" inherits from"]);

    task.wait_for(|status| status["problems"][0]["cause"] == "child_tables");
    task.sql("DROP TABLE child CASCADE");
    task.wait_for(|status| status["problemCount"] == 0);
}

#[test]
fn new_child_in_another_schema_is_a_problem_until_it_is_excluded() {
    let lines = "objects.0.tables: ['public.*']\nsnapshot: {mode: initial, onDrift: repair}";
    let mut task =
        CdcTask::named("inherit-later").with(crate::cdc::support::DEBEZIUM).with(lines).start();
    task.catch_up();
    task.sql("CREATE SCHEMA archive; CREATE TABLE archive.old () INHERITS (t)");
    task.sql("INSERT INTO archive.old VALUES (1)");
    task.wait_for(|status| status["problems"][0]["cause"] == "child_tables");

    task.update("objects.0.exclude: [archive.old]");
    task.wait("Synchronizing");
    // Only a poll notices this table, and that poll has looked for children too.
    task.sql("CREATE TABLE polled (id int PRIMARY KEY)");
    task.wait_for_log(&["table public.polled is published"]);
    task.wait_for(|status| status["health"] == "healthy" && status["problemCount"] == 0);
}

#[test]
fn selected_inheritance_child_is_delivered_with_and_without_its_parent() {
    let mut task =
        CdcTask::named("inherit-keyed").with("objects.0.tables: [public.t, public.child]").create();
    task.sql("CREATE TABLE child (PRIMARY KEY (id)) INHERITS (t)");
    task.launch("");
    task.sql("INSERT INTO child VALUES (1); UPDATE t SET note = 'x'");
    assert_eq!(task.delivered(), ["INSERT child 1", "UPDATE child 1"]);

    task.pause();
    task.update("objects.0.tables: [public.child]");
    task.resume();
    assert_eq!(task.texts(PUBLISHED), ["child"]);
    task.sql("DELETE FROM t");
    assert_eq!(task.delivered()[2..], ["DELETE child 1"]);
}

#[test]
fn publication_that_was_created_without_only_is_repaired() {
    let mut task = CdcTask::named("inherit-repair").with("objects.0.tables: ['public.t*']").start();
    task.pause();
    // The pattern selects `t_child`, which has no key and must not stay published either.
    for child in ["child", "former", "t_child"] {
        task.sql(&format!("CREATE TABLE {child} () INHERITS (t)"));
    }
    // What release 0.1.0 ran: no ONLY, and the comment in the same transaction.
    let as_released = "SELECT format('ALTER PUBLICATION %1$I SET TABLE t; COMMENT ON PUBLICATION %1$I IS %L', \
         pubname, obj_description(oid, 'pg_publication')) FROM pg_publication WHERE pubupdate";
    let as_released = task.texts(as_released).concat();
    task.sql(&as_released);
    task.sql(
        "ALTER TABLE former NO INHERIT t; INSERT INTO t VALUES (1); INSERT INTO child VALUES (2)",
    );
    assert_eq!(task.texts(PUBLISHED), ["child", "former", "t", "t_child"]);
    assert!(task.client.batch_execute("UPDATE t SET note = 'x'").is_err());

    task.resume();
    assert_eq!(task.texts(PUBLISHED), ["t"]);
    task.sql("UPDATE t SET note = 'x'");
    // The task cannot catch up while `t_child` waits.
    task.sql("DROP TABLE t_child");
    assert_eq!(task.delivered(), ["INSERT t 1", "UPDATE t 1"]);
}

//! Keys and replica identities that change or disappear. The application's UPDATE and DELETE
//! statements must keep working, and the task must report the problem.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{DEBEZIUM, keys, run_separately};

const IDENTITY_FULL: &str =
    "CREATE TABLE t (id int PRIMARY KEY, note text); ALTER TABLE t REPLICA IDENTITY FULL";
const ON_SERVER: &str = "source.filterOn: server";

/// Retries an update until it succeeds, as an application would.
fn update_with_retry(task: &mut CdcTask) {
    until("the application can update the table", || {
        anyhow::Ok(task.client.execute("UPDATE t SET note = 'y' WHERE id = 1", &[])? == 1)
    });
}

#[test]
fn new_partition_without_identity_full_is_replicated() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, note text, n int NOT NULL DEFAULT 7)
         PARTITION BY RANGE (id); ALTER TABLE t REPLICA IDENTITY FULL;
         CREATE TABLE p1 PARTITION OF t FOR VALUES FROM (0) TO (10);
         ALTER TABLE p1 REPLICA IDENTITY FULL";
    let mut task = CdcTask::named("later-partition").schema(schema).start();
    run_separately(
        &mut task,
        "CREATE TABLE p2 PARTITION OF t FOR VALUES FROM (10) TO (20);
         INSERT INTO t VALUES (1, 'x'), (11, 'x');
         UPDATE t SET note = 'y' WHERE id = 1; UPDATE t SET note = 'y' WHERE id = 11;
         UPDATE t SET id = 12 WHERE id = 11; DELETE FROM t WHERE id = 12",
    );
    assert_eq!(
        task.delivered().join(", "),
        "INSERT t 1, INSERT t 11, UPDATE t 1, UPDATE t 11, DELETE t 11, INSERT t 12, DELETE t 12"
    );
    task.wait_for_log(&[
        "table public.p2: has a different replica identity",
        r#"ALTER TABLE "public"."p2" REPLICA IDENTITY FULL"#,
    ]);
    task.wait_for(|status| status["problems"][0]["cause"] == "partition_identity");
}

#[test]
fn column_list_adapts_to_replica_identity() {
    let task = CdcTask::named("listed").with("objects.0.columns: {include: [id, note]}");
    let mut task = task.with(ON_SERVER).start();
    task.insert(1..=1);
    task.sql("ALTER TABLE t REPLICA IDENTITY FULL");
    update_with_retry(&mut task);
    task.wait_for_log(&["the row filter or column list of table public.t"]);
    assert_eq!(task.delivered(), ["INSERT t 1", "UPDATE t 1"]);
}

#[test]
fn row_filter_outside_the_replica_identity_fails_the_task_but_not_the_application() {
    let filter = "objects.0.where: \"note <> 'hidden'\"";
    let mut task =
        CdcTask::named("filtered").schema(IDENTITY_FULL).with(filter).with(ON_SERVER).start();
    task.sql("INSERT INTO t VALUES (1, 'x'), (2, 'x'), (3, 'hidden')");
    assert_eq!(task.delivered(), ["INSERT t 1", "INSERT t 2"]);
    task.sql("ALTER TABLE t REPLICA IDENTITY DEFAULT");
    update_with_retry(&mut task);
    task.wait_for_error("Failed", &["old value of column note", "by a pattern"]);
    cluster().apply(task.document.clone().without("objects.0.where"), "");
    task.resume();
    assert_eq!(task.delivered(), ["INSERT t 1", "INSERT t 2", "UPDATE t 1"]);
}

#[test(main_path, guarantee = "A task does not break the updates of the source's applications")]
fn table_that_loses_its_key_after_precheck_is_not_published() {
    let mut task = CdcTask::named("waited").cluster(TestCluster::start(1, 1)).create();
    task.cluster.points.arm("before_init_producer").unwrap();
    task.cluster.apply(&task.document, "--start");
    faults::wait_blocked_at(&task, "before_init_producer").unwrap();
    task.sql("ALTER TABLE t DROP CONSTRAINT t_pkey; INSERT INTO t VALUES (1, 'x')");
    task.cluster.points.release("before_init_producer").unwrap();
    let status = task.wait_for(|status| {
        assert_ne!(status["phase"], "Synchronizing", "the table was published without a key");
        status["phase"] == "Failed"
    });
    assert_mentions(&status["error"].to_string(), &["public.t", "no usable replica identity"]);
    // The application can still update the table.
    task.sql("UPDATE t SET note = 'y'");
    task.sql("ALTER TABLE t ADD PRIMARY KEY (id)");
    task.resume();
}

#[test]
fn lost_replica_identity_is_logged_with_remedy() {
    let mut task = CdcTask::start("unkeyed");
    task.sql("ALTER TABLE t DROP CONSTRAINT t_pkey");
    task.wait_for_log(&[
        "table public.t has no usable replica identity",
        r#"ALTER TABLE "public"."t" REPLICA IDENTITY FULL;"#,
    ]);
    let status = task.wait_for(|status| status["health"] == "degraded");
    assert_mentions(&status["tables"][0]["error"].to_string(), &["REPLICA IDENTITY FULL"]);
    task.sql("ALTER TABLE t ADD PRIMARY KEY (id)");
    task.wait_healthy();
}

#[test]
fn key_column_renamed_during_a_pause_keeps_the_record_key() {
    let schema = format!("{IDENTITY_FULL}; INSERT INTO t VALUES (1)");
    let mut task = CdcTask::named("rekeyed").schema(&schema).with(DEBEZIUM).start();
    task.pause();
    run_separately(
        &mut task,
        "UPDATE t SET note = 'a'; ALTER TABLE t RENAME id TO k; UPDATE t SET note = 'b'",
    );
    task.resume();
    task.catch_up();
    assert_eq!(keys(&task, "rekeyed"), [r#"{"id":1}"#, r#"{"k":1}"#]);
    task.wait_for_log(&["changes from (id) to (k)"]);
}

/// Asserts that the precheck warns about `finding`, and that the remedy's SQL clears the warning.
fn assert_warns_until_repaired(name: &str, schema: &str, finding: &str) {
    let mut task = CdcTask::named(name).schema(schema).with(DEBEZIUM).create();
    let item = cluster().assert_precheck(&task.document, "tables_keyed", "warn", &[finding]);
    task.sql(commands(&item)[0]);
    cluster().assert_precheck(&task.document, "tables_keyed", "pass", &[]);
}

#[test]
fn precheck_warns_of_a_deferrable_primary_key() {
    let schema =
        "CREATE TABLE t (id int PRIMARY KEY DEFERRABLE); ALTER TABLE t REPLICA IDENTITY FULL";
    assert_warns_until_repaired("postponed", schema, "has a DEFERRABLE primary key");
}

#[test]
fn precheck_warns_of_toasted_values() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, body text); \
         ALTER TABLE t ALTER body SET STORAGE EXTERNAL; INSERT INTO t VALUES (1, repeat('x', 9000))";
    assert_warns_until_repaired("toasted", schema, "holds TOASTed values");
}

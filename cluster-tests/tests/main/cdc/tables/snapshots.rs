//! Tables that join a running task, tables that have to wait, and snapshots on demand.

use std::thread;

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::oracle::fold::Fold;

use super::assert_folds_to;
use crate::cdc::support::{V17, open_transaction, with_own_role};

/// Begins a task on `public.*` with one topic per table, whose role owns the tables of `schema`.
fn on_all_tables(name: &str, schema: &str, snapshot: &str) -> CdcBuilder<'static> {
    with_own_role(name, schema)
        .format(Format::CanalJson)
        .with(&format!("snapshot: {snapshot}"))
        .with(
            "objects.0.tables: ['public.*']
         objects.0.topic: '{database}.{table}'
         target.createTopics: {enabled: true, partitions: 2, replicationFactor: 1}",
        )
}

fn create(table: &str, rows: u32) -> String {
    format!(
        "CREATE TABLE {table} (id int PRIMARY KEY, note text);
         INSERT INTO {table} SELECT g, 'row ' || g FROM generate_series(1, {rows}) g;"
    )
}

/// Runs statements as the task's role.
fn as_owner(task: &mut CdcTask, statements: &str) {
    task.sql(&format!("SET ROLE {}; {statements}; RESET ROLE", task.name));
}

/// Keeps a task on its own cluster from finding new tables until the result is dropped.
fn freeze_node(task: &CdcTask) -> Frozen {
    Frozen::new(task.cluster.nodes()[0].pid).unwrap()
}

/// Waits until the report of `table` contains all of `fragments`, and returns it.
#[track_caller]
fn wait_for_table(task: &CdcTask, table: &str, fragments: &[&str]) -> Value {
    let name = format!("public.{table}");
    let report = |status: &Value| items(&status["tables"]).find(|it| it["name"] == name).cloned();
    let status = task.wait_for(|status| {
        assert_ne!(status["phase"], "Failed", "{status}");
        let text = report(status).unwrap_or_default().to_string();
        fragments.iter().all(|fragment| text.contains(fragment))
    });
    report(&status).unwrap()
}

/// Waits until `table` is streaming, and asserts that its topic folds to its rows.
#[track_caller]
fn assert_complete(task: &mut CdcTask, table: &str) -> Fold {
    wait_for_table(task, table, &["streaming"]);
    let topic = format!("{}.{table}", task.name);
    assert_folds_to(task, Format::CanalJson, &topic, &format!("TABLE {table}"))
}

#[test(main_path, guarantee = "A table that joins later is complete")]
fn tables_that_join_are_complete_and_those_that_wait_stop_no_other() {
    let server = dedicated_postgres(V17, &[]);
    let schema =
        [create("orders", 3), create("orders_next", 5), create("before", 2), create("part", 2)];
    let task = on_all_tables("joining", &schema.concat(), "{mode: initial}");
    let mut task = task.server(&server).cluster(TestCluster::start(1, 1)).start();
    assert_complete(&mut task, "orders");
    task.wait_healthy();

    let frozen = freeze_node(&task);
    as_owner(&mut task, &[create("half", 0), create("indexed", 4)].concat());
    let mut writer = open_transaction(&task, "INSERT INTO half VALUES (1, 'first')");
    let mut index_build = open_transaction(&task, "CREATE INDEX ON indexed (note)");
    as_owner(&mut task, &create("migrated", 3));
    task.sql(&create("orders_backup", 2));
    task.sql("DROP TABLE orders; ALTER TABLE orders_next RENAME TO orders");
    task.sql("ALTER TABLE before RENAME TO after");
    task.sql(
        "CREATE TABLE root (LIKE part INCLUDING ALL) PARTITION BY LIST (id);
         ALTER TABLE root ATTACH PARTITION part DEFAULT",
    );
    task.sql("INSERT INTO orders VALUES (6, 'live'); INSERT INTO migrated VALUES (4, 'live')");
    drop(frozen);

    wait_for_table(&task, "half", &["waiting", "waits for transaction", "(migration)"]);
    wait_for_table(&task, "indexed", &["waiting", "ShareLock", "(migration)"]);
    wait_for_table(&task, "orders_backup", &["waiting", "cannot publish it", "OWNER TO"]);
    for table in ["migrated", "after", "orders", "part"] {
        wait_for_table(&task, table, &["streaming"]);
    }
    let status = task.status();
    assert!(status["health"] == "degraded" && status["caughtUp"] == false, "{status}");
    task.pause();
    task.resume();

    writer.batch_execute("INSERT INTO half VALUES (2, 'second'); COMMIT").unwrap();
    index_build.batch_execute("COMMIT").unwrap();
    task.sql("ALTER TABLE orders_backup OWNER TO joining; ALTER TABLE root OWNER TO joining");
    for table in ["root", "orders_backup", "half", "indexed", "migrated", "after", "orders"] {
        assert_complete(&mut task, table);
    }
    task.wait_healthy();

    // Catching up includes tables that the task has yet to find.
    as_owner(&mut task, &create("undiscovered", 3));
    assert_folds_to(&mut task, Format::CanalJson, "joining.undiscovered", "TABLE undiscovered");
    assert_mentions(&task.status()["tables"].to_string(), &["undiscovered"]);
}

#[test]
fn without_snapshots_a_joined_table_is_flagged_until_one_is_requested() {
    // The snapshot of `old` would take minutes.
    let mut task =
        on_all_tables("requested", &create("old", 20_000), "{rowsPerSecond: 100}").start();
    as_owner(&mut task, &[create("filled", 3), create("empty", 0)].concat());
    wait_for_table(&task, "filled", &["streaming", "tidewire task snapshot requested --table"]);
    assert_eq!(wait_for_table(&task, "empty", &["streaming"])["warning"], Value::Null);

    task.run("snapshot --table old");
    wait_for_table(&task, "old", &["snapshotting"]);
    task.run("snapshot --cancel");
    wait_for_table(&task, "old", &["streaming", "tidewire task snapshot"]);

    task.run("snapshot --table filled --wait");
    assert_eq!(wait_for_table(&task, "filled", &["streaming"])["warning"], Value::Null);
    task.pause();
    task.resume();
    let fold = assert_complete(&mut task, "filled");
    assert_eq!(Vec::from_iter(fold.snapshot_records.into_values()), [1, 1, 1]);
}

#[test]
fn filters_apply_to_snapshot_rows_and_an_unreadable_table_waits() {
    let schema = create("guarded", 9)
        + "ALTER TABLE guarded ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
           CREATE TABLE keyless (id int, note text); ALTER TABLE keyless REPLICA IDENTITY FULL;
           INSERT INTO keyless SELECT g, 'x' FROM generate_series(1, 500) g";
    let filters = "objects.0.where: id > 2\nobjects.0.rename: {columns: {note: remark}}";
    let mut task = on_all_tables("screened", &schema, "{mode: initial}").with(filters).create();
    cluster().assert_precheck(&task.document, "snapshot", "fail", &["guarded", "BYPASSRLS"]);
    task.launch("--override snapshot");
    wait_for_table(&task, "guarded", &["waiting", "BYPASSRLS"]);
    wait_for_table(&task, "keyless", &["streaming"]);
    task.sql("ALTER ROLE screened BYPASSRLS");
    cluster().assert_precheck(&task.document, "snapshot", "warn", &["keyless", "has no key"]);
    for table in ["guarded", "keyless"] {
        let query = format!("SELECT id, note AS remark FROM {table} WHERE id > 2");
        assert_folds_to(&mut task, Format::CanalJson, &format!("screened.{table}"), &query);
    }
}

/// The walsender of PostgreSQL 12 keeps treating the table as unpublished until it reconnects.
#[test]
fn table_published_during_a_write_loses_no_later_change_on_postgresql_12() {
    let server = dedicated_postgres("12.22.0", &[]);
    let task = on_all_tables("unfixed", &create("first", 1), "{mode: new_tables}");
    let mut task = task.server(&server).cluster(TestCluster::start(1, 1)).create();
    task.launch("--ignore source_version");
    let frozen = freeze_node(&task);
    as_owner(&mut task, &create("half", 0));
    let mut writer = open_transaction(&task, "INSERT INTO half VALUES (1, 'first')");
    drop(frozen);
    wait_for_table(&task, "half", &["waits for transaction"]);
    writer.batch_execute("INSERT INTO half VALUES (2, 'second'); COMMIT").unwrap();
    assert_complete(&mut task, "half");
    task.sql("INSERT INTO half VALUES (3, 'later')");
    assert_eq!(assert_complete(&mut task, "half").rows.len(), 3);
}

/// A commit that waits for a synchronous standby is streamed, but other transactions do not see it.
#[test]
fn snapshot_waits_for_a_commit_that_was_streamed_before_the_request() {
    let settings = [("synchronous_standby_names", "absent"), ("synchronous_commit", "local")];
    let server = dedicated_postgres(V17, &settings);
    let task = on_all_tables("invisible", &create("stock", 3), "{mode: initial}");
    let mut task = task.server(&server).start();
    assert_complete(&mut task, "stock");

    let update = "SET LOCAL synchronous_commit = on; UPDATE stock SET note = 'new' WHERE id = 1";
    let mut writer = open_transaction(&task, update);
    let commit = thread::spawn(move || writer.batch_execute("COMMIT"));
    task.wait_for(|status| status["counters"]["update"] == 1);
    assert_eq!(task.texts("SELECT note FROM stock WHERE id = 1"), ["row 1"]);

    task.run("snapshot");
    wait_for_table(&task, "stock", &["waits for transaction", "(migration)"]);
    task.sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    commit.join().unwrap().unwrap();
    assert_complete(&mut task, "stock");
}

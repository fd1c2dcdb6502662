//! Tables that join, are renamed, are replaced and leave while the stream runs.

use std::thread;
use std::time::Duration;

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::faults;
use tidewire_cluster_tests::prelude::*;

use super::{first_difference, start_for_all_tables, wait_for_table};
use crate::cdc::support::{DEBEZIUM, V17, restarts, tolerant_writer, while_writing};

const LISTED: &str = "objects.0.tables: [public.t, public.u]";
const SECOND_TABLE: &str =
    "CREATE TABLE u (id int PRIMARY KEY, note text); INSERT INTO u VALUES (1, 'old'), (2, 'old')";

/// Starts a task with a topic for each table.
fn start(task: CdcBuilder<'_>, name: &str, schema: &str, lines: &str) -> CdcTask {
    start_for_all_tables(task, schema, &format!("objects.0.topic: '{name}.{{table}}'\n{lines}"))
}

#[track_caller]
fn wait_until_equal(task: &mut CdcTask, table: &str) {
    wait_for_table(task, table, |table| {
        table["state"] == "streaming" && table["warning"].is_null()
    });
    task.catch_up();
    assert_eq!(first_difference(task, table), None);
}

fn ids_of(task: &CdcTask, table: &str) -> Vec<i64> {
    let records = task.kafka.records(&format!("{}.{table}", task.name));
    let mut ids: Vec<_> =
        records.iter().filter_map(|it| it.json()["after"]["id"].as_i64()).collect();
    ids.sort_unstable();
    ids
}

/// Asserts that the task streams on the connection that `walsender` serves, in its first pipeline.
#[track_caller]
fn assert_has_not_restarted(task: &mut CdcTask, walsender: u32) {
    let log = task.run("logs");
    assert!(!log.contains("restarting"), "{log}");
    assert_eq!(task.walsender(), walsender, "{log}");
    assert_eq!(restarts(&task.status()), 0, "{log}");
}

#[test(guarantee = "Tables join, are renamed and leave without a restart of the others")]
fn tables_change_without_a_restart() {
    let mut task = start(CdcTask::named("live-tables"), "live-tables", "", "");
    let walsender = task.walsender();

    task.sql(SECOND_TABLE);
    wait_until_equal(&mut task, "u");
    task.sql("ALTER TABLE u RENAME TO v; INSERT INTO v VALUES (3)");
    wait_until_equal(&mut task, "v");
    task.sql("DROP TABLE v");
    wait_for_table(&task, "v", Value::is_null);

    task.insert(1..=2);
    task.run("snapshot --wait");
    assert_eq!(ids_of(&task, "t"), [1, 1, 2, 2]);
    task.run("verify --repair --yes");

    for edit in ["limits: {rowsPerSecond: 1000}", "objects.0.where: id <> 4"] {
        task.set(edit);
        task.cluster.apply(&task.document, "--wait");
    }
    task.insert(3..=4);
    task.catch_up();
    let ids = ids_of(&task, "t");
    assert!(ids.contains(&3) && !ids.contains(&4), "{ids:?}");
    assert_has_not_restarted(&mut task, walsender);
}

#[test]
fn new_table_does_not_wait_for_the_next_poll() {
    let task = CdcTask::named("prompt-join").cluster(TestCluster::with_flag("objects_poll=1h"));
    let mut task = start(task, "prompt-join", "", "");
    for table in ["u", "v"] {
        task.sql(&format!(
            "CREATE TABLE {table} (id int PRIMARY KEY); INSERT INTO {table} VALUES (1)"
        ));
        wait_for_table(&task, table, |table| table["state"] == "streaming");
        until("the row arrives", || ids_of(&task, table) == [1]);
    }
}

#[test(
    guarantee = "A listed table that is swapped with its rebuilt copy continues, and is repaired"
)]
fn listed_table_is_swapped_with_its_copy() {
    let mut task = start(CdcTask::named("swapped"), "swapped", SECOND_TABLE, LISTED);
    let walsender = task.walsender();
    task.sql(
        "CREATE TABLE u_new (LIKE u INCLUDING ALL);
         INSERT INTO u_new VALUES (2, 'new'), (3, 'new');
         ALTER TABLE u RENAME TO u_old; ALTER TABLE u_new RENAME TO u",
    );
    task.sql("INSERT INTO u VALUES (4, 'new')");
    task.insert(1..=1);

    until("the topic is repaired", || first_difference(&mut task, "u").is_none());
    wait_until_equal(&mut task, "u");
    task.wait_healthy();
    assert_eq!(ids_of(&task, "t"), [1]);
    assert_has_not_restarted(&mut task, walsender);
}

#[test(guarantee = "A listed table that is dropped waits alone, and joins again by itself")]
fn listed_table_is_dropped_and_created_again() {
    let mut task = start(CdcTask::named("recreated"), "recreated", SECOND_TABLE, LISTED);
    task.sql("DROP TABLE u");
    let table = wait_for_table(&task, "u", |table| table["state"] == "waiting");
    assert_mentions(&table["error"].to_string(), &["does not exist", "joins by itself"]);
    task.insert(1..=1);
    until("the other table continues", || ids_of(&task, "t") == [1]);

    task.pause();
    task.resume();
    task.insert(2..=2);
    until("the other table continues after a start", || ids_of(&task, "t") == [1, 2]);

    let walsender = task.walsender();
    task.sql("CREATE TABLE u (id int PRIMARY KEY, note text); INSERT INTO u VALUES (2, 'new')");
    until("the topic is repaired", || first_difference(&mut task, "u").is_none());
    wait_until_equal(&mut task, "u");
    task.wait_healthy();
    assert_has_not_restarted(&mut task, walsender);
}

#[test(
    guarantee = "A listed table that no repair could restore stops the task when it is replaced"
)]
fn replaced_table_without_a_key_stops_the_task() {
    let keyless = "CREATE TABLE u (id int); ALTER TABLE u REPLICA IDENTITY FULL";
    let mut task = start(CdcTask::named("essential"), "essential", keyless, LISTED);
    task.sql(&format!("DROP TABLE u; {keyless}; INSERT INTO u VALUES (1)"));
    task.wait_for_error("Failed", &["public.u"]);
}

/// Runs `change`, and kills the owner at the last of `points`. Each of them is armed once the owner
/// has reached the one before.
fn kill_at(task: &mut CdcTask, points: &[&str], change: impl FnOnce(&mut CdcTask)) -> Result<()> {
    task.catch_up();
    task.cluster.points.arm(points[0])?;
    change(task);
    let mut owner = faults::wait_blocked_at(task, points[0])?;
    for pair in points.windows(2) {
        task.cluster.points.arm(pair[1])?;
        task.cluster.points.release(pair[0])?;
        owner = faults::wait_blocked_at(task, pair[1])?;
    }
    faults::kill_node(task, &owner)
}

#[test]
fn owner_is_killed_between_each_two_steps_of_a_join_a_rename_and_a_departure() -> Result<()> {
    let task = CdcTask::named("killed-steps").cluster(TestCluster::start(1, 2));
    let mut task = start(task, "killed-steps", "", "");
    let steps: [&[&str]; 5] = [
        &["before_publication_change"],
        &["after_publication_change"],
        &["before_table_set"],
        &["before_table_set", "before_end_txn"],
        &["before_table_set", "after_end_txn"],
    ];
    let mut excluded = Vec::new();

    for (number, points) in steps.into_iter().enumerate() {
        let old = format!("a{number}");
        kill_at(&mut task, points, |task| {
            task.sql(&format!(
                "CREATE TABLE {old} (id int PRIMARY KEY); INSERT INTO {old} VALUES (1)"
            ));
        })?;
        wait_until_equal(&mut task, &old);
        task.sql(&format!("INSERT INTO {old} VALUES (2)"));

        // A rename does not alter the publication.
        let rename_points = steps[number.max(2)];
        let new = format!("b{number}");
        kill_at(&mut task, rename_points, |task| {
            task.sql(&format!("ALTER TABLE {old} RENAME TO {new}"))
        })?;
        wait_until_equal(&mut task, &new);
        task.sql(&format!("INSERT INTO {new} VALUES (3)"));

        excluded.push(format!("public.{new}"));
        kill_at(&mut task, points, |task| {
            task.update(&format!("objects.0.exclude: [{}]", excluded.join(", ")));
        })?;
        task.wait("Synchronizing");
        task.sql(&format!("INSERT INTO {new} VALUES (4)"));

        task.catch_up();
        assert_eq!(ids_of(&task, &old), [1, 2], "killed at {points:?}");
        assert_eq!(ids_of(&task, &new), [1, 2, 3], "killed at {points:?}");
    }
    Ok(())
}

#[test]
fn new_table_every_second_under_load_with_kills() -> Result<()> {
    const TABLES: i32 = 300;
    const TABLES_PER_KILL: i32 = 40;
    let server = dedicated_postgres(V17, &[]);
    let task = CdcTask::named("many-joins").server(&server).cluster(TestCluster::start(1, 2));
    let mut task = start(task.with(DEBEZIUM), "many-joins", "", "");
    let mut write = tolerant_writer(&task);
    let load = move |id: i32| {
        // The newest tables get the writes, some of them before they exist.
        let table = id / 50 + id % 5 - 2;
        write(&format!("INSERT INTO t VALUES ({id})"));
        write(&format!(
            "INSERT INTO n{table} VALUES ({id}); DELETE FROM n{table} WHERE id = {id} - 15"
        ));
    };

    while_writing(load, || {
        for table in 1..=TABLES {
            task.sql(&format!(
                "CREATE TABLE n{table} (id int PRIMARY KEY); INSERT INTO n{table} VALUES (0)"
            ));
            thread::sleep(Duration::from_secs(1));
            if table % TABLES_PER_KILL == 0 {
                assert_eq!(restarts(&task.status()), 0, "{}", task.run("logs"));
                faults::kill_owner(&mut task).unwrap();
            }
        }
    });

    wait_until_equal(&mut task, &format!("n{TABLES}"));
    for table in (1..TABLES).map(|number| format!("n{number}")) {
        assert_eq!(first_difference(&mut task, &table), None);
    }
    let inserted = task.texts("SELECT id::text FROM t ORDER BY t.id");
    assert_eq!(Vec::from_iter(ids_of(&task, "t").iter().map(i64::to_string)), inserted);
    assert_eq!(task.cluster.logged("restarting the pipeline")?, 0);
    Ok(())
}

//! Changes to a publication that others make, even if they revert them. The task must report the
//! gap, at the latest at its next start on any node, and fail until the user resumes it. The task's
//! own publication changes must not be reported as gaps.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{AT_LEAST_ONCE, V18, deliver};

/// The start of the report of a table that was missing from the publication for a while.
const TABLE_GAP: &str = "table public.t was ";
/// The report of a change to the publication's options.
const ALTERED: &str = "was altered";
const ALL_OPERATIONS: &str = "SET (publish = 'insert, update, delete')";
const ONLY_UPDATES: &str = "SET (publish = 'update')";
const USE_EXISTING: &str = "source.publication: {mode: existing, name: theirs}";

/// Inserts the row `lost` between two `ALTER PUBLICATION` clauses. It uses one transaction, so that
/// a running task sees only the final state.
fn create_gap(task: &mut CdcTask, publication: &str, off: &str, lost: i32, on: &str) {
    let alter = format!("ALTER PUBLICATION {publication}");
    task.sql(&format!("{alter} {off}; INSERT INTO t VALUES ({lost}); {alter} {on}"));
}

fn check_table_removed_and_readded(name: &str, lines: &str) {
    let mut task = CdcTask::named(name).with(lines).start();
    let (publication, remedy) = (&task.slot.clone(), format!("tidewire task resume {name}"));
    let report = [publication, TABLE_GAP, "by transaction", "not published between 0/", &remedy];
    deliver(&mut task, 1..=3);
    task.pause();
    task.sql(&format!("ALTER PUBLICATION {publication} DROP TABLE t"));
    task.insert(4..=4);
    task.sql(&format!("ALTER PUBLICATION {publication} ADD TABLE t"));
    task.assert_resume_fails(&report);
    // A second gap before the user resumes must be reported separately.
    create_gap(&mut task, publication, "DROP TABLE t", 0, "ADD TABLE t");
    task.assert_resume_fails(&report);
    task.resume();
    task.insert(5..=5);
    assert_eq!(task.ids(), [1, 2, 3, 5], "resuming accepts the gap");

    task.pause();
    task.resume();
    for (narrowed, id) in [("SET TABLE t WHERE (id > 100)", 6), ("SET TABLE t (id)", 7)] {
        task.pause();
        create_gap(&mut task, publication, narrowed, id, "SET TABLE t");
        task.assert_resume_fails(&report);
        task.resume();
    }
    task.insert(8..=8);
    assert_eq!(task.ids().last(), Some(&8));
}

#[test]
fn gap_while_paused_fails_task() {
    check_table_removed_and_readded("gap-paused", "");
}

#[test]
fn gap_while_paused_fails_at_least_once_task() {
    check_table_removed_and_readded("gap-leased", AT_LEAST_ONCE);
}

#[test(guarantee = "A gap in a publication is reported, even if it was reverted")]
fn temporary_publication_gap_fails_task() {
    let mut task = CdcTask::start("unlisted");
    let publication = &task.slot.clone();
    deliver(&mut task, 1..=3);
    create_gap(&mut task, publication, "DROP TABLE t", 4, "ADD TABLE t");
    task.wait_for_error("Failed", &["SourceState", publication, TABLE_GAP, "task resume"]);
    task.resume();
    task.insert(5..=5);
    assert_eq!(task.ids(), [1, 2, 3, 5], "resuming accepts the reported gap");

    create_gap(&mut task, publication, ONLY_UPDATES, 6, ALL_OPERATIONS);
    task.wait_for_error("Failed", &["SourceState", publication, ALTERED]);
    task.sql(&format!("ALTER PUBLICATION {publication} {ONLY_UPDATES}"));
    let repair = "publish = 'insert, update, delete'";
    task.assert_resume_fails(&[ALTERED, repair, "still growing", "not published between"]);
    task.sql(&format!("ALTER PUBLICATION {publication} {ALL_OPERATIONS}"));
    task.assert_resume_fails(&[ALTERED, "not published between"]);
    task.resume();
}

#[test]
fn publication_column_list_fails_task_before_partial_records() {
    let mut task = CdcTask::start("trimmed");
    deliver(&mut task, 1..=3);
    task.sql(&format!("ALTER PUBLICATION {} SET TABLE t (id)", task.slot));
    task.insert(4..=4);
    let cause = "only some rows or columns of public.t";
    task.wait_for_error("Failed", &["SourceState", &task.slot, cause, "task rewind"]);
    assert_eq!(task.ids_in("trimmed"), [1, 2, 3]);
}

/// PostgreSQL 18 skips changes without an error while the publication is missing.
#[test]
fn recreated_publication_fails_running_task_on_postgresql_18() {
    let server = dedicated_postgres(V18, &[]);
    let mut task = CdcTask::named("republished").server(&server).start();
    let publication = &task.slot.clone();
    deliver(&mut task, 1..=3);
    task.sql(&format!(
        "DROP PUBLICATION {publication}; INSERT INTO t VALUES (4);
         CREATE PUBLICATION {publication} FOR TABLE t
         WITH (publish = 'insert, update, delete', publish_via_partition_root = true)"
    ));
    task.wait_for_error("Failed", &["SourceState", publication, "dropped and created again"]);
    task.assert_resume_fails(&[publication, "dropped and created again"]);
}

#[test]
fn rewind_does_not_hide_a_gap() {
    let mut task = CdcTask::start("gap-rewound");
    deliver(&mut task, 1..=3);
    task.pause();
    task.sql(&format!("ALTER PUBLICATION {} DROP TABLE t", task.slot));
    task.insert(4..=4);
    task.assert_resume_fails(&[&task.slot, "no longer publishes public.t"]);
    task.exits("rewind --to FF/0 --yes", 4, &[]);
    // The rejected rewind has already added the table back to the publication.
    task.assert_resume_fails(&[&task.slot, TABLE_GAP]);
    let warning = [TABLE_GAP, "will not be delivered"];
    task.exits("rewind --to slot", 2, &warning);
    task.exits("rewind --to slot --yes", 0, &warning);
    task.resume();
    task.insert(5..=5);
    let ids = task.ids();
    assert!(ids.ends_with(&[5]) && !ids.contains(&4), "{ids:?}");
}

fn start_on_existing(name: &str, published: &str) -> CdcTask {
    let schema = format!(
        "{TABLE}; CREATE TABLE other (id int PRIMARY KEY);
         CREATE PUBLICATION theirs FOR {published} WITH (publish_via_partition_root = true)"
    );
    let mut task = CdcTask::named(name).schema(&schema).with(USE_EXISTING).start();
    deliver(&mut task, 1..=3);
    task.pause();
    task
}

#[test]
fn reverted_change_to_existing_publication_fails_task() {
    let mut task = start_on_existing("gap-theirs", "TABLE t, other");
    // Changes to tables that the task does not replicate are ignored.
    task.sql("ALTER PUBLICATION theirs DROP TABLE other; ALTER PUBLICATION theirs ADD TABLE other");
    task.resume();
    task.pause();
    create_gap(&mut task, "theirs", ONLY_UPDATES, 4, ALL_OPERATIONS);
    task.assert_resume_fails(&["publication theirs", ALTERED, "tidewire task resume gap-theirs"]);
    task.resume();
    task.insert(5..=5);
    assert_eq!(task.ids(), [1, 2, 3, 5]);
    task.pause();
    task.sql(&format!("DROP TABLE t; {TABLE}"));
    task.insert(6..=6);
    task.sql("ALTER PUBLICATION theirs ADD TABLE t");
    // The new table is no gap of the old one. It joins, and needs a repair.
    task.resume();
    task.wait_for(|status| status["tables"][0]["drift"][0]["cause"] == "replaced");
}

#[test]
fn schema_that_was_missing_from_existing_publication_fails_task() {
    let schema = "TABLES IN SCHEMA public";
    let mut task = start_on_existing("gap-schema", schema);
    create_gap(&mut task, "theirs", &format!("DROP {schema}"), 4, &format!("ADD {schema}"));
    task.assert_resume_fails(&["schema public was ", "by transaction"]);
    task.resume();
    task.insert(5..=5);
    assert_eq!(task.ids(), [1, 2, 3, 5]);
}

#[test]
fn own_publication_changes_are_not_gaps() {
    let mut task = CdcTask::named("gap-ours").with("source.filterOn: server").start();
    deliver(&mut task, 1..=2);
    task.sql("CREATE TABLE more (id int PRIMARY KEY, note text)");
    // Each update is applied at the next start. No rows are written in between, so nothing else
    // updates the position record.
    for entry in [
        "tables: [public.t, public.more]",
        "tables: [public.t, public.more], where: id > 0",
        "tables: [public.t], operations: [insert, update, delete, truncate]",
        "tables: [public.t], operations: [insert]",
        "tables: [public.t, public.more]",
    ] {
        task.pause();
        task.update(&format!("objects: [{{topic: gap-ours, {entry}}}]"));
        task.resume();
    }
    task.pause();
    // Freezing or rewriting the catalogs preserves the transaction IDs used to detect gaps.
    task.sql("VACUUM FREEZE pg_publication_rel");
    task.sql("VACUUM (FREEZE, FULL) pg_publication, pg_publication_rel, pg_description");
    task.resume();
    task.sql("INSERT INTO t VALUES (3); INSERT INTO more VALUES (4)");
    assert_eq!(task.ids(), [1, 2, 3, 4]);
}

#[test]
fn gap_during_node_outage_is_detected_and_clean_restart_passes() {
    let task = CdcTask::named("gap-killed").kafka(&Broker::lease());
    let mut task = task.cluster(TestCluster::start(1, 1)).start();
    let publication = &task.slot.clone();
    let node = &task.cluster.nodes()[0].name.clone();
    let leader = &task.cluster.coordinators()[0].name.clone();
    deliver(&mut task, 1..=1);
    task.cluster.kill(node).unwrap();
    task.cluster.kill(leader).unwrap();
    task.cluster.restart(leader).unwrap();
    task.cluster.wait_for_leader(None).unwrap();
    task.cluster.restart(node).unwrap();
    deliver(&mut task, 2..=2);

    task.cluster.kill(node).unwrap();
    create_gap(&mut task, publication, "DROP TABLE t", 3, "ADD TABLE t");
    task.cluster.restart(node).unwrap();
    task.wait_for_error("Failed", &[TABLE_GAP, "by transaction"]);
    task.resume();
    // The user's acceptance of the gap survives a node crash.
    task.cluster.kill(node).unwrap();
    task.cluster.restart(node).unwrap();
    task.insert(4..=4);
    assert_eq!(task.ids(), [1, 2, 4]);
}

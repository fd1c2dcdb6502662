//! Where rows and columns are filtered. The source's owners must not notice a filter, and moving it
//! between the server and the node must neither lose nor reveal anything.

use std::path::Path;

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::binary;
use tidewire_testbed::previous_release;

use super::{assert_matches, table_status};
use crate::cdc::support::{DEBEZIUM, V18, has_row, json_text};

const TENANTS: &str =
    "CREATE TABLE t (id int, tenant int, secret text, note text, PRIMARY KEY (id, tenant))";
const FILTERS: &str = "objects.0.where: tenant = 7
    objects.0.columns: {include: [id, tenant, note]}
    snapshot: {mode: initial, onDrift: repair}";

fn filtered(name: &str) -> CdcBuilder<'static> {
    CdcTask::named(name).schema(TENANTS).with(DEBEZIUM).with(FILTERS)
}

/// Whether the publication has both a row filter and a column list.
fn server_filters(task: &mut CdcTask) -> bool {
    let entries = "SELECT FROM pg_publication_rel WHERE prqual IS NOT NULL AND prattrs IS NOT NULL";
    has_row(&mut task.client, entries)
}

/// Writes the row `id` for both tenants, and updates it.
fn write(task: &mut CdcTask, id: i32) {
    task.sql(&format!(
        "INSERT INTO t VALUES ({id}, '7', 'hidden', 'new'), ({id}, '8', 'hidden', 'hidden');
         UPDATE t SET note = note || '!' WHERE id = {id}"
    ));
}

/// Asserts that the topic has the insert and the update of each [`write`] once, and nothing hidden.
#[track_caller]
fn assert_writes_arrive(task: &CdcTask, last_id: i32) {
    task.catch_up();
    let records = task.kafka.records(&task.name);
    let changes = records.iter().map(Record::json).filter(|event| event["op"] != "r");
    let changes: Vec<_> =
        changes.map(|it| json!([it["after"]["id"], it["after"]["note"]])).collect();
    let written = (1..=last_id).flat_map(|id| [json!([id, "new"]), json!([id, "new!"])]);
    assert_eq!(changes, Vec::from_iter(written));
    let text = json_text(task.name());
    assert!(!text.contains("hidden"), "{text}");
}

/// Asserts that the task has seen no reason to doubt its topic, and that the topic is right.
#[track_caller]
fn assert_undisturbed(task: &CdcTask) {
    let status = task.status();
    assert!(table_status(&status, "t")["warning"].is_null(), "{status}");
    assert!(!json_text(task.name()).contains(r#""op":"r""#), "the table was read again");
    assert_matches(task, "");
}

#[test(guarantee = "A filter fails no statement of the source, and outlasts a change of type")]
fn filter_fails_no_migration() {
    let mut task =
        filtered("filter-migrated").with("snapshot: {mode: initial, onDrift: warn}").start();
    let migrations = [
        "ALTER tenant TYPE bigint",
        "ALTER note TYPE varchar(20)",
        "REPLICA IDENTITY FULL",
        "ALTER tenant TYPE text",
    ];
    for (id, migration) in (1..).zip(migrations) {
        task.sql(&format!("ALTER TABLE t {migration}"));
        write(&mut task, id);
    }
    assert_writes_arrive(&task, 4);

    task.sql("ALTER TABLE t DROP note");
    task.sql("ALTER TABLE t DROP tenant");
}

#[test]
fn filter_moves_between_server_and_node_with_a_backlog() {
    let mut task = filtered("filter-moved").with("source.filterOn: server").start();
    assert!(server_filters(&mut task));
    for (id, place) in [(1, "node"), (3, "server"), (5, "node")] {
        task.catch_up();
        task.pause();
        write(&mut task, id);
        task.update(&format!("source.filterOn: {place}"));
        task.resume();
        assert_eq!(server_filters(&mut task), place == "server");
        write(&mut task, id + 1);
    }
    assert_writes_arrive(&task, 6);
    assert_undisturbed(&task);
}

#[test(
    guarantee = "An upgrade takes the filters out of a publication, and loses and reveals nothing"
)]
#[ignore = "needs the previous release"]
fn upgrade_and_rollback_move_the_filter_of_a_running_task() -> Result<()> {
    let (old, new) = (previous_release::binary()?, binary()?);
    let options = ClusterOptions { binary: Some(old.clone()), ..ClusterOptions::of(1, 1) };
    let mut task = filtered("filter-upgraded").cluster(TestCluster::with(options)?).start();
    assert!(server_filters(&mut task));

    let releases: [(i32, &Path); 3] = [(1, &new), (3, &old), (5, &new)];
    for (id, release) in releases {
        task.catch_up();
        task.cluster.stop("node-1")?;
        write(&mut task, id);
        task.cluster.restart_with("node-1", release)?;
        until("the filter has moved", || server_filters(&mut task) == (release == old));
        write(&mut task, id + 1);
    }
    assert_writes_arrive(&task, 6);
    assert_undisturbed(&task);
    task.sql("ALTER TABLE t ALTER tenant TYPE bigint");
    Ok(())
}

/// Without a column list, the server also sends the generated columns that `include` leaves out.
#[test]
fn columns_outside_the_include_list_come_and_go_unnoticed() {
    let server = dedicated_postgres(V18, &[]);
    let mut task = filtered("filter-generated").server(&server).start();
    task.catch_up();
    write(&mut task, 1);
    task.catch_up();

    task.pause();
    task.sql("ALTER TABLE t ADD draft text");
    write(&mut task, 2);
    task.sql("ALTER TABLE t DROP draft, ADD draft text");
    write(&mut task, 3);
    task.resume();
    assert_writes_arrive(&task, 3);
    assert_undisturbed(&task);
}

#[test]
fn changes_that_cannot_be_filtered_are_repaired_without_removing_the_filter() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, tenant int, secret text, note text);
        ALTER TABLE t REPLICA IDENTITY FULL";
    let mut task = filtered("filter-identity").schema(schema).start();
    task.sql("INSERT INTO t VALUES (1, 7, 'hidden', 'x'), (2, 8, 'hidden', 'hidden')");
    task.catch_up();
    task.sql("ALTER TABLE t REPLICA IDENTITY DEFAULT");
    task.sql("UPDATE t SET note = note || ' updated'");
    task.wait_for_error("Failed", &["old value of column tenant", "by a pattern"]);

    task.sql("ALTER TABLE t REPLICA IDENTITY FULL");
    task.update(r"objects.0.tables: ['/public\.t/']");
    task.resume();
    until("the repair delivers the update", || json_text(task.name()).contains("x updated"));
    task.catch_up();
    assert!(!json_text(task.name()).contains("hidden"));
}

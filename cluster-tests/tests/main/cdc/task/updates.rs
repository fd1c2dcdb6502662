//! Updating a running task: one table is added and another removed, and the owning node is killed
//! during the update.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::assert_apply_fails;

/// The `objects` entry of a table that has its own topic.
fn entry(table: &str) -> String {
    format!("objects.1: {{tables: [public.{table}], topic: {table}}}")
}

fn insert_into_both(task: &mut CdcTask, id: i32) {
    task.sql(&format!("INSERT INTO came VALUES ({id}); INSERT INTO gone VALUES ({id})"));
}

#[test(
    main_path,
    guarantee = "A killed node loses and duplicates nothing",
    guarantee = "An update of a running task loses nothing, and a rejected one changes nothing"
)]
fn table_list_update_survives_owner_kill_under_load() {
    let mut task = CdcTask::for_faults("change-over", TestCluster::start(1, 2));
    for table in ["came", "gone"] {
        task.sql(&format!("CREATE TABLE {table} (id int PRIMARY KEY)"));
        task.kafka.create_topic(table, 2, &[]).unwrap();
    }
    task.update(&entry("gone"));
    task.wait_for_log(&["public.gone is published"]);
    insert_into_both(&mut task, 1);
    task.catch_up();

    // Kill the owner just after it claims the shard with the new revision. The new record limit
    // makes the shard restart.
    task.set("limits: {recordBytes: 512KiB}");
    task.prove_under_load(|task| {
        let owner = task.settled_owner()?;
        task.cluster.points.arm("after_claim")?;
        task.update(&entry("came"));
        ensure!(faults::wait_blocked_at(task, "after_claim")? == owner, "the shard has moved");
        faults::kill_node(task, &owner)
    })
    .unwrap();
    insert_into_both(&mut task, 2);
    task.catch_up();
    assert_eq!(task.ids_in("came"), [2], "only rows written after the table was added");
    assert_eq!(task.ids_in("gone"), [1], "a removed table must not be replicated");
    task.wait_for_log(&[
        "public.came is published",
        "public.gone is no longer published",
        "streaming from",
    ]);

    // Rejected updates leave the task unchanged.
    let missing = task.document.clone().with("objects.1: {tables: [public.nowhere], topic: came}");
    assert_apply_fails(&task, &missing, "", &["revision 4", "tables_exist"]);
    let immutable = task.cluster.file(task.document.clone().with("partition: by_table"));
    task.cluster.exits(&format!("task apply -f {immutable}"), 4, &["`partition`"]);
    assert_eq!(task.status()["revision"], 3);
    task.wait("Synchronizing");

    let history = task.query("history");
    let verdicts: Vec<_> = items(&history["revisions"]).map(|it| &it["verdict"]).collect();
    assert_eq!(verdicts, ["taken", "taken", "taken", "refused"]);
    let text = history.to_string();
    assert_mentions(
        &text,
        &["public.came", "public.gone", "@", r#""action":"start""#, "tables_exist"],
    );
    assert!(!text.contains(&task.address.password), "a secret is shown");
}

#[test]
fn requests_and_edits_of_tables_and_rates_keep_the_assignment() {
    let mut task = CdcTask::start("live-update");
    let epoch = |task: &CdcTask| task.status()["shards"][0]["epoch"].as_u64().unwrap();
    let first = epoch(&task);
    task.insert(1..=1);
    task.catch_up();

    task.run("snapshot --wait");
    assert_eq!(task.ids(), [1, 1], "the streamed row, and the snapshot's");

    task.set("objects.0.where: id > 10\nlimits: {rowsPerSecond: 1000}");
    task.cluster.apply(&task.document, "--wait");
    task.insert(10..=11);
    task.catch_up();
    let ids = task.ids();
    assert!(
        ids.contains(&11) && !ids.contains(&10),
        "the wait ends once the filter holds: {ids:?}"
    );
    assert_eq!(epoch(&task), first);

    task.set("limits: {rowsPerSecond: 1000, recordBytes: 512KiB}");
    task.cluster.apply(&task.document, "--wait");
    assert_eq!(epoch(&task), first + 1);
}

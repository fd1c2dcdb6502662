//! Existing slots, slots that another task takes over, and slots that become unusable.

use std::{fs, thread};

use tidewire_cluster_tests::cluster::PASSWORD;
use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{V18, assert_apply_fails, deliver, has_slot, successor, with_own_role};

/// Also covers the passwords from a variable and a file, and a slot name that starts with a digit.
#[test(guarantee = "An existing slot is read from its position, and is kept")]
fn existing_slot_is_read_from_the_start_position_and_kept() {
    let mut task = CdcTask::named("others").with("displayName: Die Läden").create();
    task.sql(
        "CREATE PUBLICATION theirs FOR TABLE t
         WITH (publish = 'insert, update, delete', publish_via_partition_root = true)",
    );
    task.sql(
        "SELECT pg_create_logical_replication_slot('2024_orders', 'pgoutput'),
                pg_create_logical_replication_slot('others_later', 'pgoutput')",
    );
    task.insert(1..=3);
    let lsn = task.texts("SELECT pg_current_wal_insert_lsn()::text").concat();
    task.insert(4..=6);
    task.set(&format!(
        "source.slot: {{mode: existing, name: 2024_orders}}
         source.publication: {{mode: existing, name: theirs}}
         source.password: {{env: {PASSWORD}}}"
    ));
    task.launch("");
    assert_eq!(task.status()["displayName"], "Die Läden");
    assert_eq!(task.ids(), [1, 2, 3, 4, 5, 6], "the task must start at the slot's position");

    let file = cluster().folder().join("others-password");
    fs::write(&file, format!("{}\n", task.address.password)).unwrap();
    let lines = format!(
        "source.slot: {{mode: existing, name: others_later}}
         source.password: {{file: {}}}
         start: {{lsn: {lsn}}}",
        file.display()
    );
    let later = (cluster(), "others-later");
    task.start_sibling(later.name(), Format::DtsAvro, &lines).unwrap();
    later.catch_up();
    assert_eq!(task.ids_in(later.name()), [4, 5, 6]);

    task.run("delete");
    later.run("delete");
    let slots =
        "SELECT slot_name::text FROM pg_replication_slots WHERE database = 'others' ORDER BY 1";
    assert_eq!(task.texts(slots), ["2024_orders", "others_later"]);
    assert_eq!(task.texts("SELECT pubname::text FROM pg_publication"), ["theirs"]);
}

#[test]
fn new_task_reuses_and_retains_slot_of_terminated_task() {
    let (mut old, new) = (CdcTask::start("kept"), (cluster(), "kept-on"));
    deliver(&mut old, 1..=5);
    let (slot, document) = (old.slot.clone(), successor(&old, new.name()));
    let in_use = ["slot_state", "task kept", "tidewire task terminate kept"];
    assert_apply_fails(&old, &document, "--start --wait", &in_use);
    old.exits("terminate --wait --timeout 2m", 0, &[&format!("name: {slot}")]);
    old.insert(6..=9);
    let positions = cluster().query("positions show kept");
    let lsn = positions[0]["record"]["position"]["lsn"].as_str().unwrap();
    cluster().apply(document.with(&format!("start: {{lsn: {lsn}}}")), "--start --wait");
    new.catch_up();
    assert_eq!(old.ids_in("kept"), Vec::from_iter(1..=9));

    old.run("delete --yes");
    let leftovers = cluster().run("task list --leftovers");
    let user = "task kept-on uses it; it will be dropped when kept-on is deleted";
    assert_mentions(&leftovers, &[&format!("slot {slot}"), user]);
    let statement = format!("pg_drop_replication_slot('{slot}')");
    assert!(!leftovers.contains(&statement), "kept-on would lose its changes: {leftovers}");
    new.pause();
    old.insert(10..=12);
    // Leave time for a cleanup attempt. The slot is inactive, so PostgreSQL would allow dropping
    // it.
    thread::sleep(Duration::from_secs(8));
    assert!(has_slot(&mut old, "true"), "a slot that another task uses must not be dropped");
    new.resume();
    new.catch_up();
    assert_eq!(old.ids_in("kept"), Vec::from_iter(1..=12));

    new.run("delete --yes");
    until("the slot is dropped", || !has_slot(&mut old, "true"));
}

/// The slot's `failover` flag is altered in place, without recreating the slot.
#[test]
fn slot_failover_option_can_change_while_running() {
    let mut task = CdcTask::named("copied").with("source.slot.failover: auto").start();
    for (mode, condition) in [("off", "NOT failover"), ("auto", "failover")] {
        task.update(&format!("source.slot.failover: {mode}"));
        until(condition, || has_slot(&mut task, condition));
    }
    deliver(&mut task, 1..=3);
}

#[test]
fn recreated_slot_stops_running_task() {
    let mut task = with_own_role("remade", TABLE).start();
    let slot = &task.slot.clone();
    deliver(&mut task, 1..=3);
    // Keep the task from reconnecting until the new slot exists.
    task.sql("ALTER ROLE remade CONNECTION LIMIT 0");
    task.kill_walsender();
    task.wait_for_error("Retrying", &["53300"]);
    task.sql(&format!(
        "SELECT pg_drop_replication_slot('{slot}');
         SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')"
    ));
    task.sql("ALTER ROLE remade CONNECTION LIMIT -1");
    task.wait_for_error("Failed", &["SourceHistory", slot, "moved ahead"]);
}

#[test]
fn paused_task_reports_dropped_slot_and_rejects_a_physical_one() {
    let mut task = CdcTask::start("bereft");
    let slot = &task.slot.clone();
    deliver(&mut task, 1..=3);
    task.pause();
    task.sql(&format!("SELECT pg_drop_replication_slot('{slot}')"));
    task.wait_for_error("Paused", &[slot, "does not exist any more", "task recover bereft"]);
    task.sql(&format!("SELECT pg_create_physical_replication_slot('{slot}')"));
    task.assert_resume_fails(&[slot, "a physical slot instead of pgoutput"]);
}

#[test]
fn slot_that_was_idle_for_too_long_stops_task_with_reason() {
    let server = dedicated_postgres(V18, &[]);
    let mut task = CdcTask::named("idled").server(&server).start();
    task.pause();
    task.sql("ALTER SYSTEM SET idle_replication_slot_timeout = '1s'");
    task.sql("SELECT pg_reload_conf()");
    until("a checkpoint invalidates the slot", || {
        task.sql("CHECKPOINT");
        has_slot(&mut task, "invalidation_reason IS NOT NULL")
    });
    task.assert_resume_fails(&[&task.slot, "invalidated", "idle_timeout", "task recover"]);
}

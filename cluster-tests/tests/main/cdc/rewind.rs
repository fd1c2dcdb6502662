//! Recovery with `task rewind` after the source has lost changes. The error names the loss and the
//! command to run. Every change after the new position then arrives exactly once, and the rewind is
//! recorded.

use std::time::Duration;

use tidewire_cluster_tests::postgres;
use tidewire_testbed::servers::{Postgres, free_port};

use crate::source_failures::{V17, V18, dedicated_server, wait_replayed, wait_synced};
use crate::task_fixture::{TABLE, Task, cluster, hosts};

const AT_LEAST_ONCE: (&str, &str) = ("delivery: exactly_once", "delivery: at_least_once");

/// Starts a task with identity headers. A name that ends in `-alo` selects at-least-once delivery.
fn start(name: &'static str, server: &Postgres) -> Task {
    Task::with(name, server, TABLE, |yaml| {
        let yaml = yaml.replace("type: dts_avro", "type: dts_avro, headers: identity");
        if name.ends_with("-alo") { yaml.replace(AT_LEAST_ONCE.0, AT_LEAST_ONCE.1) } else { yaml }
    })
}

/// Asserts that exactly these rows arrived, in order and with strictly increasing record IDs.
fn assert_delivered(task: &Task, expected: impl IntoIterator<Item = i32>) {
    let ids: Vec<i32> = task.delivered().into_iter().map(|(_, id)| id.parse().unwrap()).collect();
    assert_eq!(ids, expected.into_iter().collect::<Vec<_>>());
    let records = task.records();
    let rising = records.windows(2).all(|pair| pair[0].id < pair[1].id);
    assert!(rising, "{:?}", records.iter().map(|record| record.id).collect::<Vec<_>>());
}

/// Asserts that the task's history and log both record the rewind.
fn assert_rewind_recorded(task: &Task, expected: &str) {
    let history = cluster().cli_ok(&["task", "history", task.name]).unwrap();
    assert!(history.contains(expected) && history.contains('@'), "{expected} is not in {history}");
    let log = cluster().cli_ok(&["task", "logs", task.name]).unwrap();
    assert!(log.contains(expected) && log.contains("incarnation 1"), "{expected} is not in {log}");
}

fn check_advanced_slot(name: &'static str) {
    let mut task = start(name, postgres());
    task.insert(1..=5);
    assert_delivered(&task, 1..=5);
    let early = cluster().cli(&["task", "rewind", name, "--to", "slot", "--yes"]).unwrap();
    assert_eq!(early.code, 4, "rewinding a running task must fail: {}", early.stderr);
    task.pause();
    task.insert(6..=8);
    let slot = task.slot.clone();
    task.sql(&format!("SELECT pg_replication_slot_advance('{slot}', pg_current_wal_lsn())"));
    task.insert(9..=10);
    let rewind_command = format!("rewind {name} --to slot --yes");
    task.assert_resume_fails(&[&slot, "moved ahead", &rewind_command]);
    let unconfirmed = cluster().cli(&["task", "rewind", name, "--to", "slot"]).unwrap();
    assert_eq!(unconfirmed.code, 2, "{}", unconfirmed.stderr);
    assert!(unconfirmed.stderr.contains("will be skipped"), "{}", unconfirmed.stderr);
    let out_of_range = cluster().cli(&["task", "rewind", name, "--to", "FF/0", "--yes"]).unwrap();
    assert!(
        out_of_range.code == 4 && out_of_range.stderr.contains("specify slot, now or an LSN"),
        "{}",
        out_of_range.stderr
    );
    task.assert_resume_fails(&[&slot, "moved ahead"]);
    let output = task.rewind_as_suggested();
    assert!(output.contains("will be skipped"), "{output}");
    task.insert(11..=12);
    assert_delivered(&task, (1..=5).chain(9..=12));
    assert_rewind_recorded(&task, "will be skipped");
    let incarnations: Vec<_> = task.headers("tw.inc");
    let second = Some("1".to_owned());
    assert_eq!(incarnations[..5], [const { None }; 5]);
    assert!(incarnations[5..].iter().all(|it| *it == second), "{incarnations:?}");
}

#[test]
fn rewind_recovers_from_advanced_slot() {
    check_advanced_slot("ahead");
    check_advanced_slot("ahead-alo");
}

fn check_dropped_slot(name: &'static str) {
    let mut task = start(name, postgres());
    task.insert(1..=3);
    assert_delivered(&task, 1..=3);
    task.pause();
    let slot = task.slot.clone();
    task.sql(&format!("SELECT pg_drop_replication_slot('{slot}')"));
    task.insert(4..=4);
    task.sql(&format!("SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')"));
    task.insert(5..=5);
    task.assert_resume_fails(&[&slot, "moved ahead", "--to slot --yes"]);
    task.rewind_as_suggested();
    assert_delivered(&task, (1..=3).chain([5]));

    task.pause();
    task.sql(&format!("SELECT pg_drop_replication_slot('{slot}')"));
    task.insert(6..=6);
    task.assert_resume_fails(&[
        &slot,
        "does not exist any more",
        "--to now --yes`; then `tidewire task resume",
        "afterwards, `tidewire task snapshot",
    ]);
    let missing_slot = cluster().cli(&["task", "rewind", name, "--to", "slot", "--yes"]).unwrap();
    assert!(
        missing_slot.code == 4 && missing_slot.stderr.contains("--to now --yes"),
        "{}",
        missing_slot.stderr
    );
    let output = task.rewind_as_suggested();
    assert!(output.contains(&format!("slot {slot} is recreated")), "{output}");
    task.insert(7..=8);
    assert_delivered(&task, [1, 2, 3, 5, 7, 8]);
    assert_rewind_recorded(&task, "is recreated");
}

#[test]
#[ignore = "long"]
fn rewind_recovers_from_dropped_or_recreated_slot() {
    check_dropped_slot("regained");
    check_dropped_slot("regained-alo");
}

fn check_invalidated_slot(name: &'static str, server: &Postgres) {
    let mut task = start(name, server);
    task.insert(1..=3);
    assert_delivered(&task, 1..=3);
    task.pause();
    task.insert(4..=5);
    for _ in 0..5 {
        let fill =
            "SELECT pg_logical_emit_message(false, 'x', 'x'); SELECT pg_switch_wal(); CHECKPOINT";
        task.sql(fill);
    }
    task.assert_resume_fails(&[&task.slot, "invalidated", "--to now --yes"]);
    task.rewind_as_suggested();
    task.insert(6..=9);
    assert_delivered(&task, (1..=3).chain(6..=9));
    assert_rewind_recorded(&task, "will be skipped");
}

#[test]
#[ignore = "long"]
fn rewind_recovers_from_invalidated_slot() {
    let small = [("max_slot_wal_keep_size", "16MB")];
    check_invalidated_slot("invalidated", &dedicated_server(V18, &small));
    let older = dedicated_server("15.14.0", &small);
    check_invalidated_slot("invalidated-15", &older);
    check_invalidated_slot("invalidated-alo", &older);
}

/// Recreates the publication while a transaction is open. The transaction's earlier changes can no
/// longer be decoded.
fn check_recreated_publication(name: &'static str, server: &Postgres) {
    let mut task = start(name, server);
    task.insert(1..=3);
    assert_delivered(&task, 1..=3);
    let mut other = task.address.connect().unwrap();
    other.batch_execute("BEGIN; INSERT INTO t VALUES (100, 'open')").unwrap();
    let publication = task.slot.clone();
    task.sql(&format!("DROP PUBLICATION {publication}"));
    task.insert(4..=4);
    let with = "WITH (publish = 'insert, update, delete')";
    task.sql(&format!("CREATE PUBLICATION {publication} FOR TABLE t {with}"));
    task.wait_for_error("Failed", &[&publication]);
    // The server's own decoding error may still be in flight.
    std::thread::sleep(Duration::from_secs(1));
    task.assert_resume_fails(&[&publication, "dropped and created again", "--to now --yes"]);
    let end = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(2));
        other.batch_execute("COMMIT").unwrap();
    });
    let output = task.rewind_as_suggested();
    end.join().unwrap();
    assert!(output.contains("the publication was recreated"), "{output}");
    task.insert(5..=6);
    assert_delivered(&task, (1..=3).chain(5..=6));

    task.sql(&format!("DROP PUBLICATION {publication}"));
    task.wait_for_error("Failed", &[&publication]);
    task.assert_resume_fails(&[&publication, "does not exist any more", "--to now --yes"]);
    task.rewind_as_suggested();
    task.insert(7..=8);
    assert_delivered(&task, (1..=3).chain(5..=8));
}

#[test]
#[ignore = "long"]
fn rewind_recovers_from_recreated_publication() {
    check_recreated_publication("published-anew", postgres());
    check_recreated_publication("published-anew-alo", postgres());
    check_recreated_publication("published-anew-15", &dedicated_server("15.14.0", &[]));
    check_recreated_publication("published-anew-18", &dedicated_server(V18, &[]));
}

#[test]
fn narrowed_publication_loses_only_unpublished_changes() {
    let mut task = start("narrowed", postgres());
    task.insert(1..=3);
    assert_delivered(&task, 1..=3);
    task.pause();
    task.insert(4..=5);
    let publication = task.slot.clone();
    task.sql(&format!("ALTER PUBLICATION {publication} DROP TABLE t"));
    task.insert(6..=6);
    task.assert_resume_fails(&[&publication, "no longer publishes public.t", "--to "]);
    let output = task.rewind_as_suggested();
    assert!(output.contains(", unchanged"), "{output}");
    task.insert(7..=8);
    assert_delivered(&task, (1..=5).chain(7..=8));
}

#[test]
#[ignore = "long"]
fn task_ignores_restarted_old_primary() {
    let mut old = dedicated_server(V17, &[]);
    let port = free_port().unwrap();
    let address = old.address().clone();
    let mut task = Task::with("old-primary", &old, TABLE, |yaml| hosts(&yaml, &address, &[port]));
    let new = old.standby(port).unwrap();
    task.insert(1..=5);
    wait_synced(&new, &task.slot);
    assert_delivered(&task, 1..=5);
    task.pause();
    wait_replayed(&new, &mut task.client);
    old.kill();
    new.promote().unwrap();
    old.resume().unwrap();
    // Writes to the old primary must not be delivered.
    task.reconnect(old.address());
    task.insert(1_000..=1_005);
    task.reconnect(new.address());
    task.insert(6..=10);
    task.resume();
    assert_delivered(&task, 1..=10);
    let log = cluster().cli_ok(&["task", "logs", task.name]).unwrap();
    let skip_message = format!("skipping 127.0.0.1:{}, which also accepts writes", address.port);
    assert!(log.contains(&skip_message), "{skip_message} is not in {log}");

    // The position is now on the new timeline, which is not in the old primary's history.
    task.kill_walsender();
    task.insert(11..=15);
    assert_delivered(&task, 1..=15);
}

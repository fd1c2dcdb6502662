//! A new task can take over a terminated task's slot. The slot is kept while the new task uses it.

use serde_json::Value;
use tidewire_cluster_tests::postgres;
use tidewire_testbed::cluster::CliOutput;

use crate::task_fixture::{TIMEOUT, Task, cluster};

/// Creates and starts a task that reads the slot of `old` from position `start`.
pub(crate) fn apply(old: &Task, name: &str, start: &str) -> CliOutput {
    let slot = &old.slot;
    let existing = format!(
        "source:\n  slot: {{mode: existing, name: {slot}}}\n  \
         publication: {{mode: existing, name: {slot}}}\n"
    );
    let yaml = old.document.replace(&format!("name: {}\n", old.name), &format!("name: {name}\n"));
    let yaml =
        yaml.replace("source:\n", &existing).replace("start: now", &format!("start: {start}"));
    let file = cluster().document(name, &yaml).unwrap();
    let apply = ["task", "apply", "-f", file.to_str().unwrap(), "--start", "--wait"];
    cluster().cli(&[&apply[..], &["--timeout", "60s"]].concat()).unwrap()
}

fn slots(old: &mut Task) -> i64 {
    let query = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = $1";
    old.client.query_one(query, &[&old.slot]).unwrap().get(0)
}

#[test]
#[ignore = "long"]
fn new_task_reuses_and_retains_slot_of_terminated_task() {
    let mut old = Task::start("kept", postgres());
    old.insert(1..=5);
    assert_eq!(old.verify_inserts(), 5);
    let refused = apply(&old, "kept-on", "now");
    assert_eq!(refused.code, 5, "{}", refused.stderr);
    for fragment in ["slot_state", "task kept", "tidewire task terminate kept"] {
        assert!(refused.stderr.contains(fragment), "no `{fragment}`: {}", refused.stderr);
    }
    let output = cluster().cli(&["task", "terminate", "kept", "--wait"]).unwrap();
    assert!(output.stderr.contains(&format!("name: {}", old.slot)), "{}", output.stderr);
    old.insert(6..=9);
    let status = cluster().json(&["positions", "show", "kept"]).unwrap();
    let lsn = status.pointer("/0/record/position/lsn").and_then(Value::as_str);
    let lsn = lsn.unwrap_or_else(|| panic!("no position in {status}"));
    let applied = apply(&old, "kept-on", &format!("{{lsn: {lsn}}}"));
    assert_eq!(applied.code, 0, "{}", applied.stderr);
    cluster().wait("kept-on", "caught-up", TIMEOUT).unwrap();
    let ids = |old: &Task| old.read().into_iter().map(|(_, id)| id).collect::<Vec<_>>();
    let expected = |last: i32| (1..=last).map(|id| id.to_string()).collect::<Vec<_>>();
    assert_eq!(ids(&old), expected(9), "the new task must continue without loss or duplicates");

    let deleted = cluster().cli(&["task", "delete", "kept", "--yes"]).unwrap();
    assert_eq!(deleted.code, 0, "{}", deleted.stderr);
    let leftovers = cluster().cli_ok(&["task", "list", "--leftovers"]).unwrap();
    assert!(leftovers.contains(&format!("slot {}", old.slot)), "{leftovers}");
    assert!(
        leftovers.contains("task kept-on uses it; it will be dropped when kept-on is deleted"),
        "{leftovers}"
    );
    let statement = format!("pg_drop_replication_slot('{}')", old.slot);
    assert!(!leftovers.contains(&statement), "kept-on would lose its changes: {leftovers}");
    cluster().cli_ok(&["task", "pause", "kept-on", "--wait"]).unwrap();
    old.insert(10..=12);
    // Leave time for a cleanup attempt. The slot is inactive, so PostgreSQL would allow dropping
    // it.
    std::thread::sleep(std::time::Duration::from_secs(8));
    assert_eq!(slots(&mut old), 1, "a slot that another task uses must not be dropped");
    cluster().cli_ok(&["task", "resume", "kept-on", "--wait"]).unwrap();
    cluster().wait("kept-on", "caught-up", TIMEOUT).unwrap();
    assert_eq!(ids(&old), expected(12));

    cluster().cli_ok(&["task", "delete", "kept-on", "--yes"]).unwrap();
    // Cleanup is retried with increasing backoff.
    let dropped = (0..1_800).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(100));
        slots(&mut old) == 0
    });
    assert!(dropped, "the slot must be dropped once both tasks are deleted");
}

//! A task's totals and logs survive changes of its owner and of the leader.

use serde_json::{Value, json};
use tidewire_cluster_tests::{FaultTarget as _, Fixture, TASK, kafka, postgres};
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::process::{self, Signal};

use crate::source_options::until;
use crate::task_fixture::{TABLE, TIMEOUT, Task, cluster};

/// Starts a cluster with a task on the table `t`.
pub(crate) fn start(name: &str, options: ClusterOptions) -> Fixture<'static> {
    let create = |client: &mut postgres::Client| Ok(client.batch_execute(TABLE)?);
    Fixture::with_cluster(name, options, kafka(), &["public.t"], create).unwrap()
}

/// Inserts 100 more rows and waits until they are delivered.
pub(crate) fn deliver_100_rows(fixture: &mut Fixture<'_>) {
    let rows = "INSERT INTO t SELECT g + (SELECT count(*) FROM t) FROM generate_series(1, 100) g";
    fixture.client.batch_execute(rows).unwrap();
    fixture.cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();
}

#[track_caller]
fn assert_totals(task: &Value, rows: u64) {
    let totals = json!([task["records"], task["shards"][0]["records"], task["counters"]["insert"]]);
    assert_eq!(totals, json!([rows, rows, rows]), "{task}");
}

/// The task is stopped between two heartbeats while it delivers, so the final counters matter.
#[test]
#[ignore = "long"]
fn totals_are_exact_across_a_pause_and_a_new_revision() {
    let throttled = |yaml| format!("{yaml}limits: {{rowsPerSecond: 500}}\n");
    let mut task = Task::with("totals-exact", postgres(), TABLE, throttled);
    let status = || cluster().task("totals-exact").unwrap();
    task.insert(1..=20_000);
    until("rows are delivered", || status()["records"] != 0);
    task.pause();
    let paused = status();
    assert!(paused["records"].as_u64() > Some(0), "{paused}");
    task.resume();
    until("more rows are delivered", || status()["records"] != paused["records"]);
    task.apply(|yaml| yaml.replace("rowsPerSecond: 500", "rowsPerSecond: 1000000"));
    cluster().wait(task.name, "caught-up", TIMEOUT).unwrap();
    assert_totals(&status(), 20_000);
    assert_eq!(status()["failovers"], 0);
    let top = cluster().json(&["top"]).unwrap();
    let row = top["tasks"].as_array().unwrap().iter().find(|it| it["name"] == task.name);
    assert_eq!(row.unwrap()["records"], 20_000, "{top}");
    let piped = cluster().cli_ok(&["top"]).unwrap();
    assert!(piped.contains(task.name) && !piped.contains('\x1b'), "{piped}");
}

#[test]
#[ignore = "long"]
fn totals_and_logs_of_a_dead_node_survive_the_leader() {
    let mut fixture = start("totals_failover", ClusterOptions::default());
    deliver_100_rows(&mut fixture);
    let first = fixture.settled_owner().unwrap();
    process::signal(first.pid, Signal::KILL).unwrap();
    until("another node owns the task", || fixture.cluster.owner(TASK).is_ok_and(|it| it != first));
    deliver_100_rows(&mut fixture);
    assert_totals(&fixture.cluster.task(TASK).unwrap(), 200);
    let log = fixture.cluster.cli_ok(&["task", "logs", TASK]).unwrap();
    assert!(log.contains(&format!("assigned to {}", first.name)), "{log}");

    // The first node stays dead, so the next leader has its counts and lines only from Raft.
    let leader = fixture.cluster.leader().unwrap();
    process::signal(leader.pid, Signal::KILL).unwrap();
    until("another coordinator leads", || fixture.cluster.leader().is_ok_and(|it| it != leader));
    deliver_100_rows(&mut fixture);
    let task = &fixture.cluster.json(&["task", "list"]).unwrap()[0];
    assert_totals(task, 300);
    assert_eq!(task["failovers"], 1, "{task}");
    let logs = || fixture.cluster.cli_ok(&["task", "logs", TASK]).unwrap();
    until("the new leader has the whole log", || logs().starts_with(&log));
    assert_eq!(logs().matches("assigned to").count(), log.matches("assigned to").count());

    fixture.cluster.restart(&first.name).unwrap();
    let move_back = ["task", "move", TASK, "--to", &first.name];
    fixture.cluster.cli_ok(&move_back).unwrap();
    until("the task has moved", || {
        fixture.cluster.owner(TASK).is_ok_and(|it| it.name == first.name)
    });
    deliver_100_rows(&mut fixture);
    let task = fixture.cluster.task(TASK).unwrap();
    assert_totals(&task, 400);
    assert_eq!(task["failovers"], 1, "a move is not a failover: {task}");
}

//! A task's totals and logs survive changes of its owner and of the leader.

use tidewire_cluster_tests::prelude::*;

#[track_caller]
fn assert_totals(status: &Value, rows: i32, failovers: u32) {
    let totals =
        [&status["records"], &status["shards"][0]["records"], &status["counters"]["insert"]];
    assert_eq!(totals, [rows; 3], "{status}");
    assert_eq!(status["failovers"], failovers, "{status}");
}

/// The task is stopped between two heartbeats while it delivers, so the final counters matter.
#[test]
fn totals_are_exact_across_a_pause_and_a_new_revision() {
    const ROWS: i32 = 6_000;
    let builder = CdcTask::named("totals-exact").with("limits: {rowsPerSecond: 200}");
    let mut task = builder.cluster(TestCluster::start(1, 1)).start();
    task.insert(1..=ROWS);
    task.wait_for(|status| status["records"] != 0);
    task.pause();
    let paused = task.status();
    assert!(paused["records"].as_u64() > Some(0), "{paused}");
    task.resume();
    task.wait_for(|status| status["records"] != paused["records"] || status["records"] == ROWS);
    task.update("limits: {rowsPerSecond: 1000000}");
    task.catch_up();
    assert_totals(&task.status(), ROWS, 0);
    assert_eq!(task.cluster.query("top")["tasks"][0]["records"], ROWS);
    let piped = task.cluster.run("top");
    assert!(piped.contains(&task.name) && !piped.contains('\x1b'), "{piped}");
}

#[test(guarantee = "Totals and logs survive the loss of a node and of the leader")]
fn totals_and_logs_of_a_dead_node_survive_the_leader() -> Result<()> {
    // The surviving node must not cause another failover while it looks for the new leader.
    let timing = vec!["leaderGrace: 1m", "goneAfterClose: 8s"];
    let cluster = TestCluster::with(ClusterOptions { timing, ..ClusterOptions::of(3, 2) })?;
    let task = CdcTask::named("totals-failover").kafka(&Broker::lease());
    let mut task = task.cluster(cluster).start();
    task.insert(1..=100);
    task.catch_up();
    let first = task.settled_owner()?.name;
    task.cluster.kill(&first)?;
    task.wait_settled(Some(&first))?;
    task.insert(101..=200);
    task.catch_up();
    assert_totals(&task.status(), 200, 1);
    let log = task.run("logs");
    assert_mentions(&log, &[&format!("assigned to {first}")]);

    // The first node stays dead, so the next leader has its counts and lines only from Raft.
    let leader = task.cluster.leader()?.name;
    task.cluster.kill(&leader)?;
    task.cluster.wait_for_leader(Some(&leader))?;
    task.insert(201..=300);
    task.catch_up();
    assert_totals(&task.cluster.query("task list")[0], 300, 1);
    let new_log = until("the new leader has the whole log", || {
        Some(task.run("logs")).filter(|new_log| new_log.starts_with(&log))
    });
    assert_eq!(new_log.matches("assigned to").count(), log.matches("assigned to").count());

    task.cluster.restart(&first)?;
    task.cluster.run_when_accepted(&format!("task move totals-failover --to {first}"));
    task.wait_for(|status| status["shards"][0]["node"] == first);
    task.insert(301..=400);
    task.catch_up();
    // A move is not a failover.
    assert_totals(&task.status(), 400, 1);
    Ok(())
}

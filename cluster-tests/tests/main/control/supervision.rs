//! A member either works or exits, whatever happens to its log or its background tasks.

use std::process::Command;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::process::Process;
use tidewire_testbed::servers::http;

#[test(guarantee = "A member keeps working while its log cannot be written")]
fn node_with_a_full_log_disk_takes_a_task_over() -> Result<()> {
    let mut task = super::support::disruptable("full-log", 1, 1).start();
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$0" node --name full --coordinators "$1" 2>/dev/full"#]);
    command.arg(tidewire_testbed::cluster::binary()?).arg(&task.cluster.endpoints[0]);
    let _node = Process::spawn("full", &mut command, &task.cluster.folder().join("full.log"))?;

    task.cluster.kill("node-1")?;
    task.insert(1..=3);
    task.wait_for(|status| status["shards"][0]["node"] == "full");
    assert_eq!(task.ids(), [1, 2, 3]);
    Ok(())
}

#[test(guarantee = "A member exits with the cause if a background task panics")]
fn member_exits_with_the_cause_when_a_background_task_panics() -> Result<()> {
    let of_coordinator = "grpc-health elections membership initial-token revocations
        coordinator-certificate reconcile idle-wal lost-slots failback indicators activity audit-log
        drills alert-rules alert-delivery node-contact quorum-alert";
    let of_node = "agent work-orders cluster-id node-certificate shard-manager pipeline-thread";
    let mut task = super::support::disruptable("panics", 1, 1).start();

    let mut rows = 0;
    for (member, names) in [("node-1", of_node), ("c1", of_coordinator)] {
        let mut log = format!("data/{member}.log");
        for name in names.split_whitespace() {
            task.cluster.points.arm(&format!("panic-{name}"))?;
            task.cluster.wait_for_exit(member)?;
            let lines = std::fs::read_to_string(task.cluster.folder().join(log))?;
            assert_mentions(&lines, &[&format!("background task {name}"), "panicked: a test"]);

            task.cluster.restart(member)?;
            log = format!("{member}.restarted.log");

            // A task that makes no progress between the deaths of its owners would be stopped.
            rows += 1;
            task.insert(rows..=rows);
            if member == "node-1" {
                task.catch_up();
            }
        }
    }

    assert_eq!(task.ids(), Vec::from_iter(1..=rows));
    Ok(())
}

#[test(guarantee = "`/healthz` fails while a background task is blocked")]
fn liveness_check_fails_while_a_background_task_is_blocked() -> Result<()> {
    let cluster = TestCluster::with_flag("blocked_task=3s");
    let url = format!("{}/healthz", cluster.member("node-1")?.http);
    cluster.points.arm("block-agent")?;
    cluster.points.wait_hit("block-agent")?;
    until("the check names the task", || {
        let output = cluster.output(&format!("health {url}"));
        output.code != 0 && output.stdout.contains("background task agent: blocked")
    });

    cluster.points.release("block-agent")?;
    until("the check passes", || http("GET", &url, "").map(Some));
    Ok(())
}

#[test(guarantee = "A task whose owners keep dying is stopped")]
fn task_whose_owners_keep_dying_fails_until_it_is_resumed() -> Result<()> {
    const POINT: &str = "before_init_producer";
    let mut task = super::support::disruptable("fatal", 1, 1).start();
    task.insert(1..=1);
    task.wait_for(|status| status["caughtUp"] == true);

    task.cluster.kill("node-1")?;
    for _ in 0..5 {
        task.cluster.points.arm(POINT)?;
        task.cluster.restart("node-1")?;
        task.cluster.points.wait_hit(POINT)?;
        task.cluster.kill("node-1")?;
        task.cluster.poll("cluster status", |status| status["nodes"][0]["state"] == "gone")?;
    }
    task.cluster.restart("node-1")?;
    task.wait_for_error("Failed", &["owners died", "node-1", "memory"]);

    task.insert(2..=2);
    task.resume();
    assert_eq!(task.ids(), [1, 2]);
    Ok(())
}

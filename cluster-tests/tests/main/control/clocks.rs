//! Nodes with wrong clocks. Kafka 4 rejects a timestamp that is over an hour ahead.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::host_faults::HostFaults;

const TWO_HOURS: i64 = 7_200;

fn start_cluster(faults: &HostFaults, nodes: usize) -> Result<TestCluster> {
    TestCluster::with(ClusterOptions { env: faults.variables(), ..ClusterOptions::of(1, nodes) })
}

#[test(guarantee = "A task moves or retries if its node's clock is wrong")]
fn task_leaves_a_wrong_clock_or_retries_until_it_is_set() -> Result<()> {
    let faults = HostFaults::new()?;
    let task = CdcTask::named("clocks").kafka(&Broker::lease());
    let mut task = task.cluster(start_cluster(&faults, 2)?).start();

    let first = task.settled_owner()?;
    faults.shift_clock(first.pid, TWO_HOURS)?;
    task.insert(1..=1);
    task.wait_settled(Some(&first.name))?;
    task.cluster.poll("cluster status", |status| {
        items(&status["nodes"]).all(|node| {
            (node["clockOffsetMs"].as_i64() > Some(7_000_000)) == (node["id"] == first.name)
        })
    })?;
    assert_mentions(&task.cluster.run("nodes list"), &["CLOCK", " ahead"]);

    let second = task.settled_owner()?;
    faults.shift_clock(second.pid, TWO_HOURS)?;
    task.insert(2..=2);
    task.wait_for_error("Retrying", &[&format!("clock of node {}", second.name)]);
    faults.shift_clock(second.pid, 0)?;
    assert_eq!(task.ids(), [1, 2]);
    Ok(())
}

#[test]
fn copy_skips_no_record_because_of_a_wrong_clock() -> Result<()> {
    let faults = HostFaults::new()?;
    let task = CopyTask::between(Broker::lease(), Broker::lease(), start_cluster(&faults, 1)?);
    let node = task.cluster.member("node-1")?.pid;
    task.source.create_topic("orders", 1, &[])?;
    task.target.create_topic("orders", 1, &[])?;
    task.start("shards: 1\nonBadRecord: skip\nsyncConfigs: {enabled: false}");

    for (count, seconds) in [(1, -TWO_HOURS), (2, TWO_HOURS)] {
        faults.shift_clock(node, seconds)?;
        task.source.write("orders", "order", 0..1);
        task.wait_for(|status| status["error"].to_string().contains("clock of node node-1"));
        faults.shift_clock(node, 0)?;
        assert_eq!(task.prove(&["orders"]), count);
        task.wait_healthy();
    }
    Ok(())
}

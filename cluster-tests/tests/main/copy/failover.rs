//! Each record is copied once while nodes, the leader and brokers fail, and while shards move.

use std::collections::BTreeSet;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::shards::ShardStatus;

use super::{FREEZE, for_freezes, with_three_coordinators};

/// Runs `faults` while each of two partitions per shard gets `rate` records per second, then
/// compares source and target.
fn survives(
    mut task: CopyTask,
    shards: u32,
    rate: u32,
    lines: &str,
    faults: impl FnOnce(&mut CopyTask) -> Result<()>,
) {
    let partitions = 2 * shards;
    task.source.create_topic("orders", partitions, &[]).unwrap();
    task.start(&format!("shards: {shards}\n{lines}"));
    let load = CopyLoad::start(&task.source, "orders", partitions, rate * partitions).unwrap();
    task.wait_for_more_records().unwrap();
    faults(&mut task).unwrap();
    task.wait_for_more_records().unwrap();
    let written = load.finish().unwrap();
    assert_eq!(task.prove(&["orders"]), written);
}

fn owners(shards: &[ShardStatus]) -> BTreeSet<&str> {
    shards.iter().map(|shard| &*shard.node).collect()
}

/// Waits until the shards on `node` have moved, and asserts that no other shard moved or restarted.
fn check_moved_from(task: &CopyTask, node: &str, before: &[ShardStatus]) -> Result<()> {
    task.wait_settled(Some(node))?;
    let after = task.shards()?;
    assert_eq!(before.len(), after.len());
    assert!(owners(before).contains(node), "{node} owned no shards: {before:?}");
    for (old, new) in before.iter().zip(after) {
        let moved = old.node == node;
        assert_eq!(moved, new.epoch > old.epoch, "{old:?} became {new:?}");
        assert!(moved || (new.node == old.node && new.restarts == old.restarts), "{new:?}");
    }
    task.wait_for_more_records()
}

#[test(main_path, guarantee = "Each record is copied once when a node or the leader is killed")]
fn mixed_workload_survives_killed_owner_and_leader() {
    let kill_both =
        |task: &mut CopyTask| faults::kill_owner(task).and_then(|()| faults::kill_leader(task));
    with_three_coordinators(2).prove_under_load("shards: 2", kill_both).unwrap();
}

#[test(main_path, guarantee = "A replaced owner that wakes up writes nothing")]
fn frozen_owner_is_fenced_at_every_fault_point() {
    survives(for_freezes(2), 2, 4, "", |task| {
        let points = ["before_init_producer", "after_claim", "before_end_txn", "after_end_txn"];
        points.into_iter().try_for_each(|point| faults::freeze_at(task, point, FREEZE))
    });
}

#[test(guarantee = "A failed or drained node moves only its own shards")]
fn node_failure_or_drain_moves_only_its_shards() {
    survives(CopyTask::new(3), 6, 4, "", |task| {
        let before = task.shards()?;
        let [killed, drained, _] = Vec::from_iter(owners(&before))[..] else {
            panic!("all nodes must share the task: {before:?}")
        };
        task.cluster.kill(killed)?;
        check_moved_from(task, killed, &before)?;
        let before = task.shards()?;
        task.cluster.run(&format!("nodes drain {drained}"));
        check_moved_from(task, drained, &before)
    });
}

/// Rebalancing starts once the cluster has been stable for 30 s, and moves one shard at a time.
#[test(guarantee = "A new node gets a share of the shards")]
fn shards_rebalance_onto_new_node_under_load() {
    survives(CopyTask::new(2), 6, 4, "", |task| {
        task.cluster.add_node("added", &[])?;
        task.wait_for(|it| {
            items(&it["shards"]).filter(|shard| shard["node"] == "added").count() >= 2
        });
        task.wait_settled(None)?;
        assert_eq!(owners(&task.shards()?).len(), 3, "every node must own a shard");
        Ok(())
    });
}

/// The first shard has so many partitions that it stores its position in parts.
#[test]
fn split_position_survives_a_failover_a_rewind_and_resharding() -> Result<()> {
    let mut task = CopyTask::between(Broker::lease(), Broker::lease(), TestCluster::start(1, 2));
    task.source.create_topic("idle", 150, &[])?;
    task.source.create_topic("orders", 2, &[])?;
    let selection = "topics: [{match: [idle, orders]}]";
    task.start(&format!("shards: 1\n{selection}"));
    let load = CopyLoad::start(&task.source, "orders", 2, 50)?;
    task.wait_for_more_records()?;
    faults::kill_owner(&mut task)?;

    let positions = task.target.records("__tidewire_positions");
    let keys = positions.iter().filter_map(|record| str::from_utf8(record.key.as_ref()?).ok());
    let writes = |part: &str| keys.clone().filter(|key| key.ends_with(part)).count();
    assert!(writes("/part/source/idle") < writes("/part/source/orders"));

    task.pause();
    task.rewind("idle=earliest");
    task.update(&format!("shards: 2\n{selection}"));
    task.wait_for_more_records()?;
    let written = load.finish()?;
    assert_eq!(task.prove(&["orders"]), written);
    Ok(())
}

#[test]
fn many_partitions_survive_owner_kill_and_broker_restart_with_librdkafka() {
    let task = CopyTask::between(Broker::lease(), Broker::lease(), TestCluster::start(1, 2));
    survives(task, 2, 150, "dataPath: librdkafka", |task| {
        faults::kill_owner(task)?;
        faults::restart_broker(&task.source, 0)
    });
}

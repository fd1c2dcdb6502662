//! How shards are spread over the nodes.

use crate::sample;
use crate::simulation::Cluster;

#[test]
fn joining_node_gets_its_share_of_each_task() {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    for task in 0..2 {
        cluster.start_with(task, sample::copy(&format!("t{task}"), 4));
        cluster.steps(100);
    }

    cluster.join(sample::node(1));
    cluster.steps(3_000);
    let moved = cluster
        .state
        .tasks()
        .map(|task| task.shards().filter(|(_, shard)| shard.is_on(&sample::node(1))).count());
    assert_eq!(moved.collect::<Vec<_>>(), [2, 2]);
}

#[test]
fn new_task_is_spread_although_one_node_has_less_load() {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.start_with(0, sample::copy("first", 4));
    cluster.steps(20);
    cluster.join(sample::node(1));
    cluster.steps(20);

    cluster.start_with(1, sample::copy("second", 4));
    cluster.steps(20);
    assert_eq!([0, 1].map(|node| cluster.state.load_of(&sample::node(node))), [6, 2]);
}

#[test]
fn node_is_full_only_of_shards_with_partitions() {
    let mut cluster = Cluster::new();
    cluster.amend_report = Box::new(|_, _, report| report.empty_shards = vec![0, 1, 3, 4, 5]);
    cluster.join(sample::node(0));
    for task in 0..10 {
        cluster.start_with(task, sample::copy(&format!("t{task}"), 6));
    }
    let all_stream = |it: &Cluster| {
        it.state.tasks().all(|task| it.observed.is_streaming(task, it.now.monotonic))
    };
    cluster.until("ten tasks stream", all_stream);

    cluster.kill(&sample::node(0));
    cluster.join(sample::node(0));
    cluster.until("they stream after a restart", all_stream);

    cluster.start_with(10, sample::copy("surplus", 6));
    cluster.steps(100);
    assert_eq!(cluster.state.load_of(&sample::node(0)), 60);
}

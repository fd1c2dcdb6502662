//! Which shards move to a node that joins.

use tidewire_coordinator_core::{CommandKind, TaskAction};

use crate::sample;
use crate::simulation::Cluster;

#[test]
fn joining_node_gets_its_share_of_each_task() {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    for task in 0..2 {
        cluster.create_with(task, sample::copy(&format!("t{task}"), 4));
        cluster.propose(CommandKind::SetDesired {
            task: cluster.task(task),
            action: TaskAction::Start,
        });
        cluster.steps(100);
    }

    cluster.join(sample::node(1));
    cluster.steps(3_000);
    let moved = cluster
        .state
        .tasks()
        .map(|task| task.shards().filter(|(_, shard)| shard.is_on(&sample::node(1))).count());
    assert_eq!(Vec::from_iter(moved), [2, 2]);
}

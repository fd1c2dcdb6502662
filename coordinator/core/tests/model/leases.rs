//! Tests that the owner of an at_least_once shard, which Kafka does not fence, keeps the shard
//! until it confirms the release or its lease has expired.

use std::time::Duration;

use tidewire_coordinator_core::{CommandKind, TaskAction};
use tidewire_shared::ShardId;
use tidewire_shared::documents::spec::Delivery;

use crate::sample;
use crate::simulation::Cluster;

/// Starts one node and one task.
fn started() -> (Cluster, ShardId) {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.steps(5);
    cluster.create_with(0, sample::copy_with_delivery("task-0", 1, Delivery::AtLeastOnce));
    let task = cluster.task(0);
    cluster.propose(CommandKind::SetDesired { task: task.clone(), action: TaskAction::Start });
    let shard = ShardId { task, index: 0 };
    cluster.until("it runs", |it| it.processes[&sample::node(0)].shards.contains_key(&shard));
    (cluster, shard)
}

/// Pauses the task and returns the time until its shard is released.
fn pause_until_released(cluster: &mut Cluster, shard: &ShardId) -> Duration {
    let pause = CommandKind::SetDesired { task: shard.task.clone(), action: TaskAction::Pause };
    cluster.propose(pause);
    let free = |it: &Cluster| it.state.shard(shard).is_some_and(|it| it.assignment().is_none());
    cluster.until("the shard is released", free)
}

#[test]
fn reachable_owner_releases_immediately_on_pause() {
    let (mut cluster, shard) = started();
    let took = pause_until_released(&mut cluster, &shard);
    assert!(took <= Duration::from_millis(500), "{took:?}");
}

#[test]
fn replacement_process_cannot_release_for_owner() {
    let (mut cluster, shard) = started();
    cluster.steps(40);
    cluster.replace(&sample::node(0));
    let took = pause_until_released(&mut cluster, &shard);
    assert!(took >= Duration::from_millis(6_500), "{took:?}");
}

#[test]
fn heartbeat_before_assignment_is_not_a_release() {
    let (mut cluster, shard) = started();
    cluster.with(0, |process| process.frozen = true);
    let session = cluster.observed.session(&sample::node(0)).expect("a session");
    let reported = session.shards.as_ref().is_some_and(|shards| shards.contains_key(&shard));
    assert!(!reported, "the node reported the shard before it froze");
    let took = pause_until_released(&mut cluster, &shard);
    assert!(took >= Duration::from_millis(6_500), "{took:?}");
}

//! Tests when positions are stored. An owner's last one must be stored before its epoch ends: an
//! at_least_once shard resumes from it, so an older one repeats records.

use std::collections::BTreeSet;

use tidewire_coordinator_core::{CommandKind, Shard, TaskAction};
use tidewire_shared::{ShardId, whole_millis};

use crate::sample;
use crate::simulation::Cluster;
use crate::snapshots::running;

fn shard<'c>(cluster: &'c Cluster, id: &ShardId) -> &'c Shard {
    cluster.state.shard(id).expect("the shard")
}

/// Stops the progress of a running shard and calls `end_epoch`, at every step of a heartbeat and
/// checkpoint cycle. Asserts that the last position is stored when the epoch has ended.
fn assert_last_position_is_stored(end_epoch: impl Fn(&mut Cluster, &ShardId)) {
    for steps in 0..20 {
        let mut cluster = running(sample::spec("task-0"));
        let id = ShardId { task: cluster.task(0), index: 0 };
        cluster.until("the first checkpoint", |it| shard(it, &id).checkpoint().is_some());
        cluster.join(sample::node(1));
        cluster.steps(2 + steps);

        cluster.stalled = true;
        let epoch = shard(&cluster, &id).epoch();
        end_epoch(&mut cluster, &id);
        cluster.until("the epoch ends", |it| {
            shard(it, &id).epoch() > epoch || shard(it, &id).assignment().is_none()
        });
        let stored = shard(&cluster, &id).checkpoint().map(|it| it.hint.serial);
        assert_eq!(stored, Some(cluster.serial), "after {steps} steps");
    }
}

fn wait_for_heartbeat(cluster: &mut Cluster, id: &ShardId) {
    cluster.until("the leader has the last position", |it| {
        let report = it.observed.owner_report(id, shard(it, id));
        report.is_some_and(|report| report.hint.serial == it.serial)
    });
}

#[test]
fn pause_stores_the_final_position() {
    assert_last_position_is_stored(|cluster, id| {
        let task = id.task.clone();
        cluster.propose(CommandKind::SetDesired { task, action: TaskAction::Pause });
    });
}

#[test]
fn move_stores_the_final_position() {
    assert_last_position_is_stored(|cluster, id| {
        cluster.propose(CommandKind::MoveShard { shard: id.clone(), node: sample::node(1) });
    });
}

#[test]
fn update_stores_the_last_reported_position() {
    assert_last_position_is_stored(|cluster, id| {
        wait_for_heartbeat(cluster, id);
        let spec = sample::spec_of("task-0", 1);
        cluster.propose(CommandKind::ModifyTask { task: id.task.clone(), spec });
    });
}

#[test]
fn failover_stores_the_last_reported_position() {
    assert_last_position_is_stored(|cluster, id| {
        wait_for_heartbeat(cluster, id);
        cluster.kill(&sample::node(0));
    });
}

#[test]
fn first_positions_are_stored_without_those_of_all_other_shards() {
    let mut cluster = running(sample::spec("task-0"));
    let first = ShardId { task: cluster.task(0), index: 0 };
    let began_at = cluster.now.monotonic;
    let mut stored = BTreeSet::new();
    for number in 1..40 {
        cluster.create(number);
        let id = ShardId { task: cluster.task(number), index: 0 };
        let task = id.task.clone();
        cluster.propose(CommandKind::SetDesired { task, action: TaskAction::Start });
        cluster.until("the first checkpoint", |it| shard(it, &id).checkpoint().is_some());
        stored.insert(shard(&cluster, &first).checkpoint().map(|it| it.at_ms));
        let task = id.task.clone();
        cluster.propose(CommandKind::SetDesired { task, action: TaskAction::Pause });
    }
    let intervals = whole_millis(cluster.now.monotonic.since(began_at))
        / whole_millis(cluster.observed.timing().checkpoint);
    assert!(intervals >= 2, "the test is too short");
    assert!((intervals..=intervals + 2).contains(&(stored.len() as u64)), "{stored:?}");
}

//! Tests the version gate and placement on nodes of different releases. The simulation itself
//! asserts that no directive carries a spec that its node does not support.

use std::sync::Arc;

use tidewire_coordinator_core::{CommandKind, DrainCause, TaskAction};
use tidewire_shared::documents::spec::FilterOn;
use tidewire_shared::{Phase, ShardId, TaskSpec, version};

use crate::missing_secret::{owner, phase, start};
use crate::sample;
use crate::simulation::Cluster;

const OLD: u8 = 0;
const NEW: u8 = 1;

fn with_old_node() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(OLD));
    cluster.with(OLD, |process| process.supported_version = version::OLDEST);
    cluster
}

fn gated_spec(number: u64) -> Arc<TaskSpec> {
    let mut task = sample::postgres(&sample::spec(&format!("task-{number}")));
    task.source.filter_on = FilterOn::Server;
    Arc::new(task.into())
}

fn waiting_reason(cluster: &Cluster) -> Option<String> {
    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    cluster.observed.awaited_upgrade(task, cluster.now.monotonic).map(|it| it.message)
}

fn assert_waits(cluster: &mut Cluster, expected: Phase) {
    cluster.steps(200);
    assert_eq!(phase(cluster, 0), expected);
    let reason = waiting_reason(cluster).expect("a reason");
    assert_eq!(reason, "is waiting for a node that supports `source.filterOn`");
}

fn assert_runs_on(cluster: &mut Cluster, node: u8) {
    cluster.join(sample::node(node));
    cluster.until("the task runs", |it| {
        phase(it, 0) == Phase::Synchronizing && owner(it, 0) == Some(sample::node(node))
    });
    assert_eq!(waiting_reason(cluster), None);
}

#[test]
fn gated_key_is_refused_until_the_version_rises() {
    let create = |spec| CommandKind::CreateTask { task: sample::task(0), spec };
    let modify = CommandKind::ModifyTask { task: sample::task(0), spec: gated_spec(0) };
    for command in [create(gated_spec(0)), modify] {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.state.check_version(&create(sample::spec("task-0"))), Ok(()));
        let refused = cluster.state.check_version(&command).expect_err("not finalized");
        assert!(refused.remedy().text().contains("finalize-upgrade"), "{refused:?}");
        cluster.propose(CommandKind::RaiseClusterVersion { version: version::NEWEST });
        assert_eq!(cluster.state.check_version(&command), Ok(()));
    }
}

#[test]
fn precheck_failover_and_cleanup_wait_for_a_capable_node() {
    let mut cluster = with_old_node();
    cluster.create_with(0, gated_spec(0));
    start(&mut cluster, 0);
    assert_waits(&mut cluster, Phase::Prechecking);
    assert_runs_on(&mut cluster, NEW);
    cluster.kill(&sample::node(NEW));
    assert_waits(&mut cluster, Phase::Retrying);
    cluster.propose(CommandKind::SetDesired { task: cluster.task(0), action: TaskAction::Delete });
    assert_waits(&mut cluster, Phase::Terminated);
    cluster.join(sample::node(NEW));
    cluster.until("the task is removed", |it| it.state.tasks().next().is_none());
}

#[test]
fn updated_task_keeps_its_old_revision_until_a_capable_node_joins() {
    let mut cluster = with_old_node();
    cluster.create(0);
    start(&mut cluster, 0);
    assert_runs_on(&mut cluster, OLD);
    cluster.propose(CommandKind::ModifyTask { task: cluster.task(0), spec: gated_spec(0) });
    assert_waits(&mut cluster, Phase::Modifying);
    assert_eq!(owner(&cluster, 0), Some(sample::node(OLD)));
    assert_runs_on(&mut cluster, NEW);
}

#[test]
fn old_node_gets_nothing_from_balancing_moves_drains_or_a_new_leader() {
    let mut cluster = with_old_node();
    for number in 0..3 {
        cluster.create_with(number, gated_spec(number));
        start(&mut cluster, number);
    }
    assert_runs_on(&mut cluster, NEW);
    cluster.steps(400);
    assert!(cluster.state.shards().all(|(_, _, shard)| shard.move_target().is_none()));

    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    let allowed = |node| cluster.observed.check_support(task, &sample::node(node));
    assert!(allowed(OLD).is_err() && allowed(NEW).is_ok());
    let shard = ShardId { task: cluster.task(0), index: 0 };
    cluster.propose(CommandKind::MoveShard { shard, node: sample::node(OLD) });
    cluster.change_leader();
    cluster.steps(100);
    cluster.propose(CommandKind::DrainNode { node: sample::node(NEW), cause: DrainCause::Asked });
    cluster.steps(100);
    assert_eq!((cluster.owners.len(), cluster.state.load_of(&sample::node(NEW))), (3, 3));
}

#[test]
fn old_node_does_not_count_as_untried_after_a_failure() {
    let mut cluster = with_old_node();
    cluster.join(sample::node(NEW));
    cluster.with(NEW, |process| process.missing_secret = true);
    cluster.create_with(0, gated_spec(0));
    start(&mut cluster, 0);
    cluster.until("the task fails", |it| phase(it, 0) == Phase::Failed);
}

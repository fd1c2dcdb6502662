//! Tests placement when a secret is missing on some nodes.

use tidewire_coordinator_core::{CommandKind, TaskAction, phase_of};
use tidewire_shared::{FaultKind, NodeName, Phase, ShardId};

use crate::sample;
use crate::simulation::Cluster;

/// Starts `tasks` tasks. Nodes numbered `first` and above are missing a secret that the tasks need.
fn started(nodes: u8, first: u8, tasks: u64) -> Cluster {
    let mut cluster = Cluster::new();
    for node in 0..nodes {
        cluster.join(sample::node(node));
        cluster.with(node, |process| process.missing_secret = node >= first);
    }
    cluster.steps(5);
    for task in 0..tasks {
        cluster.create(task);
        start(&mut cluster, task);
    }
    cluster
}

pub(crate) fn start(cluster: &mut Cluster, task: u64) {
    cluster
        .propose(CommandKind::SetDesired { task: cluster.task(task), action: TaskAction::Start });
}

pub(crate) fn phase(cluster: &Cluster, task: u64) -> Phase {
    let task = cluster.state.task(&cluster.task(task)).expect("the task");
    phase_of(task, &cluster.observed)
}

pub(crate) fn owner(cluster: &Cluster, task: u64) -> Option<NodeName> {
    let shard = ShardId { task: cluster.task(task), index: 0 };
    cluster.state.shard(&shard)?.assignment().map(|owner| owner.node.clone())
}

#[test]
fn task_moves_to_only_node_with_secret() {
    let mut cluster = started(6, 1, 5);
    for task in 0..5 {
        cluster.until("it runs", |it| {
            assert_ne!(phase(it, task), Phase::Failed);
            phase(it, task) == Phase::Synchronizing
        });
        assert_eq!(owner(&cluster, task), Some(sample::node(0)));
    }
    // The other nodes are empty, so rebalancing tries each task on each of them, but only once.
    cluster.steps(10_000);
    let assignments = cluster.owners.len();
    assert!(assignments <= 5 * 6 * 2, "{assignments}");
    cluster.steps(2_000);
    assert_eq!(cluster.owners.len(), assignments);
}

#[test]
fn task_fails_if_no_node_has_secret_and_restart_retries_all() {
    let mut cluster = started(4, 0, 1);
    cluster.until("it fails", |it| phase(it, 0) == Phase::Failed);
    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    assert_eq!(task.fault().map(|fault| fault.kind), Some(FaultKind::NodeState));
    let tried: std::collections::BTreeSet<_> = cluster.owners.values().collect();
    assert_eq!(tried.len(), 4);
    cluster.steps(20);
    // The operator adds the secret file on the node that was tried first.
    let first = cluster.owners.first_key_value().map(|(_, (node, _))| node.clone());
    let repaired = (0..4).find(|node| Some(sample::node(*node)) == first).expect("a node");
    cluster.with(repaired, |process| process.missing_secret = false);
    start(&mut cluster, 0);
    cluster.until("it runs", |it| phase(it, 0) == Phase::Synchronizing);
    assert_eq!(owner(&cluster, 0), first);
}

#[test]
fn node_without_secret_does_not_block_rebalancing() {
    let mut cluster = started(1, 1, 6);
    cluster.join(sample::node(1));
    cluster.with(1, |process| process.missing_secret = true);
    // Every task is tried once on the new node.
    cluster.steps(6_000);
    assert_eq!(cluster.state.load_of(&sample::node(0)), 6);
    cluster.join(sample::node(2));
    cluster.steps(3_000);
    assert_eq!(cluster.state.load_of(&sample::node(2)), 3);
}

#[test]
fn pause_resets_avoided_nodes() {
    let mut cluster = started(2, 0, 1);
    cluster.with(1, |process| process.missing_secret = false);
    cluster.until("it runs", |it| phase(it, 0) == Phase::Synchronizing);
    assert_eq!(owner(&cluster, 0), Some(sample::node(1)));
    cluster.with(0, |process| process.missing_secret = false);
    for action in [TaskAction::Pause, TaskAction::Resume] {
        cluster.propose(CommandKind::SetDesired { task: cluster.task(0), action });
        cluster.steps(20);
    }
    cluster.kill(&sample::node(1));
    cluster.until("it runs there", |it| {
        owner(it, 0) == Some(sample::node(0)) && phase(it, 0) == Phase::Synchronizing
    });
}

#[test]
fn precheck_retries_node_with_transient_error() {
    let mut cluster = started(2, 2, 0);
    let kinds = [FaultKind::Coordination, FaultKind::NodeState];
    for (node, kind) in (0..).zip(kinds) {
        cluster.with(node, |process| process.work_error = Some(kind));
    }
    cluster.create(0);
    start(&mut cluster, 0);
    let order = format!("ask {} to precheck", sample::node(1));
    cluster
        .until("both were asked", |it| it.actions.iter().any(|(_, act)| act.starts_with(&order)));
    cluster.with(0, |process| process.work_error = None);
    cluster.until("it runs", |it| {
        assert_ne!(phase(it, 0), Phase::PrecheckFailed);
        phase(it, 0) == Phase::Synchronizing
    });
}

#[test]
fn flapping_node_does_not_block_rebalancing() {
    let mut cluster = started(1, 1, 6);
    cluster.steps(20);
    cluster.join(sample::node(2));
    for _ in 0..80 {
        cluster.replace(&sample::node(1));
        cluster.steps(100);
    }
    assert_eq!(cluster.state.load_of(&sample::node(1)), 0);
    assert_eq!(cluster.state.load_of(&sample::node(2)), 3);
}

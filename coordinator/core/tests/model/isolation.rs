//! Tests failover from a node that cannot reach the source or target of its shards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidewire_coordinator_core::CommandKind;
use tidewire_coordinator_core::leader::routes::ProbeResult;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{Fault, FaultKind, Phase, TaskSpec};

use crate::missing_secret::{owner, phase, start};
use crate::sample;
use crate::simulation::Cluster;

pub(crate) fn reachable() -> ProbeResult {
    Ok(BTreeSet::new())
}

pub(crate) fn unreachable() -> ProbeResult {
    Err(Fault::new(FaultKind::SourceUnreachable, "db:5432", "no response"))
}

fn without_brokers(brokers: &[&str]) -> ProbeResult {
    Ok(brokers.iter().map(ToString::to_string).collect())
}

/// Runs the tasks on node 0, and then adds idle nodes up to a total of `nodes`.
fn on_first_node(nodes: u8, specs: impl IntoIterator<Item = Arc<TaskSpec>>) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.steps(5);
    for (task, spec) in (0..).zip(specs) {
        cluster.create_with(task, spec);
        start(&mut cluster, task);
        cluster.until("it runs", |it| phase(it, task) == Phase::Synchronizing);
    }
    (1..nodes).for_each(|node| cluster.join(sample::node(node)));
    cluster.steps(10);
    cluster
}

fn one_task(nodes: u8) -> Cluster {
    on_first_node(nodes, [sample::spec("orders")])
}

fn set_route(cluster: &mut Cluster, node: u8, route: ProbeResult) {
    cluster.with(node, |process| process.route = route);
}

fn streams_on(cluster: &Cluster, node: u8) -> bool {
    owner(cluster, 0) == Some(sample::node(node)) && phase(cluster, 0) == Phase::Synchronizing
}

fn rounds(cluster: &Cluster) -> Vec<&str> {
    let actions = cluster.actions.iter().map(|(_, action)| action.as_str());
    actions.filter(|action| action.contains("to probe")).collect()
}

#[test]
fn shard_leaves_an_isolated_owner_in_either_delivery_mode() {
    for delivery in [Delivery::ExactlyOnce, Delivery::AtLeastOnce] {
        let mut cluster = on_first_node(2, [sample::copy_with_delivery("copy", 1, delivery)]);
        set_route(&mut cluster, 0, unreachable());
        let elapsed = cluster.until("it moves", |it| streams_on(it, 1));
        assert!(elapsed < Duration::from_secs(15), "{delivery:?}: {elapsed:?}");
        assert_eq!(cluster.owners.len(), 2);
    }
}

#[test]
fn shard_moves_only_to_a_node_that_has_connected() {
    let mut cluster = one_task(8);
    (0..8).filter(|node| *node != 3).for_each(|it| set_route(&mut cluster, it, unreachable()));
    cluster.until("it moves", |it| streams_on(it, 3));
    assert_eq!(cluster.owners.len(), 2);
}

#[test]
fn shard_stays_if_no_node_can_connect_and_when_the_server_returns() {
    // The owner is the last to see the server again, at every moment of a round.
    for outage_steps in (600..700).step_by(7) {
        let mut cluster = one_task(3);
        (0..3).for_each(|node| set_route(&mut cluster, node, unreachable()));
        cluster.steps(outage_steps);
        assert!((5..=8).contains(&rounds(&cluster).len()), "{:?}", rounds(&cluster));
        (1..3).for_each(|node| set_route(&mut cluster, node, reachable()));
        cluster.steps(30);
        set_route(&mut cluster, 0, reachable());
        cluster.steps(300);
        assert_eq!(cluster.owners.len(), 1, "after {outage_steps} steps");
    }
}

#[test]
fn rejected_login_is_no_evidence_on_either_node() {
    let rejected = Err(Fault::new(FaultKind::SourceLogin, "db:5432", "wrong password"));
    for routes in [[rejected.clone(), reachable()], [unreachable(), rejected]] {
        let mut cluster = one_task(2);
        (0..).zip(routes).for_each(|(node, route)| set_route(&mut cluster, node, route));
        cluster.steps(600);
        assert!(!rounds(&cluster).is_empty() && cluster.owners.len() == 1);
    }
}

#[test]
fn shard_moves_for_single_brokers_only_if_the_other_node_reaches_strictly_more() {
    let cases: [(&[&str], bool); 3] = [(&["k1"], true), (&["k1", "k2"], false), (&["k3"], false)];
    for (missed_by_other, moves) in cases {
        let mut cluster = one_task(2);
        set_route(&mut cluster, 0, without_brokers(&["k1", "k2"]));
        set_route(&mut cluster, 1, without_brokers(missed_by_other));
        cluster.steps(1_200);
        assert_eq!(cluster.owners.len(), 1 + usize::from(moves), "{missed_by_other:?}");
    }
}

#[test]
fn stall_with_another_cause_is_probed_by_the_owner_alone_and_healthy_shards_not_at_all() {
    let mut cluster = one_task(3);
    cluster.delay = Duration::from_mins(1);
    cluster.steps(300);
    assert_eq!(rounds(&cluster), [""; 0], "the shard is behind, but commits");
    cluster.stalled = true;
    cluster.steps(600);
    let rounds = rounds(&cluster);
    assert!(rounds.len() > 1 && rounds[1..].iter().all(|it| it.starts_with("ask node-0 to")));
    assert_eq!(cluster.owners.len(), 1);
}

#[test]
fn tasks_of_one_route_share_their_probes_and_return_only_after_the_node_has_recovered() {
    let mut cluster = on_first_node(2, (0..8).map(|it| sample::spec(&format!("task-{it}"))));
    set_route(&mut cluster, 0, unreachable());
    cluster.until("all move", |it| it.state.load_of(&sample::node(1)) == 8);
    assert_eq!(rounds(&cluster).len(), 2);
    cluster.steps(6_000);
    assert_eq!(cluster.owners.len(), 16, "rebalancing avoids the isolated node");

    // The precheck and the shard of a new task avoid it too.
    cluster.with(0, |process| process.work_error = Some(FaultKind::SourceUnreachable));
    cluster.create(8);
    start(&mut cluster, 8);
    let elapsed = cluster.until("it is assigned", |it| owner(it, 8).is_some());
    assert!(elapsed < Duration::from_secs(1) && owner(&cluster, 8) == Some(sample::node(1)));

    set_route(&mut cluster, 0, reachable());
    cluster.steps(400);
    assert_eq!(cluster.state.load_of(&sample::node(0)), 0, "the route may be flapping");
    cluster.until("it is balanced", |it| it.state.load_of(&sample::node(0)) == 4);
    let total = rounds(&cluster).len();
    cluster.steps(300);
    assert_eq!(rounds(&cluster).len(), total);
}

#[test]
fn recovered_node_takes_over_when_its_successor_is_isolated() {
    let mut cluster = one_task(2);
    for (from, to) in [(0, 1), (1, 0)] {
        set_route(&mut cluster, from, unreachable());
        set_route(&mut cluster, to, reachable());
        assert!(cluster.until("it moves", |it| streams_on(it, to)) < Duration::from_secs(25));
    }
}

#[test]
fn new_leader_completes_the_failover_at_any_step() {
    for steps in 100..125 {
        let mut cluster = one_task(2);
        set_route(&mut cluster, 0, unreachable());
        cluster.steps(steps);
        cluster.change_leader();
        assert!(cluster.until("it moves", |it| streams_on(it, 1)) < Duration::from_secs(15));
        assert_eq!(cluster.owners.len(), 2);
    }
}

#[test]
fn probes_of_many_routes_are_limited_and_every_route_gets_its_turn() {
    const TASKS: u64 = 50;
    let mut cluster = Cluster::new();
    (0..6).for_each(|node| cluster.join(sample::node(node)));
    cluster.steps(5);
    for task in 0..TASKS {
        let mut spec = sample::postgres(&sample::spec(&format!("task-{task}")));
        spec.source.hosts = vec![format!("db-{task}:5432")];
        cluster.create_with(task, Arc::new(spec.into()));
        start(&mut cluster, task);
    }
    cluster.steps(20);
    (0..6).for_each(|node| set_route(&mut cluster, node, unreachable()));
    cluster.steps(40);
    assert_eq!(rounds(&cluster).len(), 32);
    cluster.steps(40);
    assert_eq!(rounds(&cluster).len() as u64, TASKS);
}

#[test]
fn nothing_is_probed_without_a_second_node_that_could_take_over() {
    let mut cluster = one_task(2);
    let cause = tidewire_coordinator_core::DrainCause::Asked;
    cluster.propose(CommandKind::DrainNode { node: sample::node(1), cause });
    set_route(&mut cluster, 0, unreachable());
    cluster.steps(300);
    assert!(rounds(&cluster).is_empty() && cluster.owners.len() == 1);
}

#[test]
fn task_with_a_wrong_password_does_not_keep_others_on_the_isolated_owner() {
    let mut cluster = on_first_node(2, ["orders", "broken"].map(sample::spec));
    cluster.rejected_logins.insert(cluster.task(1));
    set_route(&mut cluster, 0, unreachable());
    let elapsed = cluster.until("it moves", |it| streams_on(it, 1));
    assert!(elapsed < Duration::from_secs(30), "{elapsed:?}");
}

#[test]
fn crash_soon_after_a_failover_tries_the_former_owner_before_a_quarantine() {
    let mut cluster = one_task(2);
    set_route(&mut cluster, 0, unreachable());
    cluster.until("it moves", |it| streams_on(it, 1));
    set_route(&mut cluster, 0, reachable());
    cluster.steps(100);
    cluster.fail(0, FaultKind::Internal);
    cluster.until("it moves back", |it| streams_on(it, 0));
}

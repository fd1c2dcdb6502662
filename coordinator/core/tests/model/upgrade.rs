//! Tests the version gate and placement on nodes of different releases. The simulation itself
//! asserts that no directive carries a spec that its node does not support.

use std::sync::Arc;

use tidewire_coordinator_core::{CommandKind, DrainCause, TaskAction};
use tidewire_shared::documents::connection::Endpoint;
use tidewire_shared::documents::spec::KafkaTarget;
use tidewire_shared::{Phase, ShardId, TaskSpec, version};

use crate::missing_secret::{owner, phase, start};
use crate::simulation::Cluster;
use crate::{connections, sample};

const OLD: u8 = 0;
const NEW: u8 = 1;

fn with_old_node() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(OLD));
    cluster.with(OLD, |process| process.supported_version = version::OLDEST);
    cluster
}

fn gated_spec(number: u64) -> Arc<TaskSpec> {
    let mut spec = sample::spec(&format!("task-{number}"));
    Arc::make_mut(&mut spec).target_mut().security.skip_hostname_verification = true;
    spec
}

fn apply_connection(gated: bool) -> CommandKind {
    let mut connection = connections::kafka("bus");
    let Endpoint::Kafka(kafka) = &mut connection.endpoint else { unreachable!() };
    kafka.security.skip_hostname_verification = gated;
    CommandKind::ApplyConnection { connection: Arc::new(connection) }
}

fn waiting_reason(cluster: &Cluster) -> Option<String> {
    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    cluster
        .observed
        .awaited_upgrade(&cluster.state, task, cluster.now.monotonic)
        .map(|it| it.message)
}

fn assert_waits(cluster: &mut Cluster, expected: Phase) {
    cluster.steps(200);
    assert_eq!(phase(cluster, 0), expected);
    let reason = waiting_reason(cluster).expect("a reason");
    assert_eq!(reason, "is waiting for a node that supports skipHostnameVerification");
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
    let mut copy = sample::copy("copy", 1);
    let TaskSpec::KafkaToKafka(task) = Arc::make_mut(&mut copy) else { unreachable!() };
    task.source.security.skip_hostname_verification = true;
    for command in [
        CommandKind::CreateTask { task: sample::task(0), spec: copy },
        CommandKind::ModifyTask { task: sample::task(0), spec: gated_spec(0) },
        apply_connection(true),
    ] {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.state.check_version(&apply_connection(false)), Ok(()));
        let refused = cluster.state.check_version(&command).expect_err("version 1");
        assert!(refused.remedy().text().contains("finalize-upgrade"), "{refused:?}");
        cluster.propose(CommandKind::RaiseClusterVersion { version: 2 });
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
fn updated_connection_takes_the_task_off_an_old_node() {
    let mut cluster = with_old_node();
    cluster.propose(apply_connection(false));
    let mut spec = sample::spec("task-0");
    *Arc::make_mut(&mut spec).target_mut() =
        KafkaTarget { connection: "bus".parse().ok(), ..KafkaTarget::default() };
    cluster.create_with(0, spec);
    start(&mut cluster, 0);
    assert_runs_on(&mut cluster, OLD);
    cluster.propose(apply_connection(true));
    assert_waits(&mut cluster, Phase::Retrying);
    assert_eq!(owner(&cluster, 0), None);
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
    let allowed = |node| cluster.observed.check_support(&cluster.state, task, &sample::node(node));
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

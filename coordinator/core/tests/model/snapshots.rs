//! Tests snapshot requests and task health.

use std::sync::Arc;

use tidewire_coordinator_core::{
    CommandKind, CommandOutcome, CommandRejection, RaftCommand, TaskAction, apply,
    changed_immutable_key, difference,
};
use tidewire_shared::documents::spec::{Delivery, PostgresTask, SnapshotMode};
use tidewire_shared::{FaultKind, Health, Phase, TaskName, TaskSpec, WallTime};

use crate::missing_secret::{phase, start};
use crate::sample;
use crate::simulation::Cluster;

pub(crate) fn running(spec: Arc<TaskSpec>) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.create_with(0, spec);
    start(&mut cluster, 0);
    cluster.until("the task runs", |it| phase(it, 0) == Phase::Synchronizing);
    cluster
}

fn name() -> TaskName {
    "task-0".parse().expect("a name")
}

fn command(cluster: &Cluster, oids: &[u32], cancel: bool) -> CommandKind {
    let tables = oids.iter().map(|oid| (*oid, format!("public.t{oid}"))).collect();
    CommandKind::RequestSnapshot { task: cluster.task(0), tables, cancel }
}

fn request(
    cluster: &mut Cluster,
    oids: &[u32],
    cancel: bool,
) -> Result<CommandOutcome, CommandRejection> {
    let command = RaftCommand::internal(cluster.now.wall, command(cluster, oids, cancel));
    apply(&mut cluster.state, &command)
}

fn stored(cluster: &Cluster) -> Vec<(Vec<u32>, bool)> {
    let requests = cluster.state.snapshot_requests(&name()).iter();
    requests.map(|request| (request.tables.clone(), request.cancel)).collect()
}

fn act(cluster: &mut Cluster, action: TaskAction) {
    cluster.propose(CommandKind::SetDesired { task: cluster.task(0), action });
}

fn health(cluster: &Cluster) -> Health {
    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    cluster.observed.task_health(task, cluster.now.monotonic)
}

#[test]
fn request_restarts_the_shard_until_the_upgrade_is_finalized() {
    let mut cluster = running(sample::spec("task-0"));
    cluster.join(sample::node(1));
    request(&mut cluster, &[7], false).expect("accepted");
    assert_ne!(phase(&cluster, 0), Phase::Synchronizing, "the report predates the request");
    cluster.change_leader();
    cluster.steps(100);
    assert_eq!(phase(&cluster, 0), Phase::Synchronizing);
    let owners: Vec<_> = cluster.owners.values().map(|(node, _)| node.clone()).collect();
    assert_eq!(owners, [sample::node(0), sample::node(0)]);
    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    assert_eq!(task.history().next_back().expect("an entry").what, "snapshot public.t7");

    act(&mut cluster, TaskAction::Delete);
    cluster.until("the task is removed", |it| it.state.tasks().next().is_none());
    assert_eq!(stored(&cluster), []);
}

#[test]
fn later_requests_supersede_earlier_ones() {
    let mut cluster = running(sample::spec("task-0"));
    for (oids, cancel) in [(&[9][..], false), (&[], false), (&[1, 2], false), (&[3], false)] {
        request(&mut cluster, oids, cancel).expect("accepted");
    }
    request(&mut cluster, &[2, 3], true).expect("accepted");
    assert_eq!(stored(&cluster), [(vec![], false), (vec![1], false), (vec![2, 3], true)]);
    request(&mut cluster, &[], true).expect("accepted");
    assert_eq!(stored(&cluster), [(vec![], true)]);

    for first in (0..40_000).step_by(4_000) {
        let oids: Vec<_> = (first..first + 4_000).collect();
        request(&mut cluster, &oids, false).expect("accepted");
    }
    let firsts: Vec<_> = stored(&cluster).iter().map(|(oids, _)| oids[0]).collect();
    assert_eq!(firsts, [28_000, 32_000, 36_000]);
}

#[test]
fn request_ids_follow_the_time_and_never_fall() {
    let mut cluster = running(sample::spec("task-0"));
    let ids = [5_000, 5_000, 10, -1, 9_000].map(|millis| {
        cluster.now.wall = WallTime::from_millis(millis);
        request(&mut cluster, &[], false).expect("accepted");
        cluster.state.last_snapshot_request(&name())
    });
    assert_eq!(ids, [5_000, 5_001, 5_002, 5_003, 9_000]);
}

#[test]
fn only_running_exactly_once_cdc_tasks_accept_requests() {
    let cdc = sample::postgres(&sample::spec("task-0"));
    let at_least_once = PostgresTask { delivery: Delivery::AtLeastOnce, ..cdc };
    let mut paused = running(sample::spec("task-0"));
    act(&mut paused, TaskAction::Pause);
    for (mut cluster, message, remedy) in [
        (running(sample::copy("task-0", 1)), "only to PostgreSQL", "task rewind task-0"),
        (
            running(Arc::new(at_least_once.into())),
            "require delivery: exactly_once",
            "create a task",
        ),
        (paused, "the task is Paused", "task resume task-0"),
    ] {
        let refused = request(&mut cluster, &[], false).expect_err("refused");
        assert!(refused.message.contains(message), "{refused:?}");
        assert!(refused.remedy().text().contains(remedy), "{refused:?}");
        assert_eq!(stored(&cluster), []);
    }
}

#[test]
fn snapshot_keys_may_change_after_the_task_has_run() {
    let old = sample::spec("task-0");
    let mut new = sample::postgres(&old);
    new.snapshot.mode = SnapshotMode::NewTables;
    let new = new.into();
    assert_eq!(changed_immutable_key(&old, &new), None);
    let changes = difference(&old, &new);
    let changes: Vec<_> =
        changes.iter().map(|it| (it.path.as_str(), it.old.as_deref(), it.new.as_deref())).collect();
    assert_eq!(changes, [("snapshot.mode", Some("never"), Some("new_tables"))]);
}

#[test]
fn task_is_healthy_only_with_a_current_report_without_table_errors() {
    let mut cluster = running(sample::spec("task-0"));
    assert_eq!(health(&cluster), Health::Healthy);
    cluster.tables = vec![sample::waiting_table("public.a", true, FaultKind::SourceDenied)];
    cluster.steps(10);
    assert_eq!((phase(&cluster, 0), health(&cluster)), (Phase::Synchronizing, Health::Degraded));
    cluster.tables[0].fault = None;
    cluster.steps(10);
    assert_eq!(health(&cluster), Health::Healthy);

    cluster.change_leader();
    assert_eq!(health(&cluster), Health::Unknown);
    cluster.until("a report", |it| health(it) == Health::Healthy);
    act(&mut cluster, TaskAction::Pause);
    assert_eq!(health(&cluster), Health::Unknown);
    act(&mut cluster, TaskAction::Resume);
    cluster.with(0, |process| process.frozen = true);
    cluster.until("the report is outdated", |it| health(it) == Health::Unknown);
    cluster.until("the node is gone", |it| health(it) == Health::Degraded);
    cluster.with(0, |process| process.frozen = false);
    cluster.until("a report", |it| health(it) == Health::Healthy);
    cluster.fail(0, FaultKind::SourceState);
    cluster.until("the task fails", |it| health(it) == Health::Failed);
}

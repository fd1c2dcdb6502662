//! Tests restores of an earlier state while the nodes of the lost cluster keep running.

use std::sync::Arc;

use tidewire_coordinator_core::apply::restore::RestoreOptions;
use tidewire_coordinator_core::{
    ClusterState, CommandKind, RaftCommand, TaskAction, apply, check, phase_of,
};
use tidewire_shared::documents::spec::{AtLimit, Delivery};
use tidewire_shared::{Desired, Epoch, FaultKind, Phase, TaskSpec, WallTime, version};

use crate::sample;
use crate::simulation::Cluster;

fn with_running_task() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.steps(5);
    start(&mut cluster, 0, sample::spec("task-0"));
    cluster
}

fn start(cluster: &mut Cluster, number: u64, spec: Arc<TaskSpec>) {
    cluster.create_with(number, spec);
    request(cluster, number, TaskAction::Start);
    cluster.until("a checkpoint", |it| {
        it.state.task(&it.task(number)).expect("the task").started_before()
    });
}

fn request(cluster: &mut Cluster, number: u64, action: TaskAction) {
    cluster.propose(CommandKind::SetDesired { task: cluster.task(number), action });
}

/// Returns the names of the tasks that were held.
fn restore(cluster: &mut Cluster, backup: &ClusterState, options: RestoreOptions) -> Vec<String> {
    cluster.state = backup.clone();
    let notices = cluster.state.restore(cluster.now.wall, options);
    assert_eq!(check(&cluster.state), []);
    cluster.change_leader();
    cluster.steps(100);
    notices.iter().map(|it| it.task.to_string()).collect()
}

fn phase(cluster: &Cluster, number: u64) -> Phase {
    phase_of(cluster.state.task(&cluster.task(number)).expect("the task"), &cluster.observed)
}

fn running_epochs(cluster: &Cluster) -> Vec<Epoch> {
    cluster.processes.values().flat_map(|it| it.shards.values()).map(|(epoch, _)| *epoch).collect()
}

#[test]
fn each_restore_of_one_backup_supersedes_all_earlier_owners() {
    let mut cluster = with_running_task();
    let backup = cluster.state.clone();
    for created_later in 1..=2 {
        for action in [TaskAction::Pause, TaskAction::Resume].repeat(3) {
            request(&mut cluster, 0, action);
            cluster.steps(20);
        }
        start(&mut cluster, created_later, sample::spec("later"));
        let highest = running_epochs(&cluster).into_iter().max().unwrap();
        assert!(restore(&mut cluster, &backup, RestoreOptions::default()).is_empty());
        assert!(cluster.state.restored().unwrap().counter_floor() > highest.0);
        assert!(matches!(running_epochs(&cluster)[..], [only] if only > highest));
        assert_eq!(phase(&cluster, 0), Phase::Synchronizing);
    }
}

#[test]
fn tasks_that_cannot_be_verified_are_held() {
    let mut cluster = with_running_task();
    start(&mut cluster, 1, sample::copy_with_delivery("task-1", 1, Delivery::AtLeastOnce));
    start(&mut cluster, 2, sample::spec("task-2"));
    request(&mut cluster, 2, TaskAction::Delete);
    for number in 3..=5 {
        cluster.create(number);
    }
    request(&mut cluster, 3, TaskAction::Start);
    request(&mut cluster, 5, TaskAction::Delete);
    cluster.propose(CommandKind::RemoveTask { task: cluster.task(5), left: vec!["slot s".into()] });

    let backup = cluster.state.clone();
    let held = restore(&mut cluster, &backup, RestoreOptions::default());
    assert_eq!(held, ["task-1", "task-2", "task-3", "task-5"]);
    assert_eq!(
        [0, 1, 3, 4].map(|number| phase(&cluster, number)),
        [Phase::Synchronizing, Phase::Failed, Phase::Failed, Phase::NotStarted]
    );
    assert_eq!(cluster.state.task(&cluster.task(2)).unwrap().desired(), Desired::Terminated);
    let cleans_up = |action: &str| action.contains("clean up") || action.contains("sweep");
    assert!(!cluster.actions.iter().any(|(_, action)| cleans_up(action)));
    for number in [1, 3] {
        request(&mut cluster, number, TaskAction::Resume);
        cluster.until("it runs", |it| phase(it, number) == Phase::Synchronizing);
    }
}

#[test]
fn paused_restore_stops_surviving_owners() {
    let mut cluster = with_running_task();
    let backup = cluster.state.clone();
    restore(&mut cluster, &backup, RestoreOptions { pause: true, ..RestoreOptions::default() });
    assert_eq!((phase(&cluster, 0), running_epochs(&cluster)), (Phase::Paused, vec![]));
}

#[test]
fn backup_of_an_unsupported_version_is_raised() {
    let mut state = ClusterState::default();
    let bootstrap = CommandKind::Bootstrap { cluster: "c1".parse().expect("an ID") };
    apply(&mut state, &RaftCommand::internal(WallTime::default(), bootstrap)).expect("applied");
    assert_eq!(state.cluster_version(), 1);
    state.restore(WallTime::default(), RestoreOptions::default());
    assert_eq!(state.cluster_version(), version::OLDEST);
}

#[test]
fn restored_task_does_not_drop_its_slot_until_it_has_run_again() {
    let mut cluster = with_running_task();
    let mut spec = sample::postgres(&sample::spec("task-1"));
    spec.source.wal_budget.at_limit = AtLimit::DropSlot;
    start(&mut cluster, 1, Arc::new(spec.into()));
    let policy = |it: &Cluster| {
        let spec = it.state.idle_slot_spec(it.state.task(&it.task(1)).expect("the task"));
        sample::postgres(&spec).source.wal_budget.at_limit
    };
    assert_eq!(policy(&cluster), AtLimit::DropSlot);
    let backup = cluster.state.clone();
    restore(&mut cluster, &backup, RestoreOptions { pause: true, ..RestoreOptions::default() });
    assert_eq!(policy(&cluster), AtLimit::Alert);
    request(&mut cluster, 1, TaskAction::Resume);
    cluster.until("the policy applies again", |it| policy(it) == AtLimit::DropSlot);
}

#[test]
fn earlier_failure_does_not_hide_the_hold() {
    let mut cluster = with_running_task();
    start(&mut cluster, 1, sample::copy_with_delivery("task-1", 1, Delivery::AtLeastOnce));
    cluster.fail(1, FaultKind::SourceState);
    cluster.until("it fails", |it| it.state.task(&it.task(1)).unwrap().fault().is_some());
    for _ in 0..2 {
        let backup = cluster.state.clone();
        restore(&mut cluster, &backup, RestoreOptions::default());
        let message = &cluster.state.task(&cluster.task(1)).unwrap().fault().unwrap().message;
        for cause in ["only the offsets in the backup", "was told to fail"] {
            assert_eq!(message.matches(cause).count(), 1, "{message}");
        }
    }
}

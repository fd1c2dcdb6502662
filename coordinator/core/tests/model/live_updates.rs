//! Tests which requests and edits reach a running owner under its epoch, and which restart it.

use std::sync::Arc;

use tidewire_coordinator_core::{CommandKind, ObservedShardPhase};
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::{ByteSize, Epoch, FaultKind, Phase, ShardId, version};

use crate::missing_secret::{phase, start};
use crate::sample;
use crate::simulation::Cluster;
use crate::snapshots::running;

type Edit = fn(&mut PostgresTask);

const LIVE_EDITS: [Edit; 4] = [
    |task| task.objects[0].topic.push_str("-2"),
    |task| task.limits.rows_per_second = 10,
    |task| task.limits.bytes_per_second = ByteSize(1_000),
    |task| task.snapshot.rows_per_second = Some(10),
];
const RESTARTING_EDIT: Edit = |task| task.limits.record_bytes = ByteSize(5_000);

fn finalize(cluster: &mut Cluster) {
    cluster.propose(CommandKind::RaiseClusterVersion { version: version::NEWEST });
}

fn finalized() -> Cluster {
    let mut cluster = running(sample::spec("task-0"));
    finalize(&mut cluster);
    cluster
}

/// Applies an edit, and returns as soon as its precheck has passed.
fn edit(cluster: &mut Cluster, change: Edit) {
    let id = cluster.task(0);
    let task = cluster.state.task(&id).expect("the task");
    let revision = task.revision() + 1;
    let mut spec = sample::postgres(task.spec());
    change(&mut spec);
    cluster.propose(CommandKind::ModifyTask { task: id.clone(), spec: Arc::new(spec.into()) });
    let report = tidewire_shared::status::precheck::PrecheckReport { at_ms: 1, items: Vec::new() };
    cluster.propose(CommandKind::RecordRevision { task: id.clone(), revision, report });
    assert_eq!(cluster.state.task(&id).expect("the task").revision(), revision);
}

fn request(cluster: &mut Cluster) {
    let task = cluster.task(0);
    cluster.propose(CommandKind::RequestSnapshot { task, tables: [].into(), cancel: false });
}

/// Waits until the owner has the newest revision and request, and returns the epoch that it keeps.
fn settled_epoch(cluster: &mut Cluster) -> Epoch {
    let id = ShardId { task: cluster.task(0), index: 0 };
    cluster.until("the owner is up to date", |cluster| {
        let task = cluster.state.task(&id.task).expect("the task");
        let version = cluster.processes[&sample::node(0)].versions[&id];
        version.revision == task.revision()
            && version.last_request == cluster.state.last_snapshot_request(task.name())
            && phase(cluster, 0) == Phase::Synchronizing
    });
    cluster.steps(20);
    cluster.actions.clear();
    cluster.steps(50);
    assert!(!cluster.actions.iter().any(|(_, action)| action.starts_with("send")));
    cluster.state.shard(&id).expect("the shard").epoch()
}

#[test]
fn requests_and_edits_of_tables_and_rates_keep_the_epoch() {
    let mut cluster = finalized();
    for change in LIVE_EDITS {
        edit(&mut cluster, change);
        assert_eq!(settled_epoch(&mut cluster), Epoch(1));
    }
    request(&mut cluster);
    assert_eq!(settled_epoch(&mut cluster), Epoch(1));
}

#[test]
fn update_survives_a_lost_message_and_a_change_of_leader() {
    let mut cluster = finalized();
    request(&mut cluster);
    cluster.step();
    cluster.with(0, |process| assert_eq!(process.inbox.drain(..).count(), 1));
    assert_eq!(settled_epoch(&mut cluster), Epoch(1));

    edit(&mut cluster, LIVE_EDITS[0]);
    cluster.step();
    cluster.change_leader();
    assert_eq!(settled_epoch(&mut cluster), Epoch(1));
    cluster.change_leader();
    assert_eq!(settled_epoch(&mut cluster), Epoch(1));
}

#[test]
fn task_is_modifying_until_the_revision_is_in_force() {
    let mut cluster = finalized();
    cluster.amend_report = Box::new(|_, _, report| report.revision = 1);
    edit(&mut cluster, LIVE_EDITS[0]);
    for _ in 0..50 {
        assert_eq!(phase(&cluster, 0), Phase::Modifying);
        cluster.step();
    }
    cluster.amend_report = Box::new(|_, _, _| ());
    assert_eq!(settled_epoch(&mut cluster), Epoch(1));
}

#[test]
fn other_edits_and_a_rename_restart_the_shard() {
    let mut cluster = finalized();
    edit(&mut cluster, RESTARTING_EDIT);
    edit(&mut cluster, LIVE_EDITS[0]);
    assert_eq!(settled_epoch(&mut cluster), Epoch(2));

    let name = "renamed".parse().expect("a name");
    cluster.propose(CommandKind::RenameTask { task: cluster.task(0), name });
    assert_eq!(settled_epoch(&mut cluster), Epoch(3));
}

#[test]
fn edit_from_just_before_the_finalization_restarts_the_shard() {
    let mut cluster = running(sample::spec("task-0"));
    edit(&mut cluster, RESTARTING_EDIT);
    finalize(&mut cluster);
    assert_eq!(settled_epoch(&mut cluster), Epoch(2));
}

#[test]
fn node_of_the_previous_release_restarts_once_for_each_update() {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.with(0, |process| process.supported_version = version::OLDEST);
    finalize(&mut cluster);
    cluster.create(0);
    start(&mut cluster, 0);
    cluster.until("the task runs", |it| phase(it, 0) == Phase::Synchronizing);

    request(&mut cluster);
    assert_eq!(settled_epoch(&mut cluster), Epoch(2));
    edit(&mut cluster, LIVE_EDITS[0]);
    assert_eq!(settled_epoch(&mut cluster), Epoch(3));
}

#[test]
fn update_restarts_a_shard_that_does_not_stream() {
    use ObservedShardPhase::{Failed, Initializing, Retrying};
    for stuck in [Initializing, Retrying, Failed] {
        let mut cluster = finalized();
        if stuck == Failed {
            cluster.fail(0, FaultKind::SourceState);
        }
        cluster.amend_report = Box::new(move |_, _, report| {
            if report.epoch == Epoch(1) {
                report.phase = stuck;
            }
        });
        // The update does not arrive before the report does.
        request(&mut cluster);
        cluster.change_leader();
        let id = ShardId { task: cluster.task(0), index: 0 };
        while cluster.state.shard(&id).expect("the shard").epoch() == Epoch(1) {
            assert!(cluster.uptime().as_secs() < 60, "{stuck:?} was not restarted");
            cluster.with(0, |process| process.inbox.clear());
            cluster.step();
        }
        assert_eq!(settled_epoch(&mut cluster), Epoch(2), "{stuck:?}");
    }
}

//! Tests what resuming a failed task acknowledges.

use std::sync::Arc;
use std::time::Duration;

use tidewire_coordinator_core::{CommandKind, TaskAction};
use tidewire_shared::documents::spec::OnSlotLoss;
use tidewire_shared::errors::acknowledgement::PublicationGap;
use tidewire_shared::{Acknowledgement, Fault, FaultKind, Phase, Xid};

use crate::lifecycle::running;
use crate::missing_secret::phase;
use crate::simulation::Cluster;

fn gap(xid: u32) -> Acknowledgement {
    let (publication, altered_by) = ("p".to_owned(), Some(Xid(xid)));
    Acknowledgement::PublicationGap(PublicationGap { publication, altered_by, entries: Vec::new() })
}

fn fault(message: &str) -> Fault {
    Fault::new(FaultKind::SourceState, "publication p", message)
}

fn text(message: &str) -> Acknowledgement {
    Acknowledgement::ErrorText(format!("publication p: {message}"))
}

/// Has the task's owner report an error, and waits until the leader has recorded it.
fn fail(cluster: &mut Cluster, fault: Fault) {
    cluster.until("it runs", |it| phase(it, 0) == Phase::Synchronizing);
    cluster.with(0, |process| {
        process.shards.values_mut().for_each(|(_, error)| *error = Some(fault.kind));
    });
    cluster.failure = Some(fault);
    cluster.until("it fails", |it| phase(it, 0) == Phase::Failed);
}

fn request(cluster: &mut Cluster, action: TaskAction) {
    cluster.propose(CommandKind::SetDesired { task: cluster.task(0), action });
}

fn acknowledged(cluster: &Cluster) -> Vec<Acknowledgement> {
    cluster.state.task(&cluster.task(0)).expect("the task").acknowledgements()
}

#[test]
fn resuming_or_starting_acknowledges_only_earlier_failures() {
    let mut cluster = running(1);
    fail(&mut cluster, fault("was altered").acknowledged_by(gap(1)));
    assert_eq!(acknowledged(&cluster), [], "not resumed yet");
    request(&mut cluster, TaskAction::Resume);
    assert_eq!(acknowledged(&cluster), [gap(1)]);
    fail(&mut cluster, fault("has no acknowledgement"));
    assert_eq!(acknowledged(&cluster), [gap(1)], "only the earlier failure");
    request(&mut cluster, TaskAction::Start);
    assert_eq!(acknowledged(&cluster), [text("has no acknowledgement"), gap(1)]);
}

#[test]
fn later_failures_displace_an_acknowledgement() {
    let mut cluster = running(1);
    for xid in 1..=9 {
        fail(&mut cluster, fault("was altered").acknowledged_by(gap(xid)));
        request(&mut cluster, TaskAction::Resume);
    }
    assert_eq!(acknowledged(&cluster), (2..=9).rev().map(gap).collect::<Vec<_>>());
}

#[test]
fn task_recovers_by_itself_three_times_a_day_and_acknowledges_nothing() {
    let mut spec = tidewire_samples::postgres_task();
    (spec.name, spec.source.on_slot_loss) = ("task-0".parse().unwrap(), OnSlotLoss::Repair);
    let mut cluster = Cluster::new();
    cluster.join(crate::sample::node(0));
    cluster.create_with(0, Arc::new(spec.into()));
    request(&mut cluster, TaskAction::Start);
    let awaits = |cluster: &Cluster, seconds: u64| {
        cluster
            .state
            .task(&cluster.task(0))
            .unwrap()
            .awaits_recovery(cluster.now.wall + Duration::from_secs(seconds))
    };
    fail(&mut cluster, Fault { kind: FaultKind::SourceHistory, ..fault("was restored") });
    assert!(!awaits(&cluster, 5));
    cluster.propose(CommandKind::ClearFault { task: cluster.task(0) });
    for _ in 0..3 {
        fail(&mut cluster, fault("is lost").acknowledged_by(gap(1)));
        assert_eq!([awaits(&cluster, 0), awaits(&cluster, 5)], [false, true]);
        cluster.propose(CommandKind::RecordMove { task: cluster.task(0), moved: Vec::new() });
        cluster.propose(CommandKind::ClearFault { task: cluster.task(0) });
    }
    fail(&mut cluster, fault("is lost"));
    assert_eq!([awaits(&cluster, 5), awaits(&cluster, 25 * 3_600)], [false, true]);
    assert_eq!(acknowledged(&cluster), []);
}

//! Tests the tasks that the files of `tidewire run` declare.

use std::sync::Arc;

use tidewire_coordinator_core::CommandKind;
use tidewire_coordinator_core::leader::files::{DeclaredFiles, DeclaredTask};
use tidewire_shared::{FaultKind, Phase, TaskSpec};

use crate::missing_secret::{owner, phase, start};
use crate::sample;
use crate::simulation::Cluster;

/// Returns a cluster whose task has two tables, as its file says.
fn running() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.create_with(0, sample::spec_of("orders", 1));
    read_file(&mut cluster, sample::spec_of("orders", 1));
    start(&mut cluster, 0);
    wait_until_running(&mut cluster);
    cluster
}

fn read_file(cluster: &mut Cluster, spec: Arc<TaskSpec>) {
    let task = DeclaredTask { spec, location: "tasks.yaml:1".to_owned(), error: None };
    cluster.observed.declare(DeclaredFiles::new(vec![task], Vec::new(), cluster.now.wall));
    cluster.steps(50);
}

fn wait_until_running(cluster: &mut Cluster) {
    cluster.until("it runs", |it| phase(it, 0) == Phase::Synchronizing);
}

#[test]
fn task_is_held_only_while_it_delivers_more_than_its_file() {
    let mut cluster = running();
    read_file(&mut cluster, sample::spec_of("orders", 2));
    assert_eq!(phase(&cluster, 0), Phase::Synchronizing);

    read_file(&mut cluster, sample::spec("orders"));
    assert_eq!((phase(&cluster, 0), owner(&cluster, 0)), (Phase::Modifying, None));

    let mut files = cluster.observed.files().clone();
    files.expire();
    cluster.observed.declare(files);
    cluster.steps(50);
    assert_eq!(owner(&cluster, 0), None);
    cluster
        .propose(CommandKind::ModifyTask { task: cluster.task(0), spec: sample::spec("orders") });
    wait_until_running(&mut cluster);
}

#[test]
fn failed_task_is_tried_again_if_its_cause_may_be_gone() {
    for (kind, after_a_while, after_a_reload) in [
        (FaultKind::SourceUnreachable, true, true),
        (FaultKind::SourceState, false, true),
        (FaultKind::SourceHistory, false, false),
        (FaultKind::TargetHistory, false, false),
    ] {
        let mut cluster = running();
        cluster.fail(0, kind);
        cluster.until("it fails", |it| phase(it, 0) == Phase::Failed);
        cluster.steps(2_000);
        assert_eq!(phase(&cluster, 0) == Phase::Synchronizing, after_a_while, "{kind:?}");
        read_file(&mut cluster, sample::spec_of("orders", 1));
        assert_eq!(phase(&cluster, 0) == Phase::Synchronizing, after_a_reload, "{kind:?}");
    }
}

#[test]
fn document_with_an_edited_name_still_holds_its_task() {
    let mut cluster = running();
    let spec = sample::spec("edited");
    cluster.create_with(1, Arc::clone(&spec));
    read_file(&mut cluster, Arc::clone(&spec));
    assert_eq!(owner(&cluster, 0), None);

    cluster.propose(CommandKind::RenameTask { task: cluster.task(0), name: spec.name().clone() });
    cluster.steps(50);
    assert_eq!((cluster.state.tasks().count(), owner(&cluster, 0)), (1, None));
    cluster.propose(CommandKind::ModifyTask { task: cluster.task(0), spec });
    wait_until_running(&mut cluster);
}

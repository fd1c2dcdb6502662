//! A shard that ends the process of each of its owners.

use std::collections::BTreeMap;

use tidewire_shared::{Fault, FaultKind, Health, TaskId};

use crate::sample;
use crate::simulation::Cluster;

fn with_tasks(nodes: u8, tasks: u64) -> Cluster {
    let mut cluster = Cluster::new();
    (0..nodes).for_each(|node| cluster.join(sample::node(node)));
    (0..tasks).for_each(|task| cluster.start_with(task, sample::spec(&format!("t{task}"))));
    cluster.steps(50);
    cluster
}

/// Kills and restarts each node a second after it has started `task`. Returns the number of kills.
fn kill_owners(cluster: &mut Cluster, task: &TaskId) -> u32 {
    let mut kills = 0;
    for _ in 0..1_000 {
        cluster.step();
        let mut processes = cluster.processes.iter();
        let owner = processes.find(|(_, it)| it.shards.keys().any(|id| id.task == *task));
        if let Some(node) = owner.map(|(node, _)| node.clone())
            && kills < 12
        {
            cluster.steps(10);
            cluster.kill(&node);
            cluster.join(node);
            kills += 1;
        }
    }
    kills
}

#[test]
fn only_the_cause_is_quarantined_although_its_neighbours_start_slowly() {
    for (nodes, number) in [(1, 0), (1, 4), (2, 1), (3, 2)] {
        let mut cluster = with_tasks(nodes, 5);
        let cause = cluster.task(number);
        let mut heartbeats = BTreeMap::new();
        let stalled = cause.clone();
        cluster.amend_report = Box::new(move |_, id, report| {
            let count = heartbeats.entry((id.clone(), report.epoch)).or_insert(0);
            *count += 1;
            report.has_progressed = id.task != stalled && *count > 6;
        });

        let kills = kill_owners(&mut cluster, &cause);
        assert!((6..=9).contains(&kills), "{kills} deaths of {nodes} nodes");
        for task in cluster.state.tasks() {
            let expected = if *task.id() == cause { Health::Failed } else { Health::Healthy };
            assert_eq!(cluster.observed.task_health(task, cluster.now.monotonic), expected);
        }
    }
}

#[test]
fn shard_that_makes_progress_or_waits_for_its_source_is_never_quarantined() {
    for obstacle in [None, Some(Fault::new(FaultKind::SourceBusy, "db", "is starting"))] {
        let mut cluster = with_tasks(2, 1);
        cluster.amend_report = Box::new(move |_, _, report| {
            report.has_progressed = obstacle.is_none();
            report.fault.clone_from(&obstacle);
        });
        let task = cluster.task(0);
        assert_eq!(kill_owners(&mut cluster, &task), 12);
    }
}

#[test]
fn slow_shard_is_not_blamed_for_a_neighbour_that_makes_some_progress() {
    let mut cluster = with_tasks(1, 2);
    let cause = cluster.task(0);
    let progressing = cause.clone();
    cluster.amend_report =
        Box::new(move |_, id, report| report.has_progressed = id.task == progressing);

    assert_eq!(kill_owners(&mut cluster, &cause), 12);
    assert!(cluster.state.tasks().all(|task| task.failure().is_none()));
}

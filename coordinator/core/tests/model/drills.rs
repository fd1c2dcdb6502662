//! Tests the planning, the stages and the verdict of drills on a simulated cluster.

use std::sync::Arc;

use tidewire_coordinator_core::leader::drill::{
    self, LeaderView, RaftVoters, RecoveryTracker, VictimReport, fault_evidence,
};
use tidewire_coordinator_core::state::drill::{Drill, DrillReport, TakeoverTimes};
use tidewire_coordinator_core::{CommandKind, DrainCause, TaskAction};
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::status::drill::{DrillFault, RecordTally, ShardFindings};
use tidewire_shared::{DrillCheckKind, DrillResult, DrillStage, Fault, FaultKind, WallTime};

use crate::isolation::{reachable, unreachable};
use crate::sample;
use crate::simulation::Cluster;

const HEALTHY: RaftVoters = RaftVoters { voters: 3, healthy: 3 };

/// Runs one task on two nodes, each of which has the capacity for ten shards.
fn streaming(shards: u32) -> Cluster {
    let mut cluster = Cluster::new();
    (0..2).for_each(|number| cluster.join(sample::node(number)));
    cluster.steps(5);
    cluster.create_with(0, sample::copy("task-0", shards));
    let task = cluster.task(0);
    cluster.propose(CommandKind::SetDesired { task: task.clone(), action: TaskAction::Start });
    cluster.until("it streams", |it| {
        it.state.task(&task).is_some_and(|task| it.observed.is_streaming(task, it.now.monotonic))
    });
    cluster
}

fn view(cluster: &Cluster) -> LeaderView<'_> {
    let Cluster { state, observed, now, .. } = cluster;
    LeaderView { state, observed, leader: "c1", instance: 1, term: 1, now: *now }
}

fn planned(
    cluster: &Cluster,
    coordinators: RaftVoters,
    fault: DrillFault,
) -> Result<Drill, String> {
    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    Ok(Drill {
        id: 1,
        request_id: "request".parse().expect("an ID"),
        by: String::new(),
        plan: drill::plan(view(cluster), coordinators, fault, task).map_err(|it| it.message)?,
        max_interruption_ms: 5_000,
        started_at_ms: cluster.now.wall.as_millis(),
        stage: DrillStage::Preparing,
        report: DrillReport::default(),
    })
}

#[test]
fn survivors_must_have_capacity_for_every_shard_of_the_victim() {
    let plan = planned(&streaming(10), HEALTHY, DrillFault::KillNode).unwrap().plan;
    assert_eq!(plan.shards.len(), 5);
    assert_ne!(plan.victim.node(), Some(&plan.observer));
    assert!(
        planned(&streaming(11), HEALTHY, DrillFault::KillNode).unwrap_err().contains("capacity")
    );
}

#[test]
fn leader_is_killed_only_if_a_majority_remains() {
    let cluster = streaming(1);
    for (voters, healthy, survives) in
        [(1, 1, false), (2, 2, false), (3, 2, false), (3, 3, true), (4, 3, false), (5, 4, true)]
    {
        let drill = planned(&cluster, RaftVoters { voters, healthy }, DrillFault::KillLeader);
        assert_eq!(drill.is_ok(), survives, "{healthy} of {voters}");
    }
}

#[test]
fn fault_that_did_not_happen_has_no_evidence_and_no_recovery() {
    let cluster = streaming(1);
    for fault in DrillFault::ALL {
        let drill = planned(&cluster, HEALTHY, fault).unwrap();
        assert!(
            fault_evidence(&drill.plan, view(&cluster), VictimReport::default()).is_err(),
            "{fault}"
        );
        assert!(
            RecoveryTracker::default().observe(&drill, view(&cluster), |_, _| true).is_err(),
            "{fault}"
        );
    }
}

#[test]
fn isolation_is_proven_by_cut_connections_and_a_former_owner_that_stopped() {
    let mut cluster = streaming(1);
    let drill = planned(&cluster, HEALTHY, DrillFault::IsolateNode).unwrap();
    let victim = drill.plan.victim.node().unwrap();
    let has_evidence = |cluster: &Cluster, cut_connections| {
        let report = VictimReport { cut_connections, ..VictimReport::default() };
        fault_evidence(&drill.plan, view(cluster), report).is_ok()
    };
    cluster.processes.get_mut(victim).unwrap().route = unreachable();
    let mut recovery = RecoveryTracker::default();
    cluster.until("it recovers", |it| recovery.observe(&drill, view(it), |_, _| false).is_ok());
    assert!(!has_evidence(&cluster, 3), "the victim still hangs in its commit");
    cluster.processes.get_mut(victim).unwrap().route = reachable();
    cluster.until("the victim stops", |it| has_evidence(it, 3));
    assert!(!has_evidence(&cluster, 0));
}

#[test]
fn drain_lasts_as_long_as_its_drill_and_stages_never_repeat() {
    let mut cluster = streaming(1);
    let drill = planned(&cluster, HEALTHY, DrillFault::DrainNode).unwrap();
    let is_drained_after = |cluster: &mut Cluster, id, stage| {
        let next = Arc::new(Drill { id, stage, ..drill.clone() });
        cluster.propose(CommandKind::RecordDrill { drill: next });
        cluster.state.node(drill.plan.victim.node().unwrap()).unwrap().is_draining()
    };
    assert!(!is_drained_after(&mut cluster, 1, DrillStage::Preparing));
    assert!(!is_drained_after(&mut cluster, 2, DrillStage::Preparing));
    assert!(is_drained_after(&mut cluster, 1, DrillStage::Recovering));
    cluster.change_leader();
    let mut recovery = RecoveryTracker::default();
    cluster.until("it recovers", |it| recovery.observe(&drill, view(it), |_, _| false).is_ok());
    assert!(fault_evidence(&drill.plan, view(&cluster), VictimReport::default()).is_ok());
    assert!(!is_drained_after(&mut cluster, 1, DrillStage::Finished));
    assert!(!is_drained_after(&mut cluster, 1, DrillStage::Recovering));
    let results: Vec<_> = cluster.state.drills().map(Drill::result).collect();
    assert_eq!(results, [Some(DrillResult::Failed)], "a drill without checks has not passed");
}

#[test]
fn drain_by_an_operator_outlasts_the_drill() {
    use DrillStage::{Finished, Preparing, Recovering, Verifying};
    for drained_at in [Preparing, Recovering, Verifying] {
        let mut cluster = streaming(1);
        let drill = planned(&cluster, HEALTHY, DrillFault::DrainNode).unwrap();
        let victim = drill.plan.victim.node().unwrap();
        for stage in [Preparing, Recovering, Verifying, Finished] {
            cluster.propose(CommandKind::RecordDrill {
                drill: Arc::new(Drill { stage, ..drill.clone() }),
            });
            if stage == drained_at {
                cluster.propose(CommandKind::DrainNode {
                    node: victim.clone(),
                    cause: DrainCause::Asked,
                });
            }
        }
        assert!(cluster.state.node(victim).unwrap().is_draining(), "{drained_at:?}");
    }
}

#[test]
fn verdict_follows_the_findings_and_the_delivery_guarantee() {
    let mut recovered = planned(&streaming(1), HEALTHY, DrillFault::KillNode).unwrap();
    recovered.report.takeover =
        TakeoverTimes { replaced_ms: 1_000, streaming_ms: 1_700, restarted: true };
    for kind in [DrillCheckKind::Fault, DrillCheckKind::Recovery] {
        recovered.check(kind, Ok(String::new()));
    }
    // Returns the interruption if the drill passes.
    let passes = |delivery, change: fn(&mut ShardFindings)| {
        let mut found = ShardFindings {
            longest_pause_ms: Some(1_400),
            last_record_ms: 3_000,
            epoch: 2,
            records: RecordTally { expected: 9, ..RecordTally::default() },
            ..ShardFindings::default()
        };
        change(&mut found);
        let mut drill = recovered.clone();
        drill.plan.delivery = delivery;
        drill.conclude(&[found]);
        drill.finish(WallTime::default());
        drill
            .report
            .interruption
            .filter(|_| drill.result() == Some(DrillResult::Passed))
            .map(|it| it.ms)
    };
    let exact = |change| passes(Delivery::ExactlyOnce, change);
    assert_eq!(exact(|_| ()), Some(1_400));
    assert_eq!(exact(|it| it.longest_pause_ms = None), Some(1_700), "idle source");
    assert_eq!(exact(|it| it.last_record_ms = 10), Some(1_700), "the source fell idle");
    assert_eq!(exact(|it| it.longest_pause_ms = Some(20)), Some(1_700), "lagging observer");
    assert_eq!(exact(|it| it.longest_pause_ms = Some(5_001)), None);
    assert_eq!(exact(|it| it.epoch = 1), None, "no claim");
    assert_eq!(exact(|it| it.shard = 7), None, "shard 0 is unknown");
    assert_eq!(exact(|it| it.position_error = Some("gap".to_owned())), None);
    assert_eq!(exact(|it| it.records.surplus = 1), None);
    assert_eq!(exact(|it| it.records.reordered = true), None);
    assert_eq!(passes(Delivery::AtLeastOnce, |it| it.records.surplus = 1), Some(1_400));
    assert_eq!(passes(Delivery::AtLeastOnce, |it| it.records.missing = 1), None);
}

#[test]
fn killed_leader_is_replaced_by_a_new_process_even_in_the_same_term() {
    let cluster = streaming(1);
    let plan = planned(&cluster, HEALTHY, DrillFault::KillLeader).unwrap().plan;
    let evidence = |instance, term| {
        fault_evidence(
            &plan,
            LeaderView { instance, term, ..view(&cluster) },
            VictimReport::default(),
        )
    };
    assert!(evidence(2, 1).unwrap().contains("before an election"));
    assert!(evidence(2, 2).unwrap().contains("leads in term 2"));
    assert!(evidence(1, 2).is_err(), "the same process was reelected");
}

#[test]
fn obstacle_refuses_a_drill_and_a_lost_connection_of_another_task_delays_its_recovery() {
    let mut cluster = streaming(2);
    cluster.create_with(1, sample::copy("task-1", 2));
    let other = cluster.task(1);
    cluster.propose(CommandKind::SetDesired { task: other.clone(), action: TaskAction::Start });
    cluster.steps(30);
    let drill = planned(&cluster, HEALTHY, DrillFault::KillNode).unwrap();
    cluster.obstacles.insert(other, Fault::new(FaultKind::TargetUnreachable, "kafka", "is down"));
    cluster.kill(drill.plan.victim.node().unwrap());
    cluster.steps(100);
    let observed = RecoveryTracker::default().observe(&drill, view(&cluster), |_, _| true);
    assert!(observed.as_ref().is_err_and(|it| it.contains("is down")), "{observed:?}");

    cluster.obstacles.insert(cluster.task(0), Fault::new(FaultKind::SourceState, "t", "is paused"));
    cluster.steps(10);
    let refusal = planned(&cluster, HEALTHY, DrillFault::KillLeader).unwrap_err();
    assert!(refusal.contains("is paused"), "{refusal}");
}

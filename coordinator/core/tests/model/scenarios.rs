//! Tests how, and how quickly, a single task recovers from a single failure.

use std::time::Duration;

use tidewire_coordinator_core::{
    CommandKind, CommandOutcome, Directive, DrainCause, RaftCommand, RejectionCode, TaskAction,
    admit, apply, node_state, phase_of,
};
use tidewire_shared::documents::spec::{AtLimit, Managed, WalBudget};
use tidewire_shared::{ByteSize, Epoch, FaultKind, NodeName, NodeState, Phase, ShardId, WallTime};

use crate::sample;
use crate::simulation::Cluster;

/// Starts `nodes` nodes and one running task.
fn running(nodes: u8) -> Cluster {
    let mut cluster = Cluster::new();
    for node in 0..nodes {
        cluster.join(sample::node(node));
    }
    cluster.steps(5);
    cluster.create(0);
    cluster.propose_action(TaskAction::Start);
    cluster.until("running", |it| it.phase() == Phase::Synchronizing);
    cluster
}

impl Cluster {
    fn propose_action(&mut self, action: TaskAction) {
        self.propose(CommandKind::SetDesired { task: self.task(0), action });
    }

    fn rejection_of(&mut self, action: TaskAction) -> Option<(RejectionCode, String)> {
        let kind = CommandKind::SetDesired { task: self.task(0), action };
        let outcome = apply(&mut self.state, &RaftCommand::internal(WallTime::default(), kind));
        outcome.err().map(|rejection| (rejection.code, rejection.remedy().text().to_owned()))
    }

    fn phase(&self) -> Phase {
        phase_of(self.state.task(&self.task(0)).expect("the task"), &self.observed)
    }

    fn shard_id(&self) -> ShardId {
        ShardId { task: self.task(0), index: 0 }
    }

    fn epoch(&self) -> Epoch {
        self.state.shard(&self.shard_id()).expect("the shard").epoch()
    }

    fn owner(&self) -> Option<NodeName> {
        let shard = self.state.shard(&self.shard_id())?;
        shard.assignment().map(|owner| owner.node.clone())
    }

    fn owner_number(&self) -> u8 {
        let owner = self.owner().expect("an owner");
        (0..9).find(|number| sample::node(*number) == owner).expect("a known node")
    }

    fn runs_elsewhere(&self, than: &NodeName) -> bool {
        self.owner().is_some_and(|owner| owner != *than && self.runs_at(&owner))
    }

    fn runs_at(&self, node: &NodeName) -> bool {
        self.processes
            .get(node)
            .and_then(|process| process.shards.get(&self.shard_id()))
            .is_some_and(|(epoch, _)| *epoch == self.epoch())
    }

    fn crash_from_now_on(&mut self) {
        self.crashing = true;
        self.fail(0, FaultKind::Internal);
    }

    fn has_executed(&self, what: &str) -> bool {
        self.actions.iter().any(|(_, act)| act.contains(what))
    }
}

#[test]
fn killed_owner_is_replaced_after_one_second() {
    let mut cluster = running(3);
    let owner = cluster.owner().expect("an owner");
    cluster.kill(&owner);
    let took = cluster.until("a new owner", |it| it.runs_elsewhere(&owner));
    assert!((Duration::from_secs(1)..=Duration::from_millis(1_300)).contains(&took), "{took:?}");
    assert_eq!(cluster.epoch(), Epoch(2));
}

#[test]
fn frozen_owner_is_replaced_and_revoked_on_thaw() {
    let mut cluster = running(3);
    let (owner, number) = (cluster.owner().expect("an owner"), cluster.owner_number());
    cluster.with(number, |process| process.frozen = true);
    let took = cluster.until("a new owner", |it| it.runs_elsewhere(&owner));
    assert!(
        (Duration::from_millis(2_500)..=Duration::from_millis(3_300)).contains(&took),
        "{took:?}"
    );
    cluster.with(number, |process| process.frozen = false);
    let shard = cluster.shard_id();
    cluster.until("the old one stops", |it| it.processes[&owner].shards.is_empty());
    assert!(cluster.has_executed(&format!("send to {owner}: stop {shard} under e1")));
    assert_eq!(cluster.epoch(), Epoch(2));
}

#[test]
fn restarted_process_gets_new_epoch_immediately() {
    let mut cluster = running(1);
    let owner = cluster.owner().expect("an owner");
    cluster.kill(&owner);
    cluster.join(owner.clone());
    let took = cluster.until("it runs again", |it| it.runs_at(&owner));
    assert!(took <= Duration::from_millis(300), "{took:?}");
    assert_eq!(cluster.epoch(), Epoch(2));
}

#[test]
fn duplicate_node_name_is_rejected() {
    let cluster = running(1);
    let name = cluster.owner().expect("an owner");
    let now = cluster.now.monotonic;
    let refusal = admit(&cluster.observed, &name, 99, now).expect_err("refused");
    assert_eq!(refusal.code, RejectionCode::AlreadyExists);
    let present = cluster.processes[&name].instance;
    assert_eq!(admit(&cluster.observed, &name, present, now), Ok(()));
}

#[test]
fn leaving_node_hands_over_and_is_dismissed() {
    let mut cluster = running(2);
    let (owner, number) = (cluster.owner().expect("an owner"), cluster.owner_number());
    cluster.with(number, |process| process.leaving = true);
    let took = cluster.until("a new owner", |it| it.runs_elsewhere(&owner));
    assert!(took <= Duration::from_millis(800), "{took:?}");
    let next = cluster.owner().expect("an owner");
    let when =
        |what: String| cluster.actions.iter().find(|(_, act)| *act == what).map(|(at, _)| *at);
    let shard = cluster.shard_id();
    let prepared = when(format!("send to {next}: prepare {shard}")).expect("prepared");
    let stopped = when(format!("send to {owner}: stop {shard} under e1")).expect("stopped");
    assert!(prepared + Duration::from_millis(300) <= stopped, "{prepared:?} then {stopped:?}");
    cluster.until("dismissed", |it| !it.processes.contains_key(&owner));
}

#[test]
fn last_node_keeps_shards_on_drain_but_not_on_shutdown() {
    let mut cluster = running(1);
    let owner = cluster.owner().expect("an owner");
    let cause = DrainCause::Asked;
    cluster.propose(CommandKind::DrainNode { node: owner.clone(), cause });
    cluster.steps(20);
    assert!(cluster.runs_at(&owner));
    let status = |it: &Cluster| {
        let node = it.state.node(&owner).expect("the node");
        node_state(&it.state, &it.observed, node, it.now.monotonic)
    };
    assert_eq!(status(&cluster), NodeState::Draining);
    cluster.with(0, |process| process.leaving = true);
    cluster.until("dismissed", |it| it.processes.is_empty());
    cluster.join(owner.clone());
    cluster.steps(20);
    assert_eq!(status(&cluster), NodeState::Drained, "a requested drain survives a restart");
    cluster.propose(CommandKind::ResumeNode { node: owner.clone() });
    cluster.until("it runs again", |it| it.runs_at(&owner));
}

#[test]
fn leader_change_or_stall_moves_no_shards() {
    let mut cluster = running(3);
    cluster.change_leader();
    cluster.steps(50);
    let number = cluster.owner_number();
    cluster.advance(Duration::from_secs(10));
    // After the leader's stall, the queued heartbeats do not all arrive at once.
    cluster.with(number, |process| process.frozen = true);
    cluster.steps(10);
    cluster.with(number, |process| process.frozen = false);
    cluster.steps(50);
    assert_eq!(cluster.epoch(), Epoch(1));
    assert_eq!(cluster.phase(), Phase::Synchronizing);
}

#[test]
fn owner_that_reconnects_last_after_a_lost_quorum_keeps_its_shard() {
    let mut cluster = running(2);
    for node in 0..2 {
        cluster.disconnect(&sample::node(node));
    }
    for _ in 0..150 {
        cluster.advance(Duration::from_millis(100));
        cluster.observed.tick(&cluster.state, cluster.now.monotonic);
        cluster.observed.restart_grace_period(cluster.now.monotonic);
    }

    let number = cluster.owner_number();
    cluster.with(number, |process| process.frozen = true);
    cluster.steps(15);
    cluster.with(number, |process| process.frozen = false);
    cluster.steps(50);
    assert_eq!((cluster.epoch(), cluster.phase()), (Epoch(1), Phase::Synchronizing));
}

#[test]
fn error_of_a_lost_owner_names_the_drained_node() {
    let mut cluster = running(2);
    let owner = cluster.owner().expect("an owner");
    let other = sample::node(1 - cluster.owner_number());
    cluster.propose(CommandKind::DrainNode { node: other.clone(), cause: DrainCause::Asked });
    cluster.kill(&owner);
    cluster.steps(20);

    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    let fault = cluster.observed.shard_fault(task, cluster.now.monotonic).expect("an error");
    assert!(fault.message.ends_with(&format!("; node {other} is drained")), "{fault}");
    assert!(fault.remedy.text().contains(&format!("tidewire nodes resume {other}")), "{fault:?}");
}

#[test]
fn node_lost_with_leader_is_replaced_after_grace_period() {
    let mut cluster = running(2);
    let owner = cluster.owner().expect("an owner");
    cluster.kill(&owner);
    cluster.change_leader();
    let took = cluster.until("a new owner", |it| it.runs_elsewhere(&owner));
    assert!((Duration::from_secs(3)..=Duration::from_millis(3_400)).contains(&took), "{took:?}");
}

#[test]
fn assignment_is_kept_without_eligible_node() {
    let mut cluster = running(1);
    let number = cluster.owner_number();
    cluster.with(number, |process| process.frozen = true);
    cluster.steps(60);
    cluster.with(number, |process| process.frozen = false);
    cluster.until("the task continues", |it| it.phase() == Phase::Synchronizing);
    assert_eq!(cluster.epoch(), Epoch(1));
}

#[test]
fn task_is_not_reported_as_failed_before_the_failure_is_committed() {
    let mut cluster = running(2);
    let before_commit = cluster.state.clone();
    cluster.fail(0, FaultKind::SourceState);
    cluster.until("failed", |it| it.phase() == Phase::Failed);
    cluster.state = before_commit;
    let id = cluster.shard_id();
    let report = cluster.observed.owner_report(&id, cluster.state.shard(&id).expect("the shard"));
    assert!(report.is_some_and(|report| report.fault.is_some()));
    assert_eq!(cluster.phase(), Phase::Initializing);
}

#[test]
fn permanent_error_fails_task_until_restarted() {
    let mut cluster = running(2);
    cluster.fail(0, FaultKind::SourceState);
    cluster.until("failed", |it| it.phase() == Phase::Failed && it.owner().is_none());
    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    assert_eq!(task.fault().map(|fault| fault.kind), Some(FaultKind::SourceState));
    assert_eq!(task.failure().map(|failure| failure.quarantined), Some(false));
    let legal = "allowed actions: start, resume, terminate, delete".to_owned();
    assert_eq!(cluster.rejection_of(TaskAction::Pause), Some((RejectionCode::Refused, legal)));
    cluster.propose_action(TaskAction::Start);
    cluster.until("running", |it| it.phase() == Phase::Synchronizing);
    assert_eq!(cluster.state.task(&cluster.task(0)).and_then(|task| task.fault()), None);
}

#[test]
fn resume_before_release_does_not_repeat_failure() {
    let mut cluster = running(2);
    cluster.fail(0, FaultKind::SourceState);
    cluster.until("failed", |it| it.phase() == Phase::Failed);
    assert!(cluster.owner().is_some(), "the shard is still assigned");
    cluster.propose_action(TaskAction::Resume);
    let fault = |it: &Cluster| it.state.task(&it.task(0)).and_then(|task| task.fault()).is_some();
    assert!(!fault(&cluster), "resuming clears the error");
    cluster.until("running", |it| {
        assert!(!fault(it), "it failed again");
        it.phase() == Phase::Synchronizing
    });
    assert_eq!(cluster.epoch(), Epoch(2));
}

/// Lets the shard crash without progress until the task fails. Returns the nodes that were tried.
fn crash_until_failed(cluster: &mut Cluster) -> Vec<NodeName> {
    let mut tried = Vec::new();
    cluster.stalled = true;
    cluster.until("quarantined", |it| {
        let owner = it.owner();
        tried.extend(owner.filter(|owner| tried.last() != Some(owner)));
        it.phase() == Phase::Failed && it.owner().is_none()
    });
    tried
}

#[test]
fn a_task_that_crashes_on_three_nodes_is_quarantined() {
    let mut cluster = running(5);
    cluster.crash_from_now_on();
    let tried = crash_until_failed(&mut cluster);
    assert_eq!(tried.len(), 3, "{tried:?}");
    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    assert_eq!(task.failure().map(|failure| failure.quarantined), Some(true));
}

#[test]
fn explicit_move_overrides_crash_history() {
    let mut cluster = running(3);
    let first = cluster.owner().expect("an owner");
    cluster.stalled = true;
    // Wait until the latest checkpoint is stored.
    cluster.steps(120);
    cluster.fail(0, FaultKind::Internal);
    cluster.until("it moved", |it| it.runs_elsewhere(&first));
    cluster.propose(CommandKind::MoveShard { shard: cluster.shard_id(), node: first.clone() });
    cluster.until("it is back", |it| it.runs_at(&first));
}

#[test]
fn task_fails_after_crashing_on_all_nodes() {
    let mut cluster = running(2);
    cluster.crash_from_now_on();
    let tried = crash_until_failed(&mut cluster);
    assert_eq!(tried.len(), 2, "{tried:?}");
}

#[test]
fn pause_can_be_cancelled_until_shard_is_released() {
    let mut cluster = running(2);
    cluster.propose_action(TaskAction::Pause);
    assert_eq!(cluster.phase(), Phase::Synchronizing);
    assert_eq!(cluster.rejection_of(TaskAction::Resume), None);
    cluster.steps(20);
    assert_eq!((cluster.phase(), cluster.epoch()), (Phase::Synchronizing, Epoch(1)));
    cluster.propose_action(TaskAction::Pause);
    let took = cluster.until("paused", |it| it.phase() == Phase::Paused);
    assert!(took <= Duration::from_millis(500), "{took:?}");
    cluster.propose_action(TaskAction::Resume);
    cluster.until("running", |it| it.phase() == Phase::Synchronizing);
    assert_eq!(cluster.epoch(), Epoch(2));
}

#[test]
fn deletion_cleans_up_and_frees_name_and_ordinal() {
    let mut cluster = running(2);
    let id = cluster.task(0);
    cluster.propose_action(TaskAction::Delete);
    cluster.until("removed", |it| it.state.task(&id).is_none());
    assert!(cluster.has_executed(&format!("clean up {id}")));
    assert_eq!(cluster.state.removed(&id).map(|removed| removed.left.len()), Some(0));
    cluster.create(0);
    let shard = cluster.state.shard(&cluster.shard_id()).expect("the shard");
    assert_eq!((shard.ordinal(), shard.epoch()), (0, Epoch(0)));
    let reused = CommandKind::CreateTask { task: id, spec: sample::spec("another") };
    let outcome = apply(&mut cluster.state, &RaftCommand::internal(WallTime::default(), reused));
    assert_eq!(outcome.map_err(|refused| refused.code), Err(RejectionCode::AlreadyExists));
}

#[test]
fn never_assigned_task_skips_cleanup() {
    let mut cluster = Cluster::new();
    cluster.create(0);
    let id = cluster.task(0);
    cluster.propose_action(TaskAction::Delete);
    cluster.until("removed", |it| it.state.task(&id).is_none());
    assert!(!cluster.has_executed("clean up"));
}

#[test]
fn exhausted_work_order_records_its_error() {
    let mut cluster = running(2);
    for node in 0..2 {
        cluster.with(node, |process| process.work_error = Some(FaultKind::SourceBusy));
    }
    let id = cluster.task(0);
    cluster.propose_action(TaskAction::Delete);
    cluster.until("removed", |it| it.state.task(&id).is_none());
    let left = cluster.state.removed(&id).map(|removed| removed.left.clone());
    assert_eq!(left, Some(vec!["source: has no connection left".to_owned()]));
    cluster.create(0);
    cluster.propose_action(TaskAction::Start);
    cluster.until("refused", |it| it.phase() == Phase::PrecheckFailed);
}

#[test]
fn higher_claim_in_target_raises_epoch() {
    let mut cluster = running(1);
    let shard = cluster.shard_id();
    cluster.propose(CommandKind::RaiseEpoch { shard: shard.clone(), above: Epoch(7) });
    cluster.until("running", |it| it.phase() == Phase::Synchronizing);
    assert_eq!(cluster.epoch(), Epoch(8));
    cluster.propose(CommandKind::RaiseEpoch { shard: shard.clone(), above: Epoch(8) });
    assert_eq!(cluster.epoch(), Epoch(8), "the shard's own claim does not raise the epoch");
    let absurd = CommandKind::RaiseEpoch { shard, above: Epoch(u64::MAX) };
    let outcome = apply(&mut cluster.state, &RaftCommand::internal(WallTime::default(), absurd));
    assert_eq!(outcome.map_err(|refused| refused.code), Err(RejectionCode::Invalid));
}

#[test]
fn creating_identical_task_returns_exists() {
    let mut cluster = running(1);
    let mut create = |name: &str, spec| {
        let task = name.parse().expect("an id");
        let kind = CommandKind::CreateTask { task, spec };
        apply(&mut cluster.state, &RaftCommand::internal(WallTime::default(), kind))
    };
    let same = create("fresh", sample::spec("task-0"));
    assert!(matches!(same, Ok(CommandOutcome::Exists(_))), "{same:?}");
    let mut other = sample::postgres(&sample::spec("task-0"));
    other.display_name = "Another".to_owned();
    let refused = create("fresh", std::sync::Arc::new(other.into())).expect_err("refused");
    assert_eq!(refused.code, RejectionCode::AlreadyExists);
}

#[test]
fn gone_node_is_forgotten_after_timeout() {
    let mut cluster = running(2);
    let idle = (0..2).map(sample::node).find(|node| Some(node) != cluster.owner().as_ref());
    let idle = idle.expect("an idle node");
    cluster.kill(&idle);
    cluster.steps(5_900);
    assert!(cluster.state.node(&idle).is_some());
    cluster.steps(200);
    assert!(cluster.state.node(&idle).is_none());
}

#[test]
fn stored_drop_slot_policy_applies_only_to_a_managed_slot_with_a_limit() {
    for (slot, limit, expected) in [
        (Managed::Managed, 100, AtLimit::DropSlot),
        (Managed::Managed, 0, AtLimit::Alert),
        (Managed::Existing("debezium".into()), 100, AtLimit::Alert),
    ] {
        let mut task = sample::postgres(&sample::spec("task-0"));
        task.source.slot = slot;
        task.source.wal_budget =
            WalBudget { warn: ByteSize(0), limit: ByteSize(limit), at_limit: AtLimit::DropSlot };
        let mut cluster = Cluster::new();
        cluster.create_with(0, std::sync::Arc::new(task.into()));
        let stored = cluster.state.task(&cluster.task(0)).expect("log replay accepts it");
        let source = sample::postgres(stored.spec()).source;
        assert_eq!(source.effective_wal_budget().at_limit, expected);
    }
}

#[test]
fn leaving_node_is_dismissed_with_a_shard_that_it_lost_before_reporting_it() {
    let mut cluster = Cluster::new();
    let first = sample::node(0);
    cluster.join(first.clone());
    cluster.steps(5);
    cluster.create(0);
    cluster.propose_action(TaskAction::Start);
    cluster.until("it starts the shard", |it| !it.processes[&first].shards.is_empty());
    cluster.with(0, |process| process.frozen = true);
    cluster.join(sample::node(1));
    cluster.until("a takeover", |it| it.runs_elsewhere(&first));
    cluster.until("a round of heartbeats", |it| it.uptime().as_millis().is_multiple_of(500));
    let epoch = cluster.epoch();

    // After a stall, the leader no longer counts the silent node as gone.
    cluster.advance(Duration::from_secs(5));
    cluster.with(0, |process| (process.frozen, process.leaving) = (false, true));
    cluster.step();
    let process = &cluster.processes[&first];
    assert!(matches!(process.inbox[..], [Directive::Dismissed]) && !process.shards.is_empty());
    cluster.steps(20);
    assert!(!cluster.processes.contains_key(&first));
    assert_eq!((cluster.phase(), cluster.epoch()), (Phase::Synchronizing, epoch));
}

#[test]
fn clone_of_the_state_shares_the_tasks_that_do_not_change() {
    let mut cluster = Cluster::new();
    cluster.create(0);
    let before = cluster.state.clone();
    cluster.create(1);
    let [old, new] = [&before, &cluster.state].map(|it| it.task(&cluster.task(0)).expect("a task"));
    assert!(std::ptr::eq(old, new));
}

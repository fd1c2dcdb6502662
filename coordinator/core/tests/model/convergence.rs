//! Property test in which nodes die, freeze, drain and rejoin while users act on tasks. Once the
//! faults stop, every runnable shard must have exactly one live owner, nothing else may run, and
//! reconciliation must be idle.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, proptest};
use proptest::prop_oneof;
use proptest::test_runner::Config;
use tidewire_coordinator_core::{CommandKind, DrainCause, NodeLiveness, TaskAction, phase_of};
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{Desired, Epoch, FaultKind, NodeName, Phase, ShardId, TaskSpec};

use crate::sample;
use crate::simulation::Cluster;

const NODES: u8 = 4;
const TASKS: u64 = 5;

/// An external event injected into the cluster.
#[derive(Clone, Debug)]
enum Incident {
    Join(u8),
    Kill(u8),
    Freeze(u8),
    Thaw(u8),
    CutSession(u8),
    Replace(u8),
    Leave(u8),
    Drain(u8),
    Resume(u8),
    Create(u64),
    Request(u64, TaskAction),
    Modify(u64, u8),
    Reshard(u64, u32),
    Move(u64, u8),
    ShardCrashes(u64),
    ShardFails(u64),
    ClaimSeen(u64),
    LeaderChanges,
    LeaderFrozen,
}

fn incident() -> impl Strategy<Value = Incident> {
    let node = 0..NODES;
    let task = 0..TASKS;
    prop_oneof![
        6 => node.clone().prop_map(Incident::Join),
        3 => node.clone().prop_map(Incident::Kill),
        2 => node.clone().prop_map(Incident::Freeze),
        2 => node.clone().prop_map(Incident::Thaw),
        2 => node.clone().prop_map(Incident::CutSession),
        2 => node.clone().prop_map(Incident::Replace),
        1 => node.clone().prop_map(Incident::Leave),
        1 => node.clone().prop_map(Incident::Drain),
        1 => node.prop_map(Incident::Resume),
        4 => task.clone().prop_map(Incident::Create),
        8 => (task.clone(), task_action()).prop_map(|(task, task_action)| Incident::Request(task, task_action)),
        2 => (task.clone(), 0..3_u8).prop_map(|(task, more)| Incident::Modify(task, more)),
        3 => (task.clone(), 1..5_u32).prop_map(|(task, shards)| Incident::Reshard(task, shards)),
        1 => (task.clone(), 0..NODES).prop_map(|(task, node)| Incident::Move(task, node)),
        1 => task.clone().prop_map(Incident::ShardCrashes),
        1 => task.clone().prop_map(Incident::ShardFails),
        1 => task.prop_map(Incident::ClaimSeen),
        1 => Just(Incident::LeaderChanges),
        1 => Just(Incident::LeaderFrozen),
    ]
}

/// Odd-numbered tasks are copy tasks.
fn is_copy(task: u64) -> bool {
    task % 2 == 1
}

/// Returns a copy spec. The last copy task is at_least_once, so only leases fence its owners.
fn copy(task: u64, shards: u32) -> Arc<TaskSpec> {
    let delivery = if task == 3 { Delivery::AtLeastOnce } else { Delivery::ExactlyOnce };
    sample::copy_with_delivery(&format!("task-{task}"), shards, delivery)
}

fn task_action() -> impl Strategy<Value = TaskAction> {
    prop_oneof![
        6 => Just(TaskAction::Start), 2 => Just(TaskAction::Pause), 3 => Just(TaskAction::Resume),
        1 => Just(TaskAction::Terminate), 1 => Just(TaskAction::Delete),
    ]
}

impl Cluster {
    fn inject(&mut self, incident: &Incident) {
        match incident {
            Incident::Join(node) => self.join(sample::node(*node)),
            Incident::Kill(node) => self.kill(&sample::node(*node)),
            Incident::Freeze(node) => self.with(*node, |process| process.frozen = true),
            Incident::Thaw(node) => self.with(*node, |process| process.frozen = false),
            Incident::CutSession(node) => self.disconnect(&sample::node(*node)),
            Incident::Replace(node) => self.replace(&sample::node(*node)),
            Incident::Leave(node) => self.with(*node, |process| process.leaving = true),
            Incident::Drain(node) => {
                let node = sample::node(*node);
                self.propose(CommandKind::DrainNode { node, cause: DrainCause::Asked });
            }
            Incident::Resume(node) => {
                self.propose(CommandKind::ResumeNode { node: sample::node(*node) });
            }
            Incident::Create(task) if is_copy(*task) => {
                if self.state.task(&self.task(*task)).is_none() {
                    self.create_with(*task, copy(*task, 2));
                }
            }
            Incident::Create(task) => self.create(*task),
            Incident::Request(task, task_action) => {
                self.propose(CommandKind::SetDesired {
                    task: self.task(*task),
                    action: *task_action,
                });
            }
            Incident::Modify(task, more) => {
                let spec = sample::spec_of(&format!("task-{task}"), *more);
                self.propose(CommandKind::ModifyTask { task: self.task(*task), spec });
            }
            Incident::Reshard(task, shards) => {
                let spec = copy(*task, *shards);
                self.propose(CommandKind::ModifyTask { task: self.task(*task), spec });
            }
            Incident::Move(task, node) => {
                let shard = self.some_shard(*task);
                self.propose(CommandKind::MoveShard { shard, node: sample::node(*node) });
            }
            Incident::ShardCrashes(task) => self.fail(*task, FaultKind::Internal),
            Incident::ShardFails(task) => self.fail(*task, FaultKind::SourceState),
            Incident::ClaimSeen(task) => {
                let shard = self.some_shard(*task);
                let Some(epoch) = self.state.shard(&shard).map(|shard| shard.epoch()) else {
                    return;
                };
                self.propose(CommandKind::RaiseEpoch { shard, above: Epoch(epoch.0 + 3) });
            }
            Incident::LeaderChanges => self.change_leader(),
            Incident::LeaderFrozen => self.advance(Duration::from_secs(5)),
        }
    }

    fn some_shard(&self, task: u64) -> ShardId {
        let id = self.task(task);
        let index = self.state.task(&id).map_or(0, |task| task.first_shard());
        ShardId { task: id, index }
    }

    /// Ends all faults: thaws every process, ends every drain and ensures that nodes are running.
    fn heal(&mut self) {
        for process in self.processes.values_mut() {
            process.frozen = false;
        }
        self.join(sample::node(0));
        self.join(sample::node(1));
        for node in 0..NODES {
            self.propose(CommandKind::ResumeNode { node: sample::node(node) });
        }
    }

    fn assert_converged(&self) {
        let mut running: BTreeMap<ShardId, (NodeName, Epoch)> = BTreeMap::new();
        for (name, process) in &self.processes {
            for (id, (epoch, _)) in &process.shards {
                let other = running.insert(id.clone(), (name.clone(), *epoch));
                assert_eq!(other, None, "{id} runs twice");
            }
        }
        for task in self.state.tasks() {
            assert!(!task.needs_reshard(), "{} has too many or too few shards", task.name());
        }
        let mut runnable = BTreeSet::new();
        for (id, task, shard) in self.state.shards() {
            assert_ne!(task.desired(), Desired::Deleted, "{id} was never removed");
            if !task.may_run() {
                assert_eq!(
                    shard.assignment(),
                    None,
                    "{id} has an owner although it is not runnable"
                );
                continue;
            }
            let owner = shard.assignment().expect("an owner");
            let liveness = self.observed.liveness(&owner.node, self.now.monotonic);
            assert_eq!(liveness, NodeLiveness::Live, "{id} is on {}", owner.node);
            assert_eq!(running.get(&id), Some(&(owner.node.clone(), shard.epoch())), "{id}");
            assert_eq!(phase_of(task, &self.observed), Phase::Synchronizing, "{id}");
            assert_eq!(owner.given.task, task.revision(), "{id} runs an outdated revision");
            assert!(shard.checkpoint().is_some(), "{id} runs without a stored checkpoint");
            runnable.insert(id);
        }
        assert_eq!(running.keys().cloned().collect::<BTreeSet<_>>(), runnable);
        let leaving = self.processes.values().filter(|process| process.leaving).count();
        assert_eq!(leaving, 0, "a leaving node was not dismissed");
        let prechecking =
            self.state.tasks().find(|task| phase_of(task, &self.observed) == Phase::Prechecking);
        assert_eq!(prechecking.map(|task| task.name().clone()), None);
    }
}

impl Cluster {
    fn assert_moved_once(&self) {
        let mut moved = BTreeSet::new();
        for (_, action) in &self.actions {
            let shard =
                action.strip_prefix("propose move ").and_then(|action| action.split(' ').next());
            assert!(shard.is_none_or(|shard| moved.insert(shard)), "shard moved twice: {action}");
        }
    }

    fn assert_idle(&self) {
        let unexpected = self.actions.iter().find(|(_, action)| action != "propose checkpoints");
        assert_eq!(unexpected, None, "reconciliation should be idle");
    }
}

proptest! {
    #![proptest_config(Config::with_cases(100))]

    #[test]
    fn every_shard_converges_to_one_live_owner(
        incidents in vec((incident(), 0..25_u8), 1..60),
        start_again in any::<bool>(),
    ) {
        let mut cluster = Cluster::new();
        for (incident, steps) in &incidents {
            cluster.inject(incident);
            cluster.steps(u32::from(*steps));
        }
        cluster.heal();
        for number in (0..TASKS).filter(|_| start_again) {
            for task_action in [TaskAction::Start, TaskAction::Resume] {
                cluster.inject(&Incident::Request(number, task_action));
            }
        }
        // This is also long enough for rebalancing, which moves each shard at most once.
        cluster.actions.clear();
        cluster.steps(600);
        cluster.assert_converged();
        cluster.assert_moved_once();
        cluster.actions.clear();
        cluster.steps(30);
        cluster.assert_idle();
    }
}

//! Tests resharding, which creates a new generation once all old shards are released.

use std::collections::BTreeSet;
use std::time::Duration;

use tidewire_coordinator_core::{
    CommandKind, CommandOutcome, Directive, RaftCommand, RejectionCode, Task, TaskAction, apply,
    phase_of,
};
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{NodeName, Phase, ShardId, WallTime};

use crate::sample;
use crate::simulation::Cluster;

const NAME: &str = "task-0";

/// Starts `nodes` nodes and a running copy task with `shards` shards.
fn running(nodes: u8, shards: u32, delivery: Delivery) -> Cluster {
    let mut cluster = Cluster::new();
    for node in 0..nodes {
        cluster.join(sample::node(node));
    }
    cluster.steps(5);
    cluster.create_with(0, sample::copy_with_delivery(NAME, shards, delivery));
    cluster.set_desired(TaskAction::Start);
    cluster.until("running", Cluster::all_run);
    cluster
}

impl Cluster {
    fn copy(&self) -> &Task {
        self.state.task(&self.task(0)).expect("the task")
    }

    fn try_apply(&mut self, kind: CommandKind) -> Result<CommandOutcome, (RejectionCode, String)> {
        let outcome = apply(&mut self.state, &RaftCommand::internal(WallTime::default(), kind));
        outcome.map_err(|it| (it.code, it.remedy().text().to_owned()))
    }

    fn set_desired(&mut self, action: TaskAction) {
        let task = self.task(0);
        self.try_apply(CommandKind::SetDesired { task, action }).expect("legal");
    }

    fn set_shards(&mut self, shards: u32) -> Result<CommandOutcome, (RejectionCode, String)> {
        let delivery = self.copy().spec().delivery();
        let (task, spec) = (self.task(0), sample::copy_with_delivery(NAME, shards, delivery));
        self.try_apply(CommandKind::ModifyTask { task, spec })
    }

    fn numbers(&self) -> Vec<u32> {
        self.copy().shards().map(|(id, _)| id.index).collect()
    }

    fn has_phase(&self, phase: Phase) -> bool {
        phase_of(self.copy(), &self.observed) == phase
    }

    /// Returns whether every shard is running and has a stored checkpoint.
    fn all_run(&self) -> bool {
        self.has_phase(Phase::Synchronizing)
            && self.copy().shards().all(|(_, shard)| shard.checkpoint().is_some())
    }

    /// Returns the shards that each process actually runs, regardless of assignment.
    fn running_numbers(&self) -> BTreeSet<(NodeName, u32)> {
        let running = self.processes.iter().flat_map(|(name, process)| {
            process.shards.keys().map(move |id: &ShardId| (name.clone(), id.index))
        });
        running.collect()
    }
}

#[test]
fn resharding_never_reuses_shard_numbers() {
    let mut cluster = running(2, 2, Delivery::ExactlyOnce);
    cluster.set_shards(5).expect("a draft");
    let mut modifying = false;
    cluster.until("five run", |it| {
        modifying |= it.has_phase(Phase::Modifying) && it.copy().revision() == 2;
        it.numbers().len() == 5 && it.all_run()
    });
    assert!(modifying, "the task is Modifying while the old shards stop");
    assert_eq!(cluster.numbers(), [2, 3, 4, 5, 6]);
    cluster.set_shards(3).expect("a draft");
    cluster.until("three run", |it| it.numbers().len() == 3 && it.all_run());
    assert_eq!(cluster.numbers(), [7, 8, 9]);
    assert!(cluster.copy().predecessors().is_empty(), "every shard has its own checkpoint");
    let all_numbers: Vec<u32> =
        cluster.copy().all_shard_ordinals().iter().map(|(number, _)| *number).collect();
    assert_eq!(all_numbers, (0..10).collect::<Vec<_>>(), "cleanup covers all generations");
    let history: Vec<&str> = cluster.copy().history().map(|entry| entry.what.as_str()).collect();
    assert!(history.ends_with(&["reshard from 2 to 5", "reshard from 5 to 3"]), "{history:?}");
}

#[test]
fn shards_without_checkpoint_receive_predecessors() {
    let mut cluster = running(1, 2, Delivery::ExactlyOnce);
    cluster.set_shards(3).expect("a draft");
    cluster.until("resharded", |it| it.numbers().len() == 3);
    let ordinals: Vec<u64> =
        cluster.copy().predecessors()[0].shards().map(|retired| retired.ordinal).collect();
    assert_eq!(ordinals, [0, 1]);
    cluster.stalled = true;
    let sent = |it: &Cluster| -> Vec<Directive> {
        it.processes.values().flat_map(|process| process.inbox.clone()).collect()
    };
    cluster.until("the assignments are sent", |it| !sent(it).is_empty());
    for directive in sent(&cluster) {
        let Directive::Assign { shard, first, count, predecessors: before, ordinal, .. } =
            directive
        else {
            panic!("only assignments: {directive}")
        };
        assert_eq!((first, count, before.len()), (2, 3, 1), "{shard}");
        assert!(!ordinals.contains(&ordinal), "{shard} must have a new ordinal");
        assert!(before[0].shards().all(|retired| retired.checkpoint.is_some()));
    }
}

#[test]
fn paused_task_can_be_resharded_repeatedly() {
    let mut cluster = running(2, 2, Delivery::ExactlyOnce);
    cluster.set_desired(TaskAction::Pause);
    cluster.until("paused", |it| it.has_phase(Phase::Paused));
    cluster.set_shards(4).expect("a draft");
    cluster.until("four shards", |it| it.numbers() == [2, 3, 4, 5]);
    cluster.set_shards(1).expect("a draft");
    cluster.until("one shard", |it| it.numbers() == [6]);
    assert!(cluster.has_phase(Phase::Paused));
    let first: Vec<u32> = cluster.copy().predecessors().iter().map(|it| it.first()).collect();
    assert_eq!(first, [0], "a generation that was never assigned is not a predecessor");
    cluster.set_desired(TaskAction::Resume);
    cluster.until("running", Cluster::all_run);
}

#[test]
fn resharding_waits_until_frozen_owner_is_lost() {
    for (delivery, least, most) in
        [(Delivery::ExactlyOnce, 2_500, 5_000), (Delivery::AtLeastOnce, 6_500, 9_000)]
    {
        let mut cluster = running(2, 2, delivery);
        let owner =
            cluster.copy().shards().next().and_then(|(_, shard)| shard.assignment().cloned());
        let owner = owner.expect("an owner").node;
        let frozen = |cluster: &mut Cluster, is| {
            cluster.processes.get_mut(&owner).expect("the node").frozen = is;
        };
        frozen(&mut cluster, true);
        cluster.set_shards(3).expect("a draft");
        let took = cluster.until("resharded", |it| it.numbers().len() == 3);
        let expected = Duration::from_millis(least)..=Duration::from_millis(most);
        assert!(expected.contains(&took), "{delivery:?}: {took:?}");
        cluster.until("three run", Cluster::all_run);
        frozen(&mut cluster, false);
        cluster.until("the old one stops", |it| {
            it.running_numbers().iter().all(|(_, number)| *number >= 2)
        });
    }
}

#[test]
fn predecessor_generations_are_limited() {
    let mut cluster = running(1, 2, Delivery::ExactlyOnce);
    // The shards run, but never report a checkpoint.
    cluster.stalled = true;
    cluster.serial = 0;
    for round in 0..4 {
        cluster.set_shards(3 - round % 2).expect("below the predecessor limit");
        let expected = usize::try_from(3 - round % 2).expect("few");
        cluster.until("resharded and owned", |it| {
            it.numbers().len() == expected
                && it.copy().shards().all(|(_, shard)| shard.assignment().is_some())
        });
    }
    let generations = cluster.copy().predecessors().len();
    assert_eq!(generations, 4);
    let (code, remedy) = cluster.set_shards(7).expect_err("too many");
    assert_eq!(code, RejectionCode::Refused);
    assert!(remedy.contains("tidewire task get task-0"), "{remedy}");
    cluster.stalled = false;
    cluster.serial = 1_000;
    cluster.until("all begin", Cluster::all_run);
    assert!(cluster.copy().predecessors().is_empty());
    cluster.set_shards(7).expect("below the predecessor limit again");
}

#[test]
fn task_that_never_ran_is_resized_in_place() {
    let mut cluster = Cluster::new();
    cluster.create_with(0, sample::copy(NAME, 3));
    for shards in [5, 2, 4] {
        cluster.set_shards(shards).expect("taken");
        assert_eq!(cluster.numbers(), (0..shards).collect::<Vec<_>>());
    }
    let (task, spec) = (cluster.task(0), sample::spec(NAME));
    cluster.try_apply(CommandKind::ModifyTask { task, spec }).expect("another kind");
    assert_eq!(cluster.numbers(), [0]);
    assert!(cluster.copy().predecessors().is_empty());
}

#[test]
fn shards_with_an_owner_are_not_replaced() {
    let mut cluster = running(1, 2, Delivery::ExactlyOnce);
    let task = cluster.task(0);
    let reshard = CommandKind::Reshard { task };
    let refused = |cluster: &mut Cluster| {
        cluster.try_apply(reshard.clone()).map_err(|(code, _)| code) == Err(RejectionCode::Stale)
    };
    assert!(refused(&mut cluster), "the shard count already matches");
    cluster.set_shards(3).expect("a draft");
    cluster.until("taken", |it| it.copy().needs_reshard());
    assert!(refused(&mut cluster), "the shards are still assigned");
    cluster.set_desired(TaskAction::Terminate);
    cluster.until("ended", |it| it.running_numbers().is_empty());
    assert!(refused(&mut cluster), "the task is terminated");
}

#[test]
fn failure_does_not_prevent_resharding() {
    let mut cluster = running(2, 2, Delivery::ExactlyOnce);
    cluster.set_shards(3).expect("a draft");
    cluster.until("taken", |it| it.copy().needs_reshard());
    cluster.fail(0, tidewire_shared::FaultKind::SourceState);
    cluster.until("three run", |it| it.numbers().len() == 3 && it.all_run());
    cluster.fail(0, tidewire_shared::FaultKind::SourceState);
    cluster.until("failed", |it| it.has_phase(Phase::Failed));
    cluster.set_shards(2).expect("a draft");
    cluster.until("two shards", |it| it.numbers().len() == 2);
    cluster.set_desired(TaskAction::Start);
    cluster.until("running", Cluster::all_run);
}

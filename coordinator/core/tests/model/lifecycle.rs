//! Tests spec changes, shard moves and cleanup of leftovers over a task's lifecycle.

use std::sync::Arc;
use std::time::Duration;

use tidewire_coordinator_core::{
    ClusterState, CommandKind, CommandOutcome, DrainCause, RaftCommand, RejectionCode,
    RevisionVerdict, TaskAction, apply, phase_of,
};
use tidewire_shared::documents::spec::{
    Managed, PartitionPolicy, PostgresTask, SaslMechanism, SecurityProtocol,
};
use tidewire_shared::status::precheck::{CheckItem, CheckResult, PrecheckReport};
use tidewire_shared::{Desired, Epoch, FaultKind, Phase, SecretRef, ShardId, TaskSpec, WallTime};

use crate::sample;
use crate::simulation::Cluster;

const NAME: &str = "task-0";

/// Starts `nodes` nodes and one running task.
pub(crate) fn running(nodes: u8) -> Cluster {
    let mut cluster = Cluster::new();
    for node in 0..nodes {
        cluster.join(sample::node(node));
    }
    cluster.steps(5);
    cluster.create(0);
    cluster.request(TaskAction::Start).expect("started");
    cluster.until("running", |it| it.displayed_phase() == Phase::Synchronizing);
    cluster
}

type CommandResult = Result<CommandOutcome, (RejectionCode, String, String)>;

impl Cluster {
    fn command(&mut self, kind: CommandKind) -> CommandResult {
        let command = RaftCommand::internal(self.now.wall, kind).requested_by("ann@laptop");
        let outcome = apply(&mut self.state, &command);
        outcome.map_err(|it| (it.code, it.message.clone(), it.remedy().text().to_owned()))
    }

    fn request(&mut self, action: TaskAction) -> CommandResult {
        let task = self.task(0);
        self.command(CommandKind::SetDesired { task, action })
    }

    fn modify(&mut self, spec: Arc<TaskSpec>) -> CommandResult {
        let task = self.task(0);
        self.command(CommandKind::ModifyTask { task, spec })
    }

    fn record_revision(&mut self, revision: u64, result: CheckResult) -> CommandResult {
        let item = CheckItem {
            name: "tables_exist".to_owned(),
            result,
            found: String::new(),
            message: String::new(),
            remedy: Default::default(),
            overridable: false,
            setting: None,
            waiver: None,
        };
        let report = PrecheckReport { at_ms: 0, items: vec![item] };
        let task = self.task(0);
        self.command(CommandKind::RecordRevision { task, revision, report })
    }

    fn displayed_phase(&self) -> Phase {
        phase_of(self.state.task(&self.task(0)).expect("the task"), &self.observed)
    }

    fn revision(&self) -> u64 {
        self.state.task(&self.task(0)).expect("the task").revision()
    }

    fn document(&self) -> Arc<TaskSpec> {
        Arc::clone(self.state.task(&self.task(0)).expect("the task").spec())
    }

    fn shard_epoch(&self) -> Epoch {
        let id = ShardId { task: self.task(0), index: 0 };
        self.state.shard(&id).expect("the shard").epoch()
    }

    fn verdicts(&self) -> Vec<(u64, &'static str)> {
        let task = self.state.task(&self.task(0)).expect("the task");
        task.revisions().map(|it| (it.number, it.verdict.as_str())).collect()
    }
}

#[test]
fn new_revision_runs_under_next_epoch_after_precheck() {
    let mut cluster = running(1);
    let outcome = cluster.modify(sample::spec_of(NAME, 2)).expect("a draft");
    assert_eq!(outcome, CommandOutcome::Modified { task: cluster.task(0), revision: 2 });
    assert_eq!((cluster.revision(), cluster.displayed_phase()), (1, Phase::Modifying));
    assert_eq!(cluster.shard_epoch(), Epoch(1), "the old revision keeps running");
    cluster.until("the new revision runs", |it| {
        it.revision() == 2 && it.displayed_phase() == Phase::Synchronizing
    });
    assert_eq!(cluster.shard_epoch(), Epoch(2));
    assert_eq!(cluster.verdicts(), [(1, "taken"), (2, "taken")]);
    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    let newest = task.revisions().next_back().expect("a revision");
    assert_eq!(newest.by, "ann@laptop");
    let added: Vec<_> = newest.changes.iter().filter_map(|change| change.new.clone()).collect();
    assert_eq!(added, ["public.more_0", "public.more_1"]);
}

#[test]
fn pending_start_survives_spec_change() {
    let mut cluster = Cluster::new();
    cluster.steps(5);
    cluster.create(0);
    cluster.request(TaskAction::Start).expect("started");
    let (task, report) = (cluster.task(0), PrecheckReport { at_ms: 0, items: Vec::new() });
    cluster.command(CommandKind::RecordPrecheck { task, revision: 1, report }).expect("granted");
    assert_eq!(cluster.displayed_phase(), Phase::Initializing, "there is no node");
    let outcome = cluster.modify(sample::spec_of(NAME, 2)).expect("accepted immediately");
    assert_eq!(outcome, CommandOutcome::Modified { task: cluster.task(0), revision: 2 });
    let wanted = cluster.state.task(&cluster.task(0)).expect("the task").desired();
    assert_eq!((cluster.displayed_phase(), wanted), (Phase::Prechecking, Desired::Running));
    cluster.join(sample::node(0));
    cluster
        .until("it runs", |it| it.revision() == 2 && it.displayed_phase() == Phase::Synchronizing);
}

/// Returns a spec with source and target passwords.
fn with_passwords(source: &str, target: &str) -> PostgresTask {
    let mut spec = sample::postgres(&sample::spec(NAME));
    spec.source.password = Some(SecretRef::Value(source.to_owned()));
    spec.target.security.protocol = SecurityProtocol::SaslPlaintext;
    spec.target.security.sasl =
        Some(tidewire_samples::sasl(SaslMechanism::Plain, "tidewire", target));
    spec
}

fn document(task: PostgresTask) -> Arc<TaskSpec> {
    Arc::new(task.into())
}

#[test]
fn redacted_task_secrets_are_restored() {
    let mut cluster = running(1);
    let without_stored = cluster.modify(document(with_passwords("***", "***")));
    assert_eq!(without_stored.expect_err("no stored secret").0, RejectionCode::Invalid);
    cluster.modify(document(with_passwords("one", "two"))).expect("a draft");
    cluster.until("taken", |it| it.revision() == 2 && it.displayed_phase() == Phase::Synchronizing);
    let redacted = sample::postgres(&TaskSpec::from(with_passwords("one", "two")).redacted());
    let same = cluster.modify(document(redacted.clone())).expect("nothing new");
    assert_eq!(same, CommandOutcome::Exists(cluster.task(0)));

    let mut other = redacted;
    other.objects[0].topic = "other".to_owned();
    cluster.modify(document(other.clone())).expect("a draft");
    cluster.until("taken", |it| it.revision() == 3 && it.displayed_phase() == Phase::Synchronizing);
    let stored = cluster.document();
    assert_eq!(
        sample::postgres(&stored),
        PostgresTask { objects: other.objects.clone(), ..with_passwords("one", "two") }
    );
    let precheck = cluster.state.with_restored_secrets(&document(other.clone())).expect("kept");
    assert_eq!(precheck, stored, "a precheck of the redacted spec also uses the stored secrets");

    type Change = fn(&mut PostgresTask);
    let changes: [Change; 4] = [
        |it| it.source.hosts.push("elsewhere:5432".to_owned()),
        |it| it.source.user = "mallory".to_owned(),
        |it| it.target.brokers = vec!["elsewhere:9092".to_owned()],
        |it| it.target.security.protocol = SecurityProtocol::SaslSsl,
    ];
    for change in changes {
        let mut moved = other.clone();
        change(&mut moved);
        let (code, message, remedy) = cluster.modify(document(moved)).expect_err("refused");
        assert_eq!((code, remedy.as_str()), (RejectionCode::Invalid, "provide the actual secret"));
        assert!(message.contains("***") && message.contains("changed"), "{message}");
    }
    // An explicitly provided secret may be used with any host.
    let mut moved = with_passwords("three", "***");
    moved.source.hosts = vec!["elsewhere:5432".to_owned()];
    cluster.modify(document(moved)).expect("a draft");
    cluster.until("taken", |it| it.revision() == 4 && it.displayed_phase() == Phase::Synchronizing);
    let stored = sample::postgres(&cluster.document());
    assert_eq!(stored.source.password, Some(SecretRef::Value("three".to_owned())));
    assert_eq!(stored.target, with_passwords("three", "two").target);
}

#[test]
fn failed_draft_precheck_keeps_old_revision() {
    let mut cluster = running(1);
    cluster
        .processes
        .values_mut()
        .for_each(|process| process.work_error = Some(FaultKind::SourceBusy));
    cluster.modify(sample::spec_of(NAME, 1)).expect("a draft");
    cluster.record_revision(2, CheckResult::Fail).expect("recorded");
    assert_eq!((cluster.revision(), cluster.displayed_phase()), (1, Phase::Synchronizing));
    assert_eq!(cluster.verdicts(), [(1, "taken"), (2, "refused")]);
    let draft = cluster.state.task(&cluster.task(0)).and_then(|task| task.draft().cloned());
    assert!(draft.expect("the rejected draft is kept").refused.is_some());
    assert_eq!(cluster.shard_epoch(), Epoch(1));
    let stale = cluster.record_revision(2, CheckResult::Pass).expect_err("decided already");
    assert_eq!(stale.0, RejectionCode::Stale);
    // The next attempt gets a new number, and reapplying the current spec discards the draft.
    cluster.modify(sample::spec_of(NAME, 2)).expect("a draft");
    cluster.record_revision(3, CheckResult::Fail).expect("recorded");
    assert_eq!(cluster.verdicts(), [(1, "taken"), (2, "refused"), (3, "refused")]);
    cluster.modify(sample::spec(NAME)).expect("nothing new");
    assert_eq!(cluster.state.task(&cluster.task(0)).expect("the task").draft(), None);
}

#[test]
fn revision_is_rejected_if_precheck_cannot_run() {
    let mut cluster = running(1);
    cluster
        .processes
        .values_mut()
        .for_each(|process| process.work_error = Some(FaultKind::SourceBusy));
    cluster.modify(sample::spec_of(NAME, 1)).expect("a draft");
    cluster.until("it is refused", |it| it.displayed_phase() == Phase::Synchronizing);
    assert_eq!((cluster.revision(), cluster.verdicts()[1]), (1, (2, "refused")));
}

#[test]
fn pending_draft_blocks_different_spec() {
    let mut cluster = running(1);
    let same = cluster.modify(sample::spec_of(NAME, 1)).expect("a draft");
    assert_eq!(cluster.modify(sample::spec_of(NAME, 1)), Ok(same));
    let (code, message, remedy) = cluster.modify(sample::spec_of(NAME, 2)).expect_err("another");
    assert_eq!(code, RejectionCode::Refused);
    assert!(message.contains("the precheck of revision 2 is still running"), "{message}");
    assert_eq!(remedy, "allowed actions: terminate, delete");
    assert!(cluster.request(TaskAction::Pause).is_err());
    cluster.request(TaskAction::Terminate).expect("ended");
    assert_eq!(cluster.verdicts(), [(1, "taken"), (2, "refused")]);
}

#[test]
fn immutable_key_is_rejected_after_task_ran() {
    let mut fresh = Cluster::new();
    fresh.create(0);
    let mut other = sample::postgres(&sample::spec(NAME));
    other.partition = PartitionPolicy::ByTable;
    let other = Arc::new(other.into());
    fresh.modify(Arc::clone(&other)).expect("nothing depends on it yet");
    assert_eq!((fresh.revision(), fresh.displayed_phase()), (2, Phase::NotStarted));
    let mut cluster = running(1);
    let (code, message, remedy) = cluster.modify(other).expect_err("keys would move");
    assert_eq!(code, RejectionCode::Refused);
    assert!(message.starts_with("`partition` cannot change after the task has run: "), "{message}");
    assert_eq!(remedy, "keep the current value of `partition`, or create a new task");
}

#[test]
fn dry_run_validates_without_changing_state() {
    let cluster = running(1);
    let before = cluster.state.clone();
    let next = sample::spec_of(NAME, 1);
    assert_eq!(cluster.state.dry_run_apply(&next), Ok(Arc::clone(&next)));
    let mut other = sample::postgres(&sample::spec(NAME));
    other.partition = PartitionPolicy::ByTable;
    let refused = cluster.state.dry_run_apply(&Arc::new(other.clone().into())).expect_err("fixed");
    assert!(
        refused.message.starts_with("`partition` cannot change after the task has run"),
        "{refused}"
    );
    other.name = "another".parse().expect("a name");
    assert!(
        cluster.state.dry_run_apply(&Arc::new(other.into())).is_ok(),
        "a new name is a new task"
    );
    assert_eq!(cluster.state, before);
}

#[test]
fn modified_paused_task_is_prechecked_and_stays_paused() {
    let mut cluster = running(1);
    cluster.request(TaskAction::Pause).expect("paused");
    cluster.until("paused", |it| it.displayed_phase() == Phase::Paused);
    cluster.modify(sample::spec_of(NAME, 1)).expect("a draft");
    assert_eq!(cluster.displayed_phase(), Phase::Modifying);
    cluster.until("the revision is accepted", |it| it.revision() == 2);
    assert_eq!(cluster.displayed_phase(), Phase::Paused);
    cluster.request(TaskAction::Resume).expect("resumed");
    cluster.until("it runs", |it| it.displayed_phase() == Phase::Synchronizing);
}

#[test]
fn failover_during_modification_uses_new_revision() {
    let mut cluster = running(2);
    cluster.modify(sample::spec_of(NAME, 1)).expect("a draft");
    cluster.until("the revision is accepted", |it| it.revision() == 2);
    let id = ShardId { task: cluster.task(0), index: 0 };
    let owner = cluster.state.shard(&id).and_then(|it| it.assignment().cloned()).expect("owner");
    cluster.kill(&owner.node);
    cluster.until("it runs elsewhere", |it| it.displayed_phase() == Phase::Synchronizing);
    let next = cluster.state.shard(&id).and_then(|it| it.assignment().cloned()).expect("owner");
    assert_ne!(next.node, owner.node);
    assert_eq!(next.given.task, 2);
}

#[test]
fn history_records_action_and_requester() {
    let mut cluster = running(1);
    cluster.request(TaskAction::Pause).expect("paused");
    let task = cluster.state.task(&cluster.task(0)).expect("the task");
    let history: Vec<_> = task.history().map(|it| (it.what.as_str(), it.by.as_str())).collect();
    assert_eq!(history, [("start", "ann@laptop"), ("pause", "ann@laptop")]);
    assert_eq!(task.revisions().next().map(|it| &it.verdict), Some(&RevisionVerdict::Taken));
}

#[test]
fn shard_moves_after_destination_prepares() {
    let mut cluster = running(2);
    let shard = ShardId { task: cluster.task(0), index: 0 };
    let owner = cluster.state.shard(&shard).and_then(|it| it.assignment().cloned()).expect("one");
    let other = (0..2).map(sample::node).find(|node| *node != owner.node).expect("another");
    let to_owner = CommandKind::MoveShard { shard: shard.clone(), node: owner.node };
    assert_eq!(cluster.command(to_owner), Ok(CommandOutcome::Unchanged));
    cluster
        .command(CommandKind::MoveShard { shard: shard.clone(), node: other.clone() })
        .expect("move requested");
    cluster.until("it moved", |it| {
        it.state.shard(&shard).is_some_and(|shard| shard.is_on(&other))
            && it.displayed_phase() == Phase::Synchronizing
    });
    let prepared = format!("send to {other}: prepare {shard}");
    assert!(cluster.actions.iter().any(|(_, act)| *act == prepared));
    assert_eq!(cluster.state.shard(&shard).and_then(|it| it.move_target().cloned()), None);
    let away = CommandKind::MoveShard { shard, node: sample::node(7) };
    assert_eq!(cluster.command(away).expect_err("no such node").0, RejectionCode::NotFound);
}

#[test]
fn pending_move_survives_reassignment_but_not_destination_drain() {
    let mut cluster = running(2);
    let shard = ShardId { task: cluster.task(0), index: 0 };
    let owner = cluster.state.shard(&shard).and_then(|it| it.assignment().cloned()).expect("one");
    let other = (0..2).map(sample::node).find(|node| *node != owner.node).expect("another");
    let wanted = |it: &Cluster| it.state.shard(&shard).and_then(|it| it.move_target().cloned());
    cluster
        .command(CommandKind::MoveShard { shard: shard.clone(), node: other.clone() })
        .expect("move requested");
    let expect_epoch = cluster.shard_epoch();
    let (node, instance) = (owner.node, owner.instance);
    let renew = CommandKind::Assign { shard: shard.clone(), node, instance, expect_epoch };
    cluster.command(renew).expect("reassigned");
    assert_eq!(wanted(&cluster).as_ref(), Some(&other));
    let cause = DrainCause::Asked;
    cluster.command(CommandKind::DrainNode { node: other, cause }).expect("drained");
    assert_eq!(wanted(&cluster), None);
}

#[test]
fn stale_precheck_does_not_start_task() {
    let mut cluster = Cluster::new();
    cluster.create(0);
    cluster.modify(sample::spec_of(NAME, 1)).expect("accepted immediately");
    cluster.request(TaskAction::Start).expect("started");
    let report = PrecheckReport { at_ms: 0, items: Vec::new() };
    let task = cluster.task(0);
    let record = |revision| CommandKind::RecordPrecheck {
        task: task.clone(),
        revision,
        report: report.clone(),
    };
    assert_eq!(cluster.command(record(1)).expect_err("late").0, RejectionCode::Stale);
    assert_eq!(cluster.displayed_phase(), Phase::Prechecking);
    cluster.command(record(2)).expect("recorded");
    assert_eq!(cluster.displayed_phase(), Phase::Initializing);
}

#[test]
fn new_node_receives_shards_once_stable() {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.steps(5);
    for number in 0..4 {
        cluster.create(number);
        let task = cluster.task(number);
        cluster
            .command(CommandKind::SetDesired { task, action: TaskAction::Start })
            .expect("started");
    }
    cluster.steps(20);
    cluster.join(sample::node(1));
    cluster.steps(250);
    assert_eq!(cluster.state.load_of(&sample::node(1)), 0, "a new node must be stable first");
    let took = cluster.until("balanced", |it| it.state.load_of(&sample::node(1)) == 2);
    assert!(took < Duration::from_secs(20), "{took:?}");
    cluster.actions.clear();
    cluster.steps(600);
    let moved = cluster.actions.iter().any(|(_, act)| act.contains("move"));
    assert!(!moved, "a difference of one moves nothing");
}

#[test]
fn successive_joins_move_each_shard_at_most_once() {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.steps(5);
    for number in 0..4 {
        cluster.create(number);
        let task = cluster.task(number);
        cluster
            .command(CommandKind::SetDesired { task, action: TaskAction::Start })
            .expect("started");
    }
    cluster.steps(20);
    for node in [3, 1, 2] {
        cluster.join(sample::node(node));
        cluster.steps(20);
    }
    let balanced = |it: &Cluster| (0..4).all(|node| it.state.load_of(&sample::node(node)) == 1);
    cluster.until("balanced", balanced);
    let moves = cluster.actions.iter().filter(|(_, act)| act.starts_with("propose move")).count();
    assert_eq!(moves, 3);
}

#[test]
fn leftovers_are_retried_until_dropped() {
    let mut cluster = running(1);
    cluster
        .processes
        .values_mut()
        .for_each(|process| process.work_error = Some(FaultKind::SourceBusy));
    cluster.request(TaskAction::Delete).expect("deleted");
    let task = cluster.task(0);
    cluster.until("it is removed", |it| it.state.task(&task).is_none());
    let left = cluster.state.leftovers_of(&task).expect("something is left").clone();
    assert!(left.left[0].contains("has no connection left"), "{left:?}");
    cluster.steps(300);
    assert!(cluster.state.leftovers_of(&task).is_some());
    let sweeps = cluster.actions.iter().filter(|(_, act)| act.contains("sweep")).count();
    assert!((1..=4).contains(&sweeps), "retries should back off: {sweeps}");
    cluster.processes.values_mut().for_each(|process| process.work_error = None);
    let swept = |it: &Cluster| it.state.leftovers_of(&task).is_none();
    cluster.until("nothing is left", swept);
    let forget = CommandKind::ForgetLeftovers { task };
    assert_eq!(cluster.command(forget).expect_err("gone").0, RejectionCode::NotFound);
}

#[test]
fn leftovers_are_forgotten_on_demand() {
    let mut cluster = running(1);
    cluster
        .processes
        .values_mut()
        .for_each(|process| process.work_error = Some(FaultKind::SourceBusy));
    cluster.request(TaskAction::Delete).expect("deleted");
    let task = cluster.task(0);
    cluster.until("it is removed", |it| it.state.task(&task).is_none());
    cluster.command(CommandKind::ForgetLeftovers { task: task.clone() }).expect("forgotten");
    assert_eq!(cluster.state.leftovers().count(), 0);
    assert_eq!(cluster.state.removed(&task).map(|it| it.left.len()), Some(1));
    // The name is free again.
    cluster.create(0);
    let again = cluster.state.task(&cluster.task(0)).expect("another one");
    assert_eq!(again.desired(), Desired::Stopped);
}

#[test]
fn newest_task_is_responsible_for_reused_slot() {
    let slot = sample::shard(0).slot_name();
    // The slot was created either by the first task or by an operator.
    for first in [Managed::Managed, Managed::Existing(slot.clone())] {
        let mut state = ClusterState::default();
        let mut now = WallTime::default();
        let mut command = |kind| {
            now += Duration::from_millis(1);
            apply(&mut state, &RaftCommand::internal(now, kind)).expect("taken");
            state.tasks().map(|task| state.is_slot_taken_over(task)).collect::<Vec<_>>()
        };
        command(CommandKind::Bootstrap { cluster: "c1".parse().expect("an identity") });
        let existing = || Managed::Existing(slot.clone());
        for (number, slot) in (0..).zip([first, existing(), existing()]) {
            let mut spec = sample::postgres(&sample::spec(&format!("task-{number}")));
            spec.source.slot = slot;
            let (task, spec) = (sample::task(number), Arc::new(spec.into()));
            command(CommandKind::CreateTask { task, spec });
        }
        let mut terminate = |number| {
            let task = sample::task(number);
            command(CommandKind::SetDesired { task, action: TaskAction::Terminate })
        };
        assert_eq!(terminate(0), [true, false, false]);
        assert_eq!(terminate(1), [true, true, false], "the third task is not terminated");
        assert_eq!(terminate(2), [true, true, false], "the newest task stays responsible");
    }
}

#[test]
fn slot_of_the_same_name_on_another_server_is_not_taken_over() {
    let name = sample::shard(0).slot_name();
    let is_taken_over = |first: Managed| {
        let mut state = ClusterState::default();
        let mut command = |kind| {
            apply(&mut state, &RaftCommand::internal(WallTime::from_millis(1), kind))
                .expect("taken")
        };
        command(CommandKind::Bootstrap { cluster: "c1".parse().expect("an identity") });
        for (number, slot) in (0..).zip([first, Managed::Existing(name.clone())]) {
            let mut spec = sample::postgres(&sample::spec(&format!("task-{number}")));
            spec.source.slot = slot;
            spec.source.hosts = vec![format!("db{number}:5432")];
            let task = sample::task(number);
            command(CommandKind::CreateTask { task, spec: Arc::new(spec.into()) });
        }
        command(CommandKind::SetDesired { task: sample::task(0), action: TaskAction::Terminate });
        state.is_slot_taken_over(state.task(&sample::task(0)).expect("created"))
    };

    assert!(!is_taken_over(Managed::Existing(name.clone())));
    assert!(is_taken_over(Managed::Managed), "a managed slot is the same under any address");
}

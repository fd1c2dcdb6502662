//! Property tests over random command sequences: the invariants hold after every command, and
//! replaying the log reproduces the state.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use tidewire_coordinator_core::state::alert::{ResolveReason, TransitionKind};
use tidewire_coordinator_core::state::stored::StateV13;
use tidewire_coordinator_core::{
    AlertTransition, Checkpoint, CheckpointReport, ClusterState, CommandKind, CommandOutcome,
    CommandRejection, DrainCause, NodeRegistration, PushStatus, RaftCommand, Sealed, Shard,
    StoredPositionHint, Task, TaskAction, apply, check, check_step,
};
use tidewire_shared::status::precheck::{CheckItem, CheckResult, ClusterIds, PrecheckReport};
use tidewire_shared::{Epoch, Fault, FaultKind, Lsn, ShardId, TaskSpec, WallTime};

use crate::sample;

const TASKS: u64 = 2;
const NODES: u8 = 3;

fn node_kinds() -> impl Strategy<Value = CommandKind> {
    let registration = (0..NODES, 0..2_u64, 0..4_u32).prop_map(|(node, instance, capacity)| {
        let node = NodeRegistration {
            name: sample::node(node),
            instance,
            capacity,
            version: "0.1.0".to_owned(),
            host: "host".to_owned(),
            pid: 1,
        };
        CommandKind::RegisterNode { node }
    });
    let cause = prop_oneof![Just(DrainCause::Asked), Just(DrainCause::Leaving)];
    prop_oneof![
        4 => registration,
        1 => (0..NODES).prop_map(|node| CommandKind::ForgetNode { node: sample::node(node) }),
        1 => (0..NODES, cause)
            .prop_map(|(node, cause)| CommandKind::DrainNode { node: sample::node(node), cause }),
        1 => (0..NODES).prop_map(|node| CommandKind::ResumeNode { node: sample::node(node) }),
        1 => (0..3_u32).prop_map(|version| CommandKind::RaiseClusterVersion { version }),
    ]
}

/// Returns a precheck report with one item.
fn precheck_report(name: &str, passes: bool) -> PrecheckReport {
    let item = CheckItem {
        name: name.to_owned(),
        result: if passes { CheckResult::Pass } else { CheckResult::Fail },
        found: String::new(),
        message: String::new(),
        remedy: Default::default(),
        overridable: false,
        setting: None,
        waiver: None,
    };
    PrecheckReport { at_ms: 0, items: vec![item] }
}

fn task_kinds() -> impl Strategy<Value = CommandKind> {
    let create = (0..TASKS, 0..TASKS).prop_map(|(task, name)| CommandKind::CreateTask {
        task: sample::task(task),
        spec: sample::spec(&format!("name-{name}")),
    });
    let action = prop_oneof![
        12 => Just(TaskAction::Start), 2 => Just(TaskAction::Pause), 8 => Just(TaskAction::Resume),
        1 => Just(TaskAction::Terminate), 1 => Just(TaskAction::Delete),
    ];
    let precheck_inputs = (0..TASKS, 1..6_u64, proptest::bool::weighted(0.8));
    let precheck = precheck_inputs.prop_map(|(task, revision, passes)| {
        let report = precheck_report("wal_level", passes);
        CommandKind::RecordPrecheck { task: sample::task(task), revision, report }
    });
    let left = Vec::new();
    let waive = (0..TASKS, any::<bool>()).prop_map(|(task, overrides)| {
        let item = vec!["wal_level".to_owned()];
        let (ignore, overrides) = if overrides { (Vec::new(), item) } else { (item, Vec::new()) };
        CommandKind::Waive { task: sample::task(task), ignore, overrides }
    });
    let modify = (0..TASKS, 0..3_u8).prop_map(|(task, tables)| CommandKind::ModifyTask {
        task: sample::task(task),
        spec: sample::spec_of(&format!("name-{task}"), tables),
    });
    let rename = (0..TASKS, 0..TASKS).prop_map(|(task, name)| CommandKind::RenameTask {
        task: sample::task(task),
        name: format!("name-{name}").parse().expect("a name"),
    });
    let revision = (0..TASKS, 1..6_u64, any::<bool>()).prop_map(|(task, revision, passes)| {
        let report = precheck_report("tables_exist", passes);
        CommandKind::RecordRevision { task: sample::task(task), revision, report }
    });
    let leftovers = (0..TASKS, any::<bool>()).prop_map(|(task, some)| {
        let left = if some { vec!["the slot".to_owned()] } else { Vec::new() };
        CommandKind::RecordLeftovers { task: sample::task(task), left }
    });
    let id = || option::of((0..3_u8).prop_map(|number| format!("id-{number}")));
    let clusters = (0..TASKS, id(), id()).prop_map(|(task, source, target)| {
        let clusters = ClusterIds { source, target };
        CommandKind::RecordClusters { task: sample::task(task), clusters }
    });
    let snapshot =
        (0..TASKS, vec(0..4_u32, 0..3), any::<bool>()).prop_map(|(task, oids, cancel)| {
            let tables = oids.into_iter().map(|oid| (oid, format!("public.t{oid}"))).collect();
            CommandKind::RequestSnapshot { task: sample::task(task), tables, cancel }
        });
    prop_oneof![
        1 => snapshot,
        1 => waive,
        1 => clusters,
        3 => modify,
        1 => rename,
        16 => copy_kinds(),
        3 => revision,
        1 => leftovers,
        1 => (0..TASKS).prop_map(|task| CommandKind::ForgetLeftovers { task: sample::task(task) }),
        2 => create,
        6 => (0..TASKS, action)
            .prop_map(|(task, action)| CommandKind::SetDesired { task: sample::task(task), action }),
        4 => precheck,
        1 => (0..TASKS).prop_map(|task| CommandKind::ClearFault { task: sample::task(task) }),
        1 => (0..TASKS).prop_map(move |task| CommandKind::RemoveTask {
            task: sample::task(task),
            left: left.clone(),
        }),
    ]
}

fn copy_kinds() -> impl Strategy<Value = CommandKind> {
    let copy = |task: u64, shards| sample::copy(&format!("name-{task}"), shards);
    let create = (0..TASKS, 0..TASKS, 1..4_u32).prop_map(move |(task, name, shards)| {
        CommandKind::CreateTask { task: sample::task(task), spec: copy(name, shards) }
    });
    let shards = prop_oneof![2 => Just(1_u32), 1 => 2..4_u32];
    let change_shards = (0..TASKS, shards).prop_map(move |(task, shards)| {
        CommandKind::ModifyTask { task: sample::task(task), spec: copy(task, shards) }
    });
    let reshard = (0..TASKS).prop_map(|task| CommandKind::Reshard { task: sample::task(task) });
    let dismiss = (0..TASKS)
        .prop_map(|task| CommandKind::DismissRejectedRecords { task: sample::task(task) });
    prop_oneof![4 => create, 6 => change_shards, 6 => reshard, 1 => dismiss]
}

fn epoch() -> impl Strategy<Value = Epoch> {
    prop_oneof![40 => (0..4_u64).prop_map(Epoch), 1 => Just(Epoch(u64::MAX))]
}

/// Generates a shard index relative to its generation. `align_shards` maps it to a shard number.
fn shard() -> impl Strategy<Value = ShardId> {
    let index = prop_oneof![2 => Just(0), 1 => 0..3_u32];
    (0..TASKS, index).prop_map(|(task, index)| ShardId { task: sample::task(task), index })
}

fn report() -> impl Strategy<Value = CheckpointReport> {
    (shard(), epoch(), 0..40_u64, 0..40_u64).prop_map(|(shard, epoch, lsn, serial)| {
        let hint = StoredPositionHint { serial, ..StoredPositionHint::default() };
        let checkpoint = Checkpoint { lsn: Lsn(lsn), hint, at_ms: 0, record: Vec::new() };
        CheckpointReport { shard, epoch, checkpoint }
    })
}

fn shard_kinds() -> impl Strategy<Value = CommandKind> {
    let assign =
        (shard(), 0..NODES, 0..2_u64, epoch()).prop_map(|(shard, node, instance, expect_epoch)| {
            let node = sample::node(node);
            CommandKind::Assign { shard, node, instance, expect_epoch }
        });
    let kind = prop_oneof![Just(FaultKind::Internal), Just(FaultKind::SourceState)];
    let failed = (shard(), epoch(), 0..NODES, kind, any::<bool>()).prop_map(
        |(shard, epoch, node, kind, last_node)| CommandKind::TaskFailed {
            shard,
            epoch,
            node: sample::node(node),
            fault: Fault::new(kind, "slot", "is gone"),
            last_node,
        },
    );
    let moved = (shard(), 0..NODES)
        .prop_map(|(shard, node)| CommandKind::MoveShard { shard, node: sample::node(node) });
    prop_oneof![
        1 => moved,
        8 => assign,
        1 => (shard(), epoch())
            .prop_map(|(shard, above)| CommandKind::RaiseEpoch { shard, above }),
        4 => (shard(), epoch()).prop_map(|(shard, epoch)| CommandKind::Release { shard, epoch }),
        6 => vec(report(), 0..4).prop_map(|reports| CommandKind::Checkpoints { reports }),
        3 => failed,
    ]
}

fn alert_kinds() -> impl Strategy<Value = CommandKind> {
    let channel = (0..2_u8, 0..3_u8).prop_map(|(number, secret)| CommandKind::ApplyChannel {
        channel: Arc::new(sample::channel(&format!("ops-{number}"), &format!("s{secret}"))),
    });
    let delete = (0..2_u8).prop_map(|number| CommandKind::DeleteChannel {
        name: format!("ops-{number}").parse().expect("a channel name"),
    });
    let modify = (0..TASKS, vec(0..2_u8, 0..3)).prop_map(|(task, channels)| {
        let channels: Vec<String> = channels.iter().map(|it| format!("ops-{it}")).collect();
        let spec = sample::alerting(&format!("name-{task}"), &channels);
        CommandKind::ModifyTask { task: sample::task(task), spec }
    });
    let step = prop_oneof![
        4 => Just(TransitionKind::Begins), 2 => Just(TransitionKind::GoesOn), 1 => Just(TransitionKind::Worsens), 3 => Just(TransitionKind::Ends(ResolveReason::Over)),
        1 => Just(TransitionKind::Ends(ResolveReason::RuleGone)),
    ];
    let transition = (0..TASKS, 0..3_u8, step).prop_map(|(task, alert, step)| AlertTransition {
        task: sample::task(task),
        alert: format!("alert-{alert}").parse().expect("an alert name"),
        step,
        seen: None,
    });
    let push = prop_oneof![
        Just(PushStatus::Waiting),
        Just(PushStatus::Delivered { at_ms: 1, attempts: 1 }),
        Just(PushStatus::Failed { at_ms: 1, attempts: 5, why: "answered 500".to_owned() }),
    ];
    let record = (1..30_u64, 0..2_u8, push).prop_map(|(message, channel, push)| {
        let channel = format!("ops-{channel}").parse().expect("a channel name");
        CommandKind::RecordPush { message, channel, push }
    });
    prop_oneof![
        3 => channel,
        1 => delete,
        2 => modify,
        4 => vec(transition, 0..3).prop_map(|moves| CommandKind::MoveAlerts { moves }),
        3 => record,
    ]
}

fn secret_kinds() -> impl Strategy<Value = CommandKind> {
    let secret = |number: u8| format!("s-{number}");
    let name = move |number| secret(number).parse().expect("a secret name");
    let set = (0..2_u8, 0..9_u8).prop_map(move |(number, text)| CommandKind::SetSecret {
        name: name(number),
        sealed: Arc::new(Sealed { text: text.to_string() }),
    });
    let modify = (0..TASKS, 0..2_u8).prop_map(move |(task, number)| CommandKind::ModifyTask {
        task: sample::task(task),
        spec: sample::with_secret(&format!("name-{task}"), &secret(number)),
    });
    let create = (0..TASKS, 0..2_u8).prop_map(move |(task, number)| CommandKind::CreateTask {
        task: sample::task(task),
        spec: sample::with_secret(&format!("name-{task}"), &secret(number)),
    });
    let delete = (0..2_u8).prop_map(move |number| CommandKind::DeleteSecret { name: name(number) });
    prop_oneof![4 => set, 2 => create, 2 => modify, 1 => delete]
}

/// Generates a command, and whether to align it with the state before it is applied.
fn command() -> impl Strategy<Value = (RaftCommand, bool)> {
    let kind = prop_oneof![
        2 => node_kinds(), 4 => task_kinds(), 6 => shard_kinds(), 2 => alert_kinds(),
        2 => secret_kinds(),
    ];
    let command =
        (any::<i64>(), option::of(0..1_000_u32), kind).prop_map(|(at_ms, request, kind)| {
            let request_id = request.map(|id| format!("r-{id}").parse().expect("a request id"));
            RaftCommand { at_ms, request_id, by: String::new(), kind }
        });
    (command, proptest::bool::weighted(0.8))
}

/// Maps relative shard indexes to the task's current shard numbers.
fn align_shards(state: &ClusterState, kind: &mut CommandKind) {
    let present = |id: &mut ShardId| {
        let Some(task) = state.task(&id.task) else { return };
        id.index = task.first_shard() + id.index % task.shard_count();
    };
    match kind {
        CommandKind::Assign { shard, .. }
        | CommandKind::Release { shard, .. }
        | CommandKind::MoveShard { shard, .. }
        | CommandKind::RaiseEpoch { shard, .. }
        | CommandKind::TaskFailed { shard, .. } => present(shard),
        CommandKind::Checkpoints { reports } => {
            reports.iter_mut().for_each(|report| present(&mut report.shard));
        }
        _ => {}
    }
}

/// Adapts a spec to the name and kind of `task`.
fn adapt_spec(task: &Task, spec: &TaskSpec) -> Arc<TaskSpec> {
    let name = task.name().as_str();
    match (task.spec().as_ref(), spec) {
        (TaskSpec::KafkaToKafka(_), spec) => {
            let mut copy = sample::copy(name, spec.shards()).as_ref().clone();
            *copy.alerts_mut() = spec.alerts().to_vec();
            Arc::new(copy)
        }
        (TaskSpec::PostgresToKafka(_), TaskSpec::KafkaToKafka(_)) => sample::spec_of(name, 1),
        (TaskSpec::PostgresToKafka(_), TaskSpec::PostgresToKafka(named)) => {
            let mut named = named.clone();
            named.name.clone_from(task.name());
            Arc::new(named.into())
        }
    }
}

/// Fills in the current epoch and owner from the state, because random values would rarely match.
fn align(state: &ClusterState, command: &RaftCommand) -> RaftCommand {
    let mut command = command.clone();
    let shard_of = |id| state.shard(id).map(|shard| (shard.epoch(), shard.assignment()));
    align_shards(state, &mut command.kind);
    match &mut command.kind {
        CommandKind::Assign { shard, node, instance, expect_epoch } => {
            if let Some((epoch, _)) = shard_of(shard) {
                *expect_epoch = epoch;
            }
            if let Some(node) = state.node(node) {
                *instance = node.instance();
            }
        }
        CommandKind::Release { shard, epoch } => {
            if let Some((current, _)) = shard_of(shard) {
                *epoch = current;
            }
        }
        CommandKind::TaskFailed { shard, epoch, node, .. } => {
            if let Some((current, Some(owner))) = shard_of(shard) {
                *epoch = current;
                *node = owner.node.clone();
            }
        }
        CommandKind::RecordPrecheck { task, revision, .. } => {
            if let Some(task) = state.task(task) {
                *revision = task.revision();
            }
        }
        CommandKind::RecordRevision { task, revision, .. } => {
            if let Some(draft) = state.task(task).and_then(|task| task.draft()) {
                *revision = draft.revision;
            }
        }
        CommandKind::ModifyTask { task, spec } => {
            if let Some(task) = state.task(task) {
                *spec = adapt_spec(task, spec);
            }
        }
        CommandKind::SetSecret { name, .. } => {
            if let Some(used) = state.tasks().find_map(|task| task.spec().stored_secrets().next()) {
                name.clone_from(used);
            }
        }
        CommandKind::RecordPush { message, channel, .. } => {
            if let Some(waiting) = state.alerts().outbox().next() {
                *message = waiting.id;
                channel.clone_from(waiting.pushes.keys().next().expect("a channel"));
            }
        }
        CommandKind::MoveAlerts { moves } => {
            let alerting = state.tasks().find(|task| !task.spec().alerts().is_empty());
            for (transition, task) in moves.iter_mut().zip(alerting) {
                transition.task.clone_from(task.id());
                transition.alert.clone_from(&task.spec().alerts()[0].name);
            }
        }
        CommandKind::Checkpoints { reports } => {
            for report in reports {
                let Some(shard) = state.shard(&report.shard) else { continue };
                report.epoch = shard.epoch();
                // Stay close to the stored serial. After a high random value, all later reports
                // would be stale.
                if let Some(known) = shard.checkpoint() {
                    let hint = &mut report.checkpoint.hint;
                    hint.serial = known.hint.serial + hint.serial % 3;
                    report.checkpoint.lsn = Lsn(known.lsn.0 + report.checkpoint.lsn.0 % 3);
                }
            }
        }
        _ => {}
    }
    command
}

/// Applies commands to a new cluster. Calls `inspect` at each step with the old state, the command,
/// its result and the new state.
fn run(
    commands: &[(RaftCommand, bool)],
    mut inspect: impl FnMut(
        &ClusterState,
        &RaftCommand,
        &Result<CommandOutcome, CommandRejection>,
        &ClusterState,
    ),
) -> ClusterState {
    let mut state = ClusterState::default();
    apply(&mut state, &bootstrap()).expect("bootstrap");
    for (command, aligned) in commands {
        let command = if *aligned { align(&state, command) } else { command.clone() };
        let before = state.clone();
        let applied = apply(&mut state, &command);
        inspect(&before, &command, &applied, &state);
    }
    state
}

fn bootstrap() -> RaftCommand {
    let cluster = "c1".parse().expect("a cluster id");
    RaftCommand::internal(WallTime::default(), CommandKind::Bootstrap { cluster })
}

/// Passes the state through the newest format.
fn store_and_load(state: &ClusterState) -> ClusterState {
    bincode_round_trip(&StateV13::from(state.clone())).into()
}

pub(crate) fn bincode_round_trip<T: serde::Serialize + serde::de::DeserializeOwned>(
    value: &T,
) -> T {
    let config = bincode::config::standard();
    let bytes = bincode::serde::encode_to_vec(value, config).expect("encodes");
    let (back, read) = bincode::serde::decode_from_slice(&bytes, config).expect("decodes");
    assert_eq!(read, bytes.len());
    back
}

fn equal_ignoring_audit(a: &ClusterState, b: &ClusterState) -> bool {
    a.cluster_id() == b.cluster_id()
        && a.cluster_version() == b.cluster_version()
        && a.nodes().eq(b.nodes())
        && a.tasks().eq(b.tasks())
}

proptest! {
    #[test]
    fn every_invariant_holds_after_every_command(commands in vec(command(), 1..250)) {
        run(&commands, |before, command, applied, after| {
            assert_eq!(check(after), Vec::new(), "after {command:?}");
            assert_eq!(check_step(before, after), Vec::new(), "by {command:?}");
            if applied.is_err() {
                assert!(equal_ignoring_audit(before, after), "refused {command:?}");
            }
        });
    }

    #[test]
    fn log_replay_reproduces_state(
        commands in vec(command(), 1..200),
        snapshot_at in 0..200_usize,
    ) {
        let mut log = vec![bootstrap()];
        let mut outcomes = Vec::new();
        let live = run(&commands, |_, command, applied, _| {
            log.push(bincode_round_trip(command));
            outcomes.push(applied.clone());
        });
        let mut replayed = ClusterState::default();
        let mut again = Vec::new();
        for (index, command) in log.iter().enumerate() {
            if index == snapshot_at {
                replayed = store_and_load(&replayed);
            }
            again.push(apply(&mut replayed, command));
        }
        prop_assert_eq!(&again[1..], &outcomes[..]);
        prop_assert_eq!(&live, &replayed);
        prop_assert_eq!(store_and_load(&live), replayed);
    }

    #[test]
    fn previous_format_holds_the_whole_state_until_the_version_rises(
        commands in vec(command(), 1..200),
    ) {
        let mut state = run(&[], |_, _, _, _| {});
        let raise = CommandKind::RaiseClusterVersion { version: tidewire_shared::version::OLDEST };
        apply(&mut state, &RaftCommand::internal(Default::default(), raise)).expect("raised");
        for (command, _) in &commands {
            let raises = matches!(command.kind, CommandKind::RaiseClusterVersion { .. });
            if !raises && state.check_version(&command.kind).is_ok() {
                let command = align(&state, command);
                drop(apply(&mut state, &command));
            }
        }
        prop_assert_eq!(store_and_load(&state), state);
    }

    #[test]
    fn repeated_request_is_idempotent(commands in vec(command(), 1..100)) {
        run(&commands, |_, command, applied, after| {
            if command.request_id.is_some() {
                let mut state = after.clone();
                let again = apply(&mut state, command);
                assert_eq!(again, *applied);
                assert_eq!(state, *after);
            }
        });
    }
}

#[test]
#[ignore = "long"]
fn generators_cover_important_transitions() {
    let mut runner = TestRunner::default();
    let crashed =
        |state: &ClusterState| state.shards().any(|(_, _, shard)| !shard.crashed_on().is_empty());
    let (mut moved, mut failed, mut crashes_cleared, mut removed, mut revised) = (0, 0, 0, 0, 0);
    let (mut pushed, mut resharded, mut inherited, mut rotated) = (0, 0, 0, 0);
    for _ in 0..300 {
        let commands = vec(command(), 250).new_tree(&mut runner).expect("commands").current();
        run(&commands, |before, command, applied, after| {
            let done = u32::from(applied.is_ok() && !before.tasks().eq(after.tasks()));
            match &command.kind {
                CommandKind::Assign { shard, .. } => {
                    moved += before.shard(shard).and_then(Shard::assignment).map_or(0, |_| done);
                }
                CommandKind::TaskFailed { .. } => failed += done,
                CommandKind::RemoveTask { .. } => removed += done,
                CommandKind::Reshard { task } => {
                    let after = after.task(task).map_or(0, |task| task.predecessors().len());
                    resharded += done;
                    inherited += u32::from(after > 0) * done;
                }
                CommandKind::RecordRevision { .. } => revised += done,
                CommandKind::SetSecret { .. } => {
                    rotated += u32::from(!before.tasks().eq(after.tasks()));
                }
                CommandKind::RecordPush { .. } => {
                    pushed += u32::from(before.alerts() != after.alerts());
                }
                CommandKind::Checkpoints { .. } => {
                    crashes_cleared += u32::from(crashed(before) && !crashed(after));
                }
                _ => {}
            }
        });
    }
    let reached =
        [moved, failed, crashes_cleared, removed, revised, pushed, resharded, inherited, rotated];
    assert!(reached.iter().all(|count| *count >= 3), "{reached:?}");
}

//! Tests that alerts fire and resolve exactly once across leader changes, and that channels in use
//! are protected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::{Just, ProptestConfig, Strategy, prop_assert, prop_oneof, proptest};
use tidewire_coordinator_core::leader::alert::{AlertEvaluator, facts, wal_bytes};
use tidewire_coordinator_core::leader::problems::ProblemHistory;
use tidewire_coordinator_core::state::alert::{MESSAGES_PER_HOUR, ResolveReason};
use tidewire_coordinator_core::{
    AlertMessage, CommandKind, CommandOutcome, CommandRejection, MessageKind, ObservedShardPhase,
    PushStatus, RaftCommand, RejectionCode, TaskAction, apply,
};
use tidewire_shared::documents::alert::When;
use tidewire_shared::documents::channel::ChannelTransport;
use tidewire_shared::documents::connection::REDACTED;
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::status::precheck::{CheckItem, CheckResult, PrecheckReport};
use tidewire_shared::{
    AlertName, AlertPhase, AlertRule, Channel, Fault, FaultKind, Health, NodeName, Period, Phase,
    Problem, ProblemKind, SecretRef, TaskSpec, WallTime,
};

use crate::sample;
use crate::simulation::Cluster;

/// Minimum time before a firing alert resolves.
const CLEAR_AFTER: Duration = Duration::from_secs(20);

/// A simulated cluster and its leader's alert evaluator.
struct Fixture {
    cluster: Cluster,
    evaluator: AlertEvaluator,
}

fn rule(delay_above: Option<u64>, phases: &[Phase], lasting: u64, repeat: u64) -> AlertRule {
    AlertRule {
        name: "late".parse().expect("a name"),
        when: When {
            delay_above: delay_above.map(Period::from_secs),
            phases: phases.to_vec(),
            health: Vec::new(),
            wal_above: None,
            warning: false,
            problem: false,
            lasting: Period::from_secs(lasting),
        },
        to: vec!["ops".parse().expect("a name")],
        repeat: Period::from_secs(repeat),
    }
}

fn spec_with(rules: Vec<AlertRule>) -> Arc<TaskSpec> {
    let task = sample::postgres(&sample::spec("task-0"));
    Arc::new(PostgresTask { alerts: rules, ..task }.into())
}

impl Fixture {
    /// Starts one task on a two-node cluster.
    fn running(rule: AlertRule) -> Self {
        let mut cluster = Cluster::new();
        cluster.join(sample::node(0));
        cluster.join(sample::node(1));
        cluster.steps(5);
        let channel = Arc::new(sample::channel("ops", "secret"));
        cluster.propose(CommandKind::ApplyChannel { channel });
        let mut fixture = Self { cluster, evaluator: AlertEvaluator::default() };
        let create = CommandKind::CreateTask { task: sample::task(0), spec: spec_with(vec![rule]) };
        fixture.submit(create).expect("created");
        fixture
            .submit(CommandKind::SetDesired { task: sample::task(0), action: TaskAction::Start })
            .expect("started");
        fixture.run_seconds(5);
        fixture
    }

    fn submit(&mut self, kind: CommandKind) -> Result<CommandOutcome, CommandRejection> {
        let command = RaftCommand::internal(self.cluster.now.wall, kind);
        apply(&mut self.cluster.state, &command)
    }

    /// Advances `count` seconds and evaluates the alerts after each.
    fn run_seconds(&mut self, count: u32) {
        for _ in 0..count {
            self.cluster.steps(10);
            self.evaluate();
        }
    }

    fn evaluate(&mut self) {
        let Cluster { state, observed, now, .. } = &self.cluster;
        let transitions =
            self.evaluator.evaluate(state, observed, &BTreeMap::new(), *now, CLEAR_AFTER);
        if !transitions.is_empty() {
            self.cluster.propose(CommandKind::MoveAlerts { moves: transitions });
        }
    }

    /// Elects a leader that has only the replicated state.
    fn new_leader(&mut self) {
        self.cluster.change_leader();
        self.evaluator = AlertEvaluator::default();
    }

    fn owner(&self) -> NodeName {
        let shard = self.cluster.state.shard(&sample::shard(0)).expect("the shard");
        shard.assignment().expect("an owner").node.clone()
    }

    /// Fails the running shard permanently.
    fn fail(&mut self) {
        let owner = self.owner();
        let process = self.cluster.processes.get_mut(&owner).expect("the process");
        for (_, fault) in process.shards.values_mut() {
            *fault = Some(FaultKind::SourceState);
        }
    }

    /// Replaces the owner's last heartbeat, or empties it, for `seconds` without running the
    /// cluster.
    fn report(&mut self, status: Option<(ObservedShardPhase, FaultKind)>, seconds: u32) {
        let (owner, id) = (self.owner(), sample::shard(0));
        let Cluster { state, observed, now, processes, .. } = &mut self.cluster;
        let last = observed.owner_report(&id, state.shard(&id).expect("the shard")).cloned();
        let report = last.zip(status).map(|(mut report, (phase, kind))| {
            (report.phase, report.fault) = (phase, Some(Fault::new(kind, "source", "is stuck")));
            (id, report)
        });
        for _ in 0..seconds * 2 {
            now.monotonic += Duration::from_millis(500);
            let shards = report.clone().into_iter().collect();
            observed.heartbeat(&owner, processes[&owner].instance, shards, now.monotonic);
            observed.tick(state, now.monotonic);
        }
        self.evaluate();
    }

    fn resume(&mut self) {
        let kind = CommandKind::SetDesired { task: sample::task(0), action: TaskAction::Resume };
        self.submit(kind).expect("resumed");
    }

    fn messages(&self) -> Vec<Arc<AlertMessage>> {
        let alerts = self.cluster.state.alerts();
        alerts.history().chain(alerts.outbox()).cloned().collect()
    }

    fn kinds(&self) -> Vec<&'static str> {
        self.messages().iter().map(|message| message.kind.as_str()).collect()
    }

    fn alert_phase(&self) -> AlertPhase {
        let name: AlertName = "late".parse().expect("a name");
        self.evaluator.phase(&self.cluster.state, &sample::task(0), &name)
    }
}

#[test]
fn sustained_delay_fires_once_and_resolves_once() {
    let mut fixture = Fixture::running(rule(Some(30), &[], 60, 0));
    fixture.cluster.delay = Duration::from_secs(31);
    fixture.run_seconds(55);
    assert_eq!((fixture.kinds(), fixture.alert_phase()), (vec![], AlertPhase::Pending));
    fixture.run_seconds(300);
    assert_eq!((fixture.kinds(), fixture.alert_phase()), (vec!["fired"], AlertPhase::Firing));
    let fired = fixture.messages().remove(0);
    assert_eq!(fired.seen.as_ref().and_then(|observation| observation.delay_ms), Some(31_000));
    assert_eq!(fired.condition, "delay above 30s for 1m");
    fixture.cluster.delay = Duration::ZERO;
    fixture.run_seconds(55);
    assert_eq!(
        fixture.kinds(),
        ["fired"],
        "the condition must be false for the rule's full duration"
    );
    fixture.run_seconds(300);
    assert_eq!(
        (fixture.kinds(), fixture.alert_phase()),
        (vec!["fired", "resolved"], AlertPhase::Quiet)
    );
}

#[test]
fn failed_rule_fires_for_a_table_that_cannot_be_published() {
    let mut fixture = Fixture::running(rule(None, &[Phase::Failed], 0, 0));
    fixture.cluster.tables = vec![
        sample::waiting_table("public.keyless", false, FaultKind::SourceState),
        sample::waiting_table("public.unreadable", true, FaultKind::SourceDenied),
    ];
    fixture.run_seconds(10);
    assert_eq!(fixture.kinds(), [] as [&str; 0]);
    let denied = sample::waiting_table("public.backup", false, FaultKind::SourceDenied);
    fixture.cluster.tables.push(denied);
    fixture.run_seconds(10);
    assert_eq!(fixture.kinds(), ["fired"]);
    let fault = fixture.messages()[0].seen.clone().and_then(|it| it.fault).expect("an error");
    let expected = "table public.backup: role tidewire: is blocked (3 tables have errors)";
    assert_eq!((fault.to_string().as_str(), fault.remedy.text()), (expected, "repair task-0"));
    fixture.cluster.tables.pop();
    fixture.run_seconds(30);
    assert_eq!(fixture.kinds(), ["fired", "resolved"]);
}

#[test]
fn degraded_rule_keeps_firing_until_a_report_shows_no_error() {
    let mut rule = rule(None, &[], 0, 0);
    rule.when.health = vec![Health::Degraded];
    let mut fixture = Fixture::running(rule);
    assert_eq!(fixture.kinds(), [] as [&str; 0]);
    fixture.cluster.tables = vec![sample::waiting_table("public.a", true, FaultKind::SourceState)];
    fixture.run_seconds(5);
    assert_eq!(fixture.messages()[0].condition, "health degraded");
    for node in [0, 1] {
        fixture.cluster.kill(&sample::node(node));
    }
    fixture.run_seconds(60);
    assert_eq!(fixture.kinds(), ["fired"]);
    fixture.cluster.tables.clear();
    fixture.cluster.join(sample::node(0));
    fixture.run_seconds(40);
    assert_eq!(fixture.kinds(), ["fired", "resolved"]);
}

#[test]
fn every_obstacle_fires_a_degraded_rule_with_its_cause_but_no_failed_rule() {
    type Obstruct = fn(&mut Fixture);
    let obstacles: [(Obstruct, FaultKind); 4] = [
        (
            |it| it.report(Some((ObservedShardPhase::Retrying, FaultKind::SourceLogin)), 1),
            FaultKind::SourceLogin,
        ),
        (
            |it| it.report(Some((ObservedShardPhase::Synchronizing, FaultKind::SourceBusy)), 1),
            FaultKind::SourceBusy,
        ),
        (|it| it.report(None, 10), FaultKind::NodeState),
        (
            |it| {
                (0..2).for_each(|node| it.cluster.kill(&sample::node(node)));
                it.run_seconds(10);
            },
            FaultKind::NodeState,
        ),
    ];
    for (obstruct, kind) in obstacles {
        let mut degraded = rule(None, &[], 0, 0);
        degraded.when.health = vec![Health::Degraded, Health::Failed];
        for (rule, causes) in [(degraded, vec![kind]), (rule(None, &[Phase::Failed], 0, 0), vec![])]
        {
            let mut fixture = Fixture::running(rule);
            obstruct(&mut fixture);
            let faults = fixture.messages().into_iter().map(|it| it.seen.clone()?.fault);
            assert_eq!(faults.map(|it| it.expect("a cause").kind).collect::<Vec<_>>(), causes);
        }
    }
}

#[test]
fn intermittent_delay_does_not_fire() {
    let mut fixture = Fixture::running(rule(Some(30), &[], 60, 0));
    for _ in 0..20 {
        fixture.cluster.delay = Duration::from_secs(45);
        fixture.run_seconds(40);
        fixture.cluster.delay = Duration::from_secs(1);
        fixture.run_seconds(3);
    }
    assert_eq!(fixture.kinds(), [] as [&str; 0]);
}

#[test]
fn new_leader_resolves_alert_without_refiring() {
    let mut fixture = Fixture::running(rule(None, &[Phase::Failed], 0, 0));
    fixture.fail();
    fixture.run_seconds(5);
    assert_eq!(fixture.kinds(), ["fired"]);
    let observation = fixture.messages()[0].seen.clone().expect("seen");
    assert_eq!(observation.fault.map(|fault| fault.message).as_deref(), Some("was told to fail"));
    for _ in 0..3 {
        fixture.new_leader();
        fixture.run_seconds(30);
    }
    assert_eq!(fixture.kinds(), ["fired"]);
    fixture.resume();
    fixture.new_leader();
    fixture.run_seconds(60);
    assert_eq!(fixture.kinds(), ["fired", "resolved"]);
    fixture.new_leader();
    fixture.run_seconds(60);
    assert_eq!(fixture.kinds(), ["fired", "resolved"]);
}

#[test]
fn new_leader_without_reports_keeps_alert_state() {
    let mut fixture = Fixture::running(rule(Some(30), &[Phase::Synchronizing], 0, 0));
    fixture.cluster.delay = Duration::from_mins(1);
    fixture.run_seconds(5);
    assert_eq!(fixture.kinds(), ["fired"]);
    // The nodes never reach the new leader, which declares them gone only after its grace period.
    for node in [0, 1] {
        fixture.cluster.kill(&sample::node(node));
    }
    fixture.new_leader();
    fixture.run_seconds(2);
    assert_eq!((fixture.kinds(), fixture.alert_phase()), (vec!["fired"], AlertPhase::Firing));
}

#[test]
fn task_without_nodes_fires_delay_alert() {
    let mut fixture = Fixture::running(rule(Some(30), &[], 0, 0));
    for node in [0, 1] {
        fixture.cluster.kill(&sample::node(node));
    }
    fixture.run_seconds(25);
    assert_eq!(fixture.kinds(), [] as [&str; 0]);
    fixture.run_seconds(15);
    assert_eq!(fixture.kinds(), ["fired"]);
}

#[test]
fn paused_task_does_not_fire_delay_alert() {
    let mut fixture = Fixture::running(rule(Some(30), &[], 0, 0));
    fixture
        .submit(CommandKind::SetDesired { task: sample::task(0), action: TaskAction::Pause })
        .expect("paused");
    fixture.run_seconds(120);
    assert_eq!(fixture.kinds(), [] as [&str; 0]);
}

#[test]
fn precheck_alert_lists_failed_items() {
    let mut fixture = Fixture::running(rule(None, &[Phase::PrecheckFailed], 0, 0));
    fixture.fail();
    fixture.run_seconds(5);
    fixture.cluster.with(0, |node| node.work_error = Some(FaultKind::SourceBusy));
    fixture.cluster.with(1, |node| node.work_error = Some(FaultKind::SourceBusy));
    fixture
        .submit(CommandKind::SetDesired { task: sample::task(0), action: TaskAction::Start })
        .expect("started");
    let item = |name: &str| CheckItem {
        name: name.to_owned(),
        result: CheckResult::Fail,
        found: String::new(),
        message: String::new(),
        remedy: format!("repair {name}").into(),
        overridable: false,
        setting: None,
        waiver: None,
    };
    let report =
        PrecheckReport { at_ms: 0, items: vec![item("wal_level"), item("source_account")] };
    let record = CommandKind::RecordPrecheck { task: sample::task(0), revision: 1, report };
    fixture.submit(record).expect("recorded");
    fixture.run_seconds(5);
    let observation = fixture.messages().remove(0).seen.clone().expect("seen");
    let fault = observation.fault.expect("why");
    assert_eq!(fault.to_string(), "precheck: failed checks: wal_level, source_account");
    assert_eq!(fault.remedy.text(), "repair wal_level");
}

#[test]
fn copy_task_retains_no_wal() {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.steps(5);
    for (number, spec) in [sample::copy("copy", 1), sample::spec("orders")].into_iter().enumerate()
    {
        let number = u64::try_from(number).expect("small");
        cluster.create_with(number, spec);
        let task = cluster.task(number);
        cluster.propose(CommandKind::SetDesired { task, action: TaskAction::Start });
    }
    cluster.steps(50);
    let retained = |number| {
        let task = cluster.state.task(&cluster.task(number)).expect("the task");
        wal_bytes(task, &cluster.observed, &BTreeMap::new())
    };
    assert_eq!((retained(0), retained(1)), (None, Some(0)));
}

#[test]
fn both_conditions_must_hold() {
    let mut fixture = Fixture::running(rule(Some(30), &[Phase::Synchronizing], 0, 0));
    fixture.fail();
    fixture.run_seconds(90);
    assert_eq!(fixture.kinds(), [] as [&str; 0], "lagging, but in another phase");
    fixture.cluster.delay = Duration::from_secs(40);
    fixture.resume();
    fixture.run_seconds(10);
    assert_eq!(fixture.kinds(), ["fired"]);
}

#[test]
fn firing_alert_repeats_at_its_interval() {
    let mut fixture = Fixture::running(rule(None, &[Phase::Failed], 0, 600));
    fixture.fail();
    fixture.run_seconds(1_300);
    assert_eq!(fixture.kinds(), ["fired", "repeated", "repeated"]);
}

#[test]
fn removing_rule_resolves_alert() {
    let mut fixture = Fixture::running(rule(None, &[Phase::Failed], 0, 0));
    fixture.fail();
    fixture.run_seconds(5);
    fixture
        .submit(CommandKind::ModifyTask { task: sample::task(0), spec: spec_with(Vec::new()) })
        .expect("modified");
    fixture.run_seconds(10);
    let kinds: Vec<MessageKind> = fixture.messages().iter().map(|message| message.kind).collect();
    assert_eq!(kinds, [MessageKind::Fired, MessageKind::Resolved(ResolveReason::RuleGone)]);
    assert_eq!(fixture.cluster.state.alerts().firing().count(), 0);
}

#[test]
fn alert_only_change_does_not_restart_shards() {
    let mut fixture = Fixture::running(rule(Some(30), &[], 0, 0));
    let other = spec_with(vec![rule(Some(5), &[], 0, 0)]);
    let modify = CommandKind::ModifyTask { task: sample::task(0), spec: other };
    fixture.submit(modify).expect("modified");
    fixture.cluster.delay = Duration::from_secs(6);
    fixture.run_seconds(10);
    assert_eq!(fixture.kinds(), ["fired"]);
    let shard = fixture.cluster.state.shard(&sample::shard(0)).expect("the shard");
    assert_eq!(shard.epoch(), tidewire_shared::Epoch(1));
    let task = fixture.cluster.state.task(&sample::task(0)).expect("the task");
    assert_eq!((task.revision(), task.draft().is_none()), (2, true));
}

#[test]
fn deleting_task_resolves_alert() {
    let mut fixture = Fixture::running(rule(None, &[Phase::Failed, Phase::Terminated], 0, 0));
    fixture.fail();
    fixture.run_seconds(5);
    fixture
        .submit(CommandKind::SetDesired { task: sample::task(0), action: TaskAction::Delete })
        .expect("deleted");
    fixture.run_seconds(10);
    assert!(fixture.cluster.state.task(&sample::task(0)).is_none());
    let kinds: Vec<MessageKind> = fixture.messages().iter().map(|message| message.kind).collect();
    assert_eq!(kinds, [MessageKind::Fired, MessageKind::Resolved(ResolveReason::TaskGone)]);
}

#[test]
fn delivery_result_moves_message_to_history() {
    let mut fixture = Fixture::running(rule(None, &[Phase::Failed], 0, 0));
    fixture.fail();
    fixture.run_seconds(5);
    let (id, channel) = (fixture.messages()[0].id, "ops".parse().expect("a name"));
    assert_eq!(fixture.cluster.state.alerts().outbox().count(), 1);
    let push = PushStatus::Failed { at_ms: 7, attempts: 5, why: "answered 500".to_owned() };
    let record = CommandKind::RecordPush { message: id, channel, push };
    assert_eq!(fixture.submit(record.clone()), Ok(CommandOutcome::Done));
    assert_eq!(
        fixture.submit(record),
        Ok(CommandOutcome::Unchanged),
        "a leader may record a result twice"
    );
    let alerts = fixture.cluster.state.alerts();
    assert_eq!((alerts.outbox().count(), alerts.history().count()), (0, 1));
}

#[test]
fn channel_references_are_enforced() {
    let mut fixture = Fixture::running(rule(None, &[Phase::Failed], 0, 0));
    let delete = || CommandKind::DeleteChannel { name: "ops".parse().expect("a name") };
    let refused = fixture.submit(delete()).expect_err("refused");
    assert_eq!(
        (refused.code, refused.message.as_str()),
        (RejectionCode::InUse, "in use by alert rules of tasks task-0")
    );
    let mut other = rule(None, &[Phase::Failed], 0, 0);
    other.to = vec!["nobody".parse().expect("a name")];
    let modify = |rules| CommandKind::ModifyTask { task: sample::task(0), spec: spec_with(rules) };
    let refused = fixture.submit(modify(vec![other])).expect_err("refused");
    assert_eq!((refused.code.as_str(), refused.object.as_str()), ("not_found", "channel nobody"));
    fixture.submit(modify(Vec::new())).expect("modified");
    fixture.run_seconds(5);
    assert_eq!(fixture.submit(delete()), Ok(CommandOutcome::Done));
    assert_eq!(fixture.submit(delete()).map_err(|it| it.code), Err(RejectionCode::NotFound));
}

#[test]
fn redacted_channel_secret_is_restored_only_for_same_receiver() {
    let mut fixture = Fixture::running(rule(None, &[Phase::Failed], 0, 0));
    let apply = |fixture: &mut Fixture, channel: Channel| {
        fixture.submit(CommandKind::ApplyChannel { channel: Arc::new(channel) })
    };
    let signed = |url: &str, sign: &str| {
        let mut channel = sample::channel("ops", "secret");
        if let ChannelTransport::Webhook(hook) = &mut channel.way {
            hook.url = SecretRef::Value(url.to_owned());
            hook.sign = Some(SecretRef::Value(sign.to_owned()));
        }
        channel
    };
    let current = signed("https://hooks.example.com/secret", "key");
    assert_eq!(apply(&mut fixture, current.clone()), Ok(CommandOutcome::Done));
    assert_eq!(apply(&mut fixture, current.redacted()), Ok(CommandOutcome::Unchanged));
    let same_host = signed("https://hooks.example.com/other", REDACTED);
    assert_eq!(apply(&mut fixture, same_host), Ok(CommandOutcome::Done));
    let refused = apply(&mut fixture, signed("https://elsewhere.example.com/x", REDACTED));
    let refused = refused.expect_err("refused");
    assert!(
        refused.message.contains("for the new address https://elsewhere.example.com"),
        "{refused}"
    );
    let stored = fixture.cluster.state.alerts().channels().next().expect("registered").document();
    assert_eq!(**stored, signed("https://hooks.example.com/other", "key"));
    let unknown = Channel { name: "new".parse().expect("a name"), ..signed(REDACTED, REDACTED) };
    assert_eq!(apply(&mut fixture, unknown).map_err(|it| it.code), Err(RejectionCode::Invalid));
}

/// A random event that affects the task or the leader.
#[derive(Clone, Copy, Debug)]
enum Incident {
    Delay(Duration),
    Fail,
    Resume,
    NewLeader,
    Kill,
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    /// For any sequence of events, fired and resolved messages alternate and respect the rate
    /// limit.
    #[test]
#[ignore = "long"]
    fn fired_and_resolved_messages_alternate(
        incidents in vec((prop_oneof![
            3 => (0..60_u64).prop_map(|s| Incident::Delay(Duration::from_secs(s))),
            2 => Just(Incident::Fail),
            3 => Just(Incident::Resume),
            1 => Just(Incident::NewLeader),
            1 => Just(Incident::Kill),
        ], 1..90_u32), 1..25),
        lasting in 0..30_u64,
    ) {
        let mut fixture = Fixture::running(rule(Some(30), &[], lasting, 0));
        for (incident, seconds) in incidents {
            match incident {
                Incident::Delay(delay) => fixture.cluster.delay = delay,
                Incident::Fail if fixture.cluster.state.shard(&sample::shard(0))
                    .is_some_and(|shard| shard.assignment().is_some()) => fixture.fail(),
                Incident::Fail => {}
                Incident::Resume => drop(fixture.submit(CommandKind::SetDesired {
                    task: sample::task(0),
                    action: TaskAction::Resume,
                })),
                Incident::NewLeader => fixture.new_leader(),
                Incident::Kill => {
                    fixture.cluster.kill(&sample::node(0));
                    fixture.run_seconds(5);
                    fixture.cluster.join(sample::node(0));
                }
            }
            fixture.run_seconds(seconds);
        }
        let messages = fixture.messages();
        for (at, message) in messages.iter().enumerate() {
            let begins = message.kind == MessageKind::Fired;
            prop_assert!(begins == (at % 2 == 0), "{:?}", fixture.kinds());
            let hour = |other: &&Arc<AlertMessage>| other.at() >= message.at()
                && other.at().since(message.at()) < Duration::from_hours(1);
            prop_assert!(messages.iter().filter(hour).count() <= MESSAGES_PER_HOUR);
        }
    }
}

#[test]
fn lasting_problem_does_not_hide_a_more_harmful_one() {
    let mut rule = rule(None, &[], 3, 0);
    rule.when.problem = true;
    let mut fixture = Fixture::running(rule);
    let mut have = |kinds: &[ProblemKind], seconds| {
        let fault = Fault::new(FaultKind::SourceState, "source", "has a problem");
        let problems: Vec<_> =
            kinds.iter().map(|kind| Problem::new(*kind, fault.clone())).collect();
        let Cluster { state, observed, now, .. } = &mut fixture.cluster;
        observed.problems.record(state.task(&sample::task(0)).unwrap(), &problems, true, now.wall);
        fixture.run_seconds(seconds);
        fixture.kinds().join(" ")
    };
    let minor = [ProblemKind::LeftOut];
    let both = [ProblemKind::TopicDiffers, ProblemKind::LeftOut];

    assert_eq!(have(&minor, 10), "fired");
    assert_eq!(have(&both, 2), "fired", "the rule's duration applies");
    assert_eq!(have(&both, 10), "fired repeated");

    have(&minor, 5);
    assert_eq!(have(&both, 10), "fired repeated", "a problem that returns at once is not new");
    have(&minor, 25);
    assert_eq!(have(&both, 10), "fired repeated repeated");
}

#[test]
fn problem_keeps_its_age_across_a_failover_and_admits_when_it_may_be_older() {
    let fixture = Fixture::running(rule(Some(5), &[], 0, 0));
    let task = fixture.cluster.state.task(&sample::task(0)).unwrap();
    let elected_at = WallTime::from_millis(task.created_at_ms() + 1);
    let mut history = ProblemHistory::default();
    history.begin_round(&fixture.cluster.state, elected_at);

    let mut see = |tables: &[&str], is_streaming, ms| {
        let problem = |table: &&str| Problem {
            names: vec![(*table).to_owned()],
            ..Problem::new(
                ProblemKind::LeftOut,
                Fault::new(FaultKind::SourceState, *table, "is unlogged"),
            )
        };
        let mut problems: Vec<_> = tables.iter().map(problem).collect();
        history.record(task, &problems, is_streaming, elected_at + Duration::from_millis(ms));
        history.add_times(task.id(), &mut problems);
        problems
            .iter()
            .map(|it| (it.since_ms.unwrap() - elected_at.as_millis(), it.may_be_older))
            .collect::<Vec<_>>()
    };

    assert_eq!(see(&["a"], true, 1), [(1, true)]);
    see(&[], false, 2);
    assert_eq!(see(&["a", "b"], true, 3), [(1, true), (3, false)]);
    see(&[], true, 4);
    assert_eq!(see(&["a"], true, 5), [(5, false)]);
}

/// Asserts that the task is retrying because of its nodes, with about this delay.
fn assert_stranded(fixture: &Fixture, delay_seconds: u64) {
    let Cluster { state, observed, now, .. } = &fixture.cluster;
    let task = state.task(&sample::task(0)).expect("the task");
    let facts = facts(task, observed, &BTreeMap::new(), *now);
    assert_eq!(facts.phase, Phase::Retrying);
    assert_eq!(facts.fault.map(|fault| fault.kind), Some(FaultKind::NodeState));
    let delay = facts.delay.expect("a delay");
    assert!(
        delay.abs_diff(Duration::from_secs(delay_seconds)) < Duration::from_secs(5),
        "{delay:?}"
    );
    assert_eq!(state.alerts().firing().count(), 1);
}

#[test]
fn task_without_nodes_is_retrying_and_keeps_its_delay_across_leaders() {
    let outages: [fn(&mut Cluster, u8); 3] = [
        |cluster, node| cluster.kill(&sample::node(node)),
        |cluster, node| cluster.with(node, |process| process.frozen = true),
        |cluster, node| cluster.with(node, |process| process.leaving = true),
    ];
    for outage in outages {
        let mut fixture = Fixture::running(rule(Some(5), &[Phase::Retrying], 0, 0));
        outage(&mut fixture.cluster, 0);
        outage(&mut fixture.cluster, 1);
        fixture.run_seconds(10);
        assert_stranded(&fixture, 10);
        fixture.run_seconds(100);
        fixture.new_leader();
        fixture.run_seconds(10);
        assert_stranded(&fixture, 120);
        fixture.cluster.join(sample::node(2));
        fixture.run_seconds(30);
        assert_eq!(fixture.cluster.state.alerts().firing().count(), 0);
    }
}

#[test]
fn new_leader_takes_the_delay_of_an_idle_task_from_its_indicators() {
    let mut fixture = Fixture::running(rule(None, &[Phase::Retrying], 0, 0));
    fixture.cluster.stalled = true;
    fixture.run_seconds(300);
    let minute = tidewire_coordinator_core::Indicators {
        at_ms: fixture.cluster.now.wall.as_millis(),
        phase: Phase::Synchronizing,
        delay_ms: 40_000,
        records_per_second: 0,
        bytes_per_second: 0,
        lag: 0,
        wal_retained_bytes: 0,
    };
    fixture
        .cluster
        .propose(CommandKind::RecordIndicators { minutes: vec![(sample::task(0), minute)] });
    fixture.cluster.kill(&sample::node(0));
    fixture.cluster.kill(&sample::node(1));
    fixture.new_leader();
    fixture.run_seconds(10);
    assert_stranded(&fixture, 50);
}

#[test]
fn failover_and_leader_change_do_not_fire_a_retrying_alert() {
    let mut fixture = Fixture::running(rule(None, &[Phase::Retrying], 0, 0));
    let owner = fixture.owner();
    fixture.cluster.kill(&owner);
    fixture.new_leader();
    fixture.run_seconds(10);
    assert_ne!(fixture.owner(), owner);
    assert_eq!(fixture.cluster.state.alerts().firing().count(), 0);
}

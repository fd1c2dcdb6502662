//! A single-threaded cluster simulation: model nodes driven by the real reconciliation loop.
//!
//! Every step asserts that the invariants hold, that no epoch is issued twice, and that no shard is
//! assigned while another process may still write to it under its lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidewire_coordinator_core::leader::routes::{ProbeResult, RoundId};
use tidewire_coordinator_core::{
    CloseCause, ClusterState, CommandKind, Directive, DrainCause, LeaderAction, LeaderTime,
    LeaderTiming, NodeRegistration, ObservedCluster, ObservedShardPhase, RaftCommand, Shard,
    ShardObservation, StoredPositionHint, TaskAction, WorkKind, admit, apply, check, check_step,
    reconcile,
};
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::status::precheck::PrecheckReport;
use tidewire_shared::status::report::AssignmentVersion;
use tidewire_shared::{
    Epoch, Fault, FaultKind, Lsn, MonotonicTime, NodeName, ShardId, TableReport, TaskId, TaskSpec,
    WallTime, version, whole_millis,
};

use crate::sample;

const STEP: Duration = Duration::from_millis(100);
/// How long a node takes to notice that a probe's packets are dropped.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// A model of a node process.
pub(crate) struct Process {
    pub(crate) instance: u64,
    pub(crate) supported_version: u32,
    pub(crate) frozen: bool,
    pub(crate) connected: bool,
    pub(crate) leaving: bool,
    /// Time of the last heartbeat, from which the lease is counted.
    last_heartbeat_at: MonotonicTime,
    /// Whether the node is missing a secret that every task needs.
    pub(crate) missing_secret: bool,
    /// The running shards, each with its epoch and injected error.
    pub(crate) shards: BTreeMap<ShardId, (Epoch, Option<FaultKind>)>,
    /// The newest assignment that each shard has taken.
    pub(crate) versions: BTreeMap<ShardId, AssignmentVersion>,
    /// Directives not yet processed.
    pub(crate) inbox: Vec<Directive>,
    pub(crate) work: Vec<(TaskId, WorkKind)>,
    /// If set, every work order fails with this error.
    pub(crate) work_error: Option<FaultKind>,
    /// What a probe finds. If anything is unreachable, the node's shards hang without an error.
    pub(crate) route: ProbeResult,
    /// The probes in progress, each with the time and the content of its answer.
    pub(crate) probes: Vec<(RoundId, MonotonicTime, ProbeResult)>,
}

impl Process {
    fn takes_updates(&self) -> bool {
        self.supported_version >= version::Feature::LIVE_UPDATES.version
    }

    fn is_cut_off(&self) -> bool {
        !self.route.as_ref().is_ok_and(BTreeSet::is_empty)
    }
}

type AmendReport = dyn FnMut(&NodeName, &ShardId, &mut ShardObservation);

pub(crate) struct Cluster {
    pub(crate) state: ClusterState,
    pub(crate) observed: ObservedCluster,
    pub(crate) now: LeaderTime,
    pub(crate) processes: BTreeMap<NodeName, Process>,
    /// Processes that keep running but cannot reach any coordinator.
    partitioned: Vec<Process>,
    pub(crate) instances: u64,
    pub(crate) incarnations: BTreeMap<u64, u64>,
    pub(crate) serial: u64,
    /// If set, every shard crashes when it starts.
    pub(crate) crashing: bool,
    /// If set, no shard makes progress.
    pub(crate) stalled: bool,
    /// The delay that every shard reports.
    pub(crate) delay: Duration,
    /// The tables that every shard reports.
    pub(crate) tables: Vec<TableReport>,
    /// The tasks whose login is rejected in a probe.
    pub(crate) rejected_logins: BTreeSet<TaskId>,
    /// What the streaming shards of a task report as their obstacle.
    pub(crate) obstacles: BTreeMap<TaskId, Fault>,
    /// If set, replaces the error of every failed shard.
    pub(crate) failure: Option<Fault>,
    /// Changes every report of a heartbeat.
    pub(crate) amend_report: Box<AmendReport>,
    /// The time and description of every action that the leader executed.
    pub(crate) actions: Vec<(MonotonicTime, String)>,
    /// The owner of every epoch issued so far.
    pub(crate) owners: BTreeMap<(ShardId, Epoch), (NodeName, u64)>,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        let mut cluster = Self {
            state: ClusterState::default(),
            observed: ObservedCluster::new(LeaderTiming::default(), MonotonicTime::default()),
            now: LeaderTime {
                monotonic: MonotonicTime::default(),
                wall: WallTime::from_millis(1_000_000),
            },
            processes: BTreeMap::new(),
            partitioned: Vec::new(),
            instances: 0,
            incarnations: BTreeMap::new(),
            serial: 0,
            crashing: false,
            stalled: false,
            delay: Duration::ZERO,
            tables: Vec::new(),
            rejected_logins: BTreeSet::new(),
            obstacles: BTreeMap::new(),
            failure: None,
            amend_report: Box::new(|_, _, _| ()),
            actions: Vec::new(),
            owners: BTreeMap::new(),
        };
        cluster.propose(CommandKind::RaiseClusterVersion { version: version::OLDEST });
        cluster.propose(CommandKind::Bootstrap { cluster: "c1".parse().expect("id") });
        cluster
    }

    pub(crate) fn propose(&mut self, kind: CommandKind) {
        self.apply(&RaftCommand::internal(self.now.wall, kind));
    }

    fn apply(&mut self, command: &RaftCommand) {
        let before = self.state.clone();
        // Stale proposals are rejected, as in a real cluster.
        drop(apply(&mut self.state, command));
        assert_eq!(check(&self.state), Vec::new(), "after {command:?}");
        assert_eq!(check_step(&before, &self.state), Vec::new(), "by {command:?}");
        for (shard, _, after) in self.state.shards() {
            let (epoch, old) = (after.epoch(), before.shard(&shard));
            let process = |it: &Shard| (it.epoch(), it.assignment().map(|owner| owner.instance));
            if let Some(owner) = after.assignment()
                && old.map(process) != Some(process(after))
            {
                self.assert_exclusive(&shard, owner.instance);
                let owner = (owner.node.clone(), owner.instance);
                let other = self.owners.insert((shard.clone(), epoch), owner);
                assert_eq!(other, None, "{shard} was already assigned under {epoch}");
            }
        }
    }

    /// Asserts that no other process still runs an unfenced shard under a valid lease.
    fn assert_exclusive(&self, id: &ShardId, instance: u64) {
        let writes = |process: &&Process| {
            process.instance != instance
                && process.shards.contains_key(id)
                && !self.lease_expired(process)
        };
        let other = self.processes.values().chain(&self.partitioned).find(writes);
        let other = other.filter(|_| is_leased(&self.state, id)).map(|process| process.instance);
        assert_eq!(
            other, None,
            "{id} was assigned to {instance} while another process may still write"
        );
    }

    fn lease_expired(&self, process: &Process) -> bool {
        self.now.monotonic.since(process.last_heartbeat_at) >= self.observed.timing().lease
    }

    /// Returns the ID of the latest task created with this number.
    pub(crate) fn task(&self, number: u64) -> TaskId {
        let incarnation = self.incarnations.get(&number).copied().unwrap_or_default();
        sample::task(number * 1_000 + incarnation)
    }

    /// Steps until `holds` returns true. Returns the simulated time.
    pub(crate) fn until(&mut self, what: &str, mut holds: impl FnMut(&Self) -> bool) -> Duration {
        let start = self.now.monotonic;
        while !holds(self) {
            assert!(
                self.now.monotonic.since(start) < Duration::from_mins(1),
                "still waiting: {what}"
            );
            self.step();
        }
        self.now.monotonic.since(start)
    }

    pub(crate) fn steps(&mut self, count: u32) {
        for _ in 0..count {
            self.step();
        }
    }

    pub(crate) fn with(&mut self, node: u8, change: impl FnOnce(&mut Process)) {
        if let Some(process) = self.processes.get_mut(&sample::node(node)) {
            change(process);
        }
    }

    pub(crate) fn join(&mut self, name: NodeName) {
        if self.processes.contains_key(&name) {
            return;
        }
        self.instances += 1;
        let process = Process {
            instance: self.instances,
            supported_version: version::NEWEST,
            frozen: false,
            connected: false,
            leaving: false,
            last_heartbeat_at: MonotonicTime::default(),
            missing_secret: false,
            shards: BTreeMap::new(),
            versions: BTreeMap::new(),
            inbox: Vec::new(),
            work: Vec::new(),
            work_error: None,
            route: Ok(BTreeSet::new()),
            probes: Vec::new(),
        };
        self.processes.insert(name, process);
    }

    pub(crate) fn kill(&mut self, name: &NodeName) {
        self.disconnect(name);
        self.processes.remove(name);
    }

    /// Permanently partitions the process from the coordinators and starts another with the same
    /// node name.
    pub(crate) fn replace(&mut self, name: &NodeName) {
        self.disconnect(name);
        self.partitioned.extend(self.processes.remove(name));
        self.join(name.clone());
    }

    pub(crate) fn disconnect(&mut self, name: &NodeName) {
        if let Some(process) = self.processes.get_mut(name) {
            process.connected = false;
            process.inbox.clear();
            self.observed.session_closed(
                name,
                process.instance,
                CloseCause::Other,
                self.now.monotonic,
            );
        }
    }

    pub(crate) fn create(&mut self, number: u64) {
        if self.state.task(&self.task(number)).is_some() {
            return;
        }
        self.create_with(number, sample::spec(&format!("task-{number}")));
    }

    pub(crate) fn create_with(&mut self, number: u64, spec: Arc<TaskSpec>) {
        *self.incarnations.entry(number).or_default() += 1;
        self.propose(CommandKind::CreateTask { task: self.task(number), spec });
    }

    pub(crate) fn start_with(&mut self, number: u64, spec: Arc<TaskSpec>) {
        self.create_with(number, spec);
        self.propose(CommandKind::SetDesired {
            task: self.task(number),
            action: TaskAction::Start,
        });
    }

    pub(crate) fn fail(&mut self, task: u64, kind: FaultKind) {
        let task = self.task(task);
        for process in self.processes.values_mut() {
            for (id, (_, fault)) in &mut process.shards {
                if id.task == task {
                    *fault = Some(kind);
                }
            }
        }
    }

    pub(crate) fn change_leader(&mut self) {
        for process in self.processes.values_mut() {
            process.connected = false;
            process.inbox.clear();
            process.work.clear();
            process.probes.clear();
        }
        self.observed = ObservedCluster::new(LeaderTiming::default(), self.now.monotonic);
    }

    pub(crate) fn advance(&mut self, duration: Duration) {
        self.now.monotonic += duration;
        self.now.wall += duration;
    }

    /// Returns the simulated time since the cluster was created.
    pub(crate) fn uptime(&self) -> Duration {
        self.now.monotonic.since(MonotonicTime::default())
    }

    /// Runs one round: the nodes act, then the leader reconciles.
    pub(crate) fn step(&mut self) {
        self.advance(STEP);
        let names: Vec<NodeName> = self.processes.keys().cloned().collect();
        let round = whole_millis(self.uptime()) / whole_millis(STEP);
        for name in names {
            self.step_node(&name, round);
        }
        self.observed.tick(&self.state, self.now.monotonic);
        for action in reconcile(&self.state, &self.observed, self.now) {
            self.observed.record_action(&action, self.now.monotonic);
            self.actions.push((self.now.monotonic, action.to_string()));
            self.execute(action);
        }
    }

    fn execute(&mut self, action: LeaderAction) {
        match action {
            LeaderAction::Propose(command) => self.apply(&command),
            LeaderAction::Send(node, directive) => {
                let process = self.processes.get_mut(&node).expect("the node exists");
                assert!(process.connected, "{node} has no session for {directive}");
                if let Directive::Assign { spec, .. } | Directive::Prepare { spec, .. } = &directive
                {
                    let required = spec.newest_feature().map_or(0, |feature| feature.version);
                    assert!(
                        required <= process.supported_version,
                        "{node} is too old to {directive}"
                    );
                }
                process.inbox.push(directive);
            }
            LeaderAction::Order { task, kind, node, instance, .. } => {
                let process = self.processes.get_mut(&node).expect("the node exists");
                assert_eq!(process.instance, instance);
                process.work.push((task, kind));
            }
            LeaderAction::Probe { round, nodes, task } => {
                for node in nodes {
                    let process = self.processes.get_mut(&node).expect("the node exists");
                    let wait = if process.is_cut_off() { PROBE_TIMEOUT } else { Duration::ZERO };
                    let mut result = process.route.clone();
                    if result.is_ok() && self.rejected_logins.contains(&task) {
                        result = Err(Fault::new(FaultKind::SourceLogin, "db", "wrong password"));
                    }
                    process.probes.push((round, self.now.monotonic + wait, result));
                }
            }
        }
    }

    fn step_node(&mut self, name: &NodeName, round: u64) {
        let now = self.now.monotonic;
        let uptime = self.uptime();
        let Some(process) = self.processes.get(name) else { return };
        if process.frozen {
            return;
        }
        let instance = process.instance;
        if self.lease_expired(process) {
            self.recheck_ownership(name, instance);
        }
        if !self.processes[name].connected {
            return self.connect(name, instance);
        }
        if self.processes[name].leaving {
            let (node, cause) = (name.clone(), DrainCause::Leaving);
            self.propose(CommandKind::DrainNode { node, cause });
        }
        self.process_inbox(name);
        if !self.stalled {
            self.serial += 1;
        }
        if round.is_multiple_of(5)
            && let Some(process) = self.processes.get_mut(name)
        {
            process.last_heartbeat_at = now;
            let shards = process
                .shards
                .iter()
                .map(|(id, (epoch, fault))| {
                    let report = if process.is_cut_off() {
                        report(*epoch, *fault, 0, uptime)
                    } else {
                        report(*epoch, *fault, self.serial, self.delay)
                    };
                    let fault = report.fault.map(|it| self.failure.clone().unwrap_or(it));
                    let fault = fault.or_else(|| self.obstacles.get(&id.task).cloned());
                    let version = process.versions[id];
                    let received = process.takes_updates().then_some(version);
                    let mut report = ShardObservation {
                        received,
                        revision: received.map_or(0, |version| version.revision),
                        snapshot_request: version.last_request,
                        tables: self.tables.clone(),
                        fault,
                        ..report
                    };
                    (self.amend_report)(name, id, &mut report);
                    (id.clone(), report)
                })
                .collect();
            self.observed.heartbeat(name, instance, shards, now);
        }
    }

    /// Models the restart after lease expiry: unfenced shards continue only if the process still
    /// owns them.
    fn recheck_ownership(&mut self, name: &NodeName, instance: u64) {
        let Some(process) = self.processes.get_mut(name) else { return };
        let state = &self.state;
        process.shards.retain(|id, (epoch, _)| {
            !is_leased(state, id) || state.owns(name, instance, id, *epoch)
        });
    }

    fn connect(&mut self, name: &NodeName, instance: u64) {
        if admit(&self.observed, name, instance, self.now.monotonic).is_err() {
            return;
        }
        self.propose(CommandKind::RegisterNode {
            node: NodeRegistration {
                name: name.clone(),
                instance,
                capacity: 10,
                version: "0.1.0".to_owned(),
                host: "host".to_owned(),
                pid: 1,
            },
        });
        let process = self.processes.get_mut(name).expect("it connects");
        self.observed.session_opened(
            name.clone(),
            instance,
            process.supported_version,
            self.now.monotonic,
        );
        (process.connected, process.last_heartbeat_at) = (true, self.now.monotonic);
    }

    fn process_inbox(&mut self, name: &NodeName) {
        let Some(process) = self.processes.get_mut(name) else { return };
        let now = self.now.monotonic;
        for (round, _, result) in process.probes.extract_if(.., |(_, at, _)| *at <= now) {
            self.observed.probe_done(round, name.clone(), result);
        }
        let work = std::mem::take(&mut process.work);
        let missing = process.missing_secret.then_some(FaultKind::NodeState);
        let fault = missing.or_else(|| self.crashing.then_some(FaultKind::Internal));
        for directive in std::mem::take(&mut process.inbox) {
            match directive {
                Directive::Assign { shard, epoch, revision, last_request, .. } => {
                    let running = process.shards.get(&shard).map(|(running, _)| *running);
                    if running < Some(epoch) {
                        process.shards.insert(shard.clone(), (epoch, fault));
                    } else if running > Some(epoch) || !process.takes_updates() {
                        continue;
                    }
                    process.versions.insert(shard, AssignmentVersion { revision, last_request });
                }
                // The commit of a transaction cannot be interrupted.
                Directive::Revoke { shard, .. }
                    if process.is_cut_off() && !is_leased(&self.state, &shard) => {}
                Directive::Revoke { shard, epoch } => {
                    if process.shards.get(&shard).is_none_or(|(running, _)| *running <= epoch) {
                        let stopped = process.shards.remove(&shard).filter(|it| it.0 == epoch);
                        let last = stopped
                            .map(|(_, fault)| report(epoch, fault, self.serial, Duration::ZERO));
                        self.observed.shard_released(shard, epoch, last);
                    }
                }
                Directive::Prepare { .. } => {}
                Directive::Dismissed => {
                    // It may still run a shard that it has lost and not yet reported. Exiting stops
                    // that shard as a revocation would.
                    assert!(process.leaving, "{name} was dismissed without leaving");
                    assert_eq!(self.state.load_of(name), 0, "{name} was dismissed as an owner");
                    return self.kill(name);
                }
            }
        }
        let work_error = process.work_error;
        for (task, kind) in work {
            if let Some(work_error) = work_error {
                let fault = Fault::new(work_error, "source", "has no connection left");
                self.observed.work_failed(&task, kind, fault, self.now.monotonic);
                continue;
            }
            self.observed.work_done(&task, kind);
            let known = self.state.task(&task);
            let current = known.map_or(0, |task| task.revision());
            let revision = known.and_then(|task| task.draft()).map_or(0, |draft| draft.revision);
            self.propose(match kind {
                WorkKind::Revision => CommandKind::RecordRevision {
                    task,
                    revision,
                    report: PrecheckReport { at_ms: self.now.wall.as_millis(), items: Vec::new() },
                },
                WorkKind::Sweep => CommandKind::RecordLeftovers { task, left: Vec::new() },
                WorkKind::Precheck => CommandKind::RecordPrecheck {
                    task,
                    revision: current,
                    report: PrecheckReport { at_ms: self.now.wall.as_millis(), items: Vec::new() },
                },
                WorkKind::CleanUp => CommandKind::RemoveTask { task, left: Vec::new() },
            });
        }
    }
}

fn is_leased(state: &ClusterState, id: &ShardId) -> bool {
    let task = state.task(&id.task);
    task.is_some_and(|task| task.spec().delivery() == Delivery::AtLeastOnce)
}

fn report(
    epoch: Epoch,
    fault: Option<FaultKind>,
    serial: u64,
    delay: Duration,
) -> ShardObservation {
    let phase = if fault.is_some() {
        ObservedShardPhase::Failed
    } else {
        ObservedShardPhase::Synchronizing
    };
    ShardObservation {
        epoch,
        received: None,
        revision: 0,
        snapshot_request: 0,
        phase,
        fault: fault.map(|kind| Fault::new(kind, "shard", "was told to fail")),
        has_progressed: true,
        delay,
        wal_bytes: 0,
        durable_lsn: Lsn(serial),
        hint: StoredPositionHint { serial, ..StoredPositionHint::default() },
        record: Vec::new(),
        tables: Vec::new(),
        topic_problems: Vec::new(),
        empty_shards: Vec::new(),
        diagnosis: Box::default(),
    }
}

//! What the leader knows about which nodes can reach the sources and targets of stalled shards.
//!
//! Tasks with the same source and target share a [`RouteId`]. Several nodes probe a route at the
//! same time, in rounds. A node is isolated if, in two consecutive rounds, it failed where one
//! other node succeeded. One round would also blame a node that probed just before a server's
//! return.
//!
//! The node that succeeded is called a *witness* of the node that failed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use tidewire_shared::{Fault, FaultKind, MonotonicTime, NodeName, ShardId, TaskId, TaskSpec};

use super::session::{ObservedShardPhase, ShardObservation};
use crate::state::query::connection::connection_names;

/// A round ends after this time even if a node has not answered. Nodes time out sooner.
const ROUND_TIMEOUT: Duration = Duration::from_secs(7);
/// Time after which a probe's result no longer counts as evidence.
const RESULT_LIFETIME: Duration = Duration::from_secs(15);
/// A node is avoided for this long after its last failed probe, in case its route is flapping.
const ISOLATION_HOLD: Duration = Duration::from_mins(1);
/// How long a route's probe state is kept after its last round. The time of that round decides the
/// order in which routes are probed.
const ROUTE_LIFETIME: Duration = Duration::from_mins(10);

/// Identifies the pair of a source and a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouteId(u64);

impl RouteId {
    /// Returns the route of a spec whose connections are not resolved.
    #[must_use]
    pub fn of(spec: &TaskSpec) -> Self {
        let mut hasher = DefaultHasher::new();
        (connection_names(spec), addresses(spec)).hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// Returns the `host:port` addresses that a spec lists for its source and for its target.
#[must_use]
pub fn addresses(spec: &TaskSpec) -> [&[String]; 2] {
    let source = match spec {
        TaskSpec::PostgresToKafka(task) => &task.source.hosts,
        TaskSpec::KafkaToKafka(task) => &task.source.brokers,
    };
    [source, &spec.target().brokers]
}

/// Identifies one round of probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundId {
    /// The probed route.
    pub route: RouteId,
    /// Counts the rounds of that route.
    pub number: usize,
}

/// The result of a probe: the advertised brokers that a connected node cannot reach, or its error.
pub type ProbeResult = Result<BTreeSet<String>, Fault>;

/// Describes what `node` failed to reach but `witness` reached, provided that `witness` also
/// reached everything that `node` did. An error other than an unreachable server, such as a
/// rejected login, says nothing about the network.
fn obstacle(node: &ProbeResult, witness: &ProbeResult) -> Option<String> {
    let missed_by_witness = witness.as_ref().ok()?;
    match node {
        Ok(missed) if missed.is_superset(missed_by_witness) => {
            let broker = missed.difference(missed_by_witness).next()?;
            Some(format!("broker {broker}: accepts no connection"))
        }
        Ok(_) => None,
        Err(fault) => is_unreachable(fault).then(|| fault.to_string()),
    }
}

pub(crate) fn is_unreachable(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::SourceUnreachable | FaultKind::TargetUnreachable)
}

type Results = BTreeMap<NodeName, ProbeResult>;

/// Returns the nodes that succeeded in a round where `node` failed.
fn witnesses<'r>(round: &'r Results, node: &NodeName) -> BTreeSet<&'r NodeName> {
    let Some(own) = round.get(node) else { return BTreeSet::new() };
    round.iter().filter(|(_, other)| obstacle(own, other).is_some()).map(|(name, _)| name).collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct RunningRound {
    started_at: MonotonicTime,
    pending: BTreeSet<NodeName>,
    results: Results,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct IsolatedNode {
    /// The probe result of the node that proved the isolation. The isolated node recovers once it
    /// reaches every server that this result shows as reachable.
    witness: ProbeResult,
    obstacle: String,
    /// The end of the last round in which the node failed.
    failed_at: MonotonicTime,
}

/// The probes of one route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RouteProbes {
    /// The task whose spec the last round used.
    pub(crate) task: TaskId,
    /// Number of rounds started.
    pub(crate) rounds: usize,
    /// When the last round ended.
    pub(crate) ended_at: MonotonicTime,
    running: Option<RunningRound>,
    latest: Results,
    previous: Results,
    isolated: BTreeMap<NodeName, IsolatedNode>,
}

impl RouteProbes {
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns whether the node reached everything in the last round.
    pub(crate) fn has_connected(&self, node: &NodeName) -> bool {
        self.latest.get(node).is_some_and(|result| result.as_ref().is_ok_and(BTreeSet::is_empty))
    }

    /// Returns the nodes that succeeded where `node` failed in the last round.
    pub(crate) fn latest_witnesses(&self, node: &NodeName) -> BTreeSet<&NodeName> {
        witnesses(&self.latest, node)
    }

    /// Returns the nodes that succeeded where `node` failed in both of the last two rounds.
    pub(crate) fn confirmed_witnesses(&self, node: &NodeName) -> BTreeSet<&NodeName> {
        &self.latest_witnesses(node) & &witnesses(&self.previous, node)
    }

    /// Returns the nodes that are isolated, or were until recently.
    pub(crate) fn isolated_nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.isolated.keys()
    }

    /// Describes what an isolated node still failed to reach in the last round.
    pub(crate) fn obstacle_of(&self, node: &NodeName) -> Option<&str> {
        let isolated =
            self.isolated.get(node).filter(|isolation| isolation.failed_at == self.ended_at)?;
        Some(&isolated.obstacle)
    }

    fn tick(&mut self, now: MonotonicTime) {
        if now.since(self.ended_at) >= RESULT_LIFETIME {
            self.latest.clear();
            self.previous.clear();
        }
        self.isolated.retain(|_, node| now.since(node.failed_at) < ISOLATION_HOLD);
        let ended = self.running.take_if(|round| {
            round.pending.is_empty() || now.since(round.started_at) >= ROUND_TIMEOUT
        });
        if let Some(round) = ended {
            self.end_round(round.results, now);
        }
    }

    /// Stores a round's results. Marks a node as isolated if it has failed where the same other
    /// node succeeded in this round and the previous one. A node that is already isolated needs no
    /// new proof: it is compared with the result that proved its isolation.
    fn end_round(&mut self, results: Results, now: MonotonicTime) {
        self.previous = std::mem::replace(&mut self.latest, results);
        self.ended_at = now;
        for (node, result) in &self.latest {
            let confirmed = self.confirmed_witnesses(node).pop_first();
            let earlier = self.isolated.get(node).map(|isolation| &isolation.witness);
            let witness = confirmed.and_then(|name| self.latest.get(name)).or(earlier).cloned();
            if let Some(witness) = witness
                && let Some(obstacle) = obstacle(result, &witness)
            {
                let isolated = IsolatedNode { witness, obstacle, failed_at: now };
                self.isolated.insert(node.clone(), isolated);
            }
        }
    }
}

/// The stalled shards and the probes of their routes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProbedRoutes {
    /// Since when each node has reported each of these shards as stalled.
    pub(crate) stalls: BTreeMap<NodeName, BTreeMap<ShardId, MonotonicTime>>,
    pub(crate) probes: BTreeMap<RouteId, RouteProbes>,
}

impl ProbedRoutes {
    /// Updates a node's stalled shards from two consecutive heartbeats.
    pub(super) fn record_reports(
        &mut self,
        node: &NodeName,
        before: Option<&BTreeMap<ShardId, ShardObservation>>,
        reports: &BTreeMap<ShardId, ShardObservation>,
        now: MonotonicTime,
    ) {
        let known = self.stalls.remove(node).unwrap_or_default();
        let stalled = reports.iter().filter(|&(id, report)| {
            let previous = before.and_then(|before| before.get(id));
            previous.is_some_and(|previous| is_stalled(previous, report))
        });
        let stalls =
            stalled.map(|(id, _)| (id.clone(), known.get(id).copied().unwrap_or(now))).collect();
        self.stalls.insert(node.clone(), stalls);
    }

    pub(super) fn start_round(
        &mut self,
        round: RoundId,
        task: &TaskId,
        nodes: &BTreeSet<NodeName>,
        now: MonotonicTime,
    ) {
        let probes = self.probes.entry(round.route).or_insert_with(|| RouteProbes {
            task: task.clone(),
            rounds: 0,
            ended_at: now,
            running: None,
            latest: Results::new(),
            previous: Results::new(),
            isolated: BTreeMap::new(),
        });
        probes.task.clone_from(task);
        probes.rounds = round.number;
        let pending = nodes.clone();
        let results = Results::new();
        probes.running = Some(RunningRound { started_at: now, pending, results });
    }

    /// Ends the rounds that are complete or overdue, and forgets old results.
    pub(super) fn tick(&mut self, now: MonotonicTime) {
        self.probes.retain(|_, probes| {
            probes.tick(now);
            probes.is_running() || now.since(probes.ended_at) < ROUTE_LIFETIME
        });
    }

    /// Returns the probes of a spec's route, if it has been probed.
    pub(crate) fn probes_of(&self, spec: &TaskSpec) -> Option<&RouteProbes> {
        if self.probes.is_empty() { None } else { self.probes.get(&RouteId::of(spec)) }
    }

    pub(super) fn probe_done(&mut self, round: RoundId, node: NodeName, result: ProbeResult) {
        let probes = self.probes.get_mut(&round.route);
        let current = probes.filter(|probes| probes.rounds == round.number);
        if let Some(running) = current.and_then(|probes| probes.running.as_mut())
            && running.pending.remove(&node)
        {
            running.results.insert(node, result);
        }
    }

    pub(super) fn is_isolated(&self, node: &NodeName) -> bool {
        self.probes.values().any(|probes| probes.isolated.contains_key(node))
    }
}

/// Returns whether the network may be holding a shard up. Dropped packets cause no error for 20 s
/// or more, so a shard that is behind and commits nothing also counts as stalled.
fn is_stalled(before: &ShardObservation, report: &ShardObservation) -> bool {
    let is_blocked = match (report.phase, &report.fault) {
        _ if report.epoch != before.epoch => false,
        (ObservedShardPhase::Failed, _) => false,
        (_, Some(fault)) if is_unreachable(fault) => return true,
        (ObservedShardPhase::Synchronizing, _) => !report.delay.is_zero(),
        // A timeout has one of these kinds.
        (_, Some(fault)) => matches!(fault.kind, FaultKind::SourceBusy | FaultKind::TargetBusy),
        (_, None) => true,
    };
    is_blocked && report.hint.serial == before.hint.serial
}

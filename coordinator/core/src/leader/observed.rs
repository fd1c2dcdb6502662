//! The leader's in-memory view of the nodes: sessions, latest shard reports and recently executed
//! actions.
//!
//! A new leader starts with an empty view and rebuilds it from heartbeats. All times are on a
//! monotonic clock that includes suspended time.

mod health;
mod load;
mod suspects;
mod unavailable;

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::version::Feature;
use tidewire_shared::{Epoch, Fault, MonotonicTime, NodeName, ShardId, TaskId};

use self::suspects::OwnerHistory;
use self::unavailable::UnavailableNode;
use super::action::{Directive, LeaderAction, WorkKind};
use super::delay::ShardHealth;
use super::files::DeclaredFiles;
use super::liveness::{NodeLiveness, lease_expired, node_liveness};
use super::node_clock::NodeClock;
use super::problems::ProblemHistory;
use super::routes::{ProbeResult, ProbedRoutes, RoundId};
use super::session::{CloseCause, NodeLocation, NodeSession, ObservedShardPhase, ShardObservation};
use super::timing::{LeaderTiming, STABLE_INTERVAL};
use crate::state::cluster::ClusterState;
use crate::state::command::{CommandKind, RaftCommand};
use crate::state::node::RegisteredNode;
use crate::state::task::lifecycle::is_missing_resource;
use crate::state::task::shard::Shard;
use crate::state::task::{PrecheckState, Task};

/// An owner's confirmation that it has stopped a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Release {
    epoch: Epoch,
    /// The shard's final report, which may be newer than any heartbeat.
    pub(crate) report: Option<ShardObservation>,
}

impl Release {
    /// Returns whether the replicated state still assigns the shard under the released epoch.
    fn is_pending(&self, shard: &Shard) -> bool {
        shard.assignment().is_some() && self.epoch >= shard.epoch()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WorkAttempts {
    /// The node, instance ID and start time of the attempt in progress.
    pub(crate) running: Option<(NodeName, u64, MonotonicTime)>,
    /// Number of failed attempts.
    pub(crate) failures: u32,
    pub(crate) failed_at: MonotonicTime,
    pub(crate) failed_on: BTreeSet<NodeName>,
    /// The nodes that failed because they are missing a required resource.
    pub(crate) missing_resource: BTreeSet<NodeName>,
    pub(crate) fault: Option<Fault>,
}

/// The leader's in-memory view of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedCluster {
    pub(crate) timing: LeaderTiming,
    /// The start of the grace period in which nodes may reconnect: the start of the term, or the
    /// latest time at which the leader was stalled or had no quorum.
    pub(crate) grace_from: MonotonicTime,
    pub(crate) ticked_at: MonotonicTime,
    pub(crate) checkpointed_at: MonotonicTime,
    pub(crate) sessions: BTreeMap<NodeName, NodeSession>,
    pub(crate) health: BTreeMap<ShardId, ShardHealth>,
    owner_histories: BTreeMap<ShardId, OwnerHistory>,
    unavailable_nodes: Vec<UnavailableNode>,
    released: BTreeMap<ShardId, Release>,
    /// The node that was asked to prepare as each shard's next owner, and when it was asked.
    pub(crate) prepared: BTreeMap<ShardId, (NodeName, MonotonicTime)>,
    pub(crate) work: BTreeMap<(TaskId, WorkKind), WorkAttempts>,
    /// Nodes that are missing a resource required by a task, with the instance ID of the reporting
    /// process.
    pub(crate) missing_resource: BTreeMap<(TaskId, NodeName), u64>,
    pub(crate) routes: ProbedRoutes,
    files: DeclaredFiles,
    /// Since when each problem has lasted.
    pub problems: ProblemHistory,
    /// Execution times of recent actions, keyed by destination node (if any) and description.
    pub(crate) recent_actions: BTreeMap<(Option<NodeName>, String), MonotonicTime>,
}

impl ObservedCluster {
    /// Creates the empty view of a newly elected leader.
    #[must_use]
    pub fn new(timing: LeaderTiming, now: MonotonicTime) -> Self {
        Self {
            timing,
            grace_from: now,
            ticked_at: now,
            checkpointed_at: now,
            sessions: BTreeMap::new(),
            health: BTreeMap::new(),
            owner_histories: BTreeMap::new(),
            unavailable_nodes: Vec::new(),
            released: BTreeMap::new(),
            prepared: BTreeMap::new(),
            work: BTreeMap::new(),
            missing_resource: BTreeMap::new(),
            routes: ProbedRoutes::default(),
            files: DeclaredFiles::default(),
            problems: ProblemHistory::default(),
            recent_actions: BTreeMap::new(),
        }
    }

    /// Returns the timeouts and intervals in use.
    #[must_use]
    pub fn timing(&self) -> &LeaderTiming {
        &self.timing
    }

    /// Replaces what the files of `tidewire run` declare.
    pub fn declare(&mut self, files: DeclaredFiles) {
        self.files = files;
    }

    /// Returns what the files of `tidewire run` declare.
    #[must_use]
    pub fn files(&self) -> &DeclaredFiles {
        &self.files
    }

    /// Whether the task's shards should be assigned to nodes now.
    pub(crate) fn should_run(&self, task: &Task) -> bool {
        task.may_run() && !self.files.holds(task)
    }

    /// Gives the nodes without a session the time to reconnect, as a new leader does. Call this for
    /// each round without a quorum, because nodes then close their sessions and cannot register
    /// again.
    pub fn restart_grace_period(&mut self, now: MonotonicTime) {
        self.grace_from = now;
        self.sessions.retain(|_, session| session.closed_at.is_none());
    }

    /// Must be called before each reconciliation round. Restarts the grace period if the leader was
    /// stalled, and drops entries that the replicated state has made obsolete.
    pub fn tick(&mut self, state: &ClusterState, now: MonotonicTime) {
        if now.since(self.ticked_at) > self.timing.frozen_tick {
            self.grace_from = now;
        }
        self.ticked_at = now;

        self.files.compare(state);
        self.update_health(state, now);
        self.update_unavailable_nodes(state, now);
        self.update_suspects(state, now);

        let longest = self.timing.revoke_repeat.max(self.timing.repeat);
        self.recent_actions.retain(|_, at| now.since(*at) < longest);
        self.released
            .retain(|id, release| state.shard(id).is_some_and(|shard| release.is_pending(shard)));

        self.prepared.retain(|id, (node, _)| may_take_over(state, id, node));

        self.work.retain(|(id, kind), _| {
            let task = state.task(id);
            match kind {
                WorkKind::Precheck => {
                    task.is_some_and(|task| task.precheck_state() == PrecheckState::Wanted)
                }
                WorkKind::CleanUp => task.is_some(),
                WorkKind::Revision => task.is_some_and(|task| task.unchecked_draft().is_some()),
                WorkKind::Sweep => state.leftovers_of(id).is_some(),
            }
        });

        // Forget missing resources when a task fails or pauses, since the operator may fix the
        // nodes before resuming it.
        self.missing_resource.retain(|(id, node), instance| {
            let session = self.sessions.get(node);
            state.task(id).is_some_and(Task::may_run)
                && session.is_some_and(|session| session.instance == *instance)
        });

        self.sessions
            .retain(|node, session| session.closed_at.is_none() || state.node(node).is_some());
        self.routes.stalls.retain(|node, _| self.sessions.contains_key(node));
        self.routes.tick(now);
    }

    /// Records a new session. Call this after `RegisterNode` has been applied.
    pub fn session_opened(
        &mut self,
        node: NodeName,
        instance: u64,
        supported_version: u32,
        now: MonotonicTime,
    ) {
        // A node is flapping for as long as each of its sessions opens soon after the previous one.
        let flapping_since = self
            .sessions
            .get(&node)
            .filter(|last| now.since(last.opened_at) < STABLE_INTERVAL)
            .map_or(now, |last| last.flapping_since);
        let session = NodeSession {
            instance,
            supported_version,
            location: NodeLocation::default(),
            clock: NodeClock::default(),
            opened_at: now,
            flapping_since,
            closed_at: None,
            has_exited: false,
            last_heartbeat_at: now,
            shards: None,
        };
        // Directives sent on the previous stream may have been lost, so allow resending them.
        self.recent_actions.retain(|(to, _), _| to.as_ref() != Some(&node));
        self.sessions.insert(node, session);
    }

    /// Records the rack and IP addresses that a node reported when it opened its session.
    pub fn set_location(&mut self, node: &NodeName, location: NodeLocation) {
        if let Some(session) = self.sessions.get_mut(node) {
            session.location = location;
        }
    }

    /// Records how far a node's clock is ahead of the leader's. Call this before
    /// [`Self::heartbeat`].
    pub fn set_clock_offset(&mut self, node: &NodeName, offset_ms: i64) {
        if let Some(session) = self.sessions.get_mut(node) {
            session.clock.offset_ms = Some(offset_ms);
        }
    }

    /// Records that the session of this process has ended.
    pub fn session_closed(
        &mut self,
        node: &NodeName,
        instance: u64,
        cause: CloseCause,
        now: MonotonicTime,
    ) {
        if let Some(session) = self.session_of(node, instance)
            && session.closed_at.is_none()
        {
            session.closed_at = Some(now);
            session.has_exited = cause == CloseCause::DirectConnectionLost;
        }
    }

    /// Adds the unchanged tables of a node's last heartbeat to `report`, which has only those at
    /// `indexes`. Returns `None` if that heartbeat has no such tables. Call this just before
    /// [`Self::heartbeat`], because the last heartbeat loses its tables.
    #[must_use]
    pub fn complete_tables(
        &mut self,
        node: &NodeName,
        shard: &ShardId,
        report: &mut ShardObservation,
        indexes: &[u32],
    ) -> Option<()> {
        let last = self.sessions.get_mut(node)?.shards.as_mut()?.get_mut(shard)?;
        let fits = indexes.len() == report.tables.len()
            && indexes.iter().all(|index| (*index as usize) < last.tables.len());
        if !fits {
            return None;
        }
        let all_tables = std::mem::take(&mut last.tables);
        let changed_tables = std::mem::replace(&mut report.tables, all_tables);
        for (index, table) in indexes.iter().zip(changed_tables) {
            report.tables[*index as usize] = table;
        }
        Some(())
    }

    /// Records a heartbeat. `shards` is the complete set of shards running on the node.
    pub fn heartbeat(
        &mut self,
        node: &NodeName,
        instance: u64,
        shards: BTreeMap<ShardId, ShardObservation>,
        now: MonotonicTime,
    ) {
        let session = self.sessions.get_mut(node).filter(|session| session.instance == instance);
        let Some(session) = session else { return };
        session.last_heartbeat_at = now;
        session.clock.record_heartbeat(shards.values().any(ShardObservation::has_wrong_clock), now);
        self.routes.record_reports(node, session.shards.as_ref(), &shards, now);
        let affected_tasks: Vec<_> = shards
            .iter()
            .filter(|(_, report)| report.misses_resource())
            .map(|(id, _)| id.task.clone())
            .collect();
        session.shards = Some(shards);
        self.missing_resource
            .extend(affected_tasks.into_iter().map(|task| ((task, node.clone()), instance)));
    }

    /// Returns the nodes that reported missing a resource required by the task.
    pub(crate) fn nodes_missing_resource<'s>(
        &'s self,
        task: &'s TaskId,
    ) -> impl Iterator<Item = &'s NodeName> {
        self.missing_resource.keys().filter(move |(of, _)| of == task).map(|(_, node)| node)
    }

    /// Records a node's confirmation that the shard has no writes in flight under this epoch.
    ///
    /// A repeated confirmation is ignored, because the node may have discarded the final report.
    pub fn shard_released(
        &mut self,
        shard: ShardId,
        epoch: Epoch,
        report: Option<ShardObservation>,
    ) {
        if self.released.get(&shard).is_none_or(|known| known.epoch < epoch) {
            self.released.insert(shard, Release { epoch, report });
        }
    }

    /// Returns the current owner's confirmation that it has stopped the shard.
    pub(crate) fn release_of(&self, id: &ShardId, shard: &Shard) -> Option<&Release> {
        self.released.get(id).filter(|release| release.is_pending(shard))
    }

    /// Records that a work order completed. The caller proposes its result.
    pub fn work_done(&mut self, task: &TaskId, kind: WorkKind) {
        self.work.remove(&(task.clone(), kind));
    }

    /// Records that a work order failed. It is retried, on another node if possible.
    pub fn work_failed(&mut self, task: &TaskId, kind: WorkKind, fault: Fault, now: MonotonicTime) {
        let attempts = self.work.entry((task.clone(), kind)).or_default();
        if let Some((node, _, _)) = attempts.running.take() {
            if is_missing_resource(&fault) {
                attempts.missing_resource.insert(node.clone());
            }
            attempts.failed_on.insert(node);
        }
        attempts.failures = attempts.failures.saturating_add(1);
        attempts.failed_at = now;
        attempts.fault = Some(fault);
    }

    /// Records an executed action. Call this for every action, so that the next round does not
    /// repeat it.
    pub fn record_action(&mut self, action: &LeaderAction, now: MonotonicTime) {
        match action {
            LeaderAction::Propose(RaftCommand {
                kind: CommandKind::Checkpoints { .. }, ..
            }) => {
                self.checkpointed_at = now;
            }
            LeaderAction::Send(node, Directive::Prepare { shard, .. }) => {
                self.prepared.insert(shard.clone(), (node.clone(), now));
            }
            LeaderAction::Order { kind, task, node, instance, .. } => {
                let attempts = self.work.entry((task.clone(), *kind)).or_default();
                attempts.running = Some((node.clone(), *instance, now));
            }
            LeaderAction::Probe { round, task, nodes } => {
                self.routes.start_round(*round, task, nodes, now);
            }
            LeaderAction::Propose(_) | LeaderAction::Send(..) => {}
        }
        self.recent_actions.insert(action.key(), now);
    }

    /// Returns whether the same action was executed too recently for its effect to be visible.
    pub(crate) fn was_recently_executed(&self, action: &LeaderAction, now: MonotonicTime) -> bool {
        let hold = match action {
            LeaderAction::Send(_, Directive::Revoke { .. }) => self.timing.revoke_repeat,
            LeaderAction::Propose(_)
            | LeaderAction::Send(..)
            | LeaderAction::Order { .. }
            | LeaderAction::Probe { .. } => self.timing.repeat,
        };
        let executed_at = self.recent_actions.get(&action.key());
        executed_at.is_some_and(|at| now.since(*at) < hold)
    }

    /// Returns a node's session.
    #[must_use]
    pub fn session(&self, node: &NodeName) -> Option<&NodeSession> {
        self.sessions.get(node)
    }

    /// Returns a node's liveness.
    #[must_use]
    pub fn liveness(&self, node: &NodeName, now: MonotonicTime) -> NodeLiveness {
        node_liveness(self.sessions.get(node), self.grace_from, &self.timing, now)
    }

    /// Returns whether a process's lease has certainly expired.
    #[must_use]
    pub fn lease_expired(&self, node: &NodeName, instance: u64, now: MonotonicTime) -> bool {
        let session = self.sessions.get(node);
        lease_expired(session, instance, self.grace_from, &self.timing, now)
    }

    /// Returns the owner's latest report about a shard under its current epoch.
    #[must_use]
    pub fn owner_report(&self, id: &ShardId, shard: &Shard) -> Option<&ShardObservation> {
        let owner = shard.assignment()?;
        let session = self.sessions.get(&owner.node)?;
        let report = session.shards.as_ref()?.get(id)?;
        (session.instance == owner.instance && report.epoch == shard.epoch()).then_some(report)
    }

    /// Whether every running pipeline of the task began after the task's held topics last changed.
    #[must_use]
    pub fn follows_topic_holds(&self, task: &Task) -> bool {
        task.shards().all(|(id, shard)| {
            shard.assignment().is_none_or(|owner| {
                // An owner has fenced the previous owner by the time it leaves the phase
                // `Initializing`.
                let report = self.owner_report(&id, shard);
                !owner.awaits_restart()
                    && report.is_some_and(|report| report.phase != ObservedShardPhase::Initializing)
            })
        })
    }

    /// Returns whether a node is known to support `feature`. Always `true` if `feature` is `None`.
    #[must_use]
    pub fn supports(&self, node: &NodeName, feature: Option<Feature>) -> bool {
        feature.is_none_or(|feature| {
            self.session(node).is_some_and(|session| session.supported_version >= feature.version)
        })
    }

    /// Records a node's answer to a probe. An answer after the end of its round is ignored.
    pub fn probe_done(&mut self, round: RoundId, node: NodeName, result: ProbeResult) {
        self.routes.probe_done(round, node, result);
    }

    /// Returns whether a node is isolated from any route, or was until recently.
    #[must_use]
    pub fn is_isolated(&self, node: &NodeName) -> bool {
        self.routes.is_isolated(node)
    }

    fn session_of(&mut self, node: &NodeName, instance: u64) -> Option<&mut NodeSession> {
        self.sessions.get_mut(node).filter(|session| session.instance == instance)
    }
}

/// Returns whether a node that has prepared for a shard may still become its owner.
fn may_take_over(state: &ClusterState, id: &ShardId, node: &NodeName) -> bool {
    let Some(shard) = state.shard(id) else { return false };
    let moves_to_node = shard.move_target() == Some(node);
    let needs_owner = shard
        .assignment()
        .is_none_or(|owner| state.node(&owner.node).is_some_and(RegisteredNode::is_draining));
    state.task(&id.task).is_some_and(Task::may_run)
        && !shard.is_on(node)
        && (moves_to_node || needs_owner)
}

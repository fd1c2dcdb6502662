//! Accumulates the actions of one reconciliation round.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{NodeName, ShardId, TaskSpec};

use crate::leader::action::{Directive, LeaderAction};
use crate::leader::liveness::NodeLiveness;
use crate::leader::observed::ObservedCluster;
use crate::leader::routes::RouteProbes;
use crate::leader::schedule::{CandidateNode, Placement, candidates, choose};
use crate::leader::timing::LeaderTime;
use crate::state::cluster::ClusterState;
use crate::state::command::{CommandKind, RaftCommand};
use crate::state::node::RegisteredNode;
use crate::state::task::Task;
use crate::state::task::shard::{Shard, ShardOwner};

pub(super) struct ReconcilePlan<'r> {
    pub(super) state: &'r ClusterState,
    pub(super) observed: &'r ObservedCluster,
    pub(super) now: LeaderTime,
    /// Nodes that accept shards. Their load includes the assignments planned in this round.
    candidates: Vec<CandidateNode>,
    /// The stored load of each node, counted on first use.
    loads: OnceCell<BTreeMap<&'r NodeName, u32>>,
    /// The nodes whose clocks are wrong.
    wrong_clocks: Vec<NodeName>,
    /// The new owner of each shard that this round assigns or prepares to move.
    assigned: BTreeMap<ShardId, NodeName>,
    actions: Vec<LeaderAction>,
}

impl<'r> ReconcilePlan<'r> {
    pub(super) fn new(
        state: &'r ClusterState,
        observed: &'r ObservedCluster,
        now: LeaderTime,
    ) -> Self {
        let wrong_clocks =
            observed.sessions.iter().filter(|(_, session)| session.clock.is_wrong(now.monotonic));
        let mut plan = Self {
            state,
            observed,
            now,
            candidates: candidates(state, observed, now.monotonic),
            loads: OnceCell::new(),
            wrong_clocks: wrong_clocks.map(|(node, _)| node.clone()).collect(),
            assigned: BTreeMap::new(),
            actions: Vec::new(),
        };
        // Reserve capacity on each node that is preparing to take over a shard.
        for (id, (node, _)) in &observed.prepared {
            if state.shard(id).is_some_and(|shard| !shard.is_on(node)) {
                plan.add_load(node);
            }
        }
        plan
    }

    pub(super) fn into_actions(self) -> Vec<LeaderAction> {
        self.actions
    }

    /// Adds an action unless an identical one was executed recently.
    pub(super) fn push(&mut self, action: LeaderAction) {
        if !self.observed.was_recently_executed(&action, self.now.monotonic) {
            self.actions.push(action);
        }
    }

    pub(super) fn propose(&mut self, kind: CommandKind) {
        self.push(LeaderAction::Propose(RaftCommand::internal(self.now.wall, kind)));
    }

    /// Proposes a command ahead of this round's other actions, even if it was proposed recently.
    pub(super) fn propose_first(&mut self, kind: CommandKind) {
        self.actions.insert(0, LeaderAction::Propose(RaftCommand::internal(self.now.wall, kind)));
    }

    /// Returns the shards that this round reassigns, releases or records as failed.
    pub(super) fn stopping_shards(&self) -> BTreeSet<&ShardId> {
        let shards = self.actions.iter().filter_map(|action| match action {
            LeaderAction::Propose(RaftCommand {
                kind:
                    CommandKind::Assign { shard, .. }
                    | CommandKind::Release { shard, .. }
                    | CommandKind::TaskFailed { shard, .. }
                    | CommandKind::TaskAwaitsAcknowledgement { shard, .. },
                ..
            }) => Some(shard),
            _ => None,
        });
        shards.collect()
    }

    /// Sends to a node if its process has an open session.
    pub(super) fn send(&mut self, node: &NodeName, instance: u64, directive: Directive) {
        if self.is_reachable(node, instance) {
            self.push(LeaderAction::Send(node.clone(), directive));
        }
    }

    pub(super) fn is_reachable(&self, node: &NodeName, instance: u64) -> bool {
        self.liveness(node) != NodeLiveness::Gone
            && self
                .observed
                .session(node)
                .is_some_and(|session| session.instance == instance && session.closed_at.is_none())
    }

    pub(super) fn liveness(&self, node: &NodeName) -> NodeLiveness {
        self.observed.liveness(node, self.now.monotonic)
    }

    /// Assigns a shard to the best node under the next epoch. Returns `false` if no node is
    /// eligible.
    pub(super) fn assign(&mut self, id: &ShardId, shard: &Shard) -> bool {
        let Some(candidate) = self.choose_node(id, shard) else { return false };
        self.add_load(&candidate.node);
        self.assigned.insert(id.clone(), candidate.node.clone());
        self.propose(CommandKind::Assign {
            shard: id.clone(),
            node: candidate.node,
            instance: candidate.instance,
            expect_epoch: shard.epoch(),
        });
        true
    }

    /// Returns whether a node is known to support everything that a spec uses.
    pub(super) fn supports(&self, node: &NodeName, spec: &TaskSpec) -> bool {
        self.observed.supports(node, spec.newest_feature())
    }

    /// Returns whether a node currently accepts shards with this spec.
    pub(super) fn accepts(&self, node: &NodeName, spec: &TaskSpec) -> bool {
        self.supports(node, spec) && self.candidate(node).is_some()
    }

    /// Returns a node with its planned load, if it accepts shards.
    pub(super) fn candidate(&self, node: &NodeName) -> Option<&CandidateNode> {
        self.candidates
            .get(self.candidates.binary_search_by_key(&node, |candidate| &candidate.node).ok()?)
    }

    /// Returns the number of shards assigned to a node before this round.
    pub(super) fn load_of(&self, node: &NodeName) -> u32 {
        self.loads.get_or_init(|| self.state.loads()).get(node).copied().unwrap_or(0)
    }

    /// Returns the nodes that accept shards, with their planned load.
    pub(super) fn candidates(&self) -> &[CandidateNode] {
        &self.candidates
    }

    /// Chooses a node for a shard. Prefers the destination of a pending move, then the node that
    /// prepared for it, provided that it still accepts shards.
    ///
    /// A node in [`Self::unsuitable`] is chosen only if the cluster has no other node or a user
    /// requested it.
    pub(super) fn choose_node(&self, id: &ShardId, shard: &Shard) -> Option<CandidateNode> {
        let task = self.state.task(&id.task)?;
        let spec = task.spec();
        let feature = spec.newest_feature();
        let mut busy = BTreeSet::new();
        if self.observed.must_start_alone(id) {
            busy = self.observed.busy_nodes(self.state, id, self.now.monotonic);
            busy.extend(self.assigned.values());
        }
        let capable = || {
            self.candidates.iter().filter(|candidate| {
                self.observed.supports(&candidate.node, feature) && !busy.contains(&candidate.node)
            })
        };
        let avoided = &self.avoided(id, shard);
        let prepared = self.observed.prepared.get(id).map(|(node, _)| node);
        let prepared = prepared.filter(|node| !avoided.contains(*node));
        let preferred = [shard.move_target(), prepared]
            .into_iter()
            .flatten()
            .find_map(|node| capable().find(|candidate| candidate.node == *node));
        if let Some(candidate) = preferred {
            return Some(candidate.clone());
        }

        let placement = &self.placement(task, id);
        // Accept a node with a wrong clock rather than wait for a full node, because this task's
        // target may accept that clock.
        let suitable = choose(capable(), placement, avoided)
            .or_else(|| choose(capable(), placement, &self.unsuitable(id, shard)));
        // If a node outside `avoided` exists but cannot take the shard now, wait for that node.
        if suitable.is_some() || self.has_untried_node(spec, avoided) {
            return suitable.cloned();
        }

        choose(capable(), placement, &self.failed_on(id, shard))
            .or_else(|| choose(capable(), placement, &BTreeSet::new()))
            .cloned()
    }

    /// Returns the scheduler's input for a shard: whether the shard is empty, and the nodes on
    /// which the task's other non-empty shards will run after this round.
    pub(super) fn placement<'a>(&'a self, task: &'a Task, id: &'a ShardId) -> Placement<'a> {
        let siblings = task
            .shards()
            .filter(|(other, shard)| other != id && !self.observed.runs_empty(task, other, shard))
            .filter_map(|(other, shard)| {
                self.assigned.get(&other).or_else(|| shard.assignment().map(|owner| &owner.node))
            });
        Placement {
            shard: id,
            is_empty: self.observed.is_known_empty(task, id),
            siblings: siblings.collect(),
        }
    }

    /// Returns the nodes in [`Self::unsuitable`], and those whose clocks are wrong.
    pub(super) fn avoided(&self, id: &ShardId, shard: &Shard) -> BTreeSet<NodeName> {
        self.unsuitable(id, shard).into_iter().chain(self.wrong_clocks.iter().cloned()).collect()
    }

    /// Returns the nodes in [`Self::failed_on`], and those that cannot reach the shard's source or
    /// target.
    fn unsuitable(&self, id: &ShardId, shard: &Shard) -> BTreeSet<NodeName> {
        let task = self.state.task(&id.task);
        let probes = task.and_then(|task| self.observed.routes.probes_of(task.spec()));
        let mut avoided = self.failed_on(id, shard);
        avoided.extend(probes.into_iter().flat_map(RouteProbes::isolated_nodes).cloned());
        avoided
    }

    /// Returns the nodes on which the shard crashed or that are missing a resource required by its
    /// task.
    pub(super) fn failed_on(&self, id: &ShardId, shard: &Shard) -> BTreeSet<NodeName> {
        shard
            .crashed_on()
            .iter()
            .chain(self.observed.nodes_missing_resource(&id.task))
            .cloned()
            .collect()
    }

    /// Returns whether a node outside `tried` accepts shards with this spec, or may soon do so.
    pub(super) fn has_untried_node(&self, spec: &TaskSpec, tried: &BTreeSet<NodeName>) -> bool {
        self.state.nodes().any(|node| {
            !tried.contains(node.name())
                && !node.is_draining()
                && (self.observed.session(node.name()).is_none()
                    || self.supports(node.name(), spec))
                && self.liveness(node.name()) != NodeLiveness::Gone
        })
    }

    /// Chooses a live node for a work order. Prefers nodes that have not failed it, then those that
    /// are not isolated, then those that are not draining, then the least loaded.
    ///
    /// `skip` is the number of attempts that could not be dispatched. Each one advances to the next
    /// best node.
    pub(super) fn worker(
        &self,
        spec: &TaskSpec,
        failed: &BTreeSet<NodeName>,
        skip: usize,
    ) -> Option<(NodeName, u64)> {
        let mut live: Vec<&RegisteredNode> = self
            .state
            .nodes()
            .filter(|node| {
                self.liveness(node.name()) == NodeLiveness::Live
                    && self.is_reachable(node.name(), node.instance())
                    && self.supports(node.name(), spec)
            })
            .collect();
        live.sort_by_cached_key(|node| {
            let name = node.name();
            let is_isolated = self.observed.is_isolated(name);
            (failed.contains(name), is_isolated, node.is_draining(), self.load_of(name))
        });
        let choice = skip.checked_rem(live.len())?;
        live.get(choice).map(|node| (node.name().clone(), node.instance()))
    }

    /// Returns whether a shard's owner is lost. If Kafka does not fence the owner, its lease must
    /// also have expired.
    pub(super) fn is_lost(&self, task: &Task, owner: &ShardOwner) -> bool {
        let fenced = task.spec().delivery() == Delivery::ExactlyOnce;
        self.is_gone(owner)
            && (fenced
                || self.observed.lease_expired(&owner.node, owner.instance, self.now.monotonic))
    }

    /// Whether the owner's node is gone, or another process has registered or connected under its
    /// name.
    fn is_gone(&self, owner: &ShardOwner) -> bool {
        let registered = self.state.node(&owner.node).map(|node| node.instance());
        let connected = self.observed.session(&owner.node).map(|session| session.instance);
        registered != Some(owner.instance)
            || connected.is_some_and(|instance| instance != owner.instance)
            || self.liveness(&owner.node) == NodeLiveness::Gone
    }

    /// Asks a shard's next owner to prepare, and counts the shard towards that node's load.
    pub(super) fn prepare(&mut self, next: &CandidateNode, directive: Directive) {
        self.add_load(&next.node);
        if let Directive::Prepare { shard, .. } = &directive {
            self.assigned.insert(shard.clone(), next.node.clone());
        }
        self.send(&next.node, next.instance, directive);
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &'r Task> + use<'r> {
        self.state.tasks()
    }

    /// Counts a shard that will move to the node.
    pub(super) fn add_load(&mut self, node: &NodeName) {
        if let Some(found) = self.candidates.iter_mut().find(|candidate| candidate.node == *node) {
            found.load = found.load.saturating_add(1);
        }
    }
}

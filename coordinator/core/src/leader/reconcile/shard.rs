//! Reconciles each shard, so that it has the right owner and the owner runs it.
//!
//! | Situation | Action |
//! |---|---|
//! | unassigned, or owner lost | assign under the next epoch |
//! | its owners keep dying | assign where no other shard is starting; then fail the task |
//! | reported in the owner's heartbeat | none |
//! | failed | record the failure; move the shard if it crashed |
//! | node is missing a secret, or its clock is wrong | move the shard |
//! | owner is draining | prepare the next owner, then revoke |
//! | moving off an isolated owner | the same, but assign at once if Kafka fences the owner |
//! | streams, and lacks a request or an edit of `objects` or a rate limit | send the assignment again |
//! | lacks those but does not stream; other keys or held topics changed | reassign to the same owner under the next epoch |
//! | task must not run, is held by its file, or uses a feature that the owner does not support | revoke |
//! | shard count changed | revoke; reshard once all shards are released |
//! | revoked and stopped | assign or release |

use std::sync::Arc;

use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::status::report::AssignmentVersion;
use tidewire_shared::version::Feature;
use tidewire_shared::{Fault, FaultKind, ShardId, TaskSpec};

use super::plan::ReconcilePlan;
use crate::leader::action::Directive;
use crate::leader::session::{ObservedShardPhase, ShardObservation};
use crate::state::command::CommandKind;
use crate::state::node::DrainCause;
use crate::state::task::Task;
use crate::state::task::lifecycle::{is_crash, is_missing_resource};
use crate::state::task::shard::{Shard, ShardOwner, SpecRevisions};

pub(super) fn reconcile(plan: &mut ReconcilePlan<'_>) {
    for task in plan.tasks() {
        reshard(plan, task);
        // `ClearFault` restarts the task. Unlike a resume, it does not acknowledge a gap on the
        // user's behalf.
        if plan.observed.files().retries(task, plan.now.wall) {
            plan.propose(CommandKind::ClearFault { task: task.id().clone() });
        }
    }

    // Reconcile suspected shards last, so that they wait for the shards that start in this round.
    let (suspects, others): (Vec<_>, Vec<_>) =
        plan.state.shards().partition(|(id, ..)| plan.observed.must_start_alone(id));
    for (id, task, shard) in others.into_iter().chain(suspects) {
        match shard.assignment() {
            Some(owner) => OwnedShard { id, task, shard, owner }.reconcile(plan),
            None if plan.observed.should_run(task) => {
                plan.assign(&id, shard);
            }
            None => {}
        }
    }
}

/// Proposes a pending reshard once all of the task's shards are released.
fn reshard(plan: &mut ReconcilePlan<'_>, task: &Task) {
    let owned = task.shards().any(|(_, shard)| shard.assignment().is_some());
    if task.needs_reshard() && !owned {
        plan.propose(CommandKind::Reshard { task: task.id().clone() });
    }
}

/// A shard with its owner.
struct OwnedShard<'s> {
    id: ShardId,
    task: &'s Task,
    shard: &'s Shard,
    owner: &'s ShardOwner,
}

impl OwnedShard<'_> {
    fn reconcile(&self, plan: &mut ReconcilePlan<'_>) {
        let wanted = plan.observed.should_run(self.task);
        if plan.is_lost(self.task, self.owner) {
            return if wanted { self.replace_owner(plan) } else { self.release(plan) };
        }
        if plan.observed.release_of(&self.id, self.shard).is_some() {
            return self.relocate(plan);
        }
        let report = plan.observed.owner_report(&self.id, self.shard);
        match report {
            _ if !wanted || !plan.supports(&self.owner.node, self.task.spec()) => self.revoke(plan),
            _ if self.owner.awaits_restart() => self.reassign_to_owner(plan),
            // The update may be the fix for what the shard is waiting for or has failed on, and a
            // restart interrupts no delivery here.
            Some(report)
                if report.phase != ObservedShardPhase::Synchronizing
                    && self.lacks_update(plan, report) =>
            {
                self.reassign_to_owner(plan)
            }
            Some(report) if report.phase == ObservedShardPhase::Failed => {
                self.handle_failure(plan, report)
            }
            // If the shard has to move, `hand_over` plans the next step of the move.
            _ if self.hand_over(plan) => {}
            _ if self.needs_restart(plan, report) => self.reassign_to_owner(plan),
            Some(report) if self.lacks_update(plan, report) => self.assign(plan),
            Some(report) if report.has_wrong_clock() => self.leave_wrong_clock(plan),
            Some(_) => {}
            None => self.assign(plan),
        }
    }

    /// Whether the owner has missed a change that cannot reach it under its current epoch.
    fn needs_restart(&self, plan: &ReconcilePlan<'_>, report: Option<&ShardObservation>) -> bool {
        let current = plan.state.revisions_of(self.task);
        if !plan.state.allows(Feature::LIVE_UPDATES) {
            return self.owner.given != current;
        }

        match report {
            // A node of release 0.7.0 has applied all its requests by the time that it streams.
            Some(report) if report.received.is_none() => {
                let lacks_request = report.phase == ObservedShardPhase::Synchronizing
                    && report.snapshot_request < plan.state.last_snapshot_request(self.task.name());
                lacks_request || self.owner.given != current
            }
            // The state machine has requested a restart for each revision that needs one.
            _ => SpecRevisions { task: current.task, ..self.owner.given } != current,
        }
    }

    /// Whether an owner that takes live updates has not received the latest one.
    fn lacks_update(&self, plan: &ReconcilePlan<'_>, report: &ShardObservation) -> bool {
        let Some(received) = report.received else { return false };
        // A revision that changes only alerts counts as given, and is not sent.
        let revision = received.revision.max(self.owner.given.task);
        let latest = AssignmentVersion {
            revision: self.task.revision(),
            last_request: plan.state.last_snapshot_request(self.task.name()),
        };
        plan.state.allows(Feature::LIVE_UPDATES)
            && !AssignmentVersion { revision, ..received }.includes(latest)
    }

    /// Assigns the shard of a lost owner to another node, or fails the task if the shard makes its
    /// owners die. If no node is eligible, the assignment is kept, so that a returning owner can
    /// continue.
    fn replace_owner(&self, plan: &mut ReconcilePlan<'_>) {
        let Some(fault) = plan.observed.reason_to_quarantine(&self.id) else {
            plan.assign(&self.id, self.shard);
            return;
        };
        plan.propose(CommandKind::TaskFailed {
            shard: self.id.clone(),
            epoch: self.shard.epoch(),
            node: self.owner.node.clone(),
            fault,
            last_node: true,
        });
    }

    /// Reassigns a shard that its owner has stopped, or releases it if that is not possible.
    fn relocate(&self, plan: &mut ReconcilePlan<'_>) {
        let is_reassigned =
            plan.observed.should_run(self.task) && plan.assign(&self.id, self.shard);
        if !is_reassigned {
            self.release(plan);
        }
    }

    fn release(&self, plan: &mut ReconcilePlan<'_>) {
        let shard = self.id.clone();
        let epoch = self.shard.epoch();
        plan.propose(CommandKind::Release { shard, epoch });
    }

    /// Asks the owner to stop the shard. Only an explicit confirmation counts as a release: a
    /// heartbeat without the shard may predate the assignment or come from another process with the
    /// same node name.
    fn revoke(&self, plan: &mut ReconcilePlan<'_>) {
        let directive = Directive::Revoke { shard: self.id.clone(), epoch: self.shard.epoch() };
        plan.send(&self.owner.node, self.owner.instance, directive);
    }

    /// Reassigns the shard to the same process under the next epoch after its task or a connection
    /// has changed. The shard restarts with the new spec from its current position.
    fn reassign_to_owner(&self, plan: &mut ReconcilePlan<'_>) {
        plan.propose(CommandKind::Assign {
            shard: self.id.clone(),
            node: self.owner.node.clone(),
            instance: self.owner.instance,
            expect_epoch: self.shard.epoch(),
        });
    }

    /// Returns the resolved task spec. The state machine rejects specs that do not resolve.
    fn resolved_spec(&self, plan: &ReconcilePlan<'_>) -> Option<Arc<TaskSpec>> {
        plan.state.resolve(self.task.spec()).ok()
    }

    fn assign(&self, plan: &mut ReconcilePlan<'_>) {
        let Some(spec) = self.resolved_spec(plan) else { return };
        let checkpoint = self.shard.checkpoint();
        let predecessors = match checkpoint {
            None => self.task.predecessors().to_vec(),
            Some(_) => Vec::new(),
        };
        let directive = Directive::Assign {
            shard: self.id.clone(),
            epoch: self.shard.epoch(),
            spec,
            revision: self.task.revision(),
            last_request: plan.state.last_snapshot_request(self.task.name()),
            ordinal: self.shard.ordinal(),
            first: self.task.first_shard(),
            count: self.task.shard_count(),
            predecessors,
            hint: checkpoint.map(|checkpoint| checkpoint.hint),
            record: checkpoint.map_or_else(Vec::new, |checkpoint| checkpoint.record.clone()),
            acknowledgements: self.task.acknowledgements(),
        };
        plan.send(&self.owner.node, self.owner.instance, directive);
    }

    /// Handles a failed shard. A crash is recorded, and the shard then moves to a node where it has
    /// not crashed, until the state machine quarantines the task. If the node is missing a
    /// resource, the shard moves while untried nodes remain. Any other error fails the task.
    fn handle_failure(&self, plan: &mut ReconcilePlan<'_>, report: &ShardObservation) {
        let mut fault = report.fault.clone().unwrap_or_else(|| {
            Fault::new(
                FaultKind::Internal,
                format!("shard {}", self.id),
                "failed without reporting an error",
            )
        });

        let mut tried = plan.failed_on(&self.id, self.shard);
        tried.insert(self.owner.node.clone());
        let last_node = !plan.has_untried_node(self.task.spec(), &tried);
        let recorded = is_crash(&fault) && self.shard.crashed_on().contains(&self.owner.node);
        if (recorded || is_missing_resource(&fault)) && !last_node {
            if plan.choose_node(&self.id, self.shard).is_some() {
                self.revoke(plan);
            }
            return;
        }

        let shard = self.id.clone();
        let epoch = self.shard.epoch();
        let node = self.owner.node.clone();
        plan.propose(match fault.acknowledgement.take() {
            Some(acknowledgement) => {
                let acknowledgement = *acknowledgement;
                CommandKind::TaskAwaitsAcknowledgement {
                    shard,
                    epoch,
                    node,
                    fault,
                    last_node,
                    acknowledgement,
                }
            }
            None => CommandKind::TaskFailed { shard, epoch, node, fault, last_node },
        });
    }

    /// Revokes the shard from an owner whose clock is wrong, if a suitable node can take it.
    /// Otherwise the owner keeps retrying. It also keeps the shard if the clocks of all nodes
    /// agree, because the brokers would treat them alike.
    fn leave_wrong_clock(&self, plan: &mut ReconcilePlan<'_>) {
        let clock_of =
            |node| plan.observed.session(node).map(|session| session.clock).unwrap_or_default();
        let own = clock_of(&self.owner.node);
        if plan.candidates().iter().all(|candidate| clock_of(&candidate.node).agrees_with(&own)) {
            return;
        }

        let avoided = plan.avoided(&self.id, self.shard);
        let next = plan.choose_node(&self.id, self.shard);
        if avoided.contains(&self.owner.node)
            && next.is_some_and(|candidate| !avoided.contains(&candidate.node))
        {
            self.revoke(plan);
        }
    }

    /// Moves the shard off a draining node or to a requested node. Returns `false` if it may stay.
    ///
    /// The next owner gets time to prepare before the current one stops. If there is no
    /// destination, a node that is shutting down still releases the shard, whereas a node drained
    /// by an operator keeps running it.
    fn hand_over(&self, plan: &mut ReconcilePlan<'_>) -> bool {
        let drain = plan.state.node(&self.owner.node).and_then(|node| node.drain());
        let wanted =
            self.shard.move_target().is_some_and(|node| plan.accepts(node, self.task.spec()));
        let Some(cause) = drain.or_else(|| wanted.then_some(DrainCause::Asked)) else {
            return false;
        };

        let Some(next) = plan.choose_node(&self.id, self.shard) else {
            return match cause {
                DrainCause::Asked => false,
                DrainCause::Leaving => {
                    self.revoke(plan);
                    true
                }
            };
        };

        let probes = plan.observed.routes.probes_of(self.task.spec());
        let obstacle = probes.and_then(|probes| probes.obstacle_of(&self.owner.node));
        match plan.observed.prepared.get(&self.id) {
            // Reassign at once, because Kafka fences the old owner. An isolated owner would wait
            // for its commit to time out before it released the shard.
            Some((node, _))
                if *node == next.node
                    && obstacle.is_some()
                    && self.task.spec().delivery() == Delivery::ExactlyOnce =>
            {
                plan.assign(&self.id, self.shard);
            }
            Some((node, since)) if *node == next.node => {
                let prepared_for = plan.now.monotonic.since(*since);
                if prepared_for >= plan.observed.timing().prepare {
                    self.revoke(plan);
                }
            }
            _ => {
                let Some(spec) = self.resolved_spec(plan) else { return true };
                let reason = obstacle.map(|obstacle| {
                    let from = &self.owner.node;
                    let to = &next.node;
                    format!("moving from {from} to {to}, because {from} cannot connect: {obstacle}")
                });
                let shard = self.id.clone();
                let epoch = self.shard.epoch();
                plan.prepare(&next, Directive::Prepare { shard, spec, epoch, reason });
            }
        }
        true
    }
}

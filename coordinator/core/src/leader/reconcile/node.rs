//! Reconciles nodes: revokes stray shards, dismisses nodes that are shutting down and forgets
//! long-gone nodes.

use tidewire_shared::{NodeName, ShardId};

use super::plan::ReconcilePlan;
use crate::leader::action::Directive;
use crate::leader::liveness::NodeLiveness;
use crate::leader::session::{NodeSession, ShardObservation};
use crate::state::command::CommandKind;
use crate::state::node::{DrainCause, RegisteredNode};

pub(super) fn reconcile(plan: &mut ReconcilePlan<'_>) {
    for (name, session) in &plan.observed.sessions {
        for (id, report) in session.shards.iter().flatten() {
            revoke_if_stray(plan, name, session, id, report);
        }
    }
    for node in plan.state.nodes() {
        dismiss(plan, node);
        forget(plan, node);
    }
}

/// Revokes a shard that runs on a node that should not run it.
///
/// If the node reports an epoch above the stored one, the stored epoch is raised past it. Either
/// the state was restored from a backup, or this leader has unapplied log entries and the raise has
/// no effect.
fn revoke_if_stray(
    plan: &mut ReconcilePlan<'_>,
    node: &NodeName,
    session: &NodeSession,
    id: &ShardId,
    report: &ShardObservation,
) {
    let Some((task, shard)) = plan.state.task(&id.task).zip(plan.state.shard(id)) else {
        return revoke(plan, node, session, id, report);
    };
    if report.epoch > shard.epoch() {
        let shard = id.clone();
        let above = report.epoch;
        return plan.propose(CommandKind::RaiseEpoch { shard, above });
    }
    let owns = shard
        .assignment()
        .is_some_and(|owner| owner.node == *node && owner.instance == session.instance);
    // An owner that runs an older epoch is sent the new assignment instead, unless the task must
    // not run.
    if !owns || (report.epoch < shard.epoch() && !plan.observed.should_run(task)) {
        revoke(plan, node, session, id, report);
    }
}

fn revoke(
    plan: &mut ReconcilePlan<'_>,
    node: &NodeName,
    session: &NodeSession,
    id: &ShardId,
    report: &ShardObservation,
) {
    let directive = Directive::Revoke { shard: id.clone(), epoch: report.epoch };
    plan.send(node, session.instance, directive);
}

/// Allows a node that is shutting down to exit once it neither owns nor reports any shards.
///
/// The report may predate a shard that the node has since started and lost. That is safe: the node
/// stops all shards before it exits, and losing the shard did not depend on its cooperation.
fn dismiss(plan: &mut ReconcilePlan<'_>, node: &RegisteredNode) {
    let reports_no_shards = plan
        .observed
        .session(node.name())
        .and_then(|session| session.shards.as_ref())
        .is_some_and(|shards| shards.is_empty());
    if node.drain() == Some(DrainCause::Leaving)
        && reports_no_shards
        && plan.load_of(node.name()) == 0
    {
        plan.send(node.name(), node.instance(), Directive::Dismissed);
    }
}

fn forget(plan: &mut ReconcilePlan<'_>, node: &RegisteredNode) {
    let observed = plan.observed;
    let last_heartbeat_at = observed
        .session(node.name())
        .map_or(observed.grace_from, |session| session.last_heartbeat_at);
    let silence = plan.now.monotonic.since(last_heartbeat_at.max(observed.grace_from));
    if plan.liveness(node.name()) == NodeLiveness::Gone
        && silence >= observed.timing().forget
        && plan.load_of(node.name()) == 0
    {
        plan.propose(CommandKind::ForgetNode { node: node.name().clone() });
    }
}

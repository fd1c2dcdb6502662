//! Computes the leader's next actions by comparing the desired state with node reports.
//!
//! Reconciliation stores no plan, and every action is idempotent. A new leader, or one that missed
//! events, derives the same actions by comparing again.

mod balance;
mod checkpoint;
mod isolation;
mod node;
mod plan;
mod shard;
mod work;

use self::plan::ReconcilePlan;
use super::action::LeaderAction;
use super::observed::ObservedCluster;
use super::timing::LeaderTime;
use crate::state::cluster::ClusterState;

pub(crate) use self::work::due_work;

/// Returns the actions that are due, in execution order.
///
/// The leader calls this about every 100 ms and after every event. It calls
/// [`ObservedCluster::tick`] first and passes each executed action to
/// [`ObservedCluster::record_action`].
#[must_use]
pub fn reconcile(
    state: &ClusterState,
    observed: &ObservedCluster,
    now: LeaderTime,
) -> Vec<LeaderAction> {
    let mut plan = ReconcilePlan::new(state, observed, now);
    shard::reconcile(&mut plan);
    isolation::reconcile(&mut plan);
    checkpoint::reconcile(&mut plan);
    work::reconcile(&mut plan);
    node::reconcile(&mut plan);
    balance::reconcile(&mut plan);
    plan.into_actions()
}

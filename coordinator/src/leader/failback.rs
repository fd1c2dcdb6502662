//! Has consumer group offsets translated back for each pair of copy tasks in opposite directions.
//!
//! This is a work order instead of a part of either task, because it needs both documents and must
//! continue while the forward task is paused, as it is after a cutover.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tidewire_coordinator_core::{ClusterState, Task};
use tidewire_proto::node::v1::Failback;
use tidewire_shared::precheck::ClusterIds;
use tidewire_shared::version::Feature;
use tidewire_shared::{Desired, TaskId};
use tokio::time::timeout;

use super::Leader;

/// Pause between rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of one order. Its search of one cluster can take 30 s per group.
const POLL_TIMEOUT: Duration = Duration::from_secs(600);

impl Leader {
    /// Runs until the coordinator stops. Idle while this coordinator is not the leader.
    pub(crate) async fn translate_offsets_back(self) {
        let mut warnings = BTreeMap::<(TaskId, TaskId), Vec<String>>::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = self.handle.state();
            if !self.is_leader() || state.cluster_version() < Feature::CUTOVER.version {
                continue;
            }
            let orders = opposite_tasks(&state).into_iter().map(async |(forward, reverse)| {
                let pair = (forward.id().clone(), reverse.id().clone());
                let logged = warnings.get(&pair).cloned().unwrap_or_default();
                let current = self.order_failback(forward, reverse, logged.clone()).await;
                (pair, current.unwrap_or(logged))
            });
            warnings = join_all(orders).await.into_iter().collect();
        }
    }

    /// Returns the current warnings, or `None` if the order failed. The tasks report unreachable
    /// clusters themselves.
    async fn order_failback(
        &self,
        forward: &Task,
        reverse: &Task,
        warnings: Vec<String>,
    ) -> Option<Vec<String>> {
        let forward = self.copy_task(forward).ok()?;
        let reverse = self.copy_task(reverse).ok()?;
        let order = Failback { forward: Some(forward), reverse: Some(reverse), warnings };
        let done = timeout(POLL_TIMEOUT, self.run_order(order)).await.ok()?;
        if let Err(error) = &done {
            tracing::debug!(%error, "could not translate consumer group offsets back");
        }
        Some(done.ok()?.warnings)
    }
}

/// Returns each copy task that has run, with each running task that synchronizes groups the other way.
fn opposite_tasks(state: &ClusterState) -> Vec<(&Task, &Task)> {
    let copies = || state.tasks().filter(|task| task.spec().as_copy().is_some());
    let syncs_groups =
        |task: &&Task| task.spec().as_copy().is_some_and(|it| !it.sync_groups.is_off());
    let mut pairs = Vec::new();
    for reverse in copies().filter(|task| task.may_run()).filter(syncs_groups) {
        let forward = copies().filter(|task| task.has_run() && task.desired() != Desired::Deleted);
        pairs.extend(
            forward
                .filter(|it| are_opposite(state, it, reverse) == Some(true))
                .map(|it| (it, reverse)),
        );
    }
    pairs
}

/// Compares cluster IDs if they distinguish the two clusters, and broker addresses otherwise.
pub(crate) fn are_opposite(state: &ClusterState, forward: &Task, reverse: &Task) -> Option<bool> {
    let ids = |task: &Task| match state.clusters_of(task.id())? {
        ClusterIds { source: Some(source), target: Some(target) } if source != target => {
            Some((source, target))
        }
        _ => None,
    };
    if let Some(((source, target), back)) = ids(forward).zip(ids(reverse)) {
        return Some((target, source) == back);
    }
    let one = state.resolve(forward.spec()).ok()?;
    let other = state.resolve(reverse.spec()).ok()?;
    let one = one.as_copy()?;
    let other = other.as_copy()?;
    let overlap = |a: &[String], b: &[String]| a.iter().any(|broker| b.contains(broker));
    Some(
        !overlap(&one.source.brokers, &one.target.brokers)
            && overlap(&one.source.brokers, &other.target.brokers)
            && overlap(&one.target.brokers, &other.source.brokers),
    )
}

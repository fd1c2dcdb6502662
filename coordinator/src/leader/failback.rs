//! Has consumer group offsets translated back for each pair of copy tasks in opposite directions.
//!
//! This is a work order instead of a part of either task, because it needs both documents and must
//! continue while the forward task is paused, as it is after a cutover.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tidewire_coordinator_core::{ClusterState, Task};
use tidewire_proto::node::v1::Failback;
use tidewire_shared::status::precheck::ClusterIds;
use tidewire_shared::{Desired, TaskId};
use tokio::time::timeout;

use super::{LeaderHandle, WorkError};

/// Pause between rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of one failback order. The node's search of one cluster can take 30 s per consumer
/// group.
const POLL_TIMEOUT: Duration = Duration::from_secs(600);

/// The warnings and the failure that have already been written to the log of a pair's reverse task.
#[derive(Clone, Default)]
struct Logged {
    warnings: Vec<String>,
    is_failing: bool,
}

/// The loop that has group offsets translated back.
pub(crate) struct FailbackTranslator {
    pub(crate) leader: LeaderHandle,
}

impl FailbackTranslator {
    /// Periodically translates group offsets back for each pair of opposite copy tasks, until the
    /// coordinator stops. Idle while this coordinator is not the leader.
    pub(crate) async fn run(self) {
        let mut logged = BTreeMap::<(TaskId, TaskId), Logged>::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = self.leader.handle.state();
            if !self.leader.is_leader() {
                continue;
            }
            let orders = opposite_tasks(&state).into_iter().map(async |(forward, reverse)| {
                let pair = (forward.id().clone(), reverse.id().clone());
                let before = logged.get(&pair).cloned().unwrap_or_default();
                (pair, self.translate_pair(forward, reverse, before).await)
            });
            logged = join_all(orders).await.into_iter().collect();
        }
    }

    /// Translates the group offsets of one pair of tasks once. Of consecutive failures, only the
    /// first is logged.
    async fn translate_pair(&self, forward: &Task, reverse: &Task, logged: Logged) -> Logged {
        let order = self.order_failback(forward, reverse, logged.warnings.clone());
        let cause = match timeout(POLL_TIMEOUT, order).await {
            Ok(Ok(warnings)) => return Logged { warnings, is_failing: false },
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no result within {} s", POLL_TIMEOUT.as_secs()),
        };

        if !logged.is_failing {
            let name = forward.name();
            self.leader.log_warning(
                reverse,
                format!(
                    "cannot translate group offsets back for task {name}, and will retry: {cause}"
                ),
            );
        }
        Logged { is_failing: true, ..logged }
    }

    /// Has a node translate the group offsets back, and returns the warnings that apply now.
    async fn order_failback(
        &self,
        forward: &Task,
        reverse: &Task,
        warnings: Vec<String>,
    ) -> Result<Vec<String>, WorkError> {
        let forward = Some(self.leader.copy_task(forward)?);
        let reverse = Some(self.leader.copy_task(reverse)?);
        Ok(self.leader.run_order(Failback { forward, reverse, warnings }).await?.warnings)
    }
}

/// Returns the `(forward, reverse)` pairs of copy tasks in which the forward task has run, and the
/// reverse task runs and synchronizes consumer groups in the opposite direction.
fn opposite_tasks(state: &ClusterState) -> Vec<(&Task, &Task)> {
    let copies = || state.tasks().filter(|task| task.spec().as_copy().is_some());
    let mut pairs = Vec::new();
    for reverse in copies().filter(|task| task.may_run() && syncs_groups(task)) {
        let forward = copies().filter(|task| task.has_run() && task.desired() != Desired::Deleted);
        pairs.extend(
            forward
                .filter(|task| are_opposite(state, task, reverse) == Some(true))
                .map(|task| (task, reverse)),
        );
    }
    pairs
}

fn syncs_groups(task: &Task) -> bool {
    task.spec().as_copy().is_some_and(|copy| !copy.sync_groups.is_off())
}

/// Returns whether two copy tasks run in opposite directions. Compares cluster IDs if they
/// distinguish the two clusters, and broker addresses otherwise. Returns `None` if the addresses
/// are needed, but a spec is not a copy or does not resolve.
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
    Some(
        !share_broker(&one.source.brokers, &one.target.brokers)
            && share_broker(&one.source.brokers, &other.target.brokers)
            && share_broker(&one.target.brokers, &other.source.brokers),
    )
}

fn share_broker(one: &[String], other: &[String]) -> bool {
    one.iter().any(|broker| other.contains(broker))
}

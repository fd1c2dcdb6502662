//! Transfers the leadership if the nodes reach only followers.
//!
//! Only the leader serves sessions, so such a cluster could replace no node. Nodes that find no
//! leader keep calling all coordinators, which tells each coordinator whether nodes can reach it.

use std::sync::PoisonError;
use std::time::Duration;

use super::LeaderHandle;
use crate::clock;

/// For how long after a node's call this coordinator counts as reachable by nodes. A node that
/// looks for the leader calls a follower within this time.
const CONTACT_PERIOD: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed leadership transfer. Each attempt holds proposals back and adds an
/// audit entry.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The loop that looks for a follower that is easier for nodes to reach.
pub(crate) struct NodeContactMonitor {
    pub(crate) leader: LeaderHandle,
}

impl NodeContactMonitor {
    /// Transfers the leadership whenever the nodes reach a follower but not this leader. Runs until
    /// the coordinator stops, and is idle while this coordinator is not the leader.
    pub(crate) async fn run(self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.better_leader().await.is_none() {
                continue;
            }

            // Wait and check again, because a node that a follower has just redirected may be about
            // to connect.
            tokio::time::sleep(self.leader.contact_period()).await;
            let Some(follower) = self.better_leader().await else { continue };

            tracing::warn!(follower, "the nodes reach only followers; transferring the leadership");
            let transfer = async {
                self.leader
                    .handle
                    .begin_change("")
                    .await?
                    .transfer_leadership(Some(&follower))
                    .await
            };
            if let Err(error) = Box::pin(transfer).await {
                tracing::warn!(%error, "could not transfer the leadership");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns a follower that nodes reach, if no node reaches this leader.
    async fn better_leader(&self) -> Option<String> {
        if !self.leader.is_leader() || self.leader.is_reached_by_nodes() {
            return None;
        }
        self.leader.handle.follower_reached_by_nodes().await
    }
}

impl LeaderHandle {
    /// Records a heartbeat, or an attempt to open a session.
    pub(crate) fn record_node_contact(&self) {
        *self.node_contact_at.lock().unwrap_or_else(PoisonError::into_inner) =
            clock::monotonic_now();
    }

    /// Whether any node has called this coordinator recently.
    pub(crate) fn is_reached_by_nodes(&self) -> bool {
        let contact_at = *self.node_contact_at.lock().unwrap_or_else(PoisonError::into_inner);
        clock::monotonic_now().since(contact_at) < self.contact_period()
    }

    fn contact_period(&self) -> Duration {
        CONTACT_PERIOD.max(3 * self.timing.heartbeat)
    }
}

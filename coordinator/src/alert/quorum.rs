//! Tells every channel that the coordinators have no leader, and when they have one again.
//!
//! Without a quorum, nothing can be stored and the coordinators cannot agree on a sender. Each one
//! that is running therefore sends its own messages, to the channels in its last state.

use std::time::Duration;

use futures::future::join_all;
use tidewire_shared::{Fault, FaultKind, Remedy, WallTime};
use tokio::time::{sleep, timeout};

use super::Notification;
use super::pacing::WebhookPacer;
use crate::clock;
use crate::leader::LeaderHandle;

/// The alert fires after this many election timeouts without a leader.
const ELECTION_TIMEOUTS: u32 = 15;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A period in which one coordinator has no leader.
pub(super) struct QuorumLoss {
    pub(super) coordinator: String,
    pub(super) since: WallTime,
    pub(super) fault: Fault,
}

/// The loop that watches for the loss of the quorum.
pub(crate) struct QuorumMonitor {
    pub(crate) leader: LeaderHandle,
}

impl QuorumMonitor {
    /// Sends the alert about a lost quorum, and its resolution, until the coordinator stops.
    pub(crate) async fn run(self, election_timeout: Duration) {
        let cluster = &self.leader.handle().identity().cluster;
        let clear_time = self.leader.timing().alert_clear;
        let pacer = WebhookPacer::default();
        loop {
            self.wait_until_steady(false, election_timeout * ELECTION_TIMEOUTS).await;
            let loss = self.describe_loss().await;
            self.send_to_all(&Notification::for_quorum_loss(&loss, cluster, None), &pacer).await;

            self.wait_until_steady(true, clear_time).await;
            let resolved = Notification::for_quorum_loss(&loss, cluster, Some(clock::wall_now()));
            self.send_to_all(&resolved, &pacer).await;
        }
    }

    /// Waits until this coordinator has been with or without a leader for all of `period`.
    async fn wait_until_steady(&self, has_leader: bool, period: Duration) {
        loop {
            self.wait_until(has_leader).await;
            if timeout(period, self.wait_until(!has_leader)).await.is_err() {
                return;
            }
        }
    }

    async fn wait_until(&self, has_leader: bool) {
        while self.leader.handle().has_live_leader() != has_leader {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn describe_loss(&self) -> QuorumLoss {
        let reachability = self.leader.handle().reachability().await;
        let remedy = Remedy::run(
            "start or reconnect the coordinators, because no task can fail over without a majority",
            "tidewire cluster status",
        );
        QuorumLoss {
            coordinator: self.leader.handle().identity().name.clone(),
            since: clock::wall_now(),
            fault: Fault::new(FaultKind::Coordination, "cluster", reachability).remedy(remedy),
        }
    }

    async fn send_to_all(&self, notification: &Notification, pacer: &WebhookPacer) {
        let state = self.leader.handle().state();
        let channels: Vec<_> =
            state.alerts().channels().map(|channel| channel.document().name.clone()).collect();
        drop(state);

        let deliveries = channels.into_iter().map(|channel| async move {
            let (_, result) = self.leader.send_alert(&channel, notification, false, pacer).await;
            if let Err(error) = result {
                tracing::warn!(%channel, why = error.why, "alert delivery failed");
            }
        });
        join_all(deliveries).await;
    }
}

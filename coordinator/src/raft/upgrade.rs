//! Raises a cluster from an older data directory to the oldest supported version, and keeps this
//! coordinator out of a cluster that still runs an unsupported release.

use std::time::Duration;

use futures::future::try_join_all;
use tidewire_coordinator_core::{CommandKind, RaftCommand};
use tidewire_proto::cluster_id::supported_version;
use tidewire_shared::{Fault, version};
use tidewire_tls::Dialer;

use super::handle::{RaftHandle, is_leader};
use crate::clock;

/// How often the cluster version is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A coordinator that has not reported its version within this time counts as down.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if the coordinator at `address` reports a release that is too old. One that is down
/// passes.
pub(crate) async fn check_peer(dialer: &Dialer, address: &str) -> Result<(), Fault> {
    let Ok(channel) = dialer.channel(address) else { return Ok(()) };
    match tokio::time::timeout(IDENTIFY_TIMEOUT, supported_version(channel)).await {
        Ok(Ok(supported)) => version::check_member(format!("coordinator at {address}"), supported),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

impl RaftHandle {
    /// Returns once the cluster version is at least [`version::OLDEST`]. If this coordinator leads,
    /// it raises the version.
    ///
    /// # Errors
    /// If a member of a cluster below that version runs an unsupported release. That member could
    /// read neither the entry that raises the version nor any later one, so this coordinator stops.
    pub(crate) async fn reach_supported_version(&self) -> Result<(), Fault> {
        let is_supported = || self.state().cluster_version() >= version::OLDEST;
        while !is_supported() {
            if self.state().cluster_id().is_some() {
                let peers = self.check_peers().await;
                // A coordinator that replays the log passes through the cluster's old versions.
                if is_supported() {
                    break;
                }
                peers?;
                self.raise_if_leader().await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    async fn check_peers(&self) -> Result<(), Fault> {
        let mut peers = self.status().members;
        peers.retain(|member| member.id != self.identity.id);
        let checks = peers.iter().map(|member| check_peer(&self.dialer, &member.address));
        try_join_all(checks).await.map(drop)
    }

    async fn raise_if_leader(&self) {
        if !is_leader(&self.raft.metrics().borrow()) {
            return;
        }
        let kind = CommandKind::RaiseClusterVersion { version: version::OLDEST };
        match self.propose(RaftCommand::internal(clock::wall_now(), kind)).await {
            Ok(_) => tracing::info!("raised the cluster version to {}", version::OLDEST),
            Err(error) => tracing::warn!(%error, "could not raise the cluster version; will retry"),
        }
    }
}

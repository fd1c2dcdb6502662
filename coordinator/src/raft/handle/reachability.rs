//! Probes the other coordinators to find out which are down and which cluster versions they
//! support. Works without a leader.

use std::fmt;
use std::time::Duration;

use futures::future::join_all;
use rand::seq::IteratorRandom;
use tidewire_coordinator_core::{CommandRejection, RejectionCode};
use tidewire_proto::raft::v1::IdentifyRequest;
use tidewire_proto::raft::v1::member_service_client::MemberServiceClient;
use tidewire_shared::MemberRole;
use tidewire_shared::version;
use tidewire_tls::{ClusterTlsMode, dns_problem, handshake_fault};

use super::{GroupStatus, MemberStatus, RaftHandle};

/// A coordinator that does not answer a probe within this time counts as down.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// What a coordinator reports about itself in answer to a probe.
struct Capabilities {
    /// The newest cluster version that the coordinator supports.
    version: u32,
    tls_mode: Option<ClusterTlsMode>,
    release: String,
    /// Whether nodes have called the probed coordinator recently.
    is_reached_by_nodes: bool,
}

/// Which voters answered a probe.
#[derive(Debug)]
pub(crate) struct Reachability {
    voters: usize,
    /// The name, address and failure cause of each unreachable voter.
    down: Vec<String>,
}

impl Reachability {
    /// Whether enough voters answered to elect a leader.
    pub(crate) fn has_quorum(&self) -> bool {
        self.down.len() * 2 < self.voters
    }
}

impl fmt::Display for Reachability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} coordinators answer", self.voters - self.down.len(), self.voters)?;
        if !self.down.is_empty() {
            write!(f, "; down: {}", self.down.join(", "))?;
        }
        Ok(())
    }
}

impl RaftHandle {
    /// Probes all voters concurrently.
    pub(crate) async fn reachability(&self) -> Reachability {
        let mut voters = self.status().members;
        voters.retain(|member| member.role.is_voter());
        voters.sort_by(|a, b| a.name.cmp(&b.name));
        let probes = voters.iter().map(|member| async move {
            let cause = self.probe(member).await.err()?;
            Some(format!("{} at {} ({cause})", member.name, member.address))
        });
        let down = join_all(probes).await.into_iter().flatten().collect();
        // A coordinator that was just admitted has no member list yet and counts only itself.
        Reachability { voters: voters.len().max(1), down }
    }

    /// Returns [`RaftHandle::status`] after confirming each healthy member with a probe. Heartbeats
    /// alone report a member as healthy for one election timeout after it died.
    pub(crate) async fn probed_status(&self) -> GroupStatus {
        let mut status = self.status();
        let probes = status.members.iter_mut().map(|member| async move {
            if member.healthy {
                let found = self.probe(member).await.ok();
                member.healthy = found.is_some();
                member.supported_version = found.as_ref().map(|capabilities| capabilities.version);
                member.release = found
                    .as_ref()
                    .map(|capabilities| capabilities.release.clone())
                    .unwrap_or_default();
                member.tls_mode = found.map(|capabilities| {
                    capabilities.tls_mode.map_or_else(|| "off".to_owned(), |mode| mode.to_string())
                });
            }
        });
        join_all(probes).await;
        status
    }

    /// Returns the name of a random follower that nodes have called recently.
    pub(crate) async fn follower_reached_by_nodes(&self) -> Option<String> {
        let followers =
            self.status().members.into_iter().filter(|member| member.role == MemberRole::Follower);
        let probes = followers.map(|member| async move {
            let is_reached = self.probe(&member).await.is_ok_and(|reply| reply.is_reached_by_nodes);
            is_reached.then_some(member.name)
        });
        let reached = join_all(probes).await;
        reached.into_iter().flatten().choose(&mut rand::rng())
    }

    /// Returns the cluster version that finalizes an upgrade to this release.
    ///
    /// # Errors
    /// `Refused`, with their names, if any voters or learners are older or do not answer.
    pub(crate) async fn upgrade_target(&self) -> Result<u32, CommandRejection> {
        if self.state().cluster_version() >= version::NEWEST {
            return Ok(version::NEWEST);
        }
        let probes = self.status().members.into_iter().map(|member| async move {
            let name = &member.name;
            match self.probe(&member).await.map(|reply| reply.version) {
                Ok(version::NEWEST..) => None,
                Ok(older) => Some(format!("coordinator {name} supports only version {older}")),
                Err(cause) => {
                    Some(format!("the version of coordinator {name} is unknown ({cause})"))
                }
            }
        });
        let obstacles: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
        if obstacles.is_empty() {
            return Ok(version::NEWEST);
        }
        let message =
            format!("cannot raise the version to {}: {}", version::NEWEST, obstacles.join("; "));
        Err(CommandRejection::new(RejectionCode::Refused, "cluster", message)
            .with_remedy("start these coordinators with the new release, then retry"))
    }

    /// Checks that the process at the member's address is that member. The error is the cause.
    async fn probe(&self, member: &MemberStatus) -> Result<Capabilities, String> {
        if member.id == self.identity.id {
            return Ok(Capabilities {
                version: version::NEWEST,
                tls_mode: self.dialer().mode(),
                release: version::RELEASE.to_owned(),
                is_reached_by_nodes: false,
            });
        }
        let result = tokio::time::timeout(PROBE_TIMEOUT, self.verify_identity(member)).await;
        let result = result.unwrap_or_else(|_| Err("timed out".to_owned()));
        result.map_err(|cause| dns_problem(&member.address).unwrap_or(cause))
    }

    async fn verify_identity(&self, member: &MemberStatus) -> Result<Capabilities, String> {
        let channel =
            self.channels.get(&self.dialer, &member.address).map_err(|fault| fault.to_string())?;
        let found = match MemberServiceClient::new(channel).identify(IdentifyRequest {}).await {
            Ok(response) => response.into_inner(),
            Err(status) => {
                if let Some(fault) = handshake_fault(&status) {
                    return Err(fault.message.clone());
                }
                let detail = tidewire_proto::convert::detail_of(&status);
                return Err(
                    detail.map_or_else(|| "unreachable".to_owned(), |detail| detail.message)
                );
            }
        };

        if found.cluster_id != self.identity.cluster.as_str() {
            return Err(format!("the address belongs to cluster {}", found.cluster_id));
        }
        if found.member_id != member.id {
            return Err("the address belongs to another member".to_owned());
        }

        Ok(Capabilities {
            version: found.supported_version,
            tls_mode: found.tls_mode.parse().ok(),
            release: found.release,
            is_reached_by_nodes: found.reached_by_nodes,
        })
    }
}

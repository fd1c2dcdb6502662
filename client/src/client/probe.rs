//! Queries all endpoints concurrently, to compare their cluster IDs and to detect a lost quorum.

use std::time::Duration;

use tidewire_proto::cluster_id::{EndpointClusters, MISMATCH_REMEDY, identify_with, request_with};
use tidewire_proto::convert::detail_of;
use tidewire_proto::raft::v1::CheckQuorumRequest;
use tidewire_proto::raft::v1::member_service_client::MemberServiceClient;
use tidewire_proto::transport::NO_QUORUM_METADATA;
use tidewire_shared::{ClusterId, Remedy};
use tidewire_tls::handshake_fault;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::AdminClient;
use crate::{CommandError, ExitStatus};

/// An endpoint that does not report its cluster ID within this time is tried last.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// The wait before each quorum check. This wait plus [`QUORUM_TIMEOUT`] is under three seconds.
const QUORUM_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a quorum check. It includes the half second in which a coordinator probes its
/// peers.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Where a client sends its calls.
#[derive(Clone, Debug)]
pub(super) struct Routing {
    /// The cluster ID that the endpoints reported. It is sent with each call, because an endpoint
    /// that did not report its ID in time may be in another cluster.
    pub(super) cluster: Option<ClusterId>,
    /// Endpoints that answered come first, so that a frozen one does not delay every call.
    pub(super) channels: Vec<Channel>,
    /// Whether the endpoints must be ordered again. The cluster stays the same.
    pub(super) is_outdated: bool,
}

impl AdminClient {
    /// Tries the endpoints in the given order, for a token that may not query cluster IDs.
    #[must_use]
    pub fn without_endpoint_check(self) -> Self {
        Self { checks_endpoints: false, ..self }
    }

    /// Returns the cached routing, or queries the endpoints if there is none or it is outdated.
    /// Once a cluster ID is known, a later query does not replace it.
    pub(super) async fn routing(&self) -> Result<Routing, CommandError> {
        let mut cached = self.routing.lock().await;
        if let Some(routing) = cached.as_ref().filter(|routing| !routing.is_outdated) {
            return Ok(routing.clone());
        }
        let mut routing = self.check_endpoints().await?;
        routing.cluster = cached.take().and_then(|earlier| earlier.cluster).or(routing.cluster);
        Ok(cached.insert(routing).clone())
    }

    /// Compares the cluster IDs of the endpoints, and fails if they differ.
    async fn check_endpoints(&self) -> Result<Routing, CommandError> {
        let mut endpoints = self.coordinators.clone();
        let mut clusters = EndpointClusters::default();
        if self.checks_endpoints && endpoints.len() > 1 {
            let limit = IDENTIFY_TIMEOUT.min(self.timeout / 2);
            let probes = endpoints.iter().cloned().map(|(endpoint, channel)| {
                let metadata = self.metadata.clone();
                async move {
                    Some((endpoint, timeout(limit, identify_with(channel, &metadata)).await.ok()??))
                }
            });
            let probes: JoinSet<_> = probes.collect();
            clusters = probes.join_all().await.into_iter().flatten().collect();
        }
        let cluster = clusters.unanimous().map_err(|mismatch| {
            CommandError::new(ExitStatus::Refused, "cluster_mismatch", "endpoints", mismatch)
                .remedy(MISMATCH_REMEDY)
        })?;
        endpoints.sort_by_key(|(endpoint, _)| !clusters.contains(endpoint));
        let channels = endpoints.into_iter().map(|(_, channel)| channel).collect();
        Ok(Routing { cluster: cluster.cloned(), channels, is_outdated: false })
    }

    /// Resolves once no endpoint can reach a quorum, with an error that names who is down.
    /// Stays pending during an election and while the cluster is forming.
    pub async fn quorum_lost(&self) -> CommandError {
        loop {
            sleep(QUORUM_INTERVAL).await;
            if let Err(failure) = self.check_quorum().await {
                return failure;
            }
        }
    }

    /// Asks every endpoint whether it has a quorum. Succeeds if one has, or if none reports a lost
    /// quorum and a running coordinator could not answer the question.
    async fn check_quorum(&self) -> Result<(), CommandError> {
        let probes = self.coordinators.iter().map(|(_, channel)| {
            let mut client = MemberServiceClient::new(channel.clone());
            let request = request_with(&self.metadata, CheckQuorumRequest {});
            timeout(QUORUM_TIMEOUT, async move { client.check_quorum(request).await })
        });
        let probes: JoinSet<_> = probes.collect();

        let mut summary = None;
        let mut inconclusive = false;
        for answer in probes.join_all().await.into_iter().flatten() {
            match answer {
                Ok(response) if response.get_ref().has_quorum => return Ok(()),
                Ok(response) => {
                    summary = Some(format!("no leader: {}", response.get_ref().summary))
                }
                // Without a quorum, a coordinator may be unable to verify the token.
                Err(status) if status.metadata().contains_key(NO_QUORUM_METADATA) => {
                    summary = Some(CommandError::from_status(&status, "cluster").message);
                }
                Err(status) => inconclusive |= is_running(&status),
            }
        }

        let (code, why) = match summary {
            Some(summary) => ("unavailable", summary),
            None if inconclusive => return Ok(()),
            None => ("unreachable", format!("no coordinator answers at {}", self.names)),
        };
        Err(CommandError::new(ExitStatus::Unreachable, code, "cluster", why).remedy(
            Remedy::from(
                "start the coordinators that are down, because more than half must answer. \
             Meanwhile, running tasks continue, except those with delivery: at_least_once",
            )
            .or("use --timeout to wait for the coordinators"),
        ))
    }
}

/// Whether the error came from a live coordinator: one that is starting or refuses this client.
fn is_running(status: &Status) -> bool {
    detail_of(status).is_some() || handshake_fault(status).is_some()
}

//! Reports this coordinator's identity and view of the quorum, and rejects calls for other
//! clusters.

use tidewire_proto::cluster_id::{CLUSTER_METADATA, MISMATCH_REMEDY};
use tidewire_proto::raft::v1::member_service_server::MemberService;
use tidewire_proto::raft::v1::{
    CheckQuorumRequest, CheckQuorumResponse, IdentifyRequest, IdentifyResponse,
};
use tidewire_shared::version;
use tonic::service::Interceptor;
use tonic::{Request, Response, Status};

use crate::error;
use crate::startup::ApiContext;

/// Serves `MemberService` locally, without relaying to the leader.
#[derive(Debug)]
pub(crate) struct MemberApi(pub(crate) ApiContext);

#[tonic::async_trait]
impl MemberService for MemberApi {
    async fn identify(
        &self,
        _: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyResponse>, Status> {
        let leader = self.0.leader()?;
        let identity = leader.handle().identity();
        let cluster_id = identity.cluster.to_string();
        let member_id = identity.id;
        let supported_version = version::NEWEST;
        let tls_mode =
            leader.handle().dialer().mode().map(|mode| mode.to_string()).unwrap_or_default();
        Ok(Response::new(IdentifyResponse {
            cluster_id,
            member_id,
            supported_version,
            tls_mode,
            release: tidewire_shared::version::RELEASE.to_owned(),
            reached_by_nodes: leader.is_reached_by_nodes(),
        }))
    }

    async fn check_quorum(
        &self,
        _: Request<CheckQuorumRequest>,
    ) -> Result<Response<CheckQuorumResponse>, Status> {
        let reachability = self.0.leader()?.handle().reachability().await;
        Ok(Response::new(CheckQuorumResponse {
            has_quorum: reachability.has_quorum(),
            summary: reachability.to_string(),
        }))
    }
}

/// Rejects a request whose [`CLUSTER_METADATA`] names a different cluster.
///
/// A request without it gets this cluster's ID. That protects a relayed call if the leader's
/// address has since been taken by a coordinator of another cluster.
#[derive(Clone, Debug)]
pub(crate) struct ClusterIdCheck(pub(crate) ApiContext);

impl Interceptor for ClusterIdCheck {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let leader = self.0.leader()?;
        let identity = leader.handle().identity();
        let Some(expected) = request.metadata().get(CLUSTER_METADATA) else {
            if let Ok(cluster) = identity.cluster.as_str().parse() {
                request.metadata_mut().insert(CLUSTER_METADATA, cluster);
            }
            return Ok(request);
        };
        let expected = expected.to_str().unwrap_or_default();
        if expected == identity.cluster.as_str() {
            return Ok(request);
        }
        // Clients try their next endpoint on UNAVAILABLE.
        Err(error::unavailable(
            &format!("coordinator {}", identity.name),
            &format!("belongs to cluster {}, not {expected}", identity.cluster),
            MISMATCH_REMEDY,
        ))
    }
}

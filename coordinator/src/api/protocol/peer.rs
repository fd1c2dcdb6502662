//! `PeerService`: announcements, leadership transfer and pre-votes between coordinators.

use tidewire_proto::peer::v1 as pb;
use tidewire_proto::peer::v1::peer_service_server::PeerService;
use tonic::{Request, Response, Status};

use crate::api::cluster::membership::change_failed;
use crate::raft::{ChangeError, RaftHandle};
use crate::startup::ApiContext;

/// The `PeerService` implementation. It must be served behind the cluster ID check.
#[derive(Debug)]
pub(crate) struct PeerApi(pub(crate) ApiContext);

#[tonic::async_trait]
impl PeerService for PeerApi {
    async fn announce(
        &self,
        request: Request<pb::AnnounceRequest>,
    ) -> Result<Response<pb::AnnounceResponse>, Status> {
        let pb::AnnounceRequest { member_id, address } = request.into_inner();
        let leader = self.0.leader()?;
        let (removed, redirect) = match leader.handle().register(member_id, &address).await {
            Ok(is_member) => (!is_member, None),
            Err(ChangeError::NotLeader(Some(leader))) => (false, Some(leader)),
            Err(error) => return Err(change_failed(error)),
        };
        Ok(Response::new(pb::AnnounceResponse { removed, redirect }))
    }

    async fn end_term(
        &self,
        request: Request<pb::EndTermRequest>,
    ) -> Result<Response<pb::EndTermResponse>, Status> {
        let pb::EndTermRequest { member_id, term, campaign } = request.into_inner();
        let ended = self.recipient(member_id)?.end_term(term, campaign).await;
        ended.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(pb::EndTermResponse {}))
    }

    async fn pre_vote(
        &self,
        request: Request<pb::PreVoteRequest>,
    ) -> Result<Response<pb::PreVoteResponse>, Status> {
        let granted = !self.recipient(request.get_ref().member_id)?.has_live_leader();
        Ok(Response::new(pb::PreVoteResponse { granted }))
    }
}

impl PeerApi {
    /// Returns this coordinator if it is the member that a request addresses.
    fn recipient(&self, member_id: u64) -> Result<RaftHandle, Status> {
        let handle = self.0.leader()?.handle().clone();
        if member_id != handle.identity().id {
            return Err(Status::failed_precondition("the address belongs to another member"));
        }
        Ok(handle)
    }
}

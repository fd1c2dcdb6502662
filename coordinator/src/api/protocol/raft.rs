//! `RaftService`: Raft messages and join requests between coordinators.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidewire_proto::raft::v1::raft_service_server::RaftService;
use tidewire_proto::raft::v1::{Envelope, JoinRequest, JoinResponse, Member as WireMember};
use tidewire_shared::{NodeName, version};
use tonic::{Request, Response, Status};

use crate::api::cluster::membership::change_failed;
use crate::auth::Caller;
use crate::error;
use crate::formation::supported_version;
use crate::raft::codec;
use crate::raft::{AddressedMessage, ChangeError, RaftHandle, RaftMember};
use crate::startup::{ApiContext, StartupState};

/// The `RaftService` implementation.
#[derive(Debug)]
pub(crate) struct RaftApi(pub(crate) ApiContext);

impl RaftApi {
    /// Decodes an envelope and checks that it is addressed to this member of this cluster.
    fn decode<T: DeserializeOwned>(
        &self,
        request: Request<Envelope>,
    ) -> Result<(RaftHandle, T), Status> {
        let decoded = codec::decode::<AddressedMessage<T>>(&request.into_inner().body);
        // A message shows that a cluster has a member at this address. Note that cluster, so that a
        // coordinator with an empty data directory does not create a second one.
        if let (StartupState::Unjoined(contacted_by), Ok(addressed)) =
            (self.0.startup_state(), &decoded)
        {
            contacted_by.get_or_init(|| addressed.cluster.clone());
        }
        let handle = self.0.leader()?.handle().clone();
        let addressed = decoded.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let me = handle.identity();
        if addressed.cluster != me.cluster || addressed.to != me.id {
            return Err(Status::failed_precondition(format!(
                "this is coordinator {} of cluster {}, not {} of {}",
                me.id, me.cluster, addressed.to, addressed.cluster
            )));
        }
        Ok((handle, addressed.message))
    }
}

fn encode_response<T: Serialize>(value: &T) -> Result<Response<Envelope>, Status> {
    let body = codec::encode(value).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Response::new(Envelope { body }))
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl RaftService for RaftApi {
    async fn append_entries(
        &self,
        request: Request<Envelope>,
    ) -> Result<Response<Envelope>, Status> {
        let (handle, message) = self.decode(request)?;
        encode_response(&handle.append_entries(message).await.map_err(stopped)?)
    }

    async fn vote(&self, request: Request<Envelope>) -> Result<Response<Envelope>, Status> {
        let (handle, message) = self.decode(request)?;
        encode_response(&handle.vote(message).await.map_err(stopped)?)
    }

    async fn install_snapshot(
        &self,
        request: Request<Envelope>,
    ) -> Result<Response<Envelope>, Status> {
        let (handle, message) = self.decode(request)?;
        encode_response(&handle.install_snapshot(message).await.map_err(stopped)?)
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let leader = match self.0.startup_state() {
            StartupState::Member(leader) => leader,
            StartupState::Unjoined(_) => {
                let mut status = error::not_found("cluster", "bootstrap one coordinator first");
                status.metadata_mut().insert(version::METADATA_KEY, version::NEWEST.into());
                return Err(status);
            }
            StartupState::Opening => {
                return Err(error::unavailable(
                    "cluster",
                    "the coordinator is still starting",
                    "retry the request",
                ));
            }
        };

        let handle = leader.handle();
        let supported = supported_version(request.metadata());
        let caller = Caller::of(&request);
        let JoinRequest { address, name } = request.into_inner();
        // Require the name in the certificate. A member that joined under another name would stay
        // in the Raft group after its revocation.
        if let Caller::Member(peer) = caller
            && !peer.may_act_as(&name)
        {
            let message = format!("belongs to {peer}");
            let remedy = "join under the name in the certificate";
            return Err(error::not_allowed("client certificate", &message, remedy));
        }
        name.parse::<NodeName>()
            .map_err(|error| error::invalid("name", &error.to_string(), "choose a name like c2"))?;

        let joined = handle.admit(RaftMember { name, address }, supported).await;
        let id = joined.map_err(|error| match error {
            ChangeError::NotLeader(Some(leader)) => error::not_leader(Some(&leader)),
            other => change_failed(other),
        })?;

        let members = handle.status().members.into_iter().map(|member| WireMember {
            id: member.id,
            address: member.address,
            name: member.name,
        });
        let cluster_id = handle.identity().cluster.to_string();
        Ok(Response::new(JoinResponse { id, cluster_id, members: members.collect() }))
    }
}

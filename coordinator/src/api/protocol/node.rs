//! `NodeService`: node control streams, work streams and shard ownership checks.

use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use tidewire_coordinator_core::{
    CloseCause, CommandKind, CommandOutcome, NodeLocation, NodeRegistration, RaftCommand,
    RejectionCode,
};
use tidewire_proto::convert::{ConvertError, parsed};
use tidewire_proto::node::v1::from_node::Message;
use tidewire_proto::node::v1::node_service_server::NodeService;
use tidewire_proto::node::v1::{
    ConfirmOwnershipRequest, ConfirmOwnershipResponse, FromNode, Register, ToNode, WorkDone,
    WorkOrder,
};
use tidewire_proto::transport::effective_code;
use tidewire_shared::{Epoch, Fault, NodeName, ShardId, version};
use tidewire_tls::ConnectionInfo;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::auth::Caller;
use crate::formation::supported_version;
use crate::leader::{LeaderHandle, OpenError, SessionKey, other_topics};
use crate::raft::{ProposeError, ReadError};
use crate::startup::ApiContext;
use crate::{clock, error};

/// How long to wait for the first message on a stream.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

type ToClient<T> = Pin<Box<dyn futures::Stream<Item = Result<T, Status>> + Send>>;

/// The `NodeService` implementation.
#[derive(Debug)]
pub(crate) struct NodeApi(pub(crate) ApiContext);

#[tonic::async_trait]
impl NodeService for NodeApi {
    type SessionStream = ToClient<ToNode>;
    type WorkStream = ToClient<WorkOrder>;

    async fn session(
        &self,
        request: Request<Streaming<FromNode>>,
    ) -> Result<Response<ToClient<ToNode>>, Status> {
        let local = self.0.leader()?;
        local.record_node_contact();
        let leader = require_leader(local)?;

        let supported = supported_version(request.metadata());
        let caller = Caller::of(&request);
        let remote = request.extensions().get::<ConnectionInfo>().map(|info| info.remote);
        let mut messages = request.into_inner();
        let Some(Message::Register(register)) = first_message(&mut messages).await?.message else {
            return Err(ConvertError::new("register", "must be the first message").into());
        };
        let is_direct =
            remote.is_some_and(|remote| is_same_socket(&register.local_address, remote));
        let location = NodeLocation {
            rack: Some(register.rack.clone()).filter(|rack| !rack.is_empty()),
            ip_addresses: register.ip_addresses.clone(),
        };
        let register = registration(register)?;
        caller.check_node(&register.name)?;
        version::check_member(format!("node {}", register.name), supported).map_err(too_old)?;
        let opened = leader.open_session(register, supported, location).await;
        let (key, inbox) = opened.map_err(|error| open_failed(&leader, error))?;
        tokio::spawn(async move {
            let mut cause = CloseCause::Other;
            if let Err(status) = listen(&leader, &key, messages).await {
                tracing::warn!(node = %key.node(), error = status.message(), "node session failed");
                // A lost connection has the code `Unknown`. Without a proxy in between, the loss
                // suggests that the node's process has exited.
                if is_direct && effective_code(&status) == Code::Unknown {
                    cause = CloseCause::DirectConnectionLost;
                }
            }
            leader.close_session(&key, cause);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(inbox))))
    }

    async fn work(
        &self,
        request: Request<Streaming<WorkDone>>,
    ) -> Result<Response<ToClient<WorkOrder>>, Status> {
        let leader = require_leader(self.0.leader()?)?;
        let caller = Caller::of(&request);
        let mut messages = request.into_inner();
        let hello = first_message(&mut messages).await?;
        let node: NodeName = parsed("node", &hello.node)?;
        caller.check_node(&node)?;

        let (key, inbox) = leader.open_work(&node, hello.instance).ok_or_else(|| {
            let object = format!("node {node}");
            error::refused(
                &object,
                "has no session with this coordinator",
                "open a session before the work stream",
            )
        })?;

        tokio::spawn(async move {
            loop {
                let done = match messages.message().await {
                    // A node reports only for itself, whatever name the message carries.
                    Ok(Some(done)) => {
                        let done = WorkDone { node: node.to_string(), ..done };
                        leader.work_done(done).await.map_err(Status::from)
                    }
                    Ok(None) => break,
                    // Do not log a lost connection here. The node's session uses the same
                    // connection and logs the loss.
                    Err(status) if effective_code(&status) == Code::Unknown => break,
                    Err(status) => Err(status),
                };
                if let Err(status) = done {
                    tracing::warn!(node = %key.node(), %status, "node work stream failed");
                    break;
                }
            }
            leader.close_work(&key);
        });

        Ok(Response::new(Box::pin(ReceiverStream::new(inbox))))
    }

    async fn confirm_ownership(
        &self,
        request: Request<ConfirmOwnershipRequest>,
    ) -> Result<Response<ConfirmOwnershipResponse>, Status> {
        let leader = self.0.leader()?;
        let caller = Caller::of(&request);
        let query = OwnershipQuery::try_from(request.into_inner())?;
        caller.check_node(&query.node)?;
        Ok(Response::new(query.evaluate(&leader).await?))
    }
}

/// Redirects the caller unless this coordinator is the leader. Only the leader serves sessions.
fn require_leader(leader: LeaderHandle) -> Result<LeaderHandle, Status> {
    if leader.is_leader() { Ok(leader) } else { Err(redirect(&leader)) }
}

/// Returns the status that redirects a caller to the leader. It names no leader if this coordinator
/// leads but is not ready.
fn redirect(local: &LeaderHandle) -> Status {
    let leader =
        local.handle().leader().filter(|leader| leader.name != local.handle().identity().name);
    error::not_leader(leader.as_ref().map(|leader| leader.address.as_str()))
}

async fn first_message<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    match tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, messages.message()).await {
        Ok(Ok(Some(message))) => Ok(message),
        Ok(Ok(None)) => Err(Status::cancelled("the stream ended before its first message")),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded("timed out waiting for the first message")),
    }
}

fn registration(register: Register) -> Result<NodeRegistration, ConvertError> {
    Ok(NodeRegistration {
        name: parsed("register.name", &register.name)?,
        instance: register.instance,
        capacity: register.capacity,
        version: register.version,
        host: register.host,
        pid: register.pid,
    })
}

/// Refuses a node of an unsupported release. The message repeats the remedy, because such a node
/// logs only the message.
fn too_old(Fault { object, message, remedy, .. }: Fault) -> Status {
    error::refused(&object, &format!("{message}; fix: {remedy}"), remedy)
}

fn open_failed(leader: &LeaderHandle, error: OpenError) -> Status {
    match error {
        OpenError::NotLeader => redirect(leader),
        OpenError::Refused(rejection) if rejection.code == RejectionCode::AlreadyExists => {
            error::already_exists(
                &rejection.object,
                &rejection.message,
                "stop the other process, or start this one with another --name",
            )
        }
        OpenError::Refused(rejection) => error::rejected(&rejection),
        OpenError::NotCommitted => error::unavailable(
            "cluster",
            "the coordinators could not commit the registration",
            "retry the registration",
        ),
    }
}

/// Handles a node's messages until its stream ends or its session is no longer the current one.
async fn listen(
    leader: &LeaderHandle,
    key: &SessionKey,
    mut messages: Streaming<FromNode>,
) -> Result<(), Status> {
    let mut is_leaving = false;
    loop {
        let message = match messages.message().await {
            Ok(Some(message)) => message,
            Ok(None) => return Ok(()),
            // A node that has announced its exit may reset the stream.
            Err(_) if is_leaving => return Ok(()),
            Err(status) => return Err(status),
        };
        match message.message {
            Some(Message::Heartbeat(heartbeat)) => {
                leader.record_node_contact();
                let is_current_session = leader.heartbeat(key, heartbeat)?;
                if !is_current_session {
                    return Ok(());
                }
            }
            Some(Message::Released(released)) => leader.released(key, released)?,
            Some(Message::Leaving(_)) => {
                is_leaving = true;
                leader.leaving(key).await;
            }
            Some(Message::Register(_)) => {
                return Err(ConvertError::new("register", "must be sent only once").into());
            }
            None => return Err(ConvertError::new("message", "is missing").into()),
        }
    }
}

/// Asks whether a node process still owns a shard in the given epoch.
struct OwnershipQuery {
    node: NodeName,
    instance: u64,
    shard: ShardId,
    epoch: Epoch,
    seen_epoch: Epoch,
    with_other_topics: bool,
}

impl TryFrom<ConfirmOwnershipRequest> for OwnershipQuery {
    type Error = ConvertError;

    fn try_from(request: ConfirmOwnershipRequest) -> Result<Self, ConvertError> {
        Ok(Self {
            node: parsed("node", &request.node)?,
            instance: request.instance,
            shard: ShardId { task: parsed("task_id", &request.task_id)?, index: request.shard },
            epoch: Epoch(request.epoch),
            seen_epoch: Epoch(request.seen_epoch),
            with_other_topics: request.with_other_topics,
        })
    }
}

impl OwnershipQuery {
    async fn evaluate(&self, leader: &LeaderHandle) -> Result<ConfirmOwnershipResponse, Status> {
        let read = leader.handle().read_linearizable().await;
        let state = read.map_err(|error| match error {
            ReadError::NotLeader(leader_address) => error::not_leader(leader_address.as_deref()),
            ReadError::NoQuorum => error::unavailable(
                "cluster",
                "no quorum of coordinators is reachable",
                "retry the request",
            ),
        })?;
        let object = format!("shard {}", self.shard);
        let shard = state.shard(&self.shard).ok_or_else(|| {
            error::not_found(&object, "stop the shard: its task was deleted or resharded")
        })?;
        if self.seen_epoch > shard.epoch() {
            let current = self.raise_epoch(leader, &object).await?;
            return Ok(ConfirmOwnershipResponse {
                current: false,
                current_epoch: current.0,
                other_topics: Vec::new(),
            });
        }
        let task = if self.with_other_topics { state.task(&self.shard.task) } else { None };
        Ok(ConfirmOwnershipResponse {
            current: state.owns(&self.node, self.instance, &self.shard, self.epoch),
            current_epoch: shard.epoch().0,
            other_topics: task.map(|task| other_topics(&state, task)).unwrap_or_default(),
        })
    }

    /// Raises the shard's epoch above one that the node found in the target but the Raft log never
    /// issued, as happens after restoring a backup.
    async fn raise_epoch(&self, leader: &LeaderHandle, object: &str) -> Result<Epoch, Status> {
        let kind = CommandKind::RaiseEpoch { shard: self.shard.clone(), above: self.seen_epoch };
        match leader.handle().propose(RaftCommand::internal(clock::wall_now(), kind)).await {
            Ok(CommandOutcome::Epoch(epoch)) => Ok(epoch),
            Ok(_) => Err(Status::internal("RaiseEpoch did not return an epoch")),
            Err(ProposeError::Rejected(rejection)) => Err(error::rejected(&rejection)),
            Err(ProposeError::NotLeader(leader_address)) => {
                Err(error::not_leader(leader_address.as_deref()))
            }
            Err(ProposeError::Unknown) => Err(error::unknown_outcome(object)),
        }
    }
}

/// Whether the address that a node reports for its end of a connection is the one that the
/// coordinator sees. A listener on `[::]` sees an IPv4 address as a mapped one.
fn is_same_socket(reported: &str, seen: SocketAddr) -> bool {
    reported.parse().is_ok_and(|reported: SocketAddr| {
        reported.port() == seen.port() && reported.ip().to_canonical() == seen.ip().to_canonical()
    })
}

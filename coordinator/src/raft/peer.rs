//! openraft's client for one peer, with log transfers that may outlast a heartbeat interval.
//!
//! openraft cancels every `AppendEntries` call after one heartbeat interval and then repeats it, so
//! entries that need longer would never arrive. Entries are therefore sent by a background task,
//! and a repeated call waits for the same task. Meanwhile, heartbeats on a second connection keep
//! the follower from starting an election. The follower sees only ordinary Raft requests.

use std::time::Duration;

use openraft::error::{InstallSnapshotError, NetworkError, RaftError, RemoteError};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use tokio_util::task::AbortOnDropHandle;

use super::codec::OLDEST_FORMAT;
use super::network::{AppendResult, InstallResult, PeerConnection, PeerNetwork, RpcError};
use super::types::{LogId, MemberId, RaftMember, TypeConfig, Vote};

/// Pause before an unreachable peer is tried again. It is short, because a restarted peer is back
/// soon.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Time for a follower to write the entries that it has received.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

type Append = AppendEntriesRequest<TypeConfig>;

impl RaftNetworkFactory<TypeConfig> for PeerNetwork {
    type Network = Peer;

    async fn new_client(&mut self, target: MemberId, node: &RaftMember) -> Peer {
        let control = PeerConnection::shared(self, target, node);
        Peer { control, data: PeerConnection::new(self, target, node), transfer: None }
    }
}

/// The client for one other coordinator.
#[derive(Debug)]
pub(crate) struct Peer {
    /// Carries heartbeats and votes.
    control: PeerConnection,
    /// Carries entries and snapshots.
    data: PeerConnection,
    transfer: Option<Transfer>,
}

/// Entries in transit: those after `previous`, up to `last`.
#[derive(Debug)]
struct Transfer {
    vote: Vote,
    previous: Option<LogId>,
    last: LogId,
    task: AbortOnDropHandle<AppendResult>,
}

impl Transfer {
    fn start(connection: PeerConnection, request: Append, last: LogId, timeout: Duration) -> Self {
        let vote = request.vote;
        let previous = request.prev_log_id;
        let task = tokio::spawn(async move { connection.append(request, timeout).await });
        Self { vote, previous, last, task: AbortOnDropHandle::new(task) }
    }

    /// Whether `request` begins with the entries of this transfer, so that it can wait for this
    /// transfer instead of starting another.
    fn is_prefix_of(&self, request: &Append) -> bool {
        (self.vote, self.previous) == (request.vote, request.prev_log_id)
            && request.entries.iter().any(|entry| entry.log_id == self.last)
    }

    /// Waits for the response. Cancelling the wait does not cancel the transfer.
    async fn response(&mut self) -> AppendResult {
        match (&mut self.task).await.map_err(|error| NetworkError::new(&error))?? {
            // A repeated call can hold more entries than this transfer has sent. Only the sent
            // entries are acknowledged.
            AppendEntriesResponse::Success => {
                Ok(AppendEntriesResponse::PartialSuccess(Some(self.last)))
            }
            other => Ok(other),
        }
    }
}

/// Sends a heartbeat in place of a transfer that is still running, and acknowledges no new entry.
async fn interim_heartbeat(
    connection: &PeerConnection,
    heartbeat: Append,
    option: &RPCOption,
) -> AppendResult {
    let previous = heartbeat.prev_log_id;
    // Pause first, because most transfers finish during the pause and then need no heartbeat. The
    // pause is short enough to leave the heartbeat its usual timeout.
    tokio::time::sleep(option.hard_ttl().saturating_sub(option.soft_ttl()) / 2).await;
    let (response, ()) = tokio::join!(
        connection.append(heartbeat, option.soft_ttl()),
        // openraft calls again at once, so this sleep sets the rate of heartbeats.
        tokio::time::sleep(option.soft_ttl() / 2),
    );
    match response? {
        // openraft does not accept a success that matches no entry at all.
        AppendEntriesResponse::Success if previous.is_none() => {
            Err(connection.timed_out(RPCTypes::AppendEntries, option.soft_ttl()).into())
        }
        AppendEntriesResponse::Success => Ok(AppendEntriesResponse::PartialSuccess(previous)),
        other => Ok(other),
    }
}

impl RaftNetwork<TypeConfig> for Peer {
    async fn append_entries(&mut self, request: Append, option: RPCOption) -> AppendResult {
        let Some(last) = request.entries.last().map(|entry| entry.log_id) else {
            return self.control.append(request, option.soft_ttl()).await;
        };
        let heartbeat = Append { entries: Vec::new(), ..request };
        self.transfer.take_if(|transfer| !transfer.is_prefix_of(&request));
        let resumed = self.transfer.is_some();
        let transfer = self.transfer.get_or_insert_with(|| {
            Transfer::start(self.data.clone(), request, last, WRITE_TIMEOUT.max(option.hard_ttl()))
        });
        tokio::select! {
            biased;
            response = transfer.response() => {
                self.transfer = None;
                match response? {
                    // A snapshot may have resolved the conflict since the earlier call: ask again.
                    AppendEntriesResponse::Conflict if resumed => {
                        Err(self.data.timed_out(RPCTypes::AppendEntries, option.soft_ttl()).into())
                    }
                    other => Ok(other),
                }
            }
            response = interim_heartbeat(&self.control, heartbeat, &option) => response,
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<MemberId>, RpcError<InstallSnapshotError>> {
        // Allow half of openraft's timeout for the response. The other half is left for the
        // transfer of the chunk.
        let timeout = option.hard_ttl() / 2;
        let response: InstallResult =
            self.data.call(RPCTypes::InstallSnapshot, OLDEST_FORMAT, request, timeout).await?;
        response
            .map_err(|error| RemoteError::new(self.data.target, RaftError::APIError(error)).into())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<MemberId>,
        option: RPCOption,
    ) -> Result<VoteResponse<MemberId>, RpcError> {
        // The voter has to write its vote first, so it gets all the time that openraft allows.
        self.control.call(RPCTypes::Vote, OLDEST_FORMAT, request, option.hard_ttl()).await
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY_INTERVAL))
    }
}

//! The interface to Raft for the rest of the coordinator: proposals, reads and leadership status.

mod reachability;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::ServerState;
use openraft::error::{CheckIsLeaderError, ClientWriteError, Fatal, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, VoteRequest, VoteResponse,
};
use tidewire_coordinator_core::{ClusterState, CommandOutcome, CommandRejection, RaftCommand};
use tidewire_shared::{Fault, FaultKind, MemberRole, MonotonicTime, version};
use tidewire_tls::Dialer;
use tokio::sync::{Mutex, RwLock, watch};

use super::channels::PeerChannels;
use super::disk_health::DiskHealth;
use super::identity::CoordinatorIdentity;
use super::network::{InstallResult, PeerContacts};
use super::types::{AppliedEntry, MemberId, Proposal, Raft, RaftMember, RaftMetrics, TypeConfig};
use crate::clock;

/// A proposal was not applied, or its outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProposeError {
    /// This coordinator is not the leader, and the command was not applied. Holds the leader's
    /// address if known.
    #[error("not the leader")]
    NotLeader(Option<String>),
    /// The state machine rejected the command, or the cluster version does not allow it.
    #[error(transparent)]
    Rejected(Box<CommandRejection>),
    /// No result arrived in time. The command may have been applied, or may still be.
    #[error("the outcome is unknown")]
    Unknown,
}

/// A failed linearizable read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// This coordinator is not the leader. Holds the leader's address if known.
    #[error("not the leader")]
    NotLeader(Option<String>),
    /// No quorum confirmed this coordinator's leadership.
    #[error("no quorum")]
    NoQuorum,
}

/// The status of one Raft member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    pub(crate) id: MemberId,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) role: MemberRole,
    pub(crate) healthy: bool,
    /// Entries behind the leader. If the member has acknowledged none to this leader, only the
    /// entries of the current term are known to be missing.
    pub(crate) lag: u64,
    /// The newest cluster version that the member supports, if it answered a probe.
    pub(crate) supported_version: Option<u32>,
    /// `off`, `allow`, `prefer` or `require`, if the member answered a probe.
    pub(crate) tls_mode: Option<String>,
    /// The member's release version. Empty unless the member has reported it in a probe.
    pub(crate) release: String,
}

/// The Raft group as one coordinator sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupStatus {
    /// The leader's name, if known.
    pub(crate) leader: Option<String>,
    pub(crate) term: u64,
    pub(crate) committed_index: u64,
    pub(crate) members: Vec<MemberStatus>,
}

/// A cheaply cloneable handle to the local Raft instance.
#[derive(Clone)]
pub(crate) struct RaftHandle {
    pub(super) raft: Raft,
    pub(super) identity: Arc<CoordinatorIdentity>,
    pub(super) state: watch::Receiver<Arc<ClusterState>>,
    /// The index of the first entry in the term of the last applied entry.
    pub(super) term_start: Arc<AtomicU64>,
    pub(super) contacts: PeerContacts,
    /// When this process last accepted an `AppendEntries` request, on the monotonic clock.
    pub(super) followed_at: watch::Sender<Option<MonotonicTime>>,
    pub(super) dialer: Dialer,
    pub(super) channels: PeerChannels,
    /// Held for the duration of a membership change or leadership transfer.
    pub(super) changes: Arc<Mutex<()>>,
    /// A lock that proposals in flight share. A leadership transfer takes it exclusively to stop
    /// the log from growing.
    pub(super) proposals: Arc<RwLock<()>>,
    pub(super) log_health: DiskHealth,
    pub(super) snapshot_health: DiskHealth,
    /// The databases of the log and of the snapshots.
    #[cfg(test)]
    pub(super) files: [std::sync::Weak<redb::Database>; 2],
    /// How long to wait for a proposal before reporting an unknown outcome.
    pub(super) propose_timeout: Duration,
    /// A member is unhealthy if it has not responded for this long.
    pub(super) health_timeout: Duration,
}

/// Pause between attempts to have a quorum confirm the leadership.
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long shutdown waits for the database files to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

impl std::fmt::Debug for RaftHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl RaftHandle {
    /// Proposes a command and returns the result of applying it.
    pub(crate) async fn propose(
        &self,
        command: RaftCommand,
    ) -> Result<CommandOutcome, ProposeError> {
        let allowed = self.state().check_version(&command.kind);
        allowed.map_err(|rejection| ProposeError::Rejected(Box::new(rejection)))?;
        let write = async {
            let _in_flight = self.proposals.read().await;
            self.raft.client_write(Proposal::Command(Box::new(command))).await
        };
        let result = tokio::time::timeout(self.propose_timeout, write).await;
        match result {
            Ok(Ok(response)) => match response.data {
                AppliedEntry::Command(Ok(outcome)) => Ok(outcome),
                AppliedEntry::Command(Err(rejection)) => {
                    Err(ProposeError::Rejected(Box::new(rejection)))
                }
                AppliedEntry::Nothing => Err(ProposeError::Unknown),
            },
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                Err(ProposeError::NotLeader(to.leader_node.map(|leader| leader.address)))
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(_))))
            | Ok(Err(RaftError::Fatal(_)))
            | Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Returns a state that includes every write acknowledged before this call.
    pub(crate) async fn read_linearizable(&self) -> Result<Arc<ClusterState>, ReadError> {
        let read = async {
            loop {
                match self.raft.ensure_linearizable().await {
                    // Retry, because openraft waits for only one heartbeat interval, which a busy
                    // follower misses.
                    Err(RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_)))
                        if self.has_live_leader() =>
                    {
                        tokio::time::sleep(READ_RETRY_INTERVAL).await;
                    }
                    result => return result,
                }
            }
        };
        match tokio::time::timeout(self.propose_timeout, read).await {
            Ok(Ok(_)) => Ok(self.state()),
            Ok(Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(to)))) => {
                Err(ReadError::NotLeader(to.leader_node.map(|leader| leader.address)))
            }
            Ok(Err(_)) | Err(_) => Err(ReadError::NoQuorum),
        }
    }

    /// The newest state this coordinator has applied; may lag behind the leader's.
    pub(crate) fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.state.borrow())
    }

    /// Returns a receiver that is updated whenever entries are applied.
    pub(crate) fn watch_state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.clone()
    }

    /// Returns this coordinator's identity.
    pub(crate) fn identity(&self) -> &CoordinatorIdentity {
        &self.identity
    }

    /// Returns the dialer for connections to other coordinators.
    pub(crate) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Describes a failed or stalled write to the data directory, if there is one.
    pub(crate) fn disk_fault(&self) -> Option<Fault> {
        self.log_health.fault().or_else(|| self.snapshot_health.fault())
    }

    /// Returns the durations of durable writes to the Raft log.
    pub(crate) fn fsync_latency(&self) -> &tidewire_metrics::Latency {
        &self.log_health.fsyncs
    }

    /// Returns a receiver for the Raft metrics.
    pub(crate) fn watch_raft(&self) -> watch::Receiver<RaftMetrics> {
        self.raft.metrics()
    }

    /// Returns the current term if this coordinator considers itself the leader and is ready.
    ///
    /// A leader is ready once the cluster has an ID and a supported version, and it has applied an
    /// entry of its own term, and therefore all earlier committed entries. Before that, its state
    /// may be older than what nodes have already received.
    pub(crate) fn leader_term(&self) -> Option<u64> {
        // A leader whose log write has stalled is not ready: while openraft waits for the log, it
        // neither sends heartbeats nor notices a new leader.
        if self.log_health.fault().is_some() {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let applied = metrics.last_applied.map(|log_id| log_id.leader_id.term);
        let state = self.state();
        let ready = applied == Some(metrics.current_term)
            && state.cluster_id().is_some()
            && state.cluster_version() >= version::OLDEST;
        (is_leader(&metrics) && ready).then_some(metrics.current_term)
    }

    /// Returns the send time of the latest message that a quorum acknowledged from this leader, if
    /// any.
    ///
    /// The time comes from the responses and uses the clock that includes suspended time, so a
    /// leader that was frozen immediately sees that its quorum is stale.
    pub(crate) fn quorum_acked_at(&self) -> Option<MonotonicTime> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        if !is_leader(&metrics) {
            return None;
        }
        let configs = metrics.membership_config.membership().get_joint_config();
        // During a membership change, both the old and the new voters need a majority, so the older
        // time applies.
        configs.iter().map(|voters| self.majority_acked_at(metrics.id, voters)).min().flatten()
    }

    /// Returns the send time of the latest message that a majority of `voters` acknowledged.
    fn majority_acked_at(
        &self,
        own_id: MemberId,
        voters: &BTreeSet<MemberId>,
    ) -> Option<MonotonicTime> {
        let mut times = Vec::with_capacity(voters.len());
        for &id in voters {
            let acked_at = if id == own_id {
                Some(clock::monotonic_now())
            } else {
                self.contacts.acked_at(id)
            };
            times.push(acked_at);
        }
        // Sort from newest to oldest, with `None` last. The times up to index `len / 2` then belong
        // to a majority, and the one at that index is their oldest.
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(voters.len() / 2).copied().flatten()
    }

    /// The leader, if it is live. Raft names the last leader until an election starts.
    pub(crate) fn leader(&self) -> Option<RaftMember> {
        let (_, leader) = leader_of(&self.raft.metrics().borrow())?;
        self.has_live_leader().then_some(leader)
    }

    /// The group as this coordinator sees it. Health and lag are known to the leader only.
    pub(crate) fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        // During joint consensus, a member counts as a voter only if it is in both configurations.
        let groups = metrics.membership_config.membership().get_joint_config();

        let leader = leader_of(&metrics);
        let leader_id = leader.as_ref().map(|(id, _)| *id);
        let last = metrics.last_log_index.unwrap_or(0);
        let before_term = self.term_start.load(Ordering::Relaxed).saturating_sub(1);

        let members = metrics.membership_config.nodes().map(|(id, member)| MemberStatus {
            id: *id,
            name: member.name.clone(),
            address: member.address.clone(),
            role: if leader_id == Some(*id) {
                MemberRole::Leader
            } else if groups.iter().all(|voters| voters.contains(id)) {
                MemberRole::Follower
            } else {
                MemberRole::Learner
            },
            healthy: *id == metrics.id
                || self.contacts.age(*id).is_some_and(|age| age < self.contact_timeout()),
            lag: matched_index(&metrics, *id, before_term)
                .map_or(0, |index| last.saturating_sub(index)),
            supported_version: None,
            tls_mode: None,
            release: String::new(),
        });

        GroupStatus {
            leader: leader.map(|(_, member)| member.name),
            term: metrics.current_term,
            committed_index: metrics.last_applied.map_or(0, |log_id| log_id.index),
            members: members.collect(),
        }
    }

    /// Handles an `AppendEntries` request from the leader.
    pub(crate) async fn append_entries(
        &self,
        message: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<MemberId>, RaftError<MemberId>> {
        use AppendEntriesResponse::{PartialSuccess, Success};
        let response = self.raft.append_entries(message).await?;
        if matches!(response, Success | PartialSuccess(_)) {
            self.followed_at.send_replace(Some(clock::monotonic_now()));
        }
        Ok(response)
    }

    /// Whether a leader has replicated to this process recently. After a restart, Raft names the
    /// leader from the stored vote even if that leader is gone.
    pub(crate) fn is_replicated_to(&self) -> bool {
        self.is_recent(*self.followed_at.borrow())
    }

    /// Whether this coordinator has recently heard from a leader, or leads a quorum itself.
    pub(crate) fn has_live_leader(&self) -> bool {
        self.is_replicated_to() || self.is_recent(self.quorum_acked_at())
    }

    pub(super) fn is_recent(&self, at: Option<MonotonicTime>) -> bool {
        at.is_some_and(|at| clock::monotonic_now().since(at) < self.contact_timeout())
    }

    /// Returns how long a member may be silent before it counts as unreachable. A slow disk extends
    /// this time, because openraft neither sends nor answers a heartbeat while it writes, and the
    /// leader and a follower write one after the other.
    pub(super) fn contact_timeout(&self) -> Duration {
        self.health_timeout + 3 * self.disk_delay()
    }

    /// Returns the duration of a commit if this coordinator's disk is slow, and otherwise zero. The
    /// other members' disks are assumed to be equally fast.
    pub(super) fn disk_delay(&self) -> Duration {
        self.log_health.slow_commit_time().unwrap_or_default().min(self.health_timeout)
    }

    /// Handles a vote request from a candidate.
    pub(crate) async fn vote(
        &self,
        message: VoteRequest<MemberId>,
    ) -> Result<VoteResponse<MemberId>, RaftError<MemberId>> {
        self.raft.vote(message).await
    }

    /// Handles a snapshot chunk from the leader.
    pub(crate) async fn install_snapshot(
        &self,
        message: InstallSnapshotRequest<TypeConfig>,
    ) -> Result<InstallResult, Fatal<MemberId>> {
        match self.raft.install_snapshot(message).await {
            Ok(response) => Ok(Ok(response)),
            Err(RaftError::APIError(mismatch)) => Ok(Err(mismatch)),
            Err(RaftError::Fatal(fatal)) => Err(fatal),
        }
    }

    /// Waits until a write fails or Raft stops, and returns the reason.
    pub(crate) async fn failed(&self) -> Fault {
        let mut metrics = self.raft.metrics();
        tokio::select! {
            () = self.log_health.failed() => {}
            () = self.snapshot_health.failed() => {}
            _ = metrics.wait_for(|metrics| metrics.running_state.is_err()) => {}
        }
        let fault = self.disk_fault().unwrap_or_else(|| {
            let fatal = metrics.borrow().running_state.clone().err().unwrap_or(Fatal::Stopped);
            Fault::new(FaultKind::Internal, "raft", format!("fatal error: {fatal}")).remedy(
                "check the disk that holds the data directory, then restart the coordinator",
            )
        });
        tracing::error!(error = %fault, "this coordinator is stepping down and stopping");
        fault
    }

    /// Stops Raft and closes its files. Later proposals and linearizable reads fail.
    pub(crate) async fn shut_down(&self) {
        let closed = async {
            if let Err(error) = self.raft.shutdown().await {
                tracing::warn!(%error, "raft did not shut down cleanly");
            }
            self.log_health.closed.cancelled().await;
            self.snapshot_health.closed.cancelled().await;
        };
        if tokio::time::timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            tracing::warn!("timed out closing the Raft files; no data is lost");
        }
    }
}

/// Returns the index of the last entry that a member is known to have, or `before_term` if it has
/// not acknowledged any yet. Known to the leader only.
fn matched_index(metrics: &RaftMetrics, id: MemberId, before_term: u64) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&id)?;
    Some(matched.as_ref().map_or(before_term, |log_id| log_id.index))
}

pub(super) fn is_leader(metrics: &RaftMetrics) -> bool {
    metrics.state == ServerState::Leader && metrics.current_leader == Some(metrics.id)
}

fn leader_of(metrics: &RaftMetrics) -> Option<(MemberId, RaftMember)> {
    let id = metrics.current_leader?;
    let member = metrics.membership_config.membership().get_node(&id)?;
    Some((id, member.clone()))
}

//! Leadership transfer, which openraft 0.9 does not provide.
//!
//! The leader holds back proposals until its successor has the whole log. It then ends its term,
//! first locally and then on the other voters, and asks the successor to campaign. The successor
//! wins an ordinary election. If a step fails, the usual election timeout applies.
//!
//! Node leases do not depend on how long an election takes. The old leader stops renewing them
//! before the election starts, and the successor waits out every lease from the start of its own
//! term.

use std::time::Duration;

use futures::future::join_all;
use openraft::CommittedLeaderId;
use openraft::error::RaftError;
use openraft::raft::AppendEntriesRequest;
use tidewire_proto::cluster_id::request_for;
use tidewire_proto::peer::v1::EndTermRequest;
use tidewire_proto::peer::v1::peer_service_client::PeerServiceClient;
use tidewire_shared::Remedy;

use super::{ChangeError, MembershipPermit, refused};
use crate::raft::handle::{MemberStatus, RaftHandle};
use crate::raft::types::{LogId, MemberId, Vote};

/// How long proposals are held back for the successor to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of one `EndTerm` call.
const END_TERM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a transfer may delay a shutdown.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(2);
/// An ID below that of every member.
const NO_MEMBER: MemberId = 0;
/// An index beyond the end of every log.
const UNREACHED_INDEX: u64 = u64::MAX / 2;

/// The voters that take part in a transfer, apart from the leader.
struct Participants {
    successor: MemberStatus,
    others: Vec<MemberStatus>,
}

impl Participants {
    /// Selects the named successor, or else the voter with the least lag.
    fn select(
        members: &[MemberStatus],
        leader: &str,
        named: Option<&str>,
    ) -> Result<Self, ChangeError> {
        let mut others: Vec<_> =
            members.iter().filter(|member| member.name != leader).cloned().collect();
        let refusal =
            |message: &str, remedy: Remedy| refused(named.unwrap_or(leader), message, remedy);
        if let Some(member) = others.iter().find(|member| Some(member.name.as_str()) == named)
            && let Some(cause) = obstacle(member)
        {
            let remedy = Remedy::run("choose a healthy follower", "tidewire cluster members");
            return Err(refusal(&format!("it cannot become the leader: it {cause}"), remedy));
        }
        others.retain(|member| member.role.is_voter());
        // The old leader votes too, so half of the other voters, rounded up, complete a majority.
        // One of them is the successor.
        let votes_needed = others.len().div_ceil(2).max(1);
        let causes = others
            .iter()
            .filter_map(|member| Some(format!("; {} {}", member.name, obstacle(member)?)));
        let causes: String = causes.collect();
        others.retain(|member| obstacle(member).is_none());
        if others.len() < votes_needed {
            let message = format!("too few other voters can elect a new leader{causes}");
            return Err(refusal(&message, "add or start other coordinators first".into()));
        }
        others.sort_by_key(|member| (Some(member.name.as_str()) != named, member.lag));
        Ok(Self { successor: others.remove(0), others })
    }
}

/// Returns why a probed member cannot take part in a transfer.
fn obstacle(member: &MemberStatus) -> Option<&'static str> {
    if !member.role.is_voter() {
        Some("is not a voter yet")
    } else if !member.healthy {
        Some("is unreachable")
    } else {
        None
    }
}

impl MembershipPermit<'_> {
    /// Transfers the leadership to the named voter, or to any other. Returns the new leader's name.
    pub(crate) async fn transfer_leadership(
        &self,
        to: Option<&str>,
    ) -> Result<String, ChangeError> {
        let me = &self.handle.identity.name;
        if let Some(name) = to
            && self.ids_of(name)?.contains(&self.handle.identity.id)
        {
            return Ok(me.clone());
        }
        let participants =
            self.with_probed_members(|members| Participants::select(members, me, to)).await?;
        let elected = self.transfer(&participants).await?;
        if elected == *me || to.is_some_and(|name| name != elected) {
            let message = format!("it lost the election to coordinator {elected}");
            let remedy = "check that it can reach the other coordinators, then retry";
            return Err(refused(&participants.successor.name, &message, remedy));
        }
        Ok(elected)
    }

    /// Runs a transfer and returns the name of the coordinator that won the election.
    async fn transfer(&self, participants: &Participants) -> Result<String, ChangeError> {
        let handle = self.handle;
        let Participants { successor, others } = participants;
        let term = handle.leader_term().ok_or_else(|| handle.not_leader())?;
        let action = format!("transfer leadership to {}", successor.name);
        self.audit(&handle.identity.name, &action).await?;
        let catch_up = async {
            let paused = handle.proposals.write().await;
            let mut metrics = handle.raft.metrics();
            while handle.lag(successor.id) != Some(0) && metrics.changed().await.is_ok() {}
            paused
        };
        let _paused = tokio::time::timeout(CATCH_UP_TIMEOUT, catch_up).await.map_err(|_| {
            let message = format!("it did not catch up with the log within {CATCH_UP_TIMEOUT:?}");
            let remedy = Remedy::run("retry when it shows no lag", "tidewire cluster members");
            refused(&successor.name, &message, remedy)
        })?;
        handle.in_time(handle.end_term(term, false)).await?;
        join_all(others.iter().map(|voter| handle.send_end_term(voter, term, false))).await;
        handle.send_end_term(successor, term, true).await;
        let waiter = handle.raft.wait(None);
        let elected = waiter.metrics(
            |metrics| metrics.current_term > term && metrics.current_leader.is_some(),
            "election",
        );
        handle.in_time(elected).await?;
        handle.status().leader.ok_or(ChangeError::NotLeader(None))
    }
}

impl RaftHandle {
    /// Transfers the leadership before a shutdown, if the other voters have a quorum by themselves.
    pub(crate) async fn hand_over(&self) {
        let attempt = async {
            let change = self.begin_change("").await.ok()?;
            let members = self.probed_status().await.members;
            let participants = Participants::select(&members, &self.identity.name, None).ok()?;
            // The successor and the other participants remain after this coordinator has stopped.
            let remaining_voters = participants.others.len() + 1;
            let majority = self.membership().voter_ids().count() / 2 + 1;
            if remaining_voters < majority {
                return None;
            }
            Some(change.transfer(&participants).await)
        };
        match tokio::time::timeout(HAND_OVER_TIMEOUT, attempt).await {
            Ok(None) => {}
            Ok(Some(Ok(leader))) => tracing::info!("coordinator {leader} is now the leader"),
            Ok(Some(Err(error))) => tracing::info!(%error, "stopping without a successor"),
            Err(_) => tracing::info!("stopping without a successor: the transfer timed out"),
        }
    }

    /// Moves on to the term after `term`, and starts an election if `campaign` is set. Does nothing
    /// if this coordinator has already voted in a later term.
    ///
    /// An openraft voter ignores candidates for one election timeout after a heartbeat, unless it
    /// has seen a later term. It learns of a term only from a message, so this function passes the
    /// local Raft instance an `AppendEntries` request for the next term that has no sender and
    /// matches no log. Raft allows a member to raise its term at any time.
    pub(crate) async fn end_term(
        &self,
        term: u64,
        campaign: bool,
    ) -> Result<(), RaftError<MemberId>> {
        let next = term.saturating_add(1);
        let request = AppendEntriesRequest {
            vote: Vote::new(next, NO_MEMBER),
            prev_log_id: Some(LogId::new(CommittedLeaderId::new(next, NO_MEMBER), UNREACHED_INDEX)),
            entries: Vec::new(),
            leader_commit: None,
        };
        // Raft answers `Conflict` only after it has accepted the request's term.
        let term_accepted = self.raft.append_entries(request).await?.is_conflict();
        if term_accepted && campaign {
            self.raft.trigger().elect().await?;
        }
        Ok(())
    }

    async fn send_end_term(&self, voter: &MemberStatus, term: u64, campaign: bool) {
        let Ok(channel) = self.dialer.channel(&voter.address) else { return };
        let request = EndTermRequest { member_id: voter.id, term, campaign };
        let mut client = PeerServiceClient::new(channel);
        let call = client.end_term(request_for(Some(&self.identity.cluster), request));
        let error = match tokio::time::timeout(END_TERM_TIMEOUT, call).await {
            Ok(Ok(_)) => return,
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "request timed out".to_owned(),
        };
        tracing::warn!(error, "coordinator {} missed the leadership transfer", voter.name);
    }
}

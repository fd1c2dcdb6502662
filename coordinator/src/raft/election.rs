//! Pre-vote and the resignation of a leader without a quorum, which openraft 0.9 does not provide.
//!
//! A candidate raises its term, and a higher term deposes the leader. A coordinator that is cut off
//! must therefore not campaign. openraft's election timer is enabled only while a majority of the
//! voters report that they have no leader.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tidewire_proto::cluster_id::request_for;
use tidewire_proto::peer::v1::PreVoteRequest;
use tidewire_proto::peer::v1::peer_service_client::PeerServiceClient;
use tokio::time::timeout;
use tonic::Status;

use super::handle::{RaftHandle, is_leader};
use super::types::{MemberId, RaftMember};

impl RaftHandle {
    /// Enables and disables elections until Raft stops. `interval` is the time between checks.
    pub(crate) async fn control_elections(self, interval: Duration) {
        let mut metrics = self.raft.metrics();
        let mut last_vote = metrics.borrow().vote;
        let mut last_leader = None;
        let mut leads_minority_since = None;
        while metrics.has_changed().is_ok() && metrics.borrow().running_state.is_ok() {
            let leader = self.leader().map(|leader| leader.name);
            if leader != last_leader {
                match &leader {
                    Some(leader) => tracing::info!(leader, "the cluster has a leader"),
                    None => tracing::warn!("lost contact with the leader or its quorum"),
                }
            }

            if self.leads_minority() {
                let since = *leads_minority_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= self.contact_timeout() {
                    self.step_down().await;
                }
            } else {
                leads_minority_since = None;
            }

            let campaign = async {
                let may_campaign = leader.is_none() && self.wins_pre_vote(interval).await;
                self.raft.runtime_config().elect(may_campaign);
                tokio::time::sleep(interval).await;
            };
            tokio::select! {
                () = campaign => {}
                _ = metrics.wait_for(|metrics| metrics.vote != last_vote) => {}
            }
            last_leader = leader;

            let vote = metrics.borrow().vote;
            if vote != last_vote {
                last_vote = vote;
                self.let_election_finish().await;
            }
        }
    }

    /// Keeps this member from campaigning after a vote, for as long as an election takes on slow
    /// disks. The disk writes of the voters and the winner can outlast the election timeout. The
    /// pause is random, so that competing candidates do not campaign at the same time.
    async fn let_election_finish(&self) {
        self.raft.runtime_config().elect(false);
        let commits = rand::random_range(4.0..9.0);
        tokio::time::sleep(self.disk_delay().mul_f64(commits)).await;
    }

    /// Whether this leader has no quorum, but still reaches a voter. That voter refuses all
    /// candidates for as long as it gets heartbeats, and the other voters may need it for a
    /// majority.
    fn leads_minority(&self) -> bool {
        let leads = is_leader(&self.raft.metrics().borrow());
        leads
            && !self.has_live_leader()
            && self
                .membership()
                .voter_ids()
                .any(|voter| self.is_recent(self.contacts.acked_at(voter)))
    }

    async fn step_down(&self) {
        tracing::warn!("only a minority follows this leader; stepping down");
        let term = self.raft.metrics().borrow().current_term;
        if let Err(error) = self.end_term(term, false).await {
            tracing::warn!(%error, "could not step down");
        }
    }

    /// Whether a majority agrees to an election within one election timeout.
    async fn wins_pre_vote(&self, interval: Duration) -> bool {
        let me = self.identity.id;
        let membership = self.membership();
        let voters: BTreeSet<MemberId> = membership.voter_ids().collect();
        if !voters.contains(&me) {
            return false;
        }
        let others = membership.nodes().filter(|(id, _)| **id != me && voters.contains(id));
        let mut grants: FuturesUnordered<_> =
            others.map(|(id, member)| self.wait_for_grant(*id, member, interval)).collect();
        let mut granted = BTreeSet::from([me]);
        // During a membership change, both the old and the new voters need a majority.
        let wait_for_majority = async {
            while !membership.get_joint_config().iter().all(|voters| is_majority(&granted, voters))
            {
                granted.insert(grants.next().await?);
            }
            Some(())
        };
        matches!(timeout(self.health_timeout, wait_for_majority).await, Ok(Some(())))
    }

    /// Asks a voter until it agrees, and returns its ID.
    async fn wait_for_grant(
        &self,
        id: MemberId,
        voter: &RaftMember,
        interval: Duration,
    ) -> MemberId {
        while !self.request_pre_vote(id, voter).await {
            tokio::time::sleep(interval).await;
        }
        id
    }

    /// Asks a voter once whether it agrees to an election. Returns `false` if it has a live leader
    /// or does not answer.
    pub(super) async fn request_pre_vote(&self, member_id: MemberId, voter: &RaftMember) -> bool {
        let Ok(channel) = self.channels.get(&self.dialer, &voter.address) else { return false };
        let request = request_for(Some(&self.identity.cluster), PreVoteRequest { member_id });
        let mut client = PeerServiceClient::new(channel);
        // The timeout is shorter than the whole pre-vote, so that a silent voter is reported.
        let response = timeout(self.health_timeout * 3 / 4, client.pre_vote(request)).await;
        match response.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out"))) {
            Ok(response) => {
                self.contacts.record_response(member_id, voter);
                response.get_ref().granted
            }
            Err(status) => {
                self.contacts.record_failure(member_id, voter, status.message());
                false
            }
        }
    }
}

fn is_majority(granted: &BTreeSet<MemberId>, voters: &BTreeSet<MemberId>) -> bool {
    granted.intersection(voters).count() * 2 > voters.len()
}

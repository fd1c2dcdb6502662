//! Lets a coordinator register a new address, or learn that it was removed.
//!
//! In both cases the leader's messages no longer reach it, so it announces itself to the leader.
//! Until then a removed coordinator cannot win an election, because its log is missing its removal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::ChangeMembers;
use tidewire_proto::cluster_id::request_for;
use tidewire_proto::convert::detail_of;
use tidewire_proto::peer::v1::peer_service_client::PeerServiceClient;
use tidewire_proto::peer::v1::{AnnounceRequest, AnnounceResponse};
use tidewire_proto::raft::v1::IdentifyRequest;
use tidewire_proto::raft::v1::member_service_client::MemberServiceClient;
use tidewire_proto::transport::revocation_fault;
use tidewire_shared::{ClusterId, Fault, FaultKind, Remedy};
use tidewire_tls::Dialer;
use tonic::{Code, Status};

use super::{ChangeError, MembershipPermit, refused};
use crate::clock;
use crate::raft::CoordinatorIdentity;
use crate::raft::handle::{RaftHandle, is_leader};
use crate::raft::outage::PeerOutage;
use crate::raft::types::{MemberId, RaftMember};

/// How often a coordinator checks whether it must announce itself.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of one announcement.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for finding out which member answers at an address.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if this member still runs at its `registered` address, which means that this process has a
/// copy of that member's data directory.
pub(in crate::raft) async fn check_not_running(
    dialer: &Dialer,
    me: &CoordinatorIdentity,
    registered: &str,
) -> Result<(), Fault> {
    if !answers_as(dialer, registered, &me.cluster, me.id).await {
        return Ok(());
    }
    let message = format!("it is already running at {registered}");
    Err(Fault::new(FaultKind::Configuration, format!("coordinator {}", me.name), message).remedy(
        Remedy::from("delete this copy of its data directory")
            .or("to move the coordinator, stop it before you move the directory"),
    ))
}

async fn answers_as(dialer: &Dialer, address: &str, cluster: &ClusterId, id: MemberId) -> bool {
    let Ok(channel) = dialer.channel(address) else { return false };
    let mut client = MemberServiceClient::new(channel);
    let found = tokio::time::timeout(IDENTIFY_TIMEOUT, client.identify(IdentifyRequest {})).await;
    let Ok(Ok(found)) = found else { return false };
    found.get_ref().cluster_id == cluster.as_str() && found.get_ref().member_id == id
}

impl RaftHandle {
    /// Keeps `address` registered with the leader. Returns the reason to stop once this coordinator
    /// was removed or revoked, or the address belongs to another coordinator. `seeds` are addresses
    /// to try besides the known members.
    pub(crate) async fn stay_registered(&self, address: &str, seeds: &[&String]) -> Fault {
        let CoordinatorIdentity { id, name, cluster } = &*self.identity;
        let fault =
            |kind, message: String| Fault::new(kind, format!("coordinator {name}"), message);
        let mut period = tokio::time::interval(ANNOUNCE_INTERVAL);
        period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut outage = PeerOutage::default();

        loop {
            period.tick().await;
            let moved = self.membership().get_node(id).is_some_and(|me| me.address != address);
            let leads = is_leader(&self.raft.metrics().borrow());
            if leads || (!moved && self.hears_from_leader().await) {
                continue;
            }

            let verdict = self.announce(address, seeds).await;
            if let Some(revoked) = verdict.as_ref().err().and_then(revocation_fault) {
                return revoked;
            }
            match verdict {
                Ok(AnnounceResponse { removed: true, .. }) => {
                    return fault(
                        FaultKind::Fenced,
                        format!("it was removed from cluster {cluster}"),
                    )
                    .remedy(
                        Remedy::from("disable its service and delete its data directory").or(
                            "to add the coordinator again, start it with an empty data directory, \
                         --join ADDRESS and, if it had enrolled, a new join token",
                        ),
                    );
                }
                Err(status) if status.code() == Code::AlreadyExists => {
                    let detail = detail_of(&status).unwrap_or_default();
                    return fault(FaultKind::Configuration, detail.message)
                        .remedy(Remedy::from_text(detail.remedy));
                }
                Err(status) if moved && outage.fail(clock::monotonic_now()).is_some() => {
                    tracing::warn!(
                        address,
                        error = status.message(),
                        "the new address is not registered yet; check --advertise, and that the \
                         other coordinators have a leader"
                    )
                }
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Whether a leader's message has recently reached this coordinator. openraft marks the stored
    /// vote as committed once it belongs to a leader, and renews its time with each of that
    /// leader's messages.
    async fn hears_from_leader(&self) -> bool {
        let heard = self.raft.with_raft_state(|state| {
            if state.vote_ref().is_committed() { state.vote_last_modified() } else { None }
        });
        heard.await.ok().flatten().is_some_and(|at| at.elapsed() < self.health_timeout)
    }

    /// Announces this coordinator through all others at once, and returns the leader's response.
    async fn announce(&self, address: &str, seeds: &[&String]) -> Result<AnnounceResponse, Status> {
        let membership = self.membership();
        let known = membership.nodes().map(|(_, member)| &member.address);
        let mut peers: BTreeSet<String> = known.chain(seeds.iter().copied()).cloned().collect();
        peers.remove(address);
        let mut calls = FuturesUnordered::new();
        for peer in &peers {
            calls.push(self.announce_to(peer.clone(), address));
        }
        while let Some(result) = calls.next().await {
            match result {
                Ok(AnnounceResponse { redirect: Some(leader), .. }) => {
                    if peers.insert(leader.clone()) {
                        calls.push(self.announce_to(leader, address));
                    }
                }
                Err(refusal) if revocation_fault(&refusal).is_some() => return Err(refusal),
                // These codes are the leader's refusals. After any other error, wait for the
                // remaining calls.
                Err(status)
                    if !matches!(status.code(), Code::AlreadyExists | Code::FailedPrecondition) =>
                {
                    tracing::debug!(%status, "announcement failed");
                }
                verdict => return verdict,
            }
        }
        Err(Status::unavailable("no leader responded"))
    }

    async fn announce_to(&self, peer: String, address: &str) -> Result<AnnounceResponse, Status> {
        let channel =
            self.dialer.channel(&peer).map_err(|fault| Status::unavailable(fault.message))?;
        let request = AnnounceRequest { member_id: self.identity.id, address: address.to_owned() };
        let mut request = request_for(Some(&self.identity.cluster), request);
        request.set_timeout(ANNOUNCE_TIMEOUT);
        Ok(PeerServiceClient::new(channel).announce(request).await?.into_inner())
    }

    /// Handles an announcement on the leader. Returns whether the sender is still a member.
    pub(crate) async fn register(&self, id: MemberId, address: &str) -> Result<bool, ChangeError> {
        if self.membership().get_node(&id).is_some() {
            self.begin_change("").await?.set_address(id, address).await?;
            return Ok(true);
        }
        // Only the current leader's committed membership proves a removal.
        self.read_linearizable().await.map_err(|_| self.not_leader())?;
        // An ID beyond the end of the log was issued by a restored copy of this cluster.
        if Some(id) > self.raft.metrics().borrow().last_log_index {
            return Err(ChangeError::NotLeader(None));
        }
        let listed = self.raft.with_raft_state(move |state| {
            state.membership_state.committed().membership().get_node(&id).is_some()
        });
        self.in_time(listed).await
    }
}

impl MembershipPermit<'_> {
    /// Records a member's address if it has changed and that member answers there.
    pub(super) async fn set_address(&self, id: MemberId, address: &str) -> Result<(), ChangeError> {
        let RaftHandle { dialer, identity, .. } = self.handle;
        let membership = self.handle.membership();
        let Some(old) = membership.get_node(&id).filter(|member| member.address != address) else {
            return Ok(());
        };
        let moved = RaftMember { name: old.name.clone(), address: address.to_owned() };
        self.check_address_is_free(&moved)?;
        let sole_voter = membership.voter_ids().eq([id]);
        if !sole_voter && !answers_as(dialer, address, &identity.cluster, id).await {
            let message = format!("the leader cannot reach it at {address}");
            return Err(refused(&old.name, &message, "correct --advertise, or open the port"));
        }
        // The audit entry comes second, because the quorum may depend on the member that moved. The
        // new address takes effect before it is committed.
        self.commit(ChangeMembers::SetNodes(BTreeMap::from([(id, moved)]))).await?;
        if old.address.is_empty() {
            // A restored coordinator has no address until its first start.
            return Ok(());
        }
        self.audit(&old.name, &format!("change address from {} to {address}", old.address)).await
    }
}

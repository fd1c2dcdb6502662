//! gRPC transport for Raft messages.
//!
//! Each message names its destination cluster and member. Another coordinator may take over an
//! address, and it must not vote or acknowledge entries on behalf of the previous one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use openraft::error::{
    InstallSnapshotError, NetworkError, RPCError, RaftError, Timeout, Unreachable,
};
use openraft::network::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidewire_proto::raft::v1::Envelope;
use tidewire_proto::raft::v1::raft_service_client::RaftServiceClient;
use tidewire_proto::transport::raft_client;
use tidewire_shared::{ClusterId, Fault, MonotonicTime};
use tidewire_tls::{Dialer, dns_problem};
use tonic::Code;
use tonic::transport::Channel;

use super::codec;
use super::outage::PeerOutage;
use super::types::{MemberId, RaftMember, TypeConfig};
use crate::clock;

/// Minimum age at which a channel is replaced after a failed request. A younger channel is kept,
/// because its TCP and TLS handshakes may take longer than one heartbeat.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);
/// The slowest transfer that timeouts allow for: 250 kB/s.
const SLOW_LINK_BYTES_PER_MS: u64 = 250;

pub(super) type AppendResult = Result<AppendEntriesResponse<MemberId>, RpcError>;
pub(super) type RpcError<E = openraft::error::Infallible> =
    RPCError<MemberId, RaftMember, RaftError<MemberId, E>>;

/// A Raft message with its destination cluster and member.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AddressedMessage<T> {
    pub(crate) cluster: ClusterId,
    pub(crate) to: MemberId,
    pub(crate) message: T,
}

/// The response to a snapshot chunk.
pub(crate) type InstallResult = Result<InstallSnapshotResponse<MemberId>, InstallSnapshotError>;

/// When each peer last responded, on the monotonic clock that includes suspended time.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerContacts(Arc<Mutex<BTreeMap<MemberId, PeerContact>>>);

#[derive(Clone, Copy, Debug, Default)]
struct PeerContact {
    /// When the latest response arrived.
    responded_at: Option<MonotonicTime>,
    /// Send time of the latest request for which the peer accepted this coordinator as leader.
    acked_at: Option<MonotonicTime>,
    outage: PeerOutage,
}

impl PeerContacts {
    fn update<T>(&self, peer: MemberId, change: impl FnOnce(&mut PeerContact) -> T) -> T {
        let mut contacts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        change(contacts.entry(peer).or_default())
    }

    fn get(&self, peer: MemberId) -> PeerContact {
        let contacts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        contacts.get(&peer).copied().unwrap_or_default()
    }

    /// Records a response, and logs the end of a reported outage.
    pub(super) fn record_response(
        &self,
        peer: MemberId,
        RaftMember { name, address }: &RaftMember,
    ) {
        let recovered = self.update(peer, |contact| {
            contact.responded_at = Some(clock::monotonic_now());
            contact.outage.end()
        });
        if recovered {
            tracing::info!(%address, "coordinator {name} is reachable again");
        }
    }

    /// Records a failed request, and logs the outage if a report is due.
    pub(super) fn record_failure(&self, peer: MemberId, member: &RaftMember, error: &str) {
        if let Some(failed_requests) =
            self.update(peer, |contact| contact.outage.fail(clock::monotonic_now()))
        {
            let RaftMember { name, address } = member;
            let error = dns_problem(address).unwrap_or_else(|| error.to_owned());
            tracing::warn!(%address, failed_requests, error, "coordinator {name} is unreachable");
        }
    }

    /// Returns the time since the peer's last response, or `None` if it has never responded.
    pub(crate) fn age(&self, peer: MemberId) -> Option<Duration> {
        let responded_at = self.get(peer).responded_at?;
        Some(clock::monotonic_now().since(responded_at))
    }

    /// Returns the send time of the latest request for which the peer accepted this coordinator as
    /// leader.
    pub(crate) fn acked_at(&self, peer: MemberId) -> Option<MonotonicTime> {
        self.get(peer).acked_at
    }
}

/// Returns whether a coordinator responds to an RPC. A TCP check is not enough, because the kernel
/// accepts connections for a frozen process.
pub(crate) async fn is_up(dialer: &Dialer, address: &str) -> bool {
    let Ok(channel) = dialer.channel(address) else { return false };
    // Every running coordinator rejects an empty vote request as invalid.
    let refused = RaftServiceClient::new(channel).vote(Envelope { body: Vec::new() }).await;
    refused.is_err_and(|status| status.code() == Code::InvalidArgument)
}

/// State shared by all peer connections.
#[derive(Clone, Debug)]
pub(crate) struct PeerNetwork {
    cluster: ClusterId,
    contacts: PeerContacts,
    dialer: Dialer,
    /// The channels of [`PeerConnection::shared`], by address.
    shared: Arc<Mutex<BTreeMap<String, Weak<CachedChannel>>>>,
}

/// A channel and the time of its creation.
type CachedChannel = Mutex<Option<(Channel, Instant)>>;

impl PeerNetwork {
    pub(crate) fn new(cluster: ClusterId, contacts: PeerContacts, dialer: Dialer) -> Self {
        Self { cluster, contacts, dialer, shared: Arc::default() }
    }
}

/// A connection to one other coordinator. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct PeerConnection {
    network: PeerNetwork,
    pub(super) target: MemberId,
    member: RaftMember,
    channel: Arc<CachedChannel>,
}

impl PeerConnection {
    /// Creates a connection that dials on first use.
    pub(super) fn new(network: &PeerNetwork, target: MemberId, member: &RaftMember) -> Self {
        Self { network: network.clone(), target, member: member.clone(), channel: Arc::default() }
    }

    /// Like [`PeerConnection::new`], but reuses the channel of any other shared connection to the
    /// peer. openraft creates a client for every linearizable read, which must not cost a TLS
    /// handshake.
    pub(super) fn shared(network: &PeerNetwork, target: MemberId, member: &RaftMember) -> Self {
        let mut shared = network.shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.retain(|_, channel| channel.strong_count() > 0);
        let channel = shared.get(&member.address).and_then(Weak::upgrade).unwrap_or_default();
        shared.insert(member.address.clone(), Arc::downgrade(&channel));
        Self { channel, ..Self::new(network, target, member) }
    }

    /// Sends entries or a heartbeat, and records whether the peer accepts this leader.
    pub(super) async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> AppendResult {
        let sent_at = Some(clock::monotonic_now());
        let format = codec::format_of_entries(&request.entries);
        let response = self.call(RPCTypes::AppendEntries, format, request, timeout).await?;
        if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
            self.network
                .contacts
                .update(self.target, |contact| contact.acked_at = contact.acked_at.max(sent_at));
        }
        Ok(response)
    }

    /// Sends a request. The peer has `timeout` to respond, plus the time a slow link needs to carry
    /// it.
    pub(super) async fn call<T: Serialize, R: DeserializeOwned, E: std::error::Error>(
        &self,
        action: RPCTypes,
        format: u16,
        message: T,
        timeout: Duration,
    ) -> Result<R, RPCError<MemberId, RaftMember, E>> {
        let cluster = self.network.cluster.clone();
        let addressed = AddressedMessage { cluster, to: self.target, message };
        let body =
            codec::encode_as(format, &addressed).map_err(|error| NetworkError::new(&error))?;
        let timeout = timeout + Duration::from_millis(body.len() as u64 / SLOW_LINK_BYTES_PER_MS);

        let mut client = self.client().map_err(|error| Unreachable::new(&error))?;
        let request = async {
            match action {
                RPCTypes::AppendEntries => client.append_entries(Envelope { body }).await,
                RPCTypes::Vote => client.vote(Envelope { body }).await,
                RPCTypes::InstallSnapshot => client.install_snapshot(Envelope { body }).await,
            }
        };

        match tokio::time::timeout(timeout, request).await {
            Ok(Ok(response)) => {
                self.network.contacts.record_response(self.target, &self.member);
                codec::decode(&response.get_ref().body)
                    .map_err(|error| NetworkError::new(&error).into())
            }
            Ok(Err(status)) => {
                self.record_failure(status.message());
                Err(Unreachable::new(&status).into())
            }
            Err(_) => {
                self.record_failure("request timed out");
                Err(self.timed_out(action, timeout).into())
            }
        }
    }

    /// The error for a request that has had no response within `timeout`.
    pub(super) fn timed_out(&self, action: RPCTypes, timeout: Duration) -> Timeout<MemberId> {
        Timeout { action, id: self.target, target: self.target, timeout }
    }

    fn client(&self) -> Result<RaftServiceClient<Channel>, Fault> {
        let mut cached = self.channel.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((channel, _)) = &*cached {
            return Ok(raft_client(channel.clone()));
        }
        let channel = self.network.dialer.channel(&self.member.address)?;
        *cached = Some((channel.clone(), Instant::now()));
        Ok(raft_client(channel))
    }

    fn record_failure(&self, error: &str) {
        // Reconnect, because a dead connection would block all traffic to the peer.
        let mut cached = self.channel.lock().unwrap_or_else(PoisonError::into_inner);
        cached.take_if(|(_, created)| created.elapsed() >= REDIAL_INTERVAL);
        drop(cached);
        self.network.contacts.record_failure(self.target, &self.member, error);
    }
}

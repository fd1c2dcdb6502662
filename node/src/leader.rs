//! Tracks the current Raft leader and the gRPC channel to it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tidewire_proto::node::v1::{ConfirmOwnershipRequest, ConfirmOwnershipResponse};
use tidewire_proto::transport::node_client;
use tidewire_shared::{Fault, FaultKind, Remedy};
use tidewire_tls::{Dialer, MemberCredentials, dns_problem};
use tokio::sync::watch;
use tonic::transport::Channel;

/// The timeout for connecting to a coordinator. It allows for a busy host or a nearby data centre
/// without delaying the attempt on the next coordinator.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The additional time for resolving a name.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);
/// HTTP/2 keepalive interval and timeout, which detect an unresponsive coordinator.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of an ownership request. The caller then retries, possibly against a new leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// The node's view of the current leader. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct LeaderClient {
    state: Arc<watch::Sender<LeaderState>>,
    dialer: Dialer,
}

#[derive(Clone, Debug, Default)]
struct LeaderState {
    /// The leader's endpoint. After a redirect, it has not been tried yet.
    endpoint: Option<String>,
    /// The channel of the established session.
    channel: Option<Channel>,
}

impl LeaderClient {
    pub(crate) fn new(dialer: Dialer) -> Self {
        let dialer = dialer.with_timeouts(CONNECT_TIMEOUT, KEEPALIVE_INTERVAL);
        Self { state: Arc::default(), dialer }
    }

    /// Opens a channel to any coordinator.
    pub(crate) async fn connect(&self, endpoint: &str) -> Result<Channel, String> {
        Ok(self.connect_with_local_address(endpoint).await?.0)
    }

    /// Like [`Self::connect`], but also returns the node's end of the connection.
    pub(crate) async fn connect_with_local_address(
        &self,
        endpoint: &str,
    ) -> Result<(Channel, Option<SocketAddr>), String> {
        let connection = self.dialer.connect_with_local_address(endpoint);
        // A slow DNS lookup continues in the background, while the node tries the other
        // coordinators.
        match tokio::time::timeout(CONNECT_TIMEOUT + LOOKUP_TIMEOUT, connection).await {
            Ok(connected) => {
                connected.map_err(|fault| format!("{}; {}", fault.message, fault.remedy))
            }
            Err(_) => {
                Err(dns_problem(endpoint).unwrap_or_else(|| "cannot connect: timed out".to_owned()))
            }
        }
    }

    /// Returns the node's credentials if it connects with TLS.
    pub(crate) fn credentials(&self) -> Option<&MemberCredentials> {
        if self.dialer.uses_tls() { self.dialer.credentials() } else { None }
    }

    pub(crate) fn endpoint(&self) -> Option<String> {
        self.state.borrow().endpoint.clone()
    }

    pub(crate) fn redirect_to(&self, leader: String) {
        self.state.send_replace(LeaderState { endpoint: Some(leader), channel: None });
    }

    pub(crate) fn set_connected(&self, endpoint: &str, channel: Channel) {
        self.state.send_replace(LeaderState {
            endpoint: Some(endpoint.to_owned()),
            channel: Some(channel),
        });
    }

    pub(crate) fn clear(&self) {
        self.state.send_replace(LeaderState::default());
    }

    /// Waits for an established session and returns its channel.
    pub(crate) async fn channel(&self) -> Option<Channel> {
        let mut state = self.state.subscribe();
        let state = state.wait_for(|state| state.channel.is_some()).await.ok()?;
        state.channel.clone()
    }

    /// Checks with a linearizable read that an epoch is still current.
    ///
    /// # Errors
    /// [`FaultKind::Coordination`] if no leader responds.
    pub(crate) async fn confirm(
        &self,
        request: ConfirmOwnershipRequest,
    ) -> Result<ConfirmOwnershipResponse, Fault> {
        let call = async {
            let channel = self.channel().await?;
            Some(node_client(channel).confirm_ownership(request).await)
        };
        match tokio::time::timeout(CONFIRM_TIMEOUT, call).await {
            Ok(Some(Ok(response))) => Ok(response.into_inner()),
            Ok(Some(Err(status))) => Err(unconfirmed(&format!(
                "the leader did not confirm the assignment: {}",
                status.message()
            ))),
            Ok(None) => Err(unconfirmed("the node is stopping")),
            Err(_) => Err(unconfirmed("no leader responded within 3 s")),
        }
    }
}

/// Returns the error for an epoch that no leader has confirmed.
fn unconfirmed(reason: &str) -> Fault {
    Fault::new(FaultKind::Coordination, "coordinators", reason).remedy(Remedy::run(
        "check that a majority of the coordinators is running",
        "tidewire cluster status",
    ))
}

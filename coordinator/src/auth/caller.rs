//! The identity of a caller, and the name under which the audit log records it.

use std::net::IpAddr;

use tidewire_coordinator_core::ClusterState;
use tidewire_coordinator_core::state::token::{StoredToken, TokenHash};
use tidewire_proto::convert::CALLER_METADATA;
use tidewire_shared::{NodeName, Remedy};
use tidewire_tls::{CertificateRole, ClusterTlsMode, ConnectionInfo, PeerIdentity};
use tonic::{Request, Status};

use crate::{clock, error};

/// Metadata key that marks a forwarded call. Its value is the client's IP address. A client cannot
/// pass a value through a follower of any release, because a marked call is not forwarded.
pub(crate) const RELAYED_METADATA: &str = "tidewire-relayed";
/// Maximum length of a self-reported name, which is ASCII.
const CLAIMED_NAME_MAX: usize = 128;

/// Who made a call that the authorization layer let through.
#[derive(Clone, Debug, Default)]
pub(crate) enum Caller {
    /// The method or the coordinator does not require credentials.
    #[default]
    Anonymous,
    /// A coordinator or node, identified by its certificate.
    Member(PeerIdentity),
    /// The holder of a token.
    Bearer(Bearer),
}

impl Caller {
    /// Returns the caller of a request.
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }

    /// Returns the name to record in the audit log and in task histories. `mode` is the TLS mode of
    /// this coordinator.
    pub(crate) fn audit_name(&self, request: &Request<()>, mode: Option<ClusterTlsMode>) -> String {
        match self {
            Self::Bearer(bearer) => format!("token:{}", bearer.token.name),
            Self::Member(peer) => peer.to_string(),
            Self::Anonymous => {
                let text = |key| request.metadata().get(key).and_then(|value| value.to_str().ok());
                let origin = (request.extensions().get())
                    .map(|connection| origin(connection, text(RELAYED_METADATA), mode))
                    .unwrap_or_default();
                let claimed = text(CALLER_METADATA).unwrap_or_default();
                match claimed.get(..CLAIMED_NAME_MAX).unwrap_or(claimed) {
                    "" => format!("anonymous{origin}"),
                    claimed => format!("anonymous{origin} ({claimed})"),
                }
            }
        }
    }

    /// Refuses a caller whose certificate was issued to another node.
    pub(crate) fn check_node(&self, node: &NodeName) -> Result<(), Status> {
        match self {
            Self::Member(peer) if !peer.may_act_as(node.as_str()) => Err(error::not_allowed(
                &format!("node {node}"),
                &format!("the client certificate belongs to {peer}"),
                "start the node under the name in its certificate, or issue it a new one",
            )),
            _ => Ok(()),
        }
    }
}

/// Describes where a call comes from. `relayed` is the client's address according to a follower.
///
/// Only a coordinator's certificate proves that address. Where followers relay in plaintext, it is
/// shown beside the address of the connection, which a client cannot choose.
fn origin(
    connection: &ConnectionInfo,
    relayed: Option<&str>,
    mode: Option<ClusterTlsMode>,
) -> String {
    let remote = connection.remote.ip().to_canonical();
    let is_coordinator =
        connection.peer.as_ref().is_some_and(|peer| peer.role == CertificateRole::Coordinator);
    let may_be_follower = !connection.tls && matches!(mode, None | Some(ClusterTlsMode::Allow));
    match relayed.map(str::parse::<IpAddr>) {
        Some(Ok(client)) if is_coordinator => format!("@{client}"),
        Some(Ok(client)) if may_be_follower => format!("@{client} via {remote}"),
        // Nothing proves the relayed address.
        Some(_) => format!(" via {remote}"),
        None => format!("@{remote}"),
    }
}

/// A token that a caller has presented.
#[derive(Clone, Debug)]
pub(crate) struct Bearer {
    pub(crate) hash: TokenHash,
    pub(crate) token: StoredToken,
    /// Whether the hash is this coordinator's `adminTokenHash`.
    is_configured: bool,
}

impl Bearer {
    /// Looks a token up, whether or not it has expired.
    ///
    /// The configured admin token works before its import, which waits until this coordinator
    /// leads.
    pub(super) fn find(
        state: &ClusterState,
        hash: &TokenHash,
        is_configured: bool,
    ) -> Option<Self> {
        let token = match state.tokens().get(hash) {
            Some(token) => token.clone(),
            None if is_configured => state.tokens().pending_import(hash, clock::wall_now())?,
            None => return None,
        };
        Some(Self { hash: hash.clone(), token, is_configured })
    }

    /// Fails if the token has expired or been revoked.
    pub(crate) fn check(&self, state: &ClusterState) -> Result<(), Status> {
        let message = if self.token.is_expired(clock::wall_now()) {
            "has expired"
        } else if Self::find(state, &self.hash, self.is_configured).is_none() {
            "has been revoked"
        } else {
            return Ok(());
        };
        let role = self.token.role;
        let command = if role.is_join() { "cluster join-token" } else { "token create NAME" };
        let remedy = Remedy::run(
            "ask an administrator for a new one",
            format!("tidewire {command} --role {role}"),
        );
        Err(error::unauthenticated(&format!("token {}", self.token.name), message, remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_coordinator_certificate_vouches_for_a_relayed_address() {
        let (client, prefer) = (Some("192.0.2.1"), Some(ClusterTlsMode::Prefer));
        for (tls, role, relayed, mode, expected) in [
            (false, None, None, None, "@10.0.0.2"),
            (false, None, client, None, "@192.0.2.1 via 10.0.0.2"),
            (false, None, client, Some(ClusterTlsMode::Allow), "@192.0.2.1 via 10.0.0.2"),
            (false, None, Some("1"), None, " via 10.0.0.2"),
            (true, Some(CertificateRole::Coordinator), client, prefer, "@192.0.2.1"),
            (true, Some(CertificateRole::Coordinator), Some("1"), prefer, " via 10.0.0.2"),
            (true, Some(CertificateRole::Node), client, prefer, " via 10.0.0.2"),
            (true, None, client, Some(ClusterTlsMode::Allow), " via 10.0.0.2"),
            (false, None, client, prefer, " via 10.0.0.2"),
        ] {
            let remote = "[::ffff:10.0.0.2]:5000".parse().expect("an address");
            let peer = role.map(|role| PeerIdentity::new(role, "m1"));
            assert_eq!(
                origin(&ConnectionInfo { certificate: None, remote, tls, peer }, relayed, mode),
                expected
            );
        }
    }
}

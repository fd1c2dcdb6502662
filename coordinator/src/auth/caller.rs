//! The identity of a caller, and the name under which the audit log records it.

use tidewire_coordinator_core::ClusterState;
use tidewire_coordinator_core::token::{Token, TokenHash};
use tidewire_proto::convert::CALLER_METADATA;
use tidewire_shared::NodeName;
use tidewire_tls::PeerIdentity;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use crate::api::error;
use crate::clock;

/// Starts the audit name of a caller with a token, and of no other caller.
const TOKEN_PREFIX: &str = "token:";
/// Maximum length of a self-reported name, in characters.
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

    /// Returns the name to record in the audit log and in task histories.
    pub(crate) fn audit_name(&self, metadata: &MetadataMap, has_tls: bool) -> String {
        if let Self::Bearer(bearer) = self {
            return format!("{TOKEN_PREFIX}{}", bearer.token.name);
        }
        let claimed = metadata.get(CALLER_METADATA).and_then(|name| name.to_str().ok());
        let claimed: String = claimed.unwrap_or_default().chars().take(CLAIMED_NAME_MAX).collect();
        // A plaintext cluster records plain names as release 0.1.0 did, but it may be secured later.
        if has_tls || claimed.contains(':') {
            format!("unauthenticated:{claimed}")
        } else {
            claimed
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

/// A token that a caller has presented.
#[derive(Clone, Debug)]
pub(crate) struct Bearer {
    pub(crate) hash: TokenHash,
    pub(crate) token: Token,
    /// Whether the hash is this coordinator's `adminTokenHash`.
    is_configured: bool,
}

impl Bearer {
    /// Looks a token up, whether or not it has expired.
    ///
    /// The configured admin token works before its import. Otherwise no one could finalize the
    /// upgrade of a cluster whose version does not allow storing tokens yet.
    pub(super) fn find(
        state: &ClusterState,
        hash: &TokenHash,
        is_configured: bool,
    ) -> Option<Self> {
        let token = match state.tokens().get(hash) {
            Some(token) => token.clone(),
            None if is_configured => state.tokens().pending_import(hash, clock::wall_ms())?,
            None => return None,
        };
        Some(Self { hash: hash.clone(), token, is_configured })
    }

    /// Fails if the token has expired or been revoked.
    pub(crate) fn check(&self, state: &ClusterState) -> Result<(), Status> {
        let message = if self.token.is_expired(clock::wall_ms()) {
            "has expired"
        } else if Self::find(state, &self.hash, self.is_configured).is_none() {
            "has been revoked"
        } else {
            return Ok(());
        };
        let command = if self.token.role.is_join() { "cluster join-token" } else { "token create" };
        let remedy = format!("ask an administrator for a new one from `tidewire {command}`");
        Err(error::unauthenticated(&format!("token {}", self.token.name), message, &remedy))
    }
}

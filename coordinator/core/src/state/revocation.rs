//! Revoked member identities in the replicated state.
//!
//! A revocation names a member and a time, not a certificate, because the cluster does not know the
//! certificates that were issued offline (docs/adr/0031-revoke-members-by-name-and-time.md).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::NodeName;

/// Maximum number of revoked identities. None is ever dropped, because its certificates may have
/// any lifetime.
pub const MAX_REVOCATIONS: usize = 10_000;

/// A member's role and name. Only append variants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberName {
    /// A coordinator.
    Coordinator(NodeName),
    /// A node.
    Node(NodeName),
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(name) => write!(f, "coordinator {name}"),
            Self::Node(name) => write!(f, "node {name}"),
        }
    }
}

/// The latest revocation of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The member's certificates are invalid if they were first issued at or before this time, in
    /// Unix milliseconds. A renewed certificate keeps the time at which its original was issued, so
    /// a renewal does not escape the revocation.
    pub issued_until_ms: i64,
    /// The requester, as in the audit log.
    pub by: String,
}

/// All revoked identities.
pub type Revocations = Arc<BTreeMap<MemberName, Revocation>>;

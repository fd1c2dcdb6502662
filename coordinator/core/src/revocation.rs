//! Revoked member identities in the replicated state.
//!
//! A revocation names a member and a time, not a certificate, because the cluster does not know the
//! certificates that were issued offline (docs/adr/0031-revoke-members-by-name-and-time.md).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::NodeName;

use crate::apply::ApplyResult;
use crate::outcome::{Outcome, Rejection, RejectionCode};
use crate::state::ClusterState;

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
    /// Certificates that were first issued at or before this time, in Unix milliseconds, are invalid.
    pub issued_until_ms: i64,
    /// The requester, as in the audit log.
    pub by: String,
}

/// All revoked identities.
pub type Revocations = Arc<BTreeMap<MemberName, Revocation>>;

impl ClusterState {
    /// Returns the revoked identities.
    #[must_use]
    pub fn revocations(&self) -> &Revocations {
        &self.revocations
    }
}

/// Revokes a member's certificates. The time never falls, so no certificate becomes valid again.
pub(crate) fn apply(
    state: &mut ClusterState,
    member: &MemberName,
    issued_until_ms: i64,
    by: &str,
) -> ApplyResult {
    match state.revocations.get(member) {
        Some(earlier) if earlier.issued_until_ms >= issued_until_ms => Ok(Outcome::Unchanged),
        None if state.revocations.len() >= MAX_REVOCATIONS => {
            let message =
                format!("the cluster has reached its limit of {MAX_REVOCATIONS} revocations");
            Err(Rejection::new(RejectionCode::Refused, member, message)
                .with_remedy("replace the CA instead: see docs/guides/tls.md"))
        }
        _ => {
            let revocation = Revocation { issued_until_ms, by: by.to_owned() };
            Arc::make_mut(&mut state.revocations).insert(member.clone(), revocation);
            Ok(Outcome::Done)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: usize) -> MemberName {
        MemberName::Node(format!("n{number}").parse().expect("a name"))
    }

    #[test]
    fn revocations_are_bounded_and_never_move_backwards() {
        let mut state = ClusterState::default();
        for number in 0..MAX_REVOCATIONS {
            assert_eq!(apply(&mut state, &node(number), 5, ""), Ok(Outcome::Done));
        }
        let refused = apply(&mut state, &node(MAX_REVOCATIONS), 5, "").expect_err("full");
        assert_eq!(refused.code, RejectionCode::Refused);
        assert_eq!(apply(&mut state, &node(0), 6, ""), Ok(Outcome::Done));
        assert_eq!(apply(&mut state, &node(0), 4, ""), Ok(Outcome::Unchanged));
        assert_eq!(state.revocations()[&node(0)].issued_until_ms, 6);
    }
}

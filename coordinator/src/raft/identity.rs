//! A coordinator's persistent Raft identity.
//!
//! The member ID is tied to the votes and acknowledged entries on this disk. The leader assigns it
//! and never reuses it, so a coordinator that returns with an empty disk is a new member.

use serde::{Deserialize, Serialize};
use tidewire_shared::ClusterId;

use super::types::MemberId;

/// The identity stored in a coordinator's data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CoordinatorIdentity {
    /// The Raft member ID.
    pub(crate) id: MemberId,
    /// The name under which the coordinator joined.
    pub(crate) name: String,
    /// The cluster ID. Messages from other clusters are rejected.
    pub(crate) cluster: ClusterId,
}

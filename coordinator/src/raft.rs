//! The replicated log: openraft over redb and gRPC.
//!
//! openraft types stay inside this module; other modules use a [`RaftHandle`]. This module stores
//! and replicates commands and applies them in the same order on every member.
//! `tidewire-coordinator-core` defines their effect.
//!
//! ```text
//!   propose ─► Handle ─► openraft ─► log_store   (log.redb, fsync before every response)
//!                          │   └───► network     (gRPC to the other coordinators)
//!                          └───────► state_machine ─► watch<Arc<ClusterState>>
//!                                        └ snapshot (state.redb)
//! ```

mod channels;
pub(crate) mod codec;
mod disk;
mod disk_health;
mod election;
pub(crate) mod handle;
mod identity;
mod log_store;
mod membership;
pub(crate) mod network;
mod outage;
mod peer;
pub(crate) mod restore;
mod snapshot;
pub(crate) mod start;
mod state_machine;
mod types;
pub(crate) mod upgrade;

pub(crate) use handle::{ProposeError, RaftHandle, ReadError};
pub(crate) use identity::CoordinatorIdentity;
pub(crate) use membership::{ChangeError, MembershipPermit};
pub(crate) use network::AddressedMessage;
pub(crate) use types::RaftMember;

#[cfg(test)]
mod tests;

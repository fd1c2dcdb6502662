//! The services that nodes and other coordinators call.

pub(crate) mod member;
pub(crate) mod node;
pub(crate) mod peer;
pub(crate) mod raft;

//! The gRPC services and their handlers.
//!
//! `admin` dispatches to one handler module per subject. Handlers build on `context`, `validate`,
//! `view` and `error`, and never import `admin`.

pub(crate) mod admin;
mod alert;
mod audit;
pub(crate) mod caller;
mod certificate;
mod cluster;
mod connection;
mod context;
mod cutover;
mod document;
pub(crate) mod drill;
pub(crate) mod enroll;
pub(crate) mod error;
mod inspect;
mod lifecycle;
pub(crate) mod member;
pub(crate) mod membership;
pub(crate) mod node;
pub(crate) mod peer;
pub(crate) mod raft;
pub(crate) mod recovery;
mod relay;
mod rewind;
mod secret;
mod snapshot;
mod table_lookup;
mod tail;
mod task;
mod topics;
mod validate;
mod verify;
mod view;
mod waive;

pub(crate) use context::{ApiContext, StartupState};
pub(crate) use relay::RELAYED_METADATA;

#[cfg(test)]
mod tests;
pub(crate) mod token;

//! The replicated state, which every coordinator derives from the Raft log, and the commands that
//! change it.
//!
//! It uses only ordered maps, so the same log serializes to the same bytes on every member. Node
//! liveness is not replicated: only the leader tracks it.
//!
//! `cluster` assembles the types of the other modules, and `query` answers questions that span
//! several of them.

pub mod activity;
pub mod alert;
pub mod audit;
pub mod cluster;
pub mod command;
pub mod drill;
pub mod invariant;
pub mod node;
pub mod outcome;
pub mod query;
pub mod registered;
pub mod request;
pub mod revocation;
pub mod stored;
pub mod table_summary;
pub mod task;
pub mod token;
pub mod vault;
pub mod verdicts;

pub(crate) mod collections;
mod spec_text;

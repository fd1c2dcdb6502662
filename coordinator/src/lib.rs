//! The coordinator process: Raft storage, gRPC services and the leader's reconcile loop.
//!
//! The decision logic is in `tidewire-coordinator-core`. This crate adds disk, network and clock
//! access.
//!
//! ```text
//!   api ──► raft::Handle ──► openraft ──► apply (core)
//!             ▲                              │ watch
//!   nodes ◄─► leader: sessions, reconcile (core), proposals
//! ```

mod alert;
mod api;
mod auth;
mod backup;
mod clock;
pub mod config;
mod error;
mod formation;
mod grpc;
mod leader;
mod metrics;
mod raft;
mod random_id;
mod readiness;
pub mod restore;
mod server;
mod startup;
mod vault;

pub use auth::{generate_token, hash_token};
pub use backup::MAGIC as BACKUP_MAGIC;
pub use config::{CoordinatorConfig, TimingConfig};
pub use server::{StartupHooks, run, run_with};
pub use tidewire_coordinator_core::state::token::TokenHash;
pub use vault::create_key_file;

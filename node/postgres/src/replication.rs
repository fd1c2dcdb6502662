//! A replication client built on `postgres-protocol` (PostgreSQL documentation, "Streaming
//! Replication Protocol").
//!
//! * [`client`]: replication commands.
//! * [`reader`]: batches of undecoded frames.
//! * [`changes`]: the same batches, from the stream or from [`catch_up`], which reads a backlog by
//!   SQL.
//! * `feedback`: standby status updates, sent from a separate task.
//!
//! The walsender flushes after every message, so reading as soon as data arrives wastes CPU on
//! wakeups. Under load, `pace` lets data accumulate for a few milliseconds with the socket
//! deregistered from the poller.

pub mod catch_up;
pub mod changes;
mod cipher;
pub mod client;
mod feedback;
mod frames;
mod pace;
mod read_half;
pub mod reader;
mod timeline;

pub use changes::ChangeReader;
pub use client::ReplicationClient;
pub use feedback::Feedback;
pub use reader::{RawBatch, StreamReader};
pub use timeline::TimelineGuard;

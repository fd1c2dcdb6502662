//! The PostgreSQL client: connections, replication stream, slots, publications and catalog.
//!
//! * [`source`]: hosts and credentials. Every connection is opened from a [`SourceConnector`].
//! * [`connect`]: SQL connections ([`Sql`]) to the first writable host.
//! * [`hosts`], [`SlotServer`]: the standbys, and the server that has the slot.
//! * [`replication`]: the streaming replication protocol.
//! * [`snapshot`]: reading existing rows in chunks.
//! * [`slot`], [`publication`]: create, monitor and drop the task's objects.
//! * [`publication_mark`]: catalog rows used to detect external changes to a publication.
//! * [`server`], [`catalog`], [`inheritance`], [`precheck`]: collect facts for
//!   `tidewire-cdc`.
//! * [`hypertables`]: the chunks of TimescaleDB.
//! * [`discover`]: connection tests, and listing of databases and tables.
//! * [`heartbeat`]: keeps the stream advancing on an idle database.
//!
//! This crate does not decode rows. It passes frames to `tidewire-cdc` unchanged.

pub mod assessment;
pub mod catalog;
pub mod connect;
pub mod discover;
mod fault;
pub mod heartbeat;
pub mod hosts;
pub mod hypertables;
pub mod inheritance;
pub mod inventory;
pub mod open_transaction;
mod parameter;
mod partitions;
mod password;
pub mod precheck;
mod prepared;
mod privilege;
pub mod publication;
pub mod publication_mark;
pub mod quote;
pub mod replication;
mod row;
pub mod server;
pub mod session;
pub mod slot;
mod slot_server;
pub mod snapshot;
pub mod source;
pub mod tls;
mod transport;
mod wire;

pub use connect::Sql;
pub use replication::{ChangeReader, Feedback, RawBatch, ReplicationClient, StreamReader};
pub use slot_server::SlotServer;
pub use source::{SourceConnector, WritableHost};

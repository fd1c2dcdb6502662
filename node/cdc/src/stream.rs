//! The path of a row, from the replication stream or a snapshot to the encoded record.
//!
//! * [`catalog`]: what the task remembers about its tables, and how that differs from the source.
//! * [`recovery`]: how a task continues after a lost slot, or on another server.
//! * [`batch`]: the arena that holds row changes.
//! * [`transform`]: masks and outbox routing.
//! * [`snapshot`]: delivery of existing rows within the stream.
//! * [`table_set`]: the tables and topics that a stream delivers, and how they change.
//! * [`tracker`]: the owner of the tables' states while the stream runs.
//! * [`decode`]: conversion of the stream to relations and changes.
//! * [`encode`]: record formats with their readers, keys and partitioning.
//! * [`consumer`]: the definitions with which other systems read those records.

pub mod batch;
pub mod catalog;
pub mod consumer;
pub mod decode;
pub mod encode;
pub mod recovery;
pub mod snapshot;
pub mod table_set;
pub mod tracker;
pub mod transform;

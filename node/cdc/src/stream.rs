//! What the steps of a running stream share.
//!
//! * [`batch`]: the arena that holds row changes.
//! * [`transform`]: masks and outbox routing.
//! * [`table_set`]: the tables and topics that a stream delivers, and how they change.
//! * [`tracker`]: the owner of the tables' states while the stream runs.

pub mod batch;
pub mod table_set;
pub mod tracker;
pub mod transform;

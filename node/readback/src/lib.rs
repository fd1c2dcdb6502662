//! Interprets the records that a task of either route has delivered. This crate does no I/O.
//!
//! * [`drill`]: whether a failover drill has lost or repeated records.
//! * [`rehearsal`]: whether a task writes the same records as the tool that it is to replace.
//! * [`record_key`]: finding the records of a key.
//! * [`record_merge`]: the order of records from several partitions.

pub mod drill;
pub mod record_key;
pub mod record_merge;
pub mod rehearsal;

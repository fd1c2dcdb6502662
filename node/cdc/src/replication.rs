//! Slots, publications, and the positions at which a replication stream can continue.
//!
//! * [`holder`]: ownership of replication slots.
//! * [`catch_up`]: when and in which ranges a backlog is read by SQL.
//! * [`publication_mark`]: detection of temporary gaps in a publication.
//! * [`publish`]: contents of managed publications.
//! * [`reconnect`], [`rewind`]: validation of resume and rewind positions.
//! * [`topology`]: the hosts of a source, their copies of a slot, and the effect of a failover.
//! * [`progress`]: durable and confirmed positions.

pub mod catch_up;
pub mod holder;
pub mod progress;
pub mod publication_mark;
pub mod publish;
pub mod reconnect;
pub mod rewind;
pub mod topology;

//! Runs change data capture (CDC) tasks, which stream row changes from PostgreSQL to Kafka.

mod catch_up;
pub(crate) mod compare;
mod dead_letters;
mod delivery;
mod monitor;
pub(crate) mod pipeline;
pub(crate) mod publication;
pub(crate) mod selection;
mod snapshot;
pub(crate) mod startup;
pub(crate) mod state;
pub(crate) mod succession;
mod tables;
mod wal;
pub(crate) mod work_order;

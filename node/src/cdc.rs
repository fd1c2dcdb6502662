//! Runs change data capture (CDC) tasks, which stream row changes from PostgreSQL to Kafka.

mod backfill;
mod catch_up;
mod dead_letters;
mod delivery;
mod monitor;
pub(crate) mod pipeline;
pub(crate) mod publication;
pub(crate) mod selection;
pub(crate) mod startup;
pub(crate) mod state;
pub(crate) mod succession;
mod tables;
pub(crate) mod verify;
mod wal;
pub(crate) mod work_order;

//! Runs copy tasks, which copy topics from one Kafka cluster to another.

mod admission;
mod bad_records;
mod delivery;
pub(crate) mod end_offsets;
mod groups;
mod metadata_sync;
mod monitor;
pub(crate) mod pipeline;
mod read;
pub(crate) mod startup;
pub(crate) mod state;
pub(crate) mod work_order;

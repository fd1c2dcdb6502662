//! Runs copy tasks, which copy topics from one Kafka cluster to another.

mod admission;
mod bad_records;
pub(crate) mod clean_up;
pub(crate) mod clients;
mod codecs;
pub(crate) mod compare;
pub(crate) mod cutover;
mod deletions;
mod delivery;
mod empty_shard;
pub(crate) mod end_offsets;
pub(crate) mod groups;
mod inspection;
mod join;
pub(crate) mod listing;
mod map_keeper;
mod maps;
mod metadata_sync;
mod monitor;
mod partition_log;
pub(crate) mod pipeline;
mod positions;
mod prepare;
mod read;
mod schemas;
mod slot;
pub(crate) mod startup;
pub(crate) mod state;
pub(crate) mod succession;
mod target_ends;
pub(crate) mod translate;
mod truncation;
pub(crate) mod work_order;

/// Returns the size of a record's key, value or header value, which is 0 for null.
fn nullable_len(bytes: Option<&[u8]>) -> u64 {
    bytes.map_or(0, <[u8]>::len) as u64
}

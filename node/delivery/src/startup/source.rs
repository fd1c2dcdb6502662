//! The positions of both kinds of source, and the parameters with which their streams start.

use std::fmt::Debug;
use std::hash::Hash;

use tidewire_shared::{KafkaPosition, Lsn, PgPosition};

/// A shard's position in its source.
pub trait SourcePosition: Clone + Debug + PartialEq + Eq + Hash {
    /// Parameters for opening the source stream once the position is verified.
    type StreamParams: Clone + Debug + PartialEq + Eq + Hash;
}

/// Parameters for starting a PostgreSQL replication stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StreamParams {
    /// LSN for `START_REPLICATION`.
    pub from: Lsn,
    /// The server's timeline, which is recorded in subsequent positions.
    pub timeline: u32,
    /// The fingerprint of the decoding settings, which is recorded in subsequent positions.
    pub fingerprint: u64,
}

impl SourcePosition for PgPosition {
    type StreamParams = StreamParams;
}

/// The position at which to start consuming a partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SourcePartition {
    /// Source topic.
    pub topic: String,
    /// Partition number.
    pub partition: u32,
    /// Offset of the first record to read.
    pub offset: i64,
    /// Leader epoch of the preceding record, if known. Used to detect log truncation.
    pub leader_epoch: Option<i32>,
}

impl SourcePartition {
    /// Returns a position without a leader epoch, at which log truncation is not detected.
    #[must_use]
    pub fn new(topic: &str, partition: u32, offset: i64) -> Self {
        Self { topic: topic.to_owned(), partition, offset, leader_epoch: None }
    }
}

impl SourcePosition for KafkaPosition {
    type StreamParams = Vec<SourcePartition>;
}

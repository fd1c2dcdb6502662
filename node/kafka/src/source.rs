//! The Kafka source consumer, which merges the committed records of many partitions into one
//! stream.
//!
//! It uses no consumer group: Tidewire assigns the partitions and stores positions with the output.
//! The user therefore needs only Read and Describe on the topics.
//!
//! Failures that librdkafka recovers from, such as disconnects and leader changes, appear only in
//! [`SourceConsumer::unreachable`] and [`SourceConsumer::refusal`]. Any other error ends the
//! consumer, and the caller recreates it from the last durable positions.

mod consumer;
mod fetch_error;
mod fetched;
mod leaders;
mod ranges;
mod reader;
mod slots;
mod watch;

use std::time::Instant;

pub use consumer::SourceConsumer;
pub(crate) use fetch_error::diagnose;
pub use fetched::{FetchedItem, FetchedItems, FetchedRecords, SourceRecord};
pub use ranges::PartitionRange;
pub use reader::{RangeReader, scan};
pub use tidewire_delivery::startup::SourcePartition;
use tidewire_shared::Fault;

use crate::limits::SourceLimits;

/// An ongoing outage of the source.
#[derive(Clone, Debug)]
pub struct SourceOutage {
    /// When the source stopped responding.
    pub since: Instant,
    /// The cause of the outage.
    pub fault: Fault,
}

/// Returns the name of a partition as the object of a [`Fault`].
fn error_object(partition: &SourcePartition) -> String {
    format!("topic {}, partition {}", partition.topic, partition.partition)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_and_batches_are_send() {
        fn assert_send<T: Send>() {}
        assert_send::<SourceConsumer>();
        assert_send::<FetchedRecords>();
    }
}

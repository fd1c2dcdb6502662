//! Memory and batch limits of the source consumer.

use std::time::Duration;

use crate::config::FAR_ROUND_TRIP;

/// Prefetch and batch size limits.
///
/// One client uses about `queue_bytes` plus a decompressed `fetch_bytes` per broker, excluding the
/// `FetchedRecords` batches that the caller holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceLimits {
    /// Maximum bytes prefetched.
    pub queue_bytes: u64,
    /// Maximum records prefetched. Each has about 300 bytes of librdkafka overhead.
    pub queue_records: u32,
    /// Maximum compressed size of one fetch response.
    pub fetch_bytes: u64,
    /// Maximum bytes per partition in one fetch response.
    pub partition_bytes: u64,
    /// Maximum records in one `FetchedRecords`.
    pub batch_records: usize,
    /// Target size of the keys and values in one `FetchedRecords`.
    pub batch_bytes: usize,
    /// How long a broker waits for new records before responding to a fetch. This is the delay of
    /// `FetchedItem::EndOfPartition` after the last record, and the request interval of an idle
    /// consumer. The librdkafka consumer waits at most 500 ms.
    pub fetch_wait: Duration,
}

impl Default for SourceLimits {
    fn default() -> Self {
        Self {
            queue_bytes: 16 << 20,
            queue_records: 50_000,
            fetch_bytes: 4 << 20,
            partition_bytes: 1 << 20,
            batch_records: 2_000,
            batch_bytes: 1 << 20,
            fetch_wait: Duration::from_millis(500),
        }
    }
}

impl SourceLimits {
    /// Returns suitable limits for a shard with `count` partitions.
    #[must_use]
    pub fn for_partitions(count: usize) -> Self {
        match count {
            0..=256 => Self::for_few(),
            _ => Self::for_many(),
        }
    }

    /// Returns limits for a shard with few partitions. The client's queue is small because the
    /// shard reads ahead into a queue of its own, within the node's memory budget.
    fn for_few() -> Self {
        Self { queue_bytes: 2 << 20, batch_bytes: 512 << 10, ..Self::default() }
    }

    /// Returns limits for a consumer of many partitions.
    ///
    /// librdkafka lists every partition in each fetch, and brokers respond for each one even if it
    /// is idle. With thousands of partitions, fewer and larger fetches are cheaper.
    fn for_many() -> Self {
        let defaults = Self::default();
        Self {
            partition_bytes: defaults.fetch_bytes,
            fetch_wait: Duration::from_secs(4),
            ..defaults
        }
    }

    /// Adapts the limits to brokers that are `round_trip` away. librdkafka keeps one fetch per
    /// broker in flight, so a single partition must be able to fill a distant broker's response.
    #[must_use]
    pub fn at_distance(self, round_trip: Duration) -> Self {
        if round_trip < FAR_ROUND_TRIP {
            return self;
        }
        Self { partition_bytes: self.fetch_bytes, ..self }
    }
}

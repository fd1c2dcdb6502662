//! The Kafka source consumer, which merges the committed records of many partitions into one
//! stream.
//!
//! It uses no consumer group: Tidewire assigns the partitions and stores positions with the output.
//! The user therefore needs only Read and Describe on the topics.
//!
//! Failures that librdkafka recovers from, such as disconnects and leader changes, appear only in
//! [`Consumer::unreachable`]. Any other error ends the consumer, and the caller recreates it from
//! the last durable positions.

mod fetch_error;
mod fetched;
mod fetcher;
mod fetcher_pool;
mod leaders;
mod load;
mod scan;
mod slots;

pub use fetched::{Fetched, Item, Items, SourceRecord};
pub use scan::scan;

use std::ops::Range;
use std::time::{Duration, Instant};

use tidewire_shared::Fault;

use crate::config::Settings;
use fetcher_pool::FetcherPool;

/// Prefetch and batch size limits.
///
/// One client uses about `queue_bytes` plus a decompressed `fetch_bytes` per broker, excluding the
/// [`Fetched`] batches that the caller holds. `busy_policy` can add a second client, which doubles
/// the memory, connections, logins and librdkafka threads (one per broker, plus a few).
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
    /// Maximum records in one [`Fetched`].
    pub batch_records: usize,
    /// Target size of the keys and values in one [`Fetched`].
    pub batch_bytes: usize,
    /// How long a broker waits for new records before responding to a fetch. This is the delay of
    /// [`Item::EndOfPartition`] after the last record, and the request interval of an idle
    /// consumer.
    pub fetch_wait: Duration,
    /// Moves busy partitions to a dedicated client; `None` uses a single client. A fetch covers all
    /// partitions of its client. If it omits a busy partition because the queue was briefly full,
    /// that partition stalls for the whole `fetch_wait`.
    pub busy_policy: Option<BusyPartitionPolicy>,
}

/// Determines which partitions get a dedicated client. If that client cannot connect, the main one
/// reads all partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BusyPartitionPolicy {
    /// Bytes per second at which a partition counts as busy, including librdkafka's per-record
    /// overhead.
    pub busy_bytes: u64,
    /// A partition moves back after delivering less than `busy_bytes` in this period. Also the
    /// retry interval after the dedicated client fails.
    pub quiet_period: Duration,
}

impl Default for BusyPartitionPolicy {
    /// The threshold is a quarter of the default prefetch queue.
    fn default() -> Self {
        Self { busy_bytes: 4 << 20, quiet_period: Duration::from_secs(60) }
    }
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
            busy_policy: None,
        }
    }
}

impl SourceLimits {
    /// Returns suitable limits for `count` partitions.
    #[must_use]
    pub fn for_partitions(count: usize) -> Self {
        match count {
            0..=256 => Self::default(),
            _ => Self::for_many(),
        }
    }

    /// Returns limits for a consumer of many partitions.
    ///
    /// librdkafka lists every partition in each fetch, and brokers respond for each one even if it
    /// is idle. With thousands of partitions, fewer and larger fetches are cheaper.
    #[must_use]
    pub fn for_many() -> Self {
        let few = Self::default();
        Self {
            partition_bytes: few.fetch_bytes,
            fetch_wait: Duration::from_secs(4),
            busy_policy: Some(BusyPartitionPolicy::default()),
            ..few
        }
    }

    /// Returns the limits for the dedicated client of busy partitions.
    fn for_busy(self) -> Self {
        let Self { partition_bytes, fetch_wait, busy_policy: busy_apart, .. } = Self::default();
        Self { partition_bytes, fetch_wait, busy_policy: busy_apart, ..self }
    }
}

/// A partition and the position to start consuming from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcePartition {
    /// Name of the topic.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// Offset of the first record to consume.
    pub offset: i64,
    /// Leader epoch of the preceding record, used to detect log truncation (Kafka 2.1 or later).
    /// Without it, only an offset beyond the log end is detected.
    pub leader_epoch: Option<i32>,
}

/// An ongoing outage of the source.
#[derive(Clone, Debug)]
pub struct Unreachable {
    /// When the source stopped responding.
    pub since: Instant,
    /// The cause of the outage.
    pub fault: Fault,
}

/// A blocking consumer for partitions of one cluster, used by one thread at a time.
#[derive(Debug)]
pub struct Consumer {
    fetchers: FetcherPool,
    /// The next unused slot number.
    next_slot: usize,
    error: Option<Fault>,
}

impl Consumer {
    /// Creates the consumer, which connects in the background.
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the property that librdkafka rejects.
    pub fn open(settings: &Settings, limits: SourceLimits) -> Result<Self, Fault> {
        Ok(Self { fetchers: FetcherPool::open(settings, limits)?, next_slot: 0, error: None })
    }

    /// Adds partitions to the assignment and returns their slots: consecutive indexes that are
    /// never reused. Reassigning a partition replaces its previous slot.
    ///
    /// # Errors
    ///
    /// `SourceBusy` for an unknown topic or partition, `SourceDenied` if the user is not
    /// authorized, and `SourceUnreachable` or `SourceLogin` if no broker responds in time.
    pub fn assign(
        &mut self,
        partitions: &[SourcePartition],
        timeout: Duration,
    ) -> Result<Range<usize>, Fault> {
        let slots = self.next_slot..self.next_slot + partitions.len();
        self.fetchers.assign(partitions, &slots.clone().collect::<Vec<_>>(), timeout)?;
        self.next_slot = slots.end;
        Ok(slots)
    }

    /// Stops consuming the given slots. [`Self::next`] returns no more items for them.
    pub fn remove(&mut self, slots: &[usize]) {
        self.fetchers.remove(slots);
    }

    /// Returns the next batch, or `None` if nothing arrives within `timeout`.
    ///
    /// # Errors
    ///
    /// `SourceHistory` for a deleted offset or a truncated log, `SourceState` for a deleted topic,
    /// `SourceDenied` or `SourceLogin` for revoked access, and `Decode` for a corrupt batch. An
    /// error ends the consumer: the partition's earlier records are returned before it, and no
    /// records after it.
    pub fn next(&mut self, timeout: Duration) -> Result<Option<Fetched>, Fault> {
        if let Some(fault) = &self.error {
            return Err(fault.clone());
        }
        let next = self.fetchers.next(timeout);
        self.error = next.as_ref().err().cloned();
        next
    }

    /// Returns since when and why the source has been unreachable. librdkafka retries indefinitely,
    /// so the caller decides when to give up.
    #[must_use]
    pub fn unreachable(&self) -> Option<Unreachable> {
        self.fetchers.unreachable()
    }

    /// Returns whether the brokers respond promptly. If not, an empty queue does not prove that the
    /// consumer has caught up. Like [`Self::unreachable`], call it when no records arrive.
    #[must_use]
    pub fn is_responsive(&self) -> bool {
        self.fetchers.is_responsive()
    }

    /// Returns since when any one broker has had an overdue response. Disconnects are ignored: with
    /// a full queue, the consumer may send no request that would show a recovery.
    #[must_use]
    pub fn unresponsive(&self) -> Option<Unreachable> {
        self.fetchers.unresponsive()
    }

    /// Returns a partition's log start offset and high watermark from the latest fetch response.
    #[must_use]
    pub fn watermarks(&self, slot: usize) -> Option<(i64, i64)> {
        self.fetchers.watermarks(slot)
    }

    /// Returns the total number of Metadata requests sent.
    ///
    /// librdkafka learns of a recreated topic only from metadata, and then silently reads the new
    /// topic from the old offset. Until then, Kafka 3.1 and later reject fetches for the old topic
    /// ID. So if this count has not changed since the topic IDs were checked, all records read
    /// since belong to those IDs.
    #[must_use]
    pub fn metadata_requests(&self) -> u64 {
        self.fetchers.metadata_requests()
    }

    /// Returns the number of active librdkafka clients: two while busy partitions have a dedicated
    /// one, otherwise one.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.fetchers.count()
    }
}

fn object(partition: &SourcePartition) -> String {
    format!("topic {}, partition {}", partition.topic, partition.partition)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_and_batches_are_send() {
        fn assert_send<T: Send>() {}
        assert_send::<Consumer>();
        assert_send::<Fetched>();
    }
}

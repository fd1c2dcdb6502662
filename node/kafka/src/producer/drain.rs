//! Waits for a producer's queue to drain without making librdkafka busy-poll.
//!
//! With idempotence, librdkafka sends nothing more to a partition until its in-flight batch is
//! acknowledged. If a flush is in progress meanwhile, the broker thread spins for the whole round
//! trip. Full batches are sent without a flush, so producers flush only when the connections fall
//! idle, which means that only partial batches remain.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::ffi::{NativeClient, ProducerRecord, queued_size};

/// How long to wait for a delivery before checking whether the connections are idle.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Duration of one flush, which bounds the time that a broker thread spins.
const FLUSH_INTERVAL: Duration = Duration::from_millis(2);

/// The memory limit of a queue whose records have headers.
const MAX_BYTES_WITH_HEADERS: u64 = 12 << 20;

/// Tracks how a producer's queue is spread over partitions, to choose when to flush it.
#[derive(Debug)]
pub(super) struct FlushTracker {
    batch_bytes: u64,
    /// Bytes queued since the queue was last empty, by topic index and partition.
    queued: BTreeMap<(usize, u32), u64>,
    /// The largest value in `queued`.
    largest: u64,
    /// The sum of `queued`.
    total: u64,
    /// The memory of the headers of the records counted in `queued`.
    header_bytes: u64,
}

impl FlushTracker {
    pub(super) fn new(batch_bytes: u64) -> Self {
        Self { batch_bytes, queued: BTreeMap::new(), largest: 0, total: 0, header_bytes: 0 }
    }

    /// Counts a record that has just been queued, after which the queue holds `queued_bytes`.
    pub(super) fn track(&mut self, topic: usize, record: &ProducerRecord<'_>, queued_bytes: u64) {
        let bytes = queued_size(record.size());
        // If the queue holds only this record, it was empty before.
        if queued_bytes <= bytes {
            *self = Self::new(self.batch_bytes);
        }
        let partition = self.queued.entry((topic, record.partition)).or_default();
        *partition += bytes;
        self.largest = self.largest.max(*partition);
        self.total += bytes;
        self.header_bytes += record.headers.memory();
    }

    /// Whether a queue whose records have headers has reached its memory limit. librdkafka's own
    /// limit counts only values, and headers can take three times as much. `queued_bytes` excludes
    /// headers too, so their size is estimated.
    pub(super) fn is_full(&self, queued_bytes: u64) -> bool {
        // The estimate is `queued_bytes * (total + header_bytes) / total`. The comparison is
        // multiplied by `total` to avoid the division.
        self.header_bytes > 0
            && u128::from(queued_bytes) * u128::from(self.total + self.header_bytes)
                > u128::from(MAX_BYTES_WITH_HEADERS) * u128::from(self.total)
    }

    /// Returns the number of partitions written since the queue was last empty.
    pub(super) fn partitions(&self) -> usize {
        self.queued.len()
    }

    /// Waits until all records are delivered, a delivery fails or `timeout` expires. Returns
    /// whether the queue is empty.
    pub(super) fn flush(&self, client: &NativeClient, timeout: Duration) -> bool {
        self.drain_to(0, client, timeout);
        client.queued_bytes() == 0
    }

    /// Waits until an eighth of the queue has drained, a delivery fails or `timeout` expires.
    /// Returns `false` if the queue holds records and none was delivered.
    pub(super) fn wait_for_capacity(&self, client: &NativeClient, timeout: Duration) -> bool {
        let before = client.queued_bytes();
        self.drain_to(before - before / 8, client, timeout);
        let after = client.queued_bytes();
        after == 0 || after < before
    }

    /// Whether a flush could make librdkafka busy-poll. That happens if a partition has a second
    /// batch, which must wait until the first batch is acknowledged.
    fn may_spin(&self, queued_bytes: u64) -> bool {
        queued_bytes.min(self.largest) >= self.batch_bytes
    }

    /// Waits until the queue holds at most `target_bytes`, a delivery fails or `timeout` expires.
    /// While a flush could make librdkafka busy-poll, it flushes only briefly, and only after the
    /// connections have fallen idle.
    fn drain_to(&self, target_bytes: u64, client: &NativeClient, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        let mut is_flushing = false;
        client.poll(Duration::ZERO);
        loop {
            let before = client.queued_bytes();
            let remaining = deadline.saturating_duration_since(Instant::now());
            if before <= target_bytes || remaining.is_zero() || client.failed_delivery().is_some() {
                return;
            }
            if !self.may_spin(before) {
                client.flush(remaining);
            } else if is_flushing {
                client.flush(FLUSH_INTERVAL);
            } else {
                client.poll(POLL_INTERVAL);
            }
            if client.queued_bytes() == before {
                is_flushing = !client.is_awaiting_response();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ffi::ProducerHeaders;

    /// Queues one 1 KiB record for each partition, and returns the size of the queue.
    fn queue(
        drain: &mut FlushTracker,
        mut queued: u64,
        partitions: impl Iterator<Item = u32>,
    ) -> u64 {
        for partition in partitions {
            queued += queued_size(1024);
            let record =
                ProducerRecord { partition, value: Some(&[0; 1024]), ..ProducerRecord::default() };
            drain.track(0, &record, queued);
        }
        queued
    }

    #[test]
    fn queue_without_a_full_batch_is_flushed_at_once() {
        let mut drain = FlushTracker::new(1 << 20);
        let spread = queue(&mut drain, 0, (0..8_000).map(|it| it % 2_000));
        assert_eq!((drain.partitions(), drain.may_spin(spread)), (2_000, false));

        let skewed = queue(&mut drain, spread, (0..1_000).map(|_| 7));
        assert!(drain.may_spin(skewed));
        assert!(!drain.may_spin(1 << 19), "less than a batch remains");

        let after_draining = queue(&mut drain, 0, 0..1_500);
        assert_eq!((drain.partitions(), drain.may_spin(after_draining)), (1_500, false));
    }

    #[test]
    fn headers_count_towards_a_full_queue() {
        let is_full_after = |count: u64, headers| {
            let (mut drain, record) = (
                FlushTracker::new(1 << 20),
                ProducerRecord { value: Some(&[0; 100]), headers, ..ProducerRecord::default() },
            );
            let queued = (1..=count).map(|records| records * queued_size(100));
            queued.for_each(|bytes| drain.track(0, &record, bytes));
            drain.is_full(count * queued_size(100))
        };
        let pairs = ProducerHeaders::Pairs(&[("name", Some(&[0; 1_000]))]);
        assert!(!is_full_after(5_000, pairs) && is_full_after(12_000, pairs));
        assert!(!is_full_after(100_000, ProducerHeaders::None));
    }
}

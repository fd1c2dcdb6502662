//! Lets full batches drain before a flush, to save CPU time.
//!
//! With idempotence, librdkafka keeps one request per partition in flight and busy-polls during a
//! flush until it can send the next. That can take half of a copy task's CPU time. Full batches are
//! sent without a flush, so producers wait for those and flush only the remaining partial batches.

use std::time::{Duration, Instant};

use crate::config::BATCH_BYTES;
use crate::ffi::{Client, Record};

/// Stop waiting and flush after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Approximate statistics of the records sent since the last flush.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UnflushedRecords {
    /// One bit per partition. A collision can only extend the wait until `STALL_TIMEOUT`.
    partitions: [u64; 4],
    records: u64,
    bytes: u64,
}

impl UnflushedRecords {
    pub(crate) fn track(&mut self, topic: usize, record: &Record<'_>) {
        let bit = topic.wrapping_mul(61).wrapping_add(record.partition as usize) % 256;
        self.partitions[bit / 64] |= 1 << (bit % 64);
        self.records += 1;
        self.bytes += record.size() as u64;
    }

    /// Estimates how many records the partial batches can hold.
    fn partial(&self) -> u64 {
        let size = (self.bytes / self.records.max(1)).max(1);
        let partitions: u32 = self.partitions.iter().map(|bits| bits.count_ones()).sum();
        u64::from(partitions) * BATCH_BYTES.div_ceil(size)
    }

    /// Waits until the full batches are delivered, progress stalls, or `deadline` passes.
    pub(crate) fn drain_full_batches(&mut self, client: &Client, deadline: Instant) {
        let partial = std::mem::take(self).partial();
        let mut outstanding = client.outstanding();
        let mut progress = Instant::now();
        while u64::from(outstanding) > partial
            && progress.elapsed() < STALL_TIMEOUT
            && Instant::now() < deadline
        {
            client.poll(POLL_INTERVAL);
            let now = client.outstanding();
            if now < outstanding {
                outstanding = now;
                progress = Instant::now();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_may_hold_part_of_a_batch() {
        let mut unflushed = UnflushedRecords::default();
        assert_eq!(unflushed.partial(), 0);
        for n in 0..1_000 {
            let record = Record { partition: n % 4, value: Some(&[0; 1024]), ..Record::default() };
            unflushed.track(0, &record);
        }
        assert_eq!(unflushed.partial(), 4 * BATCH_BYTES / 1024);
    }
}

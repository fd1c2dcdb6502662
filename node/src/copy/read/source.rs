//! The source client of either data path, and what it returns.

use std::time::Duration;

use tidewire_copy::batch_read::{FetchStep, FetchSteps, divide};
use tidewire_kafka::{FetchedRecords, SourceConsumer, SourceOutage};
use tidewire_kafka_batch::BatchFetcher;
use tidewire_shared::Fault;
use tidewire_shared::documents::spec::Limits;

/// The result of one poll.
pub(crate) enum PolledRecords {
    Records(FetchedRecords),
    Batches(FetchSteps),
}

impl PolledRecords {
    pub(super) fn memory_bytes(&self) -> u64 {
        match self {
            Self::Records(fetched) => fetched.memory_bytes(),
            Self::Batches(steps) => {
                steps.iter().map(|(_, step)| (size_of::<FetchStep>() + step.size()) as u64).sum()
            }
        }
    }
}

pub(crate) enum CopySource {
    Librdkafka(Box<SourceConsumer>),
    Batch {
        fetcher: Box<BatchFetcher>,
        limits: Limits,
        /// The rest of a response.
        pending: std::vec::IntoIter<FetchSteps>,
    },
}

impl CopySource {
    /// Returns records up to about `max_bytes`, or `None` if nothing arrives within `timeout`.
    pub(super) fn poll(
        &mut self,
        max_bytes: Option<u64>,
        timeout: Duration,
    ) -> Result<Option<PolledRecords>, Fault> {
        match self {
            Self::Librdkafka(consumer) => {
                let max_bytes =
                    max_bytes.and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX);
                Ok(consumer.next_up_to(max_bytes, timeout)?.map(PolledRecords::Records))
            }
            Self::Batch { fetcher, limits, pending } => {
                if pending.len() == 0 {
                    // Divide a response into groups of at most one second of the rate limits. The
                    // rate 0 is unlimited.
                    let [records, bytes] = [limits.rows_per_second, limits.bytes_per_second.0]
                        .map(|rate| (rate > 0).then_some(rate));
                    let bytes = bytes.into_iter().chain(max_bytes).min();
                    *pending = divide(fetcher.next(timeout)?, records, bytes).into_iter();
                }
                Ok(pending.next().filter(|steps| !steps.is_empty()).map(PolledRecords::Batches))
            }
        }
    }

    /// Returns an ongoing outage. `has_records` is whether the last poll returned any.
    pub(super) fn outage(&self, has_records: bool) -> Option<SourceOutage> {
        match self {
            Self::Librdkafka(consumer) if has_records => consumer.unresponsive(),
            Self::Librdkafka(consumer) => consumer.unreachable(),
            Self::Batch { fetcher, .. } => fetcher.unreachable(),
        }
    }

    /// Returns for how long and why brokers that respond have refused to serve a partition.
    pub(super) fn refusal(&self) -> Option<(Duration, &Fault)> {
        match self {
            Self::Librdkafka(consumer) => consumer.refusal(),
            Self::Batch { fetcher, .. } => fetcher.refusal(),
        }
    }

    pub(super) fn is_responsive(&self) -> bool {
        match self {
            Self::Librdkafka(consumer) => consumer.is_responsive(),
            Self::Batch { fetcher, .. } => fetcher.is_responsive(),
        }
    }

    pub(super) fn end_offset(&self, slot: usize) -> Option<i64> {
        match self {
            Self::Librdkafka(consumer) => consumer.watermarks(slot).map(|(_, end)| end),
            Self::Batch { fetcher, .. } => fetcher.end_offset(slot),
        }
    }

    pub(super) fn metadata_requests(&self) -> u64 {
        match self {
            Self::Librdkafka(consumer) => consumer.metadata_requests(),
            Self::Batch { fetcher, .. } => fetcher.metadata_requests(),
        }
    }
}

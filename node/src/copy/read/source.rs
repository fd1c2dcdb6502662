//! The source client of either data path, and what it returns.

use std::sync::Arc;
use std::time::Duration;

use tidewire_copy::batch_read::{FetchStep, FetchSteps, divide};
use tidewire_kafka::{FetchedRecords, SourceConsumer, SourceLimits, SourceOutage, SourcePartition};
use tidewire_kafka_batch::BatchFetcher;
use tidewire_shared::Fault;
use tidewire_shared::documents::spec::Limits;

use crate::copy::prepare::ShardContext;
use crate::target::data_path::PathChoice;
use crate::target::startup::REQUEST_TIMEOUT;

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
    /// Creates the client, and gives it its first partitions. Blocks.
    pub(in crate::copy) fn open(
        shard: &ShardContext,
        path: &PathChoice,
        partitions: &[SourcePartition],
    ) -> Result<Self, Fault> {
        let settings = &shard.source;
        let limits = source_limits(shard, partitions.len());
        shard.state.lock().trusts_followers =
            matches!(path, PathChoice::Librdkafka) && settings.rack().is_some();

        let mut source = match path {
            PathChoice::Batch(fallback) => {
                let topics = Arc::clone(&shard.clients.source);
                Self::Batch {
                    fetcher: Box::new(BatchFetcher::open(
                        settings,
                        &limits,
                        &[],
                        topics,
                        fallback,
                    )?),
                    limits: shard.task.limits,
                    pending: Default::default(),
                }
            }
            PathChoice::Librdkafka => {
                Self::Librdkafka(Box::new(SourceConsumer::for_copying(settings, limits)?))
            }
        };
        source.add(shard, partitions, partitions.len())?;
        Ok(source)
    }

    /// Gives the next slots to `partitions`, after which the client has `total`. librdkafka keeps
    /// the fetch sizes with which it was created.
    pub(super) fn add(
        &mut self,
        shard: &ShardContext,
        partitions: &[SourcePartition],
        total: usize,
    ) -> Result<(), Fault> {
        match self {
            _ if partitions.is_empty() => {}
            Self::Librdkafka(consumer) => {
                consumer.assign(partitions, REQUEST_TIMEOUT)?;
            }
            Self::Batch { fetcher, .. } => fetcher.add(partitions, &source_limits(shard, total)),
        }
        Ok(())
    }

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

fn source_limits(shard: &ShardContext, partitions: usize) -> SourceLimits {
    cap_to_rate_limits(SourceLimits::for_partitions(partitions), &shard.task.limits)
        .at_distance(shard.clients.source.round_trip())
}

/// Caps the batch size at one second of the task's rate limits, because the throttle cannot split a
/// batch.
fn cap_to_rate_limits(limits: SourceLimits, allowed: &Limits) -> SourceLimits {
    SourceLimits {
        batch_records: cap_to_rate(limits.batch_records, allowed.rows_per_second),
        batch_bytes: cap_to_rate(limits.batch_bytes, allowed.bytes_per_second.0),
        ..limits
    }
}

/// Caps `limit` at `per_second`. A rate of zero is unlimited.
fn cap_to_rate(limit: usize, per_second: u64) -> usize {
    match usize::try_from(per_second) {
        Ok(per_second) if per_second > 0 => limit.min(per_second),
        _ => limit,
    }
}

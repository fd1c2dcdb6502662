//! The read actor of a copy task, which owns the consumer and passes fetched records to the
//! produce actor.
//!
//! The actor waits while its read-ahead is full, and the client then stops fetching.

mod ahead;
mod source;

use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

pub(crate) use ahead::ReadAhead;
pub(crate) use source::{CopySource, PolledRecords};
use tidewire_delivery::obstacles::ObstacleSide;
use tidewire_kafka::SourceOutage;
use tidewire_shared::{Fault, FaultKind};

use super::delivery::CopyBatch;
use super::join::{JoinStep, PartitionChange};
use super::monitor::SourceIdentityChecker;
use super::prepare::{OpenedPartitions, ShardContext};
use crate::runtime::blocking::BlockingValue;
use crate::runtime::delivery::SharedSizeLimit;
use crate::runtime::exit::PartResult;
use crate::runtime::repeating::RepeatingPart;
use crate::runtime::telemetry::ShardTelemetry;

/// How long one poll waits for records. An idle reader releases its memory after that time.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the actor reads within one call on the blocking pool. Each call wakes two more threads,
/// which slows a busy copy and takes CPU time from an idle one. A call ends early if the produce
/// actor stops.
const STEP_DURATION: Duration = Duration::from_secs(5);
/// The pipeline fails, and the task shows as retrying, once the source or one of its brokers has
/// been unreachable for this long.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check for an unresponsive broker.
const BROKER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A longer gap between checks means that the reader itself was paused, not merely slowed by
/// backpressure.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(5);
/// A partition that brokers refuse for this long is reported. A leader election takes less.
const REFUSAL_THRESHOLD: Duration = Duration::from_secs(5);
/// How often end offsets are reported while records arrive.
const END_OFFSETS_INTERVAL: Duration = Duration::from_secs(1);
/// How often end offsets are reported while no records arrive. Only the end offsets reveal data
/// behind an open transaction. The interval grows with the partition count, because each lookup in
/// librdkafka scans all topics.
const IDLE_END_OFFSETS_INTERVAL: Duration = Duration::from_secs(5);
const PER_PARTITION_INTERVAL: Duration = Duration::from_millis(50);

/// The first part of a copy's pipeline.
pub(crate) struct ReadStage(BlockingValue<(ShardReader, ReadAhead)>);

impl ReadStage {
    pub(crate) fn new(reader: ShardReader, next: ReadAhead) -> Self {
        Self(BlockingValue::new((reader, next)))
    }
}

impl RepeatingPart for ReadStage {
    async fn step(&mut self) -> PartResult {
        let Err(fault) = self.0.call(|(reader, next)| reader.read_into(next)).await else {
            return Ok(None);
        };
        if fault.kind != FaultKind::Decode {
            return Err(self.0.call(|(reader, _)| reader.root_cause(fault)).await);
        }
        // The produce actor reports the unreadable batch, once the records before it are committed.
        let unreadable = CopyBatch { unreadable: Some(fault), ..CopyBatch::default() };
        self.0.call(|(_, next)| next.send(unreadable)).await;
        std::future::pending().await
    }
}

/// Reads the partitions of a shard.
pub(crate) struct ShardReader {
    pub(crate) source: CopySource,
    /// The number of assigned partitions. Their slots are numbered from 0.
    pub(crate) slots: usize,
    pub(crate) identity: SourceIdentityChecker,
    pub(super) changes: Receiver<PartitionChange>,
    pub(super) shard: ShardContext,
    pub(crate) telemetry: ShardTelemetry,
    pub(crate) size_limit: SharedSizeLimit,
    /// When the end offsets were last reported.
    pub(crate) reported_at: Instant,
    pub(crate) broker_check: BrokerCheckTimer,
}

impl ShardReader {
    /// Notes partitions that the source has been given.
    pub(super) fn note_partitions(&mut self, opened: &OpenedPartitions) {
        self.slots += opened.starts.len();
        self.identity.expect_topics_of(&opened.layout);
    }

    /// Applies a change, and returns the batch that takes it to the produce actor ahead of the new
    /// partitions' records.
    fn apply(&mut self, change: PartitionChange) -> Result<CopyBatch, Fault> {
        if let JoinStep::Open(opened) = &change.step {
            self.note_partitions(opened);
            self.source.add(&self.shard, &opened.starts, self.slots)?;
        }
        Ok(CopyBatch { change: Some(change), ..CopyBatch::default() })
    }

    /// Replaces a missing-offset error by its cause if the topic was recreated.
    fn root_cause(&self, fault: Fault) -> Fault {
        if fault.kind != FaultKind::SourceHistory {
            return fault;
        }
        match self.identity.verify() {
            Err(reason) if reason.kind == FaultKind::SourceHistory => reason,
            _ => fault,
        }
    }

    /// Passes batches to `next` for about [`STEP_DURATION`].
    fn read_into(&mut self, next: &mut ReadAhead) -> Result<(), Fault> {
        let started = Instant::now();
        while started.elapsed() < STEP_DURATION && next.wait_for_capacity() {
            if let Ok(change) = self.changes.try_recv() {
                next.send(self.apply(change)?);
            } else if let Some(batch) = self.next_batch()? {
                next.send(batch);
            }
        }
        Ok(())
    }

    /// Polls the source once. Returns `None` if there are neither records nor end offsets to
    /// report.
    fn next_batch(&mut self) -> Result<Option<CopyBatch>, Fault> {
        let fetched = self.source.poll(self.size_limit.get().reduced(), POLL_TIMEOUT)?;
        let due = self.broker_check.is_due(Instant::now());
        if due || fetched.is_none() {
            let refusal = self.source.refusal().filter(|(time, _)| *time >= REFUSAL_THRESHOLD);
            self.telemetry
                .set_obstacle(ObstacleSide::Fetch, refusal.map(|(_, fault)| fault.clone()));
            self.telemetry.status.set_source_responsive(self.source.is_responsive());
            check_outage(self.source.outage(fetched.is_some()))?;
        }

        let idle_period = IDLE_END_OFFSETS_INTERVAL
            + PER_PARTITION_INTERVAL * u32::try_from(self.slots).unwrap_or(u32::MAX);
        let period = if fetched.is_some() { END_OFFSETS_INTERVAL } else { idle_period };
        let end_offsets = if self.reported_at.elapsed() >= period {
            self.reported_at = Instant::now();
            self.end_offsets()
        } else if fetched.is_none() {
            return Ok(None);
        } else {
            Vec::new()
        };
        let metadata_requests = self.source.metadata_requests();
        Ok(Some(CopyBatch { fetched, metadata_requests, end_offsets, ..CopyBatch::default() }))
    }

    fn end_offsets(&self) -> Vec<(usize, i64)> {
        (0..self.slots).filter_map(|slot| Some((slot, self.source.end_offset(slot)?))).collect()
    }
}

/// Schedules checks for an unresponsive broker while records arrive from other brokers.
pub(crate) struct BrokerCheckTimer {
    pub(crate) last_check: Instant,
}

impl BrokerCheckTimer {
    /// Returns whether a check is due. Skips it after the reader was paused, because responses that
    /// arrived in the meantime have not been processed yet.
    fn is_due(&mut self, now: Instant) -> bool {
        let since = now.saturating_duration_since(self.last_check);
        if since < BROKER_CHECK_INTERVAL {
            return false;
        }
        self.last_check = now;
        since < PAUSE_THRESHOLD
    }
}

fn check_outage(outage: Option<SourceOutage>) -> Result<(), Fault> {
    match outage {
        Some(outage) if outage.since.elapsed() >= UNREACHABLE_TIMEOUT => Err(outage.fault),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_check_is_periodic_and_skipped_after_pause() {
        let mut now = Instant::now();
        let mut timer = BrokerCheckTimer { last_check: now };
        let mut after = |millis| {
            now += Duration::from_millis(millis);
            timer.is_due(now)
        };
        let due = [after(10), after(100), after(200), after(200), after(50), after(3_000)];
        assert_eq!(due, [false, false, true, false, true, true]);
        assert!(!after(12_000), "the reader itself was paused");
        assert!(!after(100) && after(150));
    }
}

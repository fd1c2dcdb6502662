//! Polls the start offsets and the last stable offsets of a shard's target partitions, and reads
//! what the offsets alone do not explain.

mod retention;
mod samples;
mod stored;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tidewire_delivery::hanging::BlockingTransaction;
use tidewire_delivery::target_logs::TargetLogs;
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_kafka_batch::transaction_owner;
use tidewire_shared::status::job::JobName;
use tidewire_shared::{Fault, ProblemCause};

pub(crate) use self::samples::LogSize;
use crate::clock::monotonic_now;
use crate::runtime::jobs::{JobReporter, PeriodicJob};
use crate::runtime::telemetry::ShardTelemetry;
use crate::timing::TIMING;

/// The most open transactions that a shard reports. Each costs a connection to every broker.
const MAX_TRANSACTIONS: usize = 5;
/// A shard waits one interval of `TIMING.target_log_poll` for each so many partitions.
const PARTITIONS_PER_INTERVAL: usize = 500;
const MAX_INTERVALS: u32 = 10;
/// The most partitions whose gaps one poll reads.
const MAX_READ_PARTITIONS: usize = 1_000;

static JOB: PeriodicJob = PeriodicJob::new(
    JobName::TargetLogs,
    "deleted records and open transactions in the target would go unnoticed",
);

/// A shared handle to what a shard knows about its target's logs. It outlasts a pipeline.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedTargetLogs(Arc<Mutex<TargetLogs>>);

impl SharedTargetLogs {
    pub(crate) fn lock(&self) -> MutexGuard<'_, TargetLogs> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Polls the target partitions of one pipeline when that is due.
pub(crate) struct LogPoller {
    telemetry: ShardTelemetry,
    reporter: JobReporter,
    /// Whether the task compares its topics by itself. Otherwise it reads no record of them.
    has_schedule: bool,
    polled_at: Option<Instant>,
}

/// The offsets of one partition.
struct PolledLog<'a> {
    topic: &'a str,
    partition: u32,
    start: i64,
    stable: i64,
    end: i64,
}

impl LogPoller {
    pub(crate) fn new(telemetry: &ShardTelemetry, has_schedule: bool) -> Self {
        let reporter = telemetry.jobs.register(&JOB);
        Self { telemetry: telemetry.clone(), reporter, has_schedule, polled_at: None }
    }

    /// Raises the signals and reports the problems that the `partitions` show, if a poll is due.
    /// The partitions of one topic must be adjacent.
    pub(crate) fn poll(&mut self, target: &KafkaAdmin, partitions: &[(&str, u32)]) {
        let mut interval = TIMING.target_log_poll;
        if self.has_schedule && self.telemetry.target_logs.lock().has_gaps() {
            interval = interval.min(TIMING.end_offsets_poll);
        }
        let interval = interval * intervals_for(partitions.len());
        if self.polled_at.is_none_or(|at| at.elapsed() >= interval) {
            self.polled_at = Some(Instant::now());
            self.reporter.run_blocking(|| self.run(target, partitions).err());
        }
    }

    fn run(&self, target: &KafkaAdmin, partitions: &[(&str, u32)]) -> Result<(), Fault> {
        let logs = poll_offsets(target, partitions)?;
        self.report_transactions(target, &logs);
        if self.has_schedule {
            self.read_gaps(target, &logs);
        }
        retention::renew(target, &logs, &self.telemetry.target_logs, self.has_schedule)
    }

    /// Reports a problem for each partition whose last stable offset an open transaction has held
    /// back for `TIMING.open_transaction`.
    fn report_transactions(&self, target: &KafkaAdmin, logs: &[PolledLog<'_>]) {
        let settings = target.settings();
        let now = monotonic_now();
        let mut problems = Vec::new();
        for &PolledLog { topic, partition, stable, end, .. } in logs {
            let shared = &self.telemetry.target_logs;
            let held_for = shared.lock().observe_stable((topic, partition), stable, end, now);
            if held_for >= Some(TIMING.open_transaction) && problems.len() < MAX_TRANSACTIONS {
                let brokers = settings.brokers();
                let transaction =
                    BlockingTransaction { brokers, topic, partition, start_offset: stable };
                // Without the producer, the problem has the command that finds it.
                let owner = transaction_owner(settings, transaction).ok().flatten();
                problems.push(transaction.problem(owner.as_ref()));
            }
        }
        self.telemetry.set_problems(ProblemCause::TargetTransaction.as_str(), problems);
    }

    /// Raises a signal for each topic that has a committed record among the offsets that the shard
    /// has not written, or in which those cannot be read.
    fn read_gaps(&self, target: &KafkaAdmin, logs: &[PolledLog<'_>]) {
        let shared = &self.telemetry.target_logs;
        let gaps = logs.iter().filter_map(|log| {
            Some((shared.lock().gaps(log.topic, log.partition, log.stable)?, log.start))
        });
        let gaps: Vec<_> = gaps.take(MAX_READ_PARTITIONS).collect();
        let empty = samples::empty_gaps(target.settings(), &gaps)
            .inspect_err(|fault| tracing::debug!(%fault, "could not read the gaps in the target"));

        let mut shared = shared.lock();
        for (index, (gaps, _)) in gaps.iter().enumerate() {
            shared.close_gaps(gaps, empty.as_ref().is_ok_and(|empty| empty.contains(&index)));
        }
    }
}

/// Returns how many intervals a shard with this many target partitions waits between two polls.
fn intervals_for(partitions: usize) -> u32 {
    let intervals = u32::try_from(partitions / PARTITIONS_PER_INTERVAL).unwrap_or(u32::MAX);
    intervals.clamp(1, MAX_INTERVALS)
}

fn poll_offsets<'a>(
    target: &KafkaAdmin,
    partitions: &[(&'a str, u32)],
) -> Result<Vec<PolledLog<'a>>, Fault> {
    let starts = target.all_offsets(partitions, OffsetSpec::Earliest)?;
    // The end is read first, so that a later transaction does not seem to hold back records.
    let ends = target.all_offsets(partitions, OffsetSpec::Latest(IsolationLevel::Uncommitted))?;
    let stable = target.all_offsets(partitions, OffsetSpec::Latest(IsolationLevel::Committed))?;

    let logs = partitions.iter().enumerate().map(|(index, &(topic, partition))| PolledLog {
        topic,
        partition,
        start: starts[index],
        stable: stable[index],
        end: ends[index],
    });
    Ok(logs.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_shards_poll_less_often_up_to_a_limit() {
        assert_eq!([0, 999, 1000, 5000, 50_000].map(intervals_for), [1, 1, 2, 10, 10]);
    }
}

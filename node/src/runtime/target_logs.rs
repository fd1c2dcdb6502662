//! Polls the start offsets and the last stable offsets of a shard's target partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tidewire_delivery::hanging::BlockingTransaction;
use tidewire_delivery::log_watch::{
    LogWatch, RETENTION_SETTINGS, RetainedRecords, minimum_retention,
};
use tidewire_delivery::signals::SignalQueue;
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_kafka_batch::transaction_owner;
use tidewire_shared::{Fault, ProblemCause};

use super::jobs::PeriodicJob;
use super::monitor::SharedLogEnds;
use super::telemetry::ShardTelemetry;
use crate::clock::{ClockReading, monotonic_now};
use crate::timing::TIMING;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The most open transactions that a shard reports. Each costs a connection to every broker.
const MAX_TRANSACTIONS: usize = 5;
/// A shard waits one interval of `TIMING.target_log_poll` for each so many partitions.
const PARTITIONS_PER_INTERVAL: usize = 500;
const MAX_INTERVALS: u32 = 10;

pub(super) static TARGET_LOGS: PeriodicJob = PeriodicJob::new(
    "target_logs",
    "deleted records and open transactions in the target would go unnoticed",
);

/// A shared handle to what a shard has seen of its target's logs. It outlasts a pipeline, and an
/// epoch if the same node has the next one.
#[derive(Clone, Debug, Default)]
pub(crate) struct TargetLogs {
    /// Stays empty for a copy, which has offset maps instead.
    pub(crate) ends: SharedLogEnds,
    watched: Arc<Mutex<WatchedLogs>>,
}

#[derive(Debug, Default)]
pub(crate) struct WatchedLogs {
    /// The signals of each target topic.
    pub(crate) signals: SignalQueue<String>,
    partitions: BTreeMap<(String, u32), LogWatch>,
    polled_at: Option<Instant>,
}

impl TargetLogs {
    pub(crate) fn lock(&self) -> MutexGuard<'_, WatchedLogs> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a shard with this many target partitions should poll them.
    pub(super) fn is_due(&self, partitions: usize) -> bool {
        self.lock().polled_at.is_none_or(|at| at.elapsed() >= poll_interval(partitions))
    }
}

fn poll_interval(partitions: usize) -> Duration {
    let intervals = u32::try_from(partitions / PARTITIONS_PER_INTERVAL).unwrap_or(u32::MAX);
    TIMING.target_log_poll * intervals.clamp(1, MAX_INTERVALS)
}

/// One poll of some target partitions.
pub(super) struct LogPoll<'a> {
    pub(super) target: &'a KafkaAdmin,
    pub(super) partitions: &'a [(&'a str, u32)],
    pub(super) telemetry: &'a ShardTelemetry,
}

/// The offsets of one partition, and what is known about it.
struct PolledLog<'a> {
    topic: &'a str,
    partition: u32,
    start: i64,
    stable: i64,
    end: i64,
    watch: LogWatch,
}

impl<'a> LogPoll<'a> {
    /// Raises the signals and reports the problems that the partitions' offsets show.
    pub(super) fn run(&self) -> Result<(), Fault> {
        let shared = &self.telemetry.target_logs;
        shared.lock().polled_at = Some(Instant::now());
        let mut logs = self.poll_offsets()?;
        self.report_transactions(&mut logs);
        let result = self.find_deletions(&mut logs);

        let watches =
            logs.into_iter().map(|log| ((log.topic.to_owned(), log.partition), log.watch));
        shared.lock().partitions = watches.collect();
        result
    }

    fn poll_offsets(&self) -> Result<Vec<PolledLog<'a>>, Fault> {
        let Self { target, partitions, .. } = *self;
        let starts = target.all_offsets(partitions, OffsetSpec::Earliest)?;
        // The end is read first, so that a later transaction does not seem to hold back records.
        let ends =
            target.all_offsets(partitions, OffsetSpec::Latest(IsolationLevel::Uncommitted))?;
        let stable =
            target.all_offsets(partitions, OffsetSpec::Latest(IsolationLevel::Committed))?;

        let mut watches = std::mem::take(&mut self.telemetry.target_logs.lock().partitions);
        let logs = partitions.iter().enumerate().map(|(index, &(topic, partition))| PolledLog {
            topic,
            partition,
            start: starts[index],
            stable: stable[index],
            end: ends[index],
            watch: watches.remove(&(topic.to_owned(), partition)).unwrap_or_default(),
        });
        Ok(logs.collect())
    }

    /// Reports a problem for each partition whose last stable offset an open transaction has held
    /// back for `TIMING.open_transaction`.
    fn report_transactions(&self, logs: &mut [PolledLog<'_>]) {
        let settings = self.target.settings();
        let now = monotonic_now();
        let mut problems = Vec::new();
        for log in logs {
            let held_for = log.watch.observe_stable(log.stable, log.end, now);
            if held_for >= Some(TIMING.open_transaction) && problems.len() < MAX_TRANSACTIONS {
                let transaction = BlockingTransaction {
                    brokers: settings.brokers(),
                    topic: log.topic,
                    partition: log.partition,
                    start_offset: log.stable,
                };
                // Without the producer, the problem has the command that finds it.
                let owner = transaction_owner(settings, transaction).ok().flatten();
                problems.push(transaction.problem(owner.as_ref()));
            }
        }
        self.telemetry.set_problems(ProblemCause::TargetTransaction.as_str(), problems);
    }

    /// Raises a signal for each topic that has lost records which its retention should have kept.
    /// For the next poll, looks up the first offset of each due partition that the retention still
    /// guarantees. A partition whose lookup fails keeps what is known about it.
    fn find_deletions(&self, logs: &mut [PolledLog<'_>]) -> Result<(), Fault> {
        let now = ClockReading::now();
        let due = logs.iter_mut().filter(|log| log.watch.needs_renewal(log.start, now.monotonic));
        let due: Vec<_> = due.collect();
        if due.is_empty() {
            return Ok(());
        }

        let retentions = self.retentions(due.iter().map(|log| log.topic).collect())?;
        let timed = due.iter().filter_map(|log| {
            let max_age = RetainedRecords::max_age(*retentions[log.topic].as_ref().ok()?)?;
            let timestamp = (now.wall - max_age).as_millis();
            (timestamp > 0).then_some((log.topic, log.partition, timestamp))
        });
        let timed: Vec<_> = timed.collect();
        let found = self.target.offsets_for_times(&timed, REQUEST_TIMEOUT)?;
        let partitions = timed.iter().map(|(topic, partition, _)| (*topic, *partition));
        let mut first_young: BTreeMap<_, _> = partitions.zip(found).collect();

        let mut result = Ok(());
        for log in due {
            let lookup = first_young.remove(&(log.topic, log.partition));
            let retained = retentions[log.topic].clone();
            match retained.and_then(|retention| log.retained_records(retention, lookup)) {
                Ok(retained) => {
                    if let Some(signal) = log.watch.renew(log.start, retained, now.monotonic) {
                        let signals = &mut self.telemetry.target_logs.lock().signals;
                        signals.raise(log.topic.to_owned(), signal);
                    }
                }
                Err(fault) => result = Err(fault),
            }
        }
        result
    }

    /// Returns the minimum retention of each topic. A topic that has just been deleted has none.
    fn retentions(
        &self,
        topics: BTreeSet<&'_ str>,
    ) -> Result<BTreeMap<String, Result<Duration, Fault>>, Fault> {
        let names = Vec::from_iter(topics);
        let settings =
            self.target.selected_configs(&names, &RETENTION_SETTINGS, REQUEST_TIMEOUT)?;
        let retentions = settings.into_iter().map(|(topic, settings)| {
            (topic, settings.map(|settings| minimum_retention(&settings.unwrap_or_default())))
        });
        Ok(retentions.collect())
    }
}

impl PolledLog<'_> {
    /// Returns the records that `retention` guarantees. `lookup` has the offset of the first record
    /// that is young enough, if that was looked up.
    fn retained_records(
        &self,
        retention: Duration,
        lookup: Option<Result<Option<i64>, Fault>>,
    ) -> Result<RetainedRecords, Fault> {
        let first_offset = match lookup.transpose()? {
            // Without a record that is young enough, the retention guarantees only later ones.
            Some(offset) => offset.unwrap_or(self.end),
            // The retention reaches back beyond the Unix epoch, so it covers every record.
            None if RetainedRecords::max_age(retention).is_some() => self.start,
            // The retention is too short to rely on.
            None => i64::MAX,
        };
        Ok(RetainedRecords { first_offset, retention })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_shards_poll_less_often_up_to_a_limit() {
        let intervals = [0, 999, 1000, 5000, 50_000].map(poll_interval);
        assert_eq!(intervals, [1, 1, 2, 10, 10].map(|count| TIMING.target_log_poll * count));
    }
}

//! The data of a task's charts. The cluster keeps one value per minute; the console adds a sample
//! every few seconds while the task's page is open.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use tidewire_proto::admin::v1::Indicators;
use tidewire_shared::Phase;

use crate::lru::Lru;

const TASKS_MAX: usize = 100;
/// The most samples that are kept for a task. With [`SAMPLE_INTERVAL_MS`], they fill the longest
/// chart.
const SAMPLES_MAX: usize = 2_400;
const SAMPLE_INTERVAL_MS: i64 = 1_500;
const MINUTE_MS: i64 = 60_000;

/// A task's state at one time. An absent value is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct TaskSample {
    pub(crate) at_ms: i64,
    pub(crate) delay_ms: Option<u64>,
    pub(crate) records_per_second: Option<u64>,
    /// Retained WAL in bytes, or the lag of a copy in offsets.
    pub(crate) backlog: Option<u64>,
}

impl TaskSample {
    pub(crate) fn of_minute(minute: &Indicators, is_copy: bool) -> Self {
        let is_synchronizing = minute.phase.parse::<Phase>() == Ok(Phase::Synchronizing);
        // The cluster records 0 for a value that it has not measured.
        let known = |value| (value > 0 || is_synchronizing).then_some(value);
        Self {
            at_ms: minute.at_ms,
            delay_ms: known(minute.delay_ms),
            records_per_second: known(minute.records_per_second),
            backlog: if is_copy {
                is_synchronizing.then_some(minute.lag)
            } else {
                Some(minute.wal_retained_bytes).filter(|bytes| *bytes > 0)
            },
        }
    }
}

/// The recent samples of the tasks that users have opened, by task ID.
#[derive(Debug, Default)]
pub(crate) struct TaskSamples(Lru<Arc<Mutex<VecDeque<TaskSample>>>, TASKS_MAX>);

impl TaskSamples {
    /// Adds `current`. Returns all samples in order, with the cluster's per-minute values in
    /// `minutes` for the times that have no samples.
    pub(crate) fn record(
        &self,
        task: &str,
        current: TaskSample,
        mut minutes: Vec<TaskSample>,
    ) -> Vec<TaskSample> {
        let samples = self.0.get(task).unwrap_or_default();
        self.0.insert(task, Arc::clone(&samples));
        let mut samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.back().is_none_or(|last| current.at_ms - last.at_ms >= SAMPLE_INTERVAL_MS) {
            samples.push_back(current);
        }
        if samples.len() > SAMPLES_MAX {
            samples.pop_front();
        }
        // Move each minute's point before the first sample in that minute, or drop it. The point
        // has the minute's largest delay, which would look like a second peak after samples that
        // show the delay falling.
        minutes.retain_mut(|minute| {
            let start_ms = minute.at_ms - MINUTE_MS;
            if let Some(first) =
                samples.get(samples.partition_point(|sample| sample.at_ms < start_ms))
            {
                minute.at_ms = minute.at_ms.min(first.at_ms - SAMPLE_INTERVAL_MS);
            }
            minute.at_ms - start_ms > MINUTE_MS / 10
        });
        minutes.extend(samples.iter());
        minutes.sort_by_key(|sample| sample.at_ms);
        minutes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_fill_only_the_time_without_samples() {
        let at = |at_ms| TaskSample { at_ms, ..TaskSample::default() };
        let samples = TaskSamples::default();
        samples.record("t", at(119_000), Vec::new());
        samples.record("t", at(119_100), Vec::new());
        let all = samples.record("t", at(121_000), vec![at(60_000), at(120_000)]);
        assert_eq!(all, [at(60_000), at(117_500), at(119_000), at(121_000)]);
    }

    #[test]
    fn one_outage_is_one_peak() {
        let at = |seconds: i64, delay| TaskSample {
            at_ms: seconds * 1_000,
            delay_ms: Some(delay),
            ..TaskSample::default()
        };
        let samples = TaskSamples::default();
        samples.record("t", at(122, 122), Vec::new());
        samples.record("t", at(140, 0), Vec::new());
        let all = samples.record("t", at(200, 0), vec![at(60, 60), at(120, 120), at(180, 130)]);
        assert_eq!(
            all.iter().filter_map(|it| it.delay_ms).collect::<Vec<_>>(),
            [60, 120, 122, 0, 0]
        );
    }
}

//! The data of a task's charts. The cluster keeps one value per minute; the console adds a sample
//! every few seconds while the task's page is open.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidewire_proto::admin::v1::Indicators;
use tidewire_shared::{Phase, WallTime};

use crate::lru::Lru;

const TASKS_MAX: usize = 100;
/// The most samples that are kept for a task. With [`SAMPLE_INTERVAL`], they fill the longest
/// chart.
const SAMPLES_MAX: usize = 2_400;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(1_500);
const MINUTE: Duration = Duration::from_mins(1);

/// A task's state at one time. An absent value is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct TaskSample {
    pub(crate) at: WallTime,
    pub(crate) delay: Option<Duration>,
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
            at: WallTime::from_millis(minute.at_ms),
            delay: known(minute.delay_ms).map(Duration::from_millis),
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
        if samples.back().is_none_or(|last| current.at.since(last.at) >= SAMPLE_INTERVAL) {
            samples.push_back(current);
        }
        if samples.len() > SAMPLES_MAX {
            samples.pop_front();
        }
        // Move each minute's point before the first sample in that minute, or drop it. The point
        // has the minute's largest delay, which would look like a second peak after samples that
        // show the delay falling.
        minutes.retain_mut(|minute| {
            let start = minute.at - MINUTE;
            if let Some(first) = samples.get(samples.partition_point(|sample| sample.at < start)) {
                minute.at = minute.at.min(first.at - SAMPLE_INTERVAL);
            }
            // Keep the point only if it is still later than the first tenth of its minute.
            minute.at.since(start) > MINUTE / 10
        });
        minutes.extend(samples.iter());
        minutes.sort_by_key(|sample| sample.at);
        minutes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> TaskSample {
        TaskSample { at: WallTime::from_millis(millis), ..TaskSample::default() }
    }

    fn delayed(seconds: i64, delay_seconds: u64) -> TaskSample {
        TaskSample { delay: Some(Duration::from_secs(delay_seconds)), ..at(seconds * 1_000) }
    }

    #[test]
    fn minutes_fill_only_the_time_without_samples() {
        let samples = TaskSamples::default();
        samples.record("t", at(119_000), Vec::new());
        samples.record("t", at(119_100), Vec::new());
        let all = samples.record("t", at(121_000), vec![at(60_000), at(120_000)]);
        assert_eq!(all, [at(60_000), at(117_500), at(119_000), at(121_000)]);
    }

    #[test]
    fn one_outage_is_one_peak() {
        let samples = TaskSamples::default();
        samples.record("t", delayed(122, 122), Vec::new());
        samples.record("t", delayed(140, 0), Vec::new());
        let minutes = vec![delayed(60, 60), delayed(120, 120), delayed(180, 130)];
        let all = samples.record("t", delayed(200, 0), minutes);
        assert_eq!(
            all.iter().filter_map(|it| it.delay).collect::<Vec<_>>(),
            [60, 120, 122, 0, 0].map(Duration::from_secs)
        );
    }
}

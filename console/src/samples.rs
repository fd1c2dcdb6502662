//! The data of a task's charts. The cluster keeps one value per minute; the console adds a sample
//! every few seconds while the task's page is open.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use tidewire_proto::admin::v1::Indicators;

use crate::lru::Lru;

const TASKS_MAX: usize = 100;
/// With [`SAMPLE_INTERVAL_MS`], enough for the longest chart.
const SAMPLES_MAX: usize = 2_400;
const SAMPLE_INTERVAL_MS: i64 = 1_500;
const MINUTE_MS: i64 = 60_000;

/// A task's state at one time. An absent value is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Sample {
    pub(crate) at_ms: i64,
    pub(crate) delay_ms: Option<u64>,
    pub(crate) records_per_second: Option<u64>,
    /// Retained WAL in bytes, or the lag of a copy in offsets.
    pub(crate) backlog: Option<u64>,
}

impl Sample {
    pub(crate) fn of_minute(minute: &Indicators, is_copy: bool) -> Self {
        let runs = matches!(&*minute.phase, "Synchronizing" | "Retrying" | "Modifying");
        Self {
            at_ms: minute.at_ms,
            delay_ms: runs.then_some(minute.delay_ms),
            records_per_second: Some(minute.records_per_second),
            backlog: match is_copy {
                true => runs.then_some(minute.lag),
                false => Some(minute.wal_retained_bytes).filter(|bytes| runs || *bytes > 0),
            },
        }
    }
}

/// The recent samples of the tasks that users have opened, by task ID.
#[derive(Debug, Default)]
pub(crate) struct Samples(Lru<Arc<Mutex<VecDeque<Sample>>>, TASKS_MAX>);

impl Samples {
    /// Adds `current`. Returns all samples in order, with `minutes` where there are none.
    pub(crate) fn record(
        &self,
        task: &str,
        current: Sample,
        mut minutes: Vec<Sample>,
    ) -> Vec<Sample> {
        let samples = self.0.get(task).unwrap_or_default();
        self.0.insert(task, Arc::clone(&samples));
        let mut samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.back().is_none_or(|last| current.at_ms - last.at_ms >= SAMPLE_INTERVAL_MS) {
            samples.push_back(current);
        }
        if samples.len() > SAMPLES_MAX {
            samples.pop_front();
        }
        minutes.retain(|minute| {
            let first = samples.partition_point(|it| it.at_ms < minute.at_ms - MINUTE_MS / 10);
            samples.get(first).is_none_or(|it| it.at_ms > minute.at_ms)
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
        let at = |at_ms| Sample { at_ms, ..Sample::default() };
        let samples = Samples::default();
        samples.record("t", at(119_000), Vec::new());
        samples.record("t", at(119_100), Vec::new());
        let all = samples.record("t", at(121_000), vec![at(60_000), at(120_000)]);
        assert_eq!(all, [at(60_000), at(119_000), at(121_000)]);
    }
}

//! Measures what a pipeline spends its time on, and whether its backlog shrinks.
//!
//! The stages work at the same time, and a slow stage makes all earlier ones wait. Each moment
//! therefore counts for the last stage that is busy. While none is busy, the pipeline waits for its
//! source. All times are those of a monotonic clock.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tidewire_shared::{Bottleneck, DelayCause};

/// The period that the measurement covers. It spans several commits to a slow target.
pub const WINDOW: Duration = Duration::from_secs(30);
/// The shortest period that gives a result. A shorter measurement would mostly show the startup.
const MIN_WINDOW: Duration = Duration::from_secs(3);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The activities of one shard's stages.
#[derive(Debug, Default)]
pub struct StageWaits {
    /// The activities that have begun and not ended.
    current: Vec<Bottleneck>,
    /// The time up to which `totals` is complete.
    counted_until: Duration,
    totals: BTreeMap<Bottleneck, Duration>,
    samples: VecDeque<Sample>,
}

#[derive(Debug)]
struct Sample {
    at: Duration,
    totals: BTreeMap<Bottleneck, Duration>,
    backlog: u64,
}

impl StageWaits {
    /// Records that a stage begins an activity.
    pub fn begin(&mut self, activity: Bottleneck, now: Duration) {
        self.count_until(now);
        self.current.push(activity);
    }

    /// Records that a stage has ended an activity.
    pub fn end(&mut self, activity: Bottleneck, now: Duration) {
        self.count_until(now);
        if let Some(index) = self.current.iter().position(|current| *current == activity) {
            self.current.swap_remove(index);
        }
    }

    fn count_until(&mut self, now: Duration) {
        let last_stage = self.current.iter().copied().max().unwrap_or(Bottleneck::Source);
        *self.totals.entry(last_stage).or_default() += now.saturating_sub(self.counted_until);
        self.counted_until = now;
    }

    /// Starts the measurement again, because a shard that is idle or starting has no bottleneck.
    pub fn reset(&mut self) {
        self.samples.clear();
    }

    /// Records the size of the backlog, in bytes of WAL or in offsets.
    pub fn sample(&mut self, backlog: u64, now: Duration) {
        if self.samples.back().is_some_and(|last| now < last.at + SAMPLE_INTERVAL) {
            return;
        }

        self.count_until(now);
        self.samples.retain(|sample| now <= sample.at + WINDOW);
        self.samples.push_back(Sample { at: now, totals: self.totals.clone(), backlog });
    }

    /// Returns the result of the recent samples, or `None` if there are too few.
    #[must_use]
    pub fn cause(&self) -> Option<DelayCause> {
        let (first, last) = self.samples.front().zip(self.samples.back())?;
        let window = last.at.checked_sub(first.at).filter(|window| *window >= MIN_WINDOW)?;

        let spent = last.totals.iter().map(|(activity, total)| {
            (
                total.saturating_sub(first.totals.get(activity).copied().unwrap_or_default()),
                *activity,
            )
        });
        let (longest, bottleneck) = spent.max()?;
        let percent = u32::try_from(longest.as_millis() * 100 / window.as_millis()).ok()?;

        let remaining_ms = self.remaining_ms(first.at + window / 2);
        // Heartbeats add a little WAL even to an idle database.
        let has_grown = last.backlog > first.backlog + first.backlog / 100;
        Some(DelayCause {
            bottleneck,
            percent,
            is_growing: has_grown && remaining_ms.is_none(),
            remaining_ms,
        })
    }

    /// Estimates the time to catch up from how fast the backlog has shrunk since its peak. Returns
    /// `None` if the peak was after `latest_peak`: a growing backlog also drops with each commit,
    /// so a recent peak shows nothing.
    fn remaining_ms(&self, latest_peak: Duration) -> Option<u64> {
        let last = self.samples.back()?;
        let peak = self.samples.iter().rev().max_by_key(|sample| sample.backlog)?;
        if peak.at > latest_peak {
            return None;
        }

        let elapsed_ms = last.at.saturating_sub(peak.at).as_millis();
        let shrunk = u128::from(peak.backlog - last.backlog);
        (u128::from(last.backlog) * elapsed_ms).checked_div(shrunk)?.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn trend(backlogs: &[u64]) -> (bool, Option<u64>) {
        let mut waits = StageWaits::default();
        for (backlog, second) in backlogs.iter().zip(0..) {
            waits.sample(*backlog, seconds(second));
        }
        let cause = waits.cause().unwrap();
        (cause.is_growing, cause.remaining_ms)
    }

    #[test]
    fn time_counts_for_the_last_busy_stage() {
        let mut waits = StageWaits::default();
        waits.sample(1, seconds(100));
        waits.begin(Bottleneck::Processing, seconds(101));
        waits.begin(Bottleneck::Target, seconds(102));
        waits.sample(1, seconds(110));
        let cause = waits.cause().unwrap();
        assert_eq!((cause.bottleneck, cause.percent), (Bottleneck::Target, 80));

        waits.end(Bottleneck::Target, seconds(110));
        waits.end(Bottleneck::Processing, seconds(113));
        waits.sample(1, seconds(140));
        let cause = waits.cause().unwrap();
        assert_eq!((cause.bottleneck, cause.percent), (Bottleneck::Source, 90));

        waits.reset();
        waits.sample(1, seconds(141));
        assert_eq!(waits.cause(), None);
    }

    #[test]
    fn backlog_shrinks_from_its_peak() {
        assert_eq!(trend(&[100, 90, 80, 70]), (false, Some(7_000)));
        assert_eq!(trend(&[1, 100, 90, 80, 70]), (false, Some(7_000)));
    }

    #[test]
    fn commit_does_not_hide_that_the_backlog_grows() {
        assert_eq!(trend(&[100, 110, 120, 130, 140, 115]), (true, None));
    }

    #[test]
    fn constant_backlog_gives_no_estimate() {
        assert_eq!(trend(&[1_000, 1_000, 1_000, 1_001]), (false, None));
        assert_eq!(trend(&[0, 0, 0, 0]), (false, None));
    }
}

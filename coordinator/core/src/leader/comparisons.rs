//! Chooses the topics of a copy that are compared next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_shared::status::verdict::MAX_FAILED_COMPARISONS;
use tidewire_shared::{Epoch, ShardId, WallTime};

use crate::state::verdicts::CopyVerdicts;

/// The most topics in one comparison. A suspected topic waits for the running comparison.
const MAX_TOPICS: usize = 20;
/// By how much the wait of a topic grows with each comparison that fails.
const BACKOFF_FACTOR: u32 = 4;

/// The schedule of one copy under one leader.
#[derive(Debug, Default)]
pub struct ComparisonSchedule {
    /// The latest count of suspicions that each shard's owner has reported for each topic.
    suspicions: BTreeMap<(String, ShardId), (Epoch, u64)>,
    /// The topics that are due because of a suspicion.
    suspected: BTreeSet<String>,
    failures: BTreeMap<String, Failures>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Failures {
    count: u32,
    last_at: WallTime,
}

/// How long the topics of a copy wait for their comparisons.
#[derive(Clone, Copy, Debug)]
pub struct ComparisonIntervals {
    /// The value of `verifyInterval`.
    pub regular: Duration,
    /// The wait after the first comparison that fails.
    pub first_retry: Duration,
}

impl ComparisonSchedule {
    /// Notes how often the owner of a shard has asked for a comparison of a topic. Every report
    /// repeats the count, so the topic becomes suspected only when the count or the epoch changes.
    pub fn note_suspicions(&mut self, topic: &str, shard: &ShardId, epoch: Epoch, count: u64) {
        let key = (topic.to_owned(), shard.clone());
        if self.suspicions.insert(key, (epoch, count)) != Some((epoch, count)) {
            self.suspected.insert(topic.to_owned());
        }
    }

    /// Whether a topic is due because of a suspicion.
    #[must_use]
    pub fn is_suspected(&self, topic: &str) -> bool {
        self.suspected.contains(topic)
    }

    /// Returns those of `topics` to compare now: the suspected ones, or else those that have waited
    /// longest.
    #[must_use]
    pub fn due(
        &self,
        topics: &BTreeSet<String>,
        verdicts: Option<&CopyVerdicts>,
        intervals: ComparisonIntervals,
        now: WallTime,
    ) -> Vec<String> {
        let mut due = Vec::new();
        for topic in topics {
            let compared_at = verdicts.and_then(|verdicts| verdicts.compared_at(topic));
            // A time in the future counts by its distance, so a wrong clock at most doubles a wait.
            let is_due = match self.failures.get(topic) {
                Some(Failures { count, last_at }) => {
                    let factor = BACKOFF_FACTOR.saturating_pow(count - 1);
                    let wait = intervals.first_retry.saturating_mul(factor);
                    now.abs_diff(*last_at) >= wait.min(intervals.regular)
                }
                None if self.is_suspected(topic) => true,
                None => compared_at.is_none_or(|at| now.abs_diff(at) >= intervals.regular),
            };
            if is_due {
                due.push((compared_at, topic));
            }
        }

        if due.iter().any(|(_, topic)| self.is_suspected(topic)) {
            due.retain(|(_, topic)| self.is_suspected(topic));
        }
        due.sort();
        due.into_iter().take(MAX_TOPICS).map(|(_, topic)| topic.clone()).collect()
    }

    /// Notes that a topic has got a verdict.
    pub fn succeed(&mut self, topic: &str) {
        self.suspected.remove(topic);
        self.failures.remove(topic);
    }

    /// Notes that the comparison of a topic has failed. Returns whether that has happened too often
    /// for the topic to keep its verdict.
    pub fn fail(&mut self, topic: &str, now: WallTime) -> bool {
        let failures = self.failures.entry(topic.to_owned()).or_default();
        *failures = Failures { count: failures.count.saturating_add(1), last_at: now };
        failures.count >= MAX_FAILED_COMPARISONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TopicResult;

    const INTERVALS: ComparisonIntervals = ComparisonIntervals {
        regular: Duration::from_secs(1),
        first_retry: Duration::from_millis(10),
    };

    /// Returns the due topics, of which only `a` has been compared, at time 100.
    fn due(schedule: &ComparisonSchedule, millis: i64) -> Vec<String> {
        let now = WallTime::from_millis(millis);
        let mut verdicts = CopyVerdicts::default();
        verdicts.record(&[("a".to_owned(), TopicResult::default())].into(), 100, 100);
        schedule.due(&["a", "b"].map(String::from).into(), Some(&verdicts), INTERVALS, now)
    }

    #[test]
    fn each_suspicion_causes_one_comparison_before_the_regular_ones() {
        let mut schedule = ComparisonSchedule::default();
        assert_eq!(due(&schedule, 200), ["b"]);
        assert_eq!(due(&schedule, 1_100), ["b", "a"]);

        let shard = ShardId { task: "t".parse().unwrap(), index: 0 };
        for (epoch, count) in [(1, 1), (1, 2), (2, 2)] {
            schedule.note_suspicions("a", &shard, Epoch(epoch), count);
            assert_eq!(due(&schedule, 200), ["a"]);
            schedule.succeed("a");
            schedule.note_suspicions("a", &shard, Epoch(epoch), count);
            assert_eq!(due(&schedule, 200), ["b"]);
        }
    }

    #[test]
    fn failures_back_off_and_the_third_is_reported() {
        let mut schedule = ComparisonSchedule::default();
        let mut failures = Vec::new();
        for millis in 100..200 {
            if due(&schedule, millis) == ["b"] {
                failures.push((millis, schedule.fail("b", WallTime::from_millis(millis))));
            }
        }
        assert_eq!(failures, [(100, false), (110, false), (150, true)]);
    }
}

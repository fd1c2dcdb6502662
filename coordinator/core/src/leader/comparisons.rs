//! Chooses the topics of a copy that are compared next.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::status::verdict::{
    ComparisonIntervals, MAX_FAILED_COMPARISONS, RECENT_COMPARISON_AGE,
};
use tidewire_shared::{ShardId, WallTime};

use crate::state::verdicts::CopyVerdicts;

/// The most topics in one comparison. A suspected topic waits for the running comparison.
const MAX_TOPICS: usize = 20;

/// The schedule of one copy under one leader.
#[derive(Debug, Default)]
pub struct ComparisonSchedule {
    /// The time of the last signal that each shard has reported for each topic.
    signals: BTreeMap<(String, ShardId), WallTime>,
    /// The topics that are due because of a signal or an interruption.
    suspected: BTreeSet<String>,
    attempts: BTreeMap<String, LastAttempt>,
}

#[derive(Clone, Copy, Debug, Default)]
struct LastAttempt {
    ended_at: WallTime,
    /// The number of attempts that have closely preceded it.
    recent: u32,
    /// The number of attempts in a row that have failed.
    failures: u32,
}

impl ComparisonSchedule {
    /// Notes when a shard last had a signal for a topic.
    ///
    /// Every report repeats the time, also under a new owner. A new leader cannot know whether a
    /// comparison has begun after the signal, so it compares the topic once more.
    pub fn note_signal(&mut self, topic: &str, shard: &ShardId, signaled_at: WallTime) {
        let earlier = self.signals.insert((topic.to_owned(), shard.clone()), signaled_at);
        if earlier != Some(signaled_at) {
            self.suspected.insert(topic.to_owned());
        }
    }

    /// Whether a topic is due because of a signal or an interruption.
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
            let last = self.attempts.get(topic).copied().unwrap_or_default();
            // A time in the future counts by its distance, so a wrong clock at most doubles a wait.
            let waited = now.abs_diff(last.ended_at);
            let is_due = if self.is_suspected(topic) {
                waited >= intervals.after_signal(last.recent)
            } else if last.failures > 0 {
                waited >= intervals.after_failures(last.failures)
            } else {
                compared_at.is_none_or(|at| now.abs_diff(at) >= intervals.regular)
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
    pub fn succeed(&mut self, topic: &str, now: WallTime) {
        self.end_attempt(topic, now).failures = 0;
    }

    /// Notes that the comparison of a topic has failed. Returns whether that has happened too often
    /// for the topic to keep its verdict.
    pub fn fail(&mut self, topic: &str, now: WallTime) -> bool {
        let attempt = self.end_attempt(topic, now);
        attempt.failures = attempt.failures.saturating_add(1);
        attempt.failures >= MAX_FAILED_COMPARISONS
    }

    /// Notes that the comparison of a topic has lost its node, which is no failure.
    pub fn interrupt(&mut self, topic: &str, now: WallTime) {
        self.end_attempt(topic, now);
        self.suspected.insert(topic.to_owned());
    }

    fn end_attempt(&mut self, topic: &str, now: WallTime) -> &mut LastAttempt {
        self.suspected.remove(topic);
        let is_recent = |last: &LastAttempt| now.abs_diff(last.ended_at) < RECENT_COMPARISON_AGE;
        let earlier = self.attempts.get(topic).copied();
        let attempt = self.attempts.entry(topic.to_owned()).or_default();
        attempt.recent = earlier.filter(is_recent).map_or(0, |last| last.recent.saturating_add(1));
        attempt.ended_at = now;
        attempt
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::TopicResult;

    const MINUTE: Duration = Duration::from_mins(1);
    const INTERVALS: ComparisonIntervals =
        ComparisonIntervals { regular: Duration::from_mins(1_000), first_retry: MINUTE };

    fn at(minutes: u32) -> WallTime {
        WallTime::default() + MINUTE * minutes
    }

    fn shard() -> ShardId {
        ShardId { task: "t".parse().unwrap(), index: 0 }
    }

    /// Returns the due topics, of which only `a` has been compared, in minute 100.
    fn due(schedule: &ComparisonSchedule, minutes: u32) -> Vec<String> {
        let mut verdicts = CopyVerdicts::default();
        let compared_at = at(100).as_millis();
        let results = [("a".to_owned(), TopicResult::default())].into();
        verdicts.record(&results, compared_at, compared_at);
        schedule.due(&["a", "b"].map(String::from).into(), Some(&verdicts), INTERVALS, at(minutes))
    }

    #[test]
    fn each_signal_causes_one_comparison_before_the_regular_ones() {
        let mut schedule = ComparisonSchedule::default();
        assert_eq!(due(&schedule, 200), ["b"]);
        assert_eq!(due(&schedule, 1_100), ["b", "a"]);

        for minutes in [200, 300] {
            schedule.note_signal("a", &shard(), at(minutes));
            assert_eq!(due(&schedule, minutes), ["a"]);
            schedule.succeed("a", at(minutes));
            schedule.note_signal("a", &shard(), at(minutes));
            assert_eq!(due(&schedule, minutes), ["b"]);
        }
    }

    #[test]
    fn new_leader_repeats_a_signal_whatever_the_clock_of_its_node_says() {
        let mut schedule = ComparisonSchedule::default();
        schedule.note_signal("a", &shard(), at(1));
        assert_eq!(due(&schedule, 200), ["a"]);
    }

    #[test]
    fn lasting_signal_waits_five_minutes_at_most() {
        let mut schedule = ComparisonSchedule::default();
        let compared = (200..220).filter(|minutes| {
            schedule.note_signal("a", &shard(), at(*minutes));
            let is_due = due(&schedule, *minutes) == ["a"];
            if is_due {
                schedule.succeed("a", at(*minutes));
            }
            is_due
        });
        assert_eq!(compared.collect::<Vec<_>>(), [200, 201, 202, 206, 211, 216]);
    }

    #[test]
    fn failures_back_off_and_the_third_is_reported() {
        let mut schedule = ComparisonSchedule::default();
        (90..95).for_each(|minutes| schedule.interrupt("b", at(minutes)));
        let mut failures = Vec::new();
        for minutes in 100..110 {
            if due(&schedule, minutes) == ["b"] {
                failures.push((minutes, schedule.fail("b", at(minutes))));
            }
        }
        assert_eq!(failures, [(100, false), (101, false), (105, true)]);
    }
}

//! Notices from offsets alone that a target partition has deleted records too early, or that an
//! open transaction holds back its consumers.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_shared::MonotonicTime;

use crate::new_topic::CLEANUP_POLICY;
use crate::signals::ComparisonSignal;

/// The topic settings that [`minimum_retention`] needs.
pub const RETENTION_SETTINGS: [&str; 3] = [CLEANUP_POLICY, "retention.ms", "retention.bytes"];
/// For how long a [`RetainedRecords`] holds.
const VALIDITY: Duration = Duration::from_mins(20);
/// The age at which a [`RetainedRecords`] is renewed.
const RENEWAL_AGE: Duration = Duration::from_secs(VALIDITY.as_secs() / 2);

/// Returns for how long a topic with these settings keeps each record at least, apart from
/// compaction. That is zero if its size limits it or a setting is unknown, and [`Duration::MAX`] if
/// nothing limits it.
#[must_use]
pub fn minimum_retention(settings: &BTreeMap<String, String>) -> Duration {
    let [policy, time, size] = RETENTION_SETTINGS.map(|name| settings.get(name));
    if policy.is_some_and(|policy| !policy.contains("delete")) {
        return Duration::MAX;
    }
    // A negative value disables a limit.
    match [time, size].map(|limit| limit?.parse::<i64>().ok()) {
        [Some(..0 | i64::MAX), Some(..0)] => Duration::MAX,
        [Some(time), Some(..0)] => Duration::from_millis(time.unsigned_abs()),
        _ => Duration::ZERO,
    }
}

/// The records of a partition that retention cannot delete in the near future.
#[derive(Clone, Copy, Debug)]
pub struct RetainedRecords {
    /// The first of them, or the end of the log if there is none. `i64::MAX` if no record is known
    /// to be retained, because the retention is too short.
    pub first_offset: i64,
    /// The topic's [`minimum_retention`].
    pub retention: Duration,
}

impl RetainedRecords {
    /// Returns the age below which a record is retained for as long as the result of a lookup is
    /// valid. Returns `None` if the retention is too short to rely on.
    #[must_use]
    pub fn max_age(retention: Duration) -> Option<Duration> {
        (retention >= VALIDITY * 2).then(|| retention.saturating_sub(VALIDITY))
    }
}

/// What is known about one target partition.
#[derive(Debug, Default)]
pub struct LogWatch {
    /// The retained records, and when they were looked up.
    retained: Option<(RetainedRecords, MonotonicTime)>,
    /// When the retained records were first looked up.
    first_lookup_at: Option<MonotonicTime>,
    /// A last stable offset below the end of the log, and when it was first seen.
    held_back: Option<(i64, MonotonicTime)>,
}

impl LogWatch {
    /// Whether the partition needs [`Self::renew`], given its log `start` offset. A retention that
    /// guarantees nothing is looked up more often at first, because it may be a temporary one.
    #[must_use]
    pub fn needs_renewal(&self, start: i64, now: MonotonicTime) -> bool {
        self.retained.is_none_or(|(retained, at)| {
            let wait = match self.first_lookup_at {
                // Wait for as long as has passed since the first lookup, so that the waits double.
                Some(first_at) if retained.first_offset == i64::MAX => {
                    at.since(first_at).min(RENEWAL_AGE)
                }
                _ => RENEWAL_AGE,
            };
            start > retained.first_offset || now.since(at) >= wait
        })
    }

    /// Replaces the retained records. Returns a signal if the log has deleted some of the earlier
    /// ones, or if that is unknown but likely.
    ///
    /// A shorter retention explains a deletion, but is not adopted at once. Someone may have set it
    /// only to empty the topic.
    pub fn renew(
        &mut self,
        start: i64,
        retained: RetainedRecords,
        now: MonotonicTime,
    ) -> Option<ComparisonSignal> {
        let earlier = self.retained.filter(|(_, at)| now.since(*at) < VALIDITY);
        let earlier = earlier.map(|(earlier, _)| earlier);
        if earlier.is_some_and(|earlier| retained.retention < earlier.retention) {
            return None;
        }

        let was_kept_for_good =
            self.retained.is_some_and(|(last, _)| last.retention == Duration::MAX);
        self.retained = Some((retained, now));
        self.first_lookup_at.get_or_insert(now);
        if earlier.is_some_and(|earlier| start > earlier.first_offset) {
            return Some(ComparisonSignal::DeletedRecords);
        }
        (start > 0 && retained.retention == Duration::MAX && !was_kept_for_good)
            .then_some(ComparisonSignal::MissingStart)
    }

    /// Notes the last `stable` offset and the `end` of the log. Returns for how long one
    /// transaction has kept them apart.
    pub fn observe_stable(
        &mut self,
        stable: i64,
        end: i64,
        now: MonotonicTime,
    ) -> Option<Duration> {
        if stable >= end {
            self.held_back = None;
            return None;
        }
        let first_seen_at = match self.held_back {
            Some((offset, first_seen_at)) if offset == stable => first_seen_at,
            _ => now,
        };
        self.held_back = Some((stable, first_seen_at));
        Some(now.since(first_seen_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK: Duration = Duration::from_hours(7 * 24);
    const SECOND: Duration = Duration::from_secs(1);

    fn at(ms: i64) -> MonotonicTime {
        MonotonicTime::from_millis(ms)
    }

    fn retained(first_offset: i64, retention: Duration) -> RetainedRecords {
        RetainedRecords { first_offset, retention }
    }

    #[test]
    fn only_the_deletion_of_young_records_is_noticed() {
        let mut watch = LogWatch::default();
        assert_eq!(watch.renew(0, retained(40, WEEK), at(0)), None);
        assert!(!watch.needs_renewal(40, at(1)));
        assert!(watch.needs_renewal(60, at(1)));
        assert_eq!(
            watch.renew(60, retained(60, WEEK), at(1)),
            Some(ComparisonSignal::DeletedRecords)
        );
        assert_eq!(watch.renew(90, retained(90, WEEK), at(1) + VALIDITY), None);
    }

    #[test]
    fn shorter_retention_explains_a_deletion_only_if_it_stays() {
        for (later, now, is_noticed) in [(WEEK, at(2), true), (SECOND, at(0) + VALIDITY, false)] {
            let mut watch = LogWatch::default();
            watch.renew(0, retained(0, WEEK), at(0));
            assert_eq!(watch.renew(100, retained(i64::MAX, SECOND), at(1)), None);
            assert_eq!(watch.renew(100, retained(100, later), now).is_some(), is_noticed);
        }
    }

    #[test]
    fn missing_start_of_a_topic_without_retention_is_noticed_once() {
        let mut watch = LogWatch::default();
        let signals =
            [at(0), at(0) + RENEWAL_AGE].map(|now| watch.renew(9, retained(9, Duration::MAX), now));
        assert_eq!(signals, [Some(ComparisonSignal::MissingStart), None]);
    }

    #[test]
    fn short_retention_at_the_first_poll_is_looked_up_again_soon() {
        let mut watch = LogWatch::default();
        let mut lookups = Vec::new();
        for now in (0..100).step_by(10).map(at) {
            if watch.needs_renewal(9, now) {
                watch.renew(9, retained(i64::MAX, Duration::from_millis(1)), now);
                lookups.push(now);
            }
        }
        assert_eq!(lookups, [0, 10, 20, 40, 80].map(at));
    }

    #[test]
    fn successive_transactions_do_not_add_up() {
        let mut watch = LogWatch::default();
        let polls = [(5, 9, 0), (5, 12, 30), (12, 14, 60), (14, 14, 90)];
        let held = polls.map(|(stable, end, ms)| watch.observe_stable(stable, end, at(ms)));
        assert_eq!(
            held,
            [Some(Duration::ZERO), Some(Duration::from_millis(30)), Some(Duration::ZERO), None]
        );
    }

    #[test]
    fn size_limit_or_an_unknown_setting_guarantees_no_retention() {
        for (values, expected) in [
            (&["compact", "5", "9"][..], Duration::MAX),
            (&["compact,delete", "5", "-1"], Duration::from_millis(5)),
            (&["delete", "-1", "-1"], Duration::MAX),
            (&["delete", "9223372036854775807", "-1"], Duration::MAX),
            (&["delete", "5", "9"], Duration::ZERO),
            (&[], Duration::ZERO),
        ] {
            let pairs = RETENTION_SETTINGS.iter().zip(values);
            let settings = pairs.map(|(name, value)| (name.to_string(), value.to_string()));
            assert_eq!(minimum_retention(&settings.collect()), expected, "{values:?}");
        }
    }
}

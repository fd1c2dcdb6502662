//! Notices from offsets alone that a target partition has deleted records too early, or that an
//! open transaction holds back its consumers. Times are in milliseconds of a monotonic clock.

use std::collections::BTreeMap;

use crate::new_topic::CLEANUP_POLICY;
use crate::signals::ComparisonSignal;

/// The topic settings that [`minimum_retention_ms`] needs.
pub const RETENTION_SETTINGS: [&str; 3] = [CLEANUP_POLICY, "retention.ms", "retention.bytes"];
/// For how long a [`RetainedRecords`] holds.
const VALIDITY_MS: i64 = 1_200_000;
/// The age at which a [`RetainedRecords`] is renewed.
const RENEWAL_MS: i64 = VALIDITY_MS / 2;

/// Returns for how long a topic with these settings keeps each record at least, apart from
/// compaction. That is 0 if its size limits it, or if a setting is unknown.
#[must_use]
pub fn minimum_retention_ms(settings: &BTreeMap<String, String>) -> i64 {
    let [policy, time, size] = RETENTION_SETTINGS.map(|name| settings.get(name));
    if policy.is_some_and(|policy| !policy.contains("delete")) {
        return i64::MAX;
    }
    match [time, size].map(|limit| limit?.parse::<i64>().ok()) {
        [Some(..0), Some(..0)] => i64::MAX,
        [Some(time), Some(..0)] => time,
        _ => 0,
    }
}

/// The records of a partition that retention cannot delete in the near future.
#[derive(Clone, Copy, Debug)]
pub struct RetainedRecords {
    /// The first of them, or the end of the log if there is none.
    pub first_offset: i64,
    /// The topic's [`minimum_retention_ms`].
    pub retention_ms: i64,
}

impl RetainedRecords {
    /// Returns the age below which records are retained. Returns `None` if the retention is too
    /// short to rely on.
    #[must_use]
    pub fn max_age_ms(retention_ms: i64) -> Option<i64> {
        (retention_ms >= 2 * VALIDITY_MS).then(|| retention_ms - VALIDITY_MS)
    }
}

/// What is known about one target partition.
#[derive(Debug, Default)]
pub struct LogWatch {
    /// The retained records, and when they were looked up.
    retained: Option<(RetainedRecords, i64)>,
    /// When the retained records were first looked up.
    first_lookup_ms: Option<i64>,
    /// A last stable offset below the end of the log, and when it was first seen.
    held_back: Option<(i64, i64)>,
}

impl LogWatch {
    /// Whether the partition needs [`Self::renew`], given its log `start` offset. A retention that
    /// guarantees nothing is looked up more often at first, because it may be a temporary one.
    #[must_use]
    pub fn needs_renewal(&self, start: i64, now_ms: i64) -> bool {
        self.retained.is_none_or(|(retained, at_ms)| {
            let wait_ms = match self.first_lookup_ms {
                Some(first_ms) if retained.first_offset == i64::MAX => {
                    (at_ms - first_ms).min(RENEWAL_MS)
                }
                _ => RENEWAL_MS,
            };
            start > retained.first_offset || now_ms - at_ms >= wait_ms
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
        now_ms: i64,
    ) -> Option<ComparisonSignal> {
        let earlier = self.retained.filter(|(_, at_ms)| now_ms - at_ms < VALIDITY_MS);
        let earlier = earlier.map(|(earlier, _)| earlier);
        if earlier.is_some_and(|earlier| retained.retention_ms < earlier.retention_ms) {
            return None;
        }

        let was_kept_for_good =
            self.retained.is_some_and(|(last, _)| last.retention_ms == i64::MAX);
        self.retained = Some((retained, now_ms));
        self.first_lookup_ms.get_or_insert(now_ms);
        if earlier.is_some_and(|earlier| start > earlier.first_offset) {
            return Some(ComparisonSignal::DeletedRecords);
        }
        (start > 0 && retained.retention_ms == i64::MAX && !was_kept_for_good)
            .then_some(ComparisonSignal::MissingStart)
    }

    /// Notes the last `stable` offset and the `end` of the log. Returns for how long one
    /// transaction has kept them apart.
    pub fn observe_stable(&mut self, stable: i64, end: i64, now_ms: i64) -> Option<i64> {
        self.held_back.take_if(|(offset, _)| *offset != stable || stable >= end);
        (stable < end).then(|| now_ms - self.held_back.get_or_insert((stable, now_ms)).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK_MS: i64 = 604_800_000;

    fn retained(first_offset: i64, retention_ms: i64) -> RetainedRecords {
        RetainedRecords { first_offset, retention_ms }
    }

    #[test]
    fn only_the_deletion_of_young_records_is_noticed() {
        let mut watch = LogWatch::default();
        assert_eq!(watch.renew(0, retained(40, WEEK_MS), 0), None);
        assert!(!watch.needs_renewal(40, 1));
        assert!(watch.needs_renewal(60, 1));
        assert_eq!(
            watch.renew(60, retained(60, WEEK_MS), 1),
            Some(ComparisonSignal::DeletedRecords)
        );
        assert_eq!(watch.renew(90, retained(90, WEEK_MS), VALIDITY_MS + 1), None);
    }

    #[test]
    fn shorter_retention_explains_a_deletion_only_if_it_stays() {
        for (later, now_ms, is_noticed) in [(WEEK_MS, 2, true), (1_000, VALIDITY_MS, false)] {
            let mut watch = LogWatch::default();
            watch.renew(0, retained(0, WEEK_MS), 0);
            assert_eq!(watch.renew(100, retained(i64::MAX, 1_000), 1), None);
            assert_eq!(watch.renew(100, retained(100, later), now_ms).is_some(), is_noticed);
        }
    }

    #[test]
    fn missing_start_of_a_topic_without_retention_is_noticed_once() {
        let mut watch = LogWatch::default();
        let signals = [0, RENEWAL_MS].map(|now_ms| watch.renew(9, retained(9, i64::MAX), now_ms));
        assert_eq!(signals, [Some(ComparisonSignal::MissingStart), None]);
    }

    #[test]
    fn short_retention_at_the_first_poll_is_looked_up_again_soon() {
        let mut watch = LogWatch::default();
        let mut lookups = Vec::new();
        for now_ms in (0..100).step_by(10) {
            if watch.needs_renewal(9, now_ms) {
                watch.renew(9, retained(i64::MAX, 1), now_ms);
                lookups.push(now_ms);
            }
        }
        assert_eq!(lookups, [0, 10, 20, 40, 80]);
    }

    #[test]
    fn successive_transactions_do_not_add_up() {
        let mut watch = LogWatch::default();
        let polls = [(5, 9, 0), (5, 12, 30), (12, 14, 60), (14, 14, 90)];
        let held = polls.map(|(stable, end, now_ms)| watch.observe_stable(stable, end, now_ms));
        assert_eq!(held, [Some(0), Some(30), Some(0), None]);
    }

    #[test]
    fn size_limit_or_an_unknown_setting_guarantees_no_retention() {
        for (values, expected) in [
            (&["compact", "5", "9"][..], i64::MAX),
            (&["compact,delete", "5", "-1"], 5),
            (&["delete", "-1", "-1"], i64::MAX),
            (&["delete", "5", "9"], 0),
            (&[], 0),
        ] {
            let pairs = RETENTION_SETTINGS.iter().zip(values);
            let settings = pairs.map(|(name, value)| (name.to_string(), value.to_string()));
            assert_eq!(minimum_retention_ms(&settings.collect()), expected, "{values:?}");
        }
    }
}

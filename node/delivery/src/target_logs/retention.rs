//! Notices from offsets alone that a topic has deleted records too early.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::{MonotonicTime, WallTime};

use super::LogSignal;
use crate::new_topic::CLEANUP_POLICY;

/// The topic settings that [`TopicRetention::of`] needs.
pub const RETENTION_SETTINGS: [&str; 3] = [CLEANUP_POLICY, "retention.ms", "retention.bytes"];
/// For how long the oldest records of a lookup are retained.
const VALIDITY: Duration = Duration::from_mins(20);
/// The age at which a lookup is repeated.
const RENEWAL_AGE: Duration = Duration::from_secs(VALIDITY.as_secs() / 2);

/// The limits beyond which a topic deletes records, apart from compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicRetention {
    /// The age of a record. [`Duration::MAX`] if it has no limit, and zero if that is unknown.
    pub time: Duration,
    /// The size of a partition, if it has a limit.
    pub bytes: Option<u64>,
}

impl TopicRetention {
    /// The retention of a topic that deletes nothing.
    pub const UNLIMITED: Self = Self { time: Duration::MAX, bytes: None };
    /// How far the brokers' clocks may be ahead of the node's.
    const CLOCK_SKEW: Duration = Duration::from_mins(1);

    /// Reads the retention from the [`RETENTION_SETTINGS`] of a topic.
    #[must_use]
    pub fn of(settings: &BTreeMap<String, String>) -> Self {
        let [policy, time, size] = RETENTION_SETTINGS.map(|name| settings.get(name));
        if policy.is_some_and(|policy| !policy.contains("delete")) {
            return Self::UNLIMITED;
        }
        let [Some(time), Some(size)] = [time, size].map(|limit| limit?.parse::<i64>().ok()) else {
            return Self { time: Duration::ZERO, bytes: None };
        };

        // A negative value disables a limit.
        let time = match time {
            ..0 | i64::MAX => Duration::MAX,
            millis => Duration::from_millis(millis.unsigned_abs()),
        };
        Self { time, bytes: size.try_into().ok() }
    }

    /// Returns the timestamp from which on no record can have expired by `now`. It is negative if
    /// none can.
    #[must_use]
    pub fn oldest_retained(self, now: WallTime) -> WallTime {
        now - self.time.saturating_sub(Self::CLOCK_SKEW)
    }

    /// Returns the timestamps whose offsets make a [`RetainedLog`]. The first covers nearly all
    /// records, and the second still holds after a long stop. There are none if the retention is
    /// too short to rely on.
    #[must_use]
    pub fn timestamps_to_look_up(self, now: WallTime) -> Vec<WallTime> {
        if self.time < VALIDITY * 2 {
            return Vec::new();
        }
        vec![now - (self.time - VALIDITY), now - self.time / 2]
    }

    fn is_shorter_than(self, other: Self) -> bool {
        self.time < other.time || self.bytes.unwrap_or(u64::MAX) < other.bytes.unwrap_or(u64::MAX)
    }
}

/// The offsets from which on the logs of a topic cannot expire before a record of the time `since`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetainedOffsets {
    /// The timestamp.
    pub since: WallTime,
    /// The offsets. A partition without an entry has the offset 0.
    pub offsets: PartitionOffsets,
}

impl RetainedOffsets {
    /// Returns the partitions whose `starts` are beyond these offsets.
    fn passed_by(&self, starts: &PartitionOffsets) -> impl Iterator<Item = u32> {
        let is_passed = |partition: &u32, start: &i64| {
            *start > self.offsets.get(partition).copied().unwrap_or(0)
        };
        starts.iter().filter(move |(number, start)| is_passed(number, start)).map(|(at, _)| *at)
    }
}

/// The records that the logs of a topic must keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedLog {
    /// The retention at the last lookup, or `None` before the first.
    pub retention: Option<TopicRetention>,
    /// The results of that lookup, oldest first.
    pub bounds: Vec<RetainedOffsets>,
}

impl Default for RetainedLog {
    /// Before the first lookup, nothing explains a log start above 0.
    fn default() -> Self {
        Self { retention: None, bounds: vec![RetainedOffsets::default()] }
    }
}

/// Whether `retention.bytes` explains why a topic has deleted records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SizeLimit {
    /// Each partition that has deleted records still has that size.
    Reached,
    /// One of them seems to be smaller.
    Unknown,
    /// One of them is smaller, or the topic has no such limit.
    NotReached,
}

/// What the brokers have said about a topic.
#[derive(Clone, Debug)]
pub struct RetentionLookup {
    /// When they were asked.
    pub at: WallTime,
    /// The log start offsets.
    pub starts: PartitionOffsets,
    /// The topic's retention.
    pub retention: TopicRetention,
    /// The offsets for its [`TopicRetention::timestamps_to_look_up`].
    pub bounds: Vec<RetainedOffsets>,
    /// What follows from the size of the partitions that have deleted records.
    pub size_limit: SizeLimit,
}

/// What is known about the retention of one topic.
#[derive(Debug, Default)]
pub(super) struct RetentionWatch {
    known: RetainedLog,
    /// The times of this owner's first and last lookups.
    lookups: Option<(MonotonicTime, MonotonicTime)>,
    /// Since when the topic has had a shorter retention than the known one.
    shortened_at: Option<MonotonicTime>,
}

impl RetentionWatch {
    pub(super) fn new(known: RetainedLog) -> Self {
        Self { known, ..Self::default() }
    }

    pub(super) fn known(&self) -> &RetainedLog {
        &self.known
    }

    pub(super) fn trimmed(&self, starts: &PartitionOffsets) -> Vec<u32> {
        self.known.bounds.iter().take(1).flat_map(|oldest| oldest.passed_by(starts)).collect()
    }

    /// A retention that guarantees nothing is looked up more often at first, because it may be a
    /// temporary one.
    pub(super) fn needs_lookup(&self, starts: &PartitionOffsets, now: MonotonicTime) -> bool {
        let Some((first_at, last_at)) = self.lookups else { return true };
        // Wait for as long as has passed since the first lookup, so that the waits double.
        let wait = if self.known.bounds.is_empty() { last_at.since(first_at) } else { RENEWAL_AGE };
        self.shortened_at.is_some()
            || now.since(last_at) >= wait.min(RENEWAL_AGE)
            || !self.trimmed(starts).is_empty()
    }

    /// Adopts a lookup, and returns its signal.
    ///
    /// A shorter retention explains a deletion, but is not adopted at once. Someone may have set it
    /// only to empty the topic.
    pub(super) fn renew(
        &mut self,
        lookup: RetentionLookup,
        now: MonotonicTime,
    ) -> Option<LogSignal> {
        self.lookups = Some((self.lookups.map_or(now, |(first_at, _)| first_at), now));
        let signal = self.signal(&lookup);

        let is_shorter =
            self.known.retention.is_some_and(|known| lookup.retention.is_shorter_than(known));
        if is_shorter
            && signal != Some(LogSignal::DeletedRecords)
            && now.since(*self.shortened_at.get_or_insert(now)) < VALIDITY
        {
            return None;
        }
        self.shortened_at = None;
        self.adopt(lookup);
        signal
    }

    fn signal(&self, lookup: &RetentionLookup) -> Option<LogSignal> {
        let RetentionLookup { at, starts, retention, size_limit, .. } = lookup;
        let earlier = self.known.retention;
        if self.trimmed(starts).is_empty() {
            // The records that have expired so far are missing from now on.
            let has_become_unlimited =
                *retention == TopicRetention::UNLIMITED && earlier != Some(*retention);
            let lacks_records = has_become_unlimited && starts.values().any(|start| *start > 0);
            return lacks_records.then_some(LogSignal::UnexplainedOffsets);
        }

        let oldest_retained = match earlier {
            Some(earlier) => earlier.oldest_retained(*at).max(retention.oldest_retained(*at)),
            // The topic may have had any retention since its first record.
            None if retention.time == Duration::MAX => *at,
            None => retention.oldest_retained(*at),
        };
        let mut young = self.known.bounds.iter().filter(|bound| bound.since > oldest_retained);
        match size_limit {
            SizeLimit::Reached => None,
            SizeLimit::NotReached if young.any(|bound| bound.passed_by(starts).count() > 0) => {
                Some(LogSignal::DeletedRecords)
            }
            SizeLimit::NotReached | SizeLimit::Unknown => Some(LogSignal::UnexplainedOffsets),
        }
    }

    /// Keeps the known bounds for as long as they say the same, so that the position need not be
    /// written again.
    fn adopt(&mut self, lookup: RetentionLookup) {
        let RetentionLookup { at, retention, mut bounds, .. } = lookup;
        for bound in &mut bounds {
            bound.offsets.retain(|_, offset| *offset > 0);
        }
        if matches!(&bounds[..], [older, newer] if older.offsets == newer.offsets) {
            bounds.remove(0);
        }

        let known = &self.known.bounds;
        let is_same = self.known.retention == Some(retention)
            && known.iter().map(|bound| &bound.offsets).eq(bounds.iter().map(|new| &new.offsets))
            && known.iter().all(|bound| at.since(bound.since) + VALIDITY < retention.time);
        if !is_same {
            self.known = RetainedLog { retention: Some(retention), bounds };
        }
    }
}

//! Predicts which records a target topic rejects, and which settings would make it accept them.

use std::collections::BTreeMap;

use tidewire_delivery::facts::max_batch_bytes;
use tidewire_delivery::new_topic::CLEANUP_POLICY;
use tidewire_shared::WallTime;

use super::configs::{AFTER, BEFORE, DIFFERENCE, MAX_BYTES, SEGMENT_BYTES, compacts};

/// The size of a batch with one record, less its key, value and headers, at most.
const BATCH_OVERHEAD: u64 = 100;

/// The properties of a record that brokers validate.
#[derive(Clone, Copy, Debug)]
pub struct RecordShape {
    /// Size before compression.
    pub bytes: u64,
    /// Whether the key is not null.
    pub has_key: bool,
    /// The timestamp in Unix milliseconds. Brokers do not validate -1.
    pub timestamp: i64,
}

/// Why a topic rejects a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitViolation {
    /// The record has no key, and the topic is compacted.
    NoKey,
    /// The timestamp is too far in the future.
    TooNew,
    /// The timestamp is too far in the past.
    TooOld,
    /// The record has this many bytes. It may still fit once it is compressed.
    TooLarge(u64),
}

/// The settings of a target topic that decide which records it accepts. A setting that the brokers
/// do not report imposes no limit.
#[derive(Clone, Debug)]
pub struct TargetLimits {
    message_bytes: u64,
    segment_bytes: u64,
    policy: String,
    is_compacted: bool,
    /// The limit for future timestamps. `before_ms` limits past timestamps, and before Kafka 4.0,
    /// `difference_ms` limits both.
    after_ms: i64,
    before_ms: i64,
    difference_ms: i64,
}

impl TargetLimits {
    /// Reads the limits from a topic's effective configuration.
    #[must_use]
    pub fn new(config: &BTreeMap<String, String>) -> Self {
        let is_restamped =
            config.get("message.timestamp.type").is_some_and(|kind| kind == "LogAppendTime");
        let time_limit = |name: &str| {
            if is_restamped {
                return i64::MAX;
            }
            config.get(name).and_then(|value| value.parse().ok()).unwrap_or(i64::MAX)
        };
        let size = |name| config.get(name).and_then(|value| value.parse().ok()).unwrap_or(u64::MAX);
        let policy = config.get(CLEANUP_POLICY).cloned().unwrap_or_default();
        Self {
            message_bytes: size(MAX_BYTES),
            segment_bytes: size(SEGMENT_BYTES),
            is_compacted: compacts(&policy),
            policy,
            after_ms: time_limit(AFTER),
            before_ms: time_limit(BEFORE),
            difference_ms: time_limit(DIFFERENCE),
        }
    }

    /// Returns the size above which the topic is known to reject a batch.
    #[must_use]
    pub fn max_bytes(&self) -> u64 {
        self.message_bytes.min(self.segment_bytes)
    }

    /// Whether the topic can be expected to accept a batch of this size.
    #[must_use]
    pub fn accepts_batch(&self, bytes: u64) -> bool {
        bytes <= max_batch_bytes(self.message_bytes, self.segment_bytes)
    }

    /// Returns the settings that are too low for a record of this size, with their values.
    fn exceeded_by(&self, bytes: u64) -> impl Iterator<Item = (&'static str, u64)> {
        let limits = [(MAX_BYTES, self.message_bytes), (SEGMENT_BYTES, self.segment_bytes)];
        limits.into_iter().filter(move |(_, limit)| bytes + BATCH_OVERHEAD > *limit)
    }

    /// Whether the header of a batch does not tell if the topic accepts its records.
    #[must_use]
    pub fn depends_on_each_record(&self) -> bool {
        self.is_compacted || self.before_ms.min(self.difference_ms) < i64::MAX
    }

    /// Returns a reason why the topic would reject the record. Its size is checked last.
    #[must_use]
    pub fn check(&self, record: RecordShape, now: WallTime) -> Option<LimitViolation> {
        let ahead_ms = match record.timestamp {
            -1 => 0,
            timestamp => timestamp.saturating_sub(now.as_millis()),
        };
        if self.is_compacted && !record.has_key {
            Some(LimitViolation::NoKey)
        } else if ahead_ms > self.after_ms.min(self.difference_ms) {
            Some(LimitViolation::TooNew)
        } else if ahead_ms.saturating_neg() > self.before_ms.min(self.difference_ms) {
            Some(LimitViolation::TooOld)
        } else {
            self.exceeded_by(record.bytes).next().map(|_| LimitViolation::TooLarge(record.bytes))
        }
    }

    /// Returns the settings with which the topic accepts a record that has this violation, and
    /// retains no less.
    #[must_use]
    pub fn relaxed(&self, violation: LimitViolation) -> Vec<(&'static str, String)> {
        let unlimited = |own: (&'static str, i64)| {
            let limits = [own, (DIFFERENCE, self.difference_ms)].into_iter();
            limits
                .filter(|(_, ms)| *ms < i64::MAX)
                .map(|(name, _)| (name, i64::MAX.to_string()))
                .collect()
        };

        match violation {
            LimitViolation::NoKey => {
                let retention =
                    ["retention.ms", "retention.bytes"].map(|name| (name, "-1".to_owned()));
                let mut settings = vec![(CLEANUP_POLICY, "delete".to_owned())];
                if !self.policy.contains("delete") {
                    settings.extend(retention);
                }
                settings
            }
            LimitViolation::TooNew => unlimited((AFTER, self.after_ms)),
            LimitViolation::TooOld => unlimited((BEFORE, self.before_ms)),
            // Leave a margin, because compression can enlarge a record, and the next record may be
            // a little larger.
            LimitViolation::TooLarge(bytes) => {
                let needed = bytes + bytes / 8 + BATCH_OVERHEAD;
                // Raise one setting at a time, because the task may be allowed to change only one
                // of the two.
                self.exceeded_by(bytes)
                    .take(1)
                    .map(|(name, _)| (name, needed.to_string()))
                    .collect()
            }
        }
    }

    /// Explains a violation, as the predicate of a sentence about the record.
    #[must_use]
    pub fn explain(&self, violation: LimitViolation, topic: &str) -> String {
        let time = |direction, own: i64| {
            let ms = own.min(self.difference_ms);
            format!(
                "has a timestamp more than {ms} ms in the {direction}, which topic {topic} rejects"
            )
        };
        match violation {
            LimitViolation::NoKey => {
                format!("has no key, which the compacted topic {topic} requires")
            }
            LimitViolation::TooNew => time("future", self.after_ms),
            LimitViolation::TooOld => time("past", self.before_ms),
            LimitViolation::TooLarge(bytes) => {
                let limits = self.exceeded_by(bytes).map(|(name, limit)| format!("{name} {limit}"));
                let limits = limits.collect::<Vec<_>>().join(" and ");
                format!("has {bytes} bytes, but topic {topic} has {limits}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn relaxed_topic_accepts_the_record_and_deletes_no_more(
            policy in prop::sample::select(&["delete", "compact", "compact,delete"][..]),
            limits in prop::array::uniform5(prop::option::of(1..2_000_i64)),
            (bytes, has_key, timestamp) in (0..3_000_u64, any::<bool>(), -2..9_000_i64),
        ) {
            let named = [MAX_BYTES, SEGMENT_BYTES, AFTER, BEFORE, DIFFERENCE].into_iter().zip(limits);
            let mut config: BTreeMap<_, _> = named.filter_map(|(name, it)| Some((name.to_owned(), it?.to_string()))).collect();
            config.insert(CLEANUP_POLICY.to_owned(), policy.to_owned());
            let record = RecordShape { bytes, has_key, timestamp };
            let now = WallTime::from_millis(4_000);
            // A record can violate the key and time limits, and both size limits.
            for _ in 0..4 {
                let limits = TargetLimits::new(&config);
                let changes = limits.check(record, now).map(|it| limits.relaxed(it)).unwrap_or_default();
                config.extend(changes.into_iter().map(|(name, value)| (name.to_owned(), value)));
            }
            prop_assert_eq!(TargetLimits::new(&config).check(record, now), None);
            prop_assert_eq!(config.contains_key("retention.ms"), policy == "compact" && !has_key);
        }
    }
}

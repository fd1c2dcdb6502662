//! The topic settings that decide which records Kafka retains, and where a copy retains less than
//! its source.
//!
//! Topic creation, the precheck, a running task and the cutover all use these lists. They compare
//! effective values, because a topic inherits most settings from its brokers.

use tidewire_delivery::new_topic::CLEANUP_POLICY;
use tidewire_shared::documents::spec::KafkaTask;

use super::configs::{SEGMENT_BYTES, capacity, compacts, is_synced_config};
use super::facts::TopicSettings;

pub(super) const RETENTION: &str = "retention.ms";
/// The age before which compaction removes no record.
pub const MIN_COMPACTION_LAG: &str = "min.compaction.lag.ms";
pub(super) const MAX_COMPACTION_LAG: &str = "max.compaction.lag.ms";

/// A value of `cleanup.policy`.
#[derive(Clone, Copy)]
enum Cleanup {
    Delete,
    Compact,
}

/// A topic setting that limits which records deletion or compaction may remove. A higher value
/// retains more.
pub(super) struct Limit {
    pub(super) name: &'static str,
    pub(super) kafka_default: i64,
    cleanup: Cleanup,
}

pub(super) const LIMITS: [Limit; 4] = [
    Limit { name: RETENTION, kafka_default: 604_800_000, cleanup: Cleanup::Delete },
    Limit { name: "retention.bytes", kafka_default: i64::MAX, cleanup: Cleanup::Delete },
    Limit { name: MIN_COMPACTION_LAG, kafka_default: 0, cleanup: Cleanup::Compact },
    Limit { name: "delete.retention.ms", kafka_default: 86_400_000, cleanup: Cleanup::Compact },
];

/// The settings that decide how soon a record is removed once no limit protects it.
pub(super) const CLEANUP_TIMING: [&str; 6] = [
    MAX_COMPACTION_LAG,
    "min.cleanable.dirty.ratio",
    SEGMENT_BYTES,
    "segment.index.bytes",
    "segment.jitter.ms",
    "segment.ms",
];

/// A limit under which a target topic removes records that its source must retain.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RetentionShortfall {
    pub(super) name: &'static str,
    /// The target's value, or Kafka's default if the brokers do not report this setting.
    pub(super) present: i64,
    /// The value that retains as much as the source.
    pub(super) needed: i64,
}

/// Compares the limits of two topics. Finds nothing unless both report their `cleanup.policy`.
pub(super) fn shortfalls(
    task: &KafkaTask,
    source: &TopicSettings,
    target: &TopicSettings,
) -> Vec<RetentionShortfall> {
    let Some((source_policy, target_policy)) =
        source.get(CLEANUP_POLICY).zip(target.get(CLEANUP_POLICY))
    else {
        return Vec::new();
    };
    let sync = task.effective_sync();
    // A target whose policy is synchronized will be compacted like its source, even if it is not
    // yet.
    let follows_policy =
        sync.enabled && source_policy.is_override && is_synced_config(CLEANUP_POLICY, &sync);
    let both_compact =
        compacts(&source_policy.value) && (compacts(&target_policy.value) || follows_policy);

    let mut shortfalls = Vec::new();
    for Limit { name, kafka_default, cleanup } in LIMITS {
        // A limit matters only if the target applies its kind of cleanup. If only the target
        // deletes records, it needs the value -1, which means unlimited.
        let needed: Option<i64> = match cleanup {
            Cleanup::Compact if !both_compact => None,
            Cleanup::Delete if !target_policy.value.contains("delete") => None,
            Cleanup::Delete if !source_policy.value.contains("delete") => Some(-1),
            _ => source.get(name).and_then(|setting| setting.value.parse().ok()),
        };
        let Some(needed) = needed else { continue };
        let present = capacity(target, name).unwrap_or(kafka_default);
        let is_short = present < if needed < 0 { i64::MAX } else { needed };
        if is_short {
            shortfalls.push(RetentionShortfall { name, present, needed });
        }
    }
    shortfalls
}

#[cfg(test)]
mod tests {
    use tidewire_samples::kafka_task;
    use tidewire_shared::{Fault, FaultKind, TopicId};

    use super::*;
    use crate::cutover::{retention_finding, setting_differences};
    use crate::facts::TopicSetting;
    use crate::precheck::setting_warnings;
    use crate::{CopiedTopic, SourceTopic};

    /// Parses a policy and further `name=value` pairs, all of which are inherited.
    fn inherited(text: &str) -> TopicSettings {
        let setting = |word: &str| {
            let (name, value) = word.split_once('=').unwrap_or((CLEANUP_POLICY, word));
            (name.to_owned(), TopicSetting { value: value.to_owned(), is_override: false })
        };
        text.split(' ').map(setting).collect()
    }

    fn topic() -> CopiedTopic {
        let source =
            SourceTopic { name: "t".into(), id: TopicId::UNKNOWN, partitions: 1, replicas: 1 };
        CopiedTopic { source, target: "t".into() }
    }

    fn finding(task: &KafkaTask, source: &str, target: &str) -> Option<String> {
        retention_finding(task, &topic(), &Ok(inherited(source)), &Ok(inherited(target)))
            .map(|it| it.fault.message)
    }

    #[test]
    fn each_lower_inherited_limit_is_a_warning_and_a_finding() {
        let task = kafka_task();
        for (source, target, needed) in [
            ("compact min.compaction.lag.ms=9", "compact min.compaction.lag.ms=0", "lag.ms=9"),
            ("compact min.compaction.lag.ms=9", "compact", "lag.ms=9"),
            ("compact delete.retention.ms=9", "compact delete.retention.ms=1", "retention.ms=9"),
            ("delete retention.ms=-1", "delete retention.ms=1", "retention.ms=-1"),
            ("delete retention.bytes=9", "delete retention.bytes=1", "retention.bytes=9"),
            ("compact retention.bytes=1", "compact,delete retention.bytes=1", "bytes=-1"),
            ("delete", "compact", "cleanup.policy=delete"),
        ] {
            let message = finding(&task, source, target).expect(source);
            assert!(message.ends_with(needed), "{message}");

            let [original, copy] = [source, target].map(|it| Ok(inherited(it)));
            assert!(
                !setting_warnings(&task, &topic(), None, original, copy).is_empty(),
                "{source}"
            );
            assert_eq!(finding(&task, source, source), None);
        }
    }

    #[test]
    fn limit_that_is_higher_unused_or_chosen_is_no_finding() {
        let mut task = kafka_task();
        assert_eq!(finding(&task, "delete retention.ms=1", "delete retention.ms=-1"), None);
        assert_eq!(finding(&task, "delete min.compaction.lag.ms=9", "delete"), None);
        assert_eq!(finding(&task, "compact retention.ms=-1", "compact retention.ms=1"), None);

        task.new_topics.configs.insert(RETENTION.to_owned(), "5".to_owned());
        assert_eq!(finding(&task, "delete retention.ms=9", "delete retention.ms=5"), None);
        assert!(finding(&task, "delete retention.ms=9", "delete retention.ms=1").is_some());
    }

    #[test]
    fn unreadable_settings_are_a_finding() {
        let denied = Err(Fault::new(FaultKind::TargetDenied, "topic t", "is denied"));
        let found = retention_finding(&kafka_task(), &topic(), &Ok(inherited("delete")), &denied);
        assert_eq!(found.unwrap().name, "retention:t");
    }

    #[test]
    fn other_timing_of_cleanup_is_only_a_warning() {
        let [source, target] = ["compact segment.ms=9", "compact segment.ms=1"];
        let warning =
            setting_differences(&kafka_task(), "t", &inherited(source), &inherited(target));
        assert!(warning.unwrap().contains("segment.ms=9"));
        assert_eq!(finding(&kafka_task(), source, target), None);
    }
}

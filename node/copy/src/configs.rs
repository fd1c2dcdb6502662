//! Decides which topic configuration overrides to set on, or remove from, a target topic.

use std::collections::BTreeMap;

use tidewire_delivery::new_topic::{CLEANUP_POLICY, NewTopicConfigs};
use tidewire_shared::documents::spec::{KafkaTask, SyncConfigs};

use super::facts::TopicSettings;
use super::layout::SourceTopic;
use super::retention::{LIMITS, MAX_COMPACTION_LAG, MIN_COMPACTION_LAG, RETENTION};

pub(super) const MAX_BYTES: &str = "max.message.bytes";
pub(super) const SEGMENT_BYTES: &str = "segment.bytes";
pub(super) const AFTER: &str = "message.timestamp.after.max.ms";
pub(super) const BEFORE: &str = "message.timestamp.before.max.ms";
pub(super) const DIFFERENCE: &str = "message.timestamp.difference.max.ms";

/// The settings, besides the retention limits, that must be at least as high on a target topic as
/// on its source, each with Kafka's default. The maximum compaction lag is included because Kafka
/// rejects a maximum below the minimum.
const CAPACITIES: [(&str, i64); 2] = [(MAX_BYTES, 1_048_588), (MAX_COMPACTION_LAG, i64::MAX)];

/// Returns the overrides of a new target topic: those of its source, and whatever else it needs
/// under the target brokers' `defaults` to retain and accept as much as its source.
#[must_use]
pub fn new_topic_configs(
    task: &KafkaTask,
    source: &TopicSettings,
    defaults: &TopicSettings,
) -> NewTopicConfigs {
    let sync = task.effective_sync();
    let overrides = source.iter().filter(|(_, setting)| setting.is_override);
    let overrides =
        overrides.map(|(name, setting)| (name.clone(), setting.value.clone())).collect();

    let mut configs = inherited_configs(&sync, source, defaults);
    configs.extend(synced_configs(overrides, &sync));

    // The document's maximum lag takes precedence over a higher minimum of the source.
    if let Some(maximum) = numeric_config(&task.new_topics.configs, MAX_COMPACTION_LAG)
        && numeric_config(&configs, MIN_COMPACTION_LAG) > Some(maximum)
    {
        configs.insert(MIN_COMPACTION_LAG.to_owned(), maximum.to_string());
    }
    configs.extend(task.new_topics.configs.clone());
    configs.into()
}

/// Returns the source's effective settings without which a topic would retain or accept less under
/// the target brokers' `defaults`. They always include the cleanup policy, because the brokers'
/// default is often unknown.
#[must_use]
pub fn inherited_configs(
    sync: &SyncConfigs,
    source: &TopicSettings,
    defaults: &TopicSettings,
) -> BTreeMap<String, String> {
    let mut configs = BTreeMap::new();
    let limits = LIMITS.iter().map(|limit| (limit.name, limit.kafka_default));
    for (name, kafka_default) in limits.chain(CAPACITIES) {
        // Excluding `retention.ms` from synchronization protects copied records from a shorter
        // retention, so a longer one is still allowed.
        let is_allowed = name == RETENTION || is_synced_config(name, sync);
        if !is_allowed {
            continue;
        }
        let Some(needed) = capacity(source, name) else { continue };
        let default = capacity(defaults, name);
        let value = if needed > default.unwrap_or(kafka_default) {
            source.get(name).map(|setting| setting.value.clone())
        } else {
            // If the brokers do not report their default retention, set Kafka's default explicitly,
            // because theirs may be shorter.
            (name == RETENTION && default.is_none()).then(|| kafka_default.to_string())
        };
        if let Some(value) = value {
            configs.insert(name.to_owned(), value);
        }
    }

    let policy =
        if is_synced_config(CLEANUP_POLICY, sync) { source.get(CLEANUP_POLICY) } else { None };
    configs.insert(
        CLEANUP_POLICY.to_owned(),
        policy.map_or("delete", |policy| &policy.value).to_owned(),
    );
    configs
}

/// Returns a numeric setting, in which a negative value means unlimited.
pub(super) fn capacity(settings: &TopicSettings, name: &str) -> Option<i64> {
    let value: i64 = settings.get(name)?.value.parse().ok()?;
    Some(if value < 0 { i64::MAX } else { value })
}

/// Returns the replication factor of a new target topic in a cluster of `brokers` brokers.
#[must_use]
pub fn replication_factor(task: &KafkaTask, source: &SourceTopic, brokers: u32) -> u32 {
    task.new_topics
        .replication_factor
        .map_or_else(|| source.replicas.min(brokers).max(1), u32::from)
}

/// Whether the task may change this setting of a target topic so that it accepts a record.
#[must_use]
pub fn may_relax(name: &str, sync: &SyncConfigs) -> bool {
    sync.enabled && !sync.exclude.iter().any(|excluded| excluded == name)
}

/// Whether a `cleanup.policy` includes compaction.
#[must_use]
pub fn compacts(policy: &str) -> bool {
    policy.split(',').any(|word| word.trim() == "compact")
}

/// Removes the changes that would enable compaction again on a target topic that was relaxed for
/// records without a key. While compaction is off, the topic retains every record that compaction
/// would keep.
pub fn defer_compaction(
    changes: &mut BTreeMap<String, Option<String>>,
    present: &BTreeMap<String, String>,
) {
    let has = |name: &str, value: &str| present.get(name).is_some_and(|current| current == value);
    let wanted = changes.get(CLEANUP_POLICY).and_then(Option::as_deref).unwrap_or_default();
    // Relaxing a topic sets the policy `delete`, and also removes the retention limits unless the
    // policy already included deletion.
    let is_relaxed =
        has(CLEANUP_POLICY, "delete") && (has(RETENTION, "-1") || wanted.contains("delete"));
    if compacts(wanted) && is_relaxed {
        changes.retain(|name, _| name != CLEANUP_POLICY && !name.starts_with("retention."));
    }
}

/// Returns the source topic's overrides that are applied to the target topic, at creation and
/// whenever they change.
#[must_use]
pub fn synced_configs(
    mut overrides: BTreeMap<String, String>,
    sync: &SyncConfigs,
) -> BTreeMap<String, String> {
    overrides.retain(|name, _| is_synced_config(name, sync));
    overrides
}

/// Returns the changes for a target topic: sets values that differ from the source, and removes
/// (`None`) overrides that the source dropped since the previous poll. An override that was added
/// or changed on the target itself is not removed. A limit on records is never lowered, because the
/// source may hold records from before it was lowered there.
#[must_use]
pub fn config_changes(
    wanted: &BTreeMap<String, String>,
    before: Option<&BTreeMap<String, String>>,
    present: &BTreeMap<String, String>,
) -> BTreeMap<String, Option<String>> {
    let updates = wanted.iter().filter(|(name, value)| {
        present.get(*name) != Some(value) && !lowers_limit(present, name, value)
    });
    let updates = updates.map(|(name, value)| (name.clone(), Some(value.clone())));
    let removals = before
        .into_iter()
        .flatten()
        .filter(|(name, value)| !wanted.contains_key(*name) && present.get(*name) == Some(*value));
    updates.chain(removals.map(|(name, _)| (name.clone(), None))).collect()
}

/// Whether setting `name` to `value` would lower a limit on the size or timestamp of records.
fn lowers_limit(present: &BTreeMap<String, String>, name: &str, value: &str) -> bool {
    [MAX_BYTES, AFTER, BEFORE].contains(&name)
        && numeric_config(present, name) > value.parse::<i64>().ok()
}

fn numeric_config(configs: &BTreeMap<String, String>, name: &str) -> Option<i64> {
    configs.get(name)?.parse().ok()
}

/// Whether an override with this name is copied to the target topic.
#[must_use]
pub fn is_synced_config(name: &str, sync: &SyncConfigs) -> bool {
    let excluded = sync.exclude.iter().any(|excluded| excluded == name);
    !excluded && !is_cluster_specific(name) && !OBSOLETE_CONFIGS.contains(&name)
}

/// Settings that Kafka 4 rejects. The first has had no effect since 3.0. The second could reject as
/// too old a record that the source accepted.
const OBSOLETE_CONFIGS: [&str; 2] = ["message.format.version", DIFFERENCE];

/// Whether the setting contains broker IDs, which differ in the target cluster.
fn is_cluster_specific(name: &str) -> bool {
    name.ends_with(".throttled.replicas")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn relaxed_settings_are_not_reverted() {
        let wanted = config(&[
            (MAX_BYTES, "900"),
            (AFTER, "60"),
            (CLEANUP_POLICY, "compact"),
            ("retention.bytes", "5"),
        ]);
        let present = config(&[
            (MAX_BYTES, "1000"),
            (AFTER, "50"),
            (CLEANUP_POLICY, "delete"),
            (RETENTION, "-1"),
        ]);
        let mut changes = config_changes(&wanted, None, &present);
        assert_eq!(changes.keys().collect::<Vec<_>>(), [CLEANUP_POLICY, AFTER, "retention.bytes"]);
        defer_compaction(&mut changes, &config(&[(CLEANUP_POLICY, "delete")]));
        assert_eq!(changes.len(), 3, "without compaction, this topic would lose keys");
        defer_compaction(&mut changes, &present);
        assert_eq!(changes.keys().collect::<Vec<_>>(), [AFTER]);
    }

    #[test]
    fn dropped_override_is_removed_unless_changed_on_target() {
        let before =
            config(&[("cleanup.policy", "compact"), ("segment.ms", "1"), ("flush.ms", "7")]);
        let wanted = config(&[("segment.ms", "2")]);
        let present = config(&[
            ("cleanup.policy", "compact"),
            ("segment.ms", "1"),
            ("flush.ms", "8"),
            ("segment.bytes", "9"),
        ]);
        let changes = config_changes(&wanted, Some(&before), &present);
        let expected = [("cleanup.policy", None), ("segment.ms", Some("2"))];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.map(str::to_owned)));
        assert_eq!(changes, expected.into());
        let first = config_changes(&wanted, None, &present);
        assert_eq!(
            first.keys().collect::<Vec<_>>(),
            ["segment.ms"],
            "the first poll removes nothing"
        );
    }

    #[test]
    fn excluded_and_cluster_specific_configs_are_not_synced() {
        let overrides = [
            "retention.ms",
            "segment.ms",
            "leader.replication.throttled.replicas",
            "message.timestamp.difference.max.ms",
        ];
        let overrides = overrides.map(|name| (name.to_owned(), "1".to_owned())).into();
        let synced = synced_configs(overrides, &SyncConfigs::default());
        assert_eq!(synced.keys().collect::<Vec<_>>(), ["segment.ms"]);
    }
}

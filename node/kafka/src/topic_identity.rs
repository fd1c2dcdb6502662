//! Detects target topics that were deleted, recreated or repartitioned while a task runs.
//!
//! librdkafka keeps writing to a recreated topic without an error, so only the topic ID reveals the
//! change. A pin is the ID and partition count that the task expects a topic to have.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_delivery::facts::TopicFacts;
use tidewire_delivery::startup::{PinPolicy, TopicDifference};
use tidewire_shared::{Fault, FaultKind, Remedy, counted};

use crate::config::KafkaSettings;
use crate::topics::{IdentifiedTopic, KafkaAdmin};

/// Compares topics with their pinned identities.
#[derive(Debug)]
pub struct TopicIdentityChecker {
    topics: Arc<KafkaAdmin>,
}

impl TopicIdentityChecker {
    /// Creates the client, which connects in the background.
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the property that librdkafka rejects.
    pub fn new(settings: &KafkaSettings) -> Result<Self, Fault> {
        Ok(Self::with(Arc::new(KafkaAdmin::new(settings)?)))
    }

    /// Uses an existing client.
    #[must_use]
    pub fn with(topics: Arc<KafkaAdmin>) -> Self {
        Self { topics }
    }

    /// Returns the client, for other requests.
    #[must_use]
    pub fn topics(&self) -> &KafkaAdmin {
        &self.topics
    }

    /// Compares each pinned topic with the current metadata. Returns the changes that `policy`
    /// accepts, by topic. Call this every few seconds, and before the first commit after any
    /// error.
    ///
    /// # Errors
    ///
    /// `TargetState` if a topic was deleted or changed in a way that `policy` rejects. A transient
    /// error if the request fails or a topic has too few in-sync replicas.
    pub fn check(
        &self,
        pins: &[IdentifiedTopic],
        policy: PinPolicy,
        timeout: Duration,
    ) -> Result<BTreeMap<String, TopicDifference>, Fault> {
        let names: Vec<&str> = pins.iter().map(|pin| pin.name.as_str()).collect();
        // A broker with stale metadata can omit a topic or its newest partitions, so ask again
        // before reporting either.
        let results = self.topics.retry_if_stale(
            || self.topics.identify(&names, timeout),
            |results| {
                pins.iter().zip(results).any(|(pin, (_, result))| match result {
                    Ok(current) => {
                        current.as_ref().is_none_or(|current| current.partitions < pin.partitions)
                    }
                    Err(_) => false,
                })
            },
        )?;

        let brokers = self.topics.settings().brokers();
        let mut changes = BTreeMap::new();
        let mut under_replicated = Vec::new();
        for (pin, (_, result)) in pins.iter().zip(results) {
            let current = result?;
            let difference = compare(pin, current.as_ref(), policy, brokers)?;
            changes.extend(difference.map(|difference| (pin.name.clone(), difference)));
            under_replicated.extend(
                current.filter(|current| !current.fully_replicated).map(|current| current.name),
            );
        }

        if changes.is_empty() {
            self.check_min_isr(&under_replicated, timeout)?;
        }
        Ok(changes)
    }

    /// Fails if a topic has fewer in-sync replicas than `min.insync.replicas`. Skips topics whose
    /// configuration cannot be read.
    fn check_min_isr(&self, names: &[String], timeout: Duration) -> Result<(), Fault> {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        if names.is_empty() {
            return Ok(());
        }
        for (name, result) in self.topics.inspect(&names, timeout)? {
            let Ok(Some(topic)) = result else { continue };
            let in_sync = topic.health().least_in_sync;
            let Ok(TopicFacts { min_insync_replicas: needed, .. }) = topic.facts() else {
                continue;
            };
            if let Some(in_sync) = in_sync.filter(|in_sync| *in_sync < needed) {
                let message = format!(
                    "has {} in sync, but min.insync.replicas is {needed}",
                    counted(in_sync, "replica")
                );
                let command = format!(
                    "kafka-topics.sh --bootstrap-server {} --describe --under-min-isr-partitions",
                    self.topics.settings().brokers()
                );
                return Err(Fault::new(FaultKind::TargetBusy, format!("topic {name}"), message)
                    .remedy(
                        Remedy::run("find the out-of-sync brokers", command).then("start them"),
                    ));
            }
        }
        Ok(())
    }
}

/// Returns how the topic differs from its pin. Fails if the topic is missing, or if `policy` does
/// not accept the difference.
fn compare(
    pin: &IdentifiedTopic,
    current: Option<&IdentifiedTopic>,
    policy: PinPolicy,
    brokers: &str,
) -> Result<Option<TopicDifference>, Fault> {
    let current =
        current.ok_or_else(|| policy.deleted_error(&pin.name, Some(pin.partitions), brokers))?;
    match TopicDifference::between((pin.id, pin.partitions), (current.id, current.partitions)) {
        Some(difference) if !difference.is_accepted(policy) => {
            Err(difference.fault(&pin.name, policy, brokers))
        }
        accepted => Ok(accepted),
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::TopicId;
    use tidewire_shared::documents::spec::TopicChange;

    use super::*;

    fn topic(id: TopicId, partitions: u32) -> IdentifiedTopic {
        IdentifiedTopic { name: "orders".to_owned(), id, partitions, fully_replicated: true }
    }

    const BROKERS: &str = "kafka1:9092";
    const STOP: PinPolicy = PinPolicy::Keyed(TopicChange::Stop);

    #[test]
    fn changed_or_deleted_topic_is_permanent_error() {
        let pin = topic(TopicId(1, 2), 4);
        assert_eq!(compare(&pin, Some(&pin), STOP, BROKERS), Ok(None));
        for current in [None, Some(topic(TopicId(1, 3), 4)), Some(topic(TopicId(1, 2), 5))] {
            let fault = compare(&pin, current.as_ref(), STOP, BROKERS).expect_err("differs");
            assert_eq!(fault.kind, FaultKind::TargetState);
            assert!(!fault.remedy.is_empty());
        }
    }

    #[test]
    fn copy_policy_accepts_added_partitions() {
        let (pin, more, fewer) =
            (topic(TopicId(1, 2), 4), topic(TopicId(1, 2), 5), topic(TopicId(1, 2), 3));
        assert_eq!(
            compare(&pin, Some(&more), PinPolicy::Mirrored, BROKERS),
            Ok(Some(TopicDifference::Grew { from: 4, to: 5 }))
        );
        assert!(compare(&pin, Some(&fewer), PinPolicy::Mirrored, BROKERS).is_err());
    }

    #[test]
    fn compares_partition_count_without_topic_ids() {
        let same = |pin, current| compare(&pin, Some(&current), STOP, BROKERS);
        assert_eq!(same(topic(TopicId(1, 2), 4), topic(TopicId::UNKNOWN, 4)), Ok(None));
        assert!(same(topic(TopicId::UNKNOWN, 4), topic(TopicId::UNKNOWN, 5)).is_err());
    }
}

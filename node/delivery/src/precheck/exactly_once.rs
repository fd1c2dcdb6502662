//! Checks the target's requirements for exactly-once delivery: transactions and the positions
//! topic.

use tidewire_shared::{Fault, Remedy, TopicId, counted};

use super::PrecheckFinding;
use super::topics::alter_config;
use crate::facts::{KafkaRelease, TopicFacts};
use crate::startup::lost_positions_remedy;

/// The target facts that exactly-once delivery depends on.
#[derive(Debug)]
pub struct ExactlyOnceFacts<'a> {
    /// The target's bootstrap servers, for the commands of remedies.
    pub brokers: &'a [String],
    /// The brokers' feature level, if known.
    pub release: Option<KafkaRelease>,
    /// The result of initializing a transactional producer.
    pub transactions: &'a Result<(), Fault>,
    /// The positions topic. `Ok(None)` means that it does not exist.
    pub positions_topic: &'a Result<Option<TopicFacts>, Fault>,
    /// The positions topic's ID, if the task has stored positions.
    pub positions_in: Option<TopicId>,
}

impl ExactlyOnceFacts<'_> {
    /// Whether the topic that stored the task's positions is missing or has a different ID.
    fn positions_topic_changed(&self, topic: Option<&TopicFacts>) -> bool {
        let Some(known) = self.positions_in else { return false };
        topic.is_none_or(|topic| known.differs_from(topic.id))
    }

    /// Returns the first requirement that is not met, or a pass.
    pub fn check(&self) -> PrecheckFinding {
        if let Some(finding) = check_release(self.release, &[]) {
            return finding;
        }
        if let Err(fault) = self.transactions {
            return PrecheckFinding::from_fault(fault);
        }

        match self.positions_topic {
            Err(fault) => PrecheckFinding::from_fault(fault),
            Ok(topic) if self.positions_topic_changed(topic.as_ref()) => PrecheckFinding::fail(
                "the task's positions topic is missing or has a different topic ID",
                "the task's position is unknown: the target is a different cluster, or the topic \
                 was deleted",
                Remedy::from(
                    "use brokers of the cluster that the task wrote to, and take the \
                     following steps only if the positions topic was deleted",
                )
                .then(lost_positions_remedy()),
            ),
            Ok(None) => PrecheckFinding::pass(
                "transactions work; the positions topic will be created at startup",
            ),
            Ok(Some(topic)) if topic.cleanup_policy.is_empty() => PrecheckFinding::warn(
                format!("the brokers do not report the cleanup.policy of {}", topic.name),
                "positions expire unless the topic is compacted",
                "confirm with the Kafka provider that the topic has cleanup.policy=compact",
            ),
            Ok(Some(topic)) if topic.cleanup_policy.trim() != "compact" => PrecheckFinding::fail(
                format!("{} has cleanup.policy {}", topic.name, topic.cleanup_policy),
                "positions would expire, and the task could not resume",
                alter_config(self.brokers, &topic.name, "cleanup.policy=compact"),
            ),
            Ok(Some(topic)) => PrecheckFinding::pass(format!(
                "transactions work; {} has {}",
                topic.name,
                counted(topic.partitions, "partition")
            )),
        }
    }
}

/// Fails if the brokers are too old for exactly-once delivery. `settings` are the further changes
/// that the task's document needs in order to use `at_least_once`.
pub fn check_release(release: Option<KafkaRelease>, settings: &[&str]) -> Option<PrecheckFinding> {
    let release = release.filter(|release| *release < KafkaRelease::V2_5)?;
    let settings = [&["delivery: at_least_once"], settings].concat().join(", ");
    Some(PrecheckFinding::fail(
        release.as_str(),
        "exactly_once requires Kafka 2.5 or later (KIP-360)",
        format!("set {settings}, or upgrade the brokers"),
    ))
}

/// The `target_transactions` result for at-least-once delivery.
pub const NO_TRANSACTIONS: &str = "not required for at_least_once";

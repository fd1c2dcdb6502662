//! Checks connectivity, authentication and broker versions of the source and target clusters.

use tidewire_delivery::facts::KafkaRelease;
use tidewire_delivery::precheck::exactly_once::NO_TRANSACTIONS;
use tidewire_shared::documents::spec::Delivery;

use super::{CopyContext, ExactlyOnceFacts, PrecheckFinding};
use crate::facts::{CopyTopicFacts, EndpointFacts};

const UPGRADE: &str = "upgrade the brokers to 2.8 or later";

/// Formats the brokers' version range.
fn version_text(facts: &EndpointFacts) -> &'static str {
    facts.release.map_or("unknown", KafkaRelease::as_str)
}

/// Warns if the source has no topic IDs, which are needed to detect recreated topics.
pub(super) fn source_version(context: &CopyContext<'_>) -> PrecheckFinding {
    let source = &context.facts.source;
    if source.is_before(KafkaRelease::V0_11) {
        return PrecheckFinding::warn(
            version_text(source),
            "these brokers have no topic IDs, so a recreated topic cannot be detected. Their \
             topic settings are not reported, so target topics use the target's defaults",
            UPGRADE,
        );
    }
    if source.is_before(KafkaRelease::V2_8) {
        return PrecheckFinding::warn(
            version_text(source),
            "these brokers have no topic IDs, so a recreated topic cannot be detected",
            UPGRADE,
        );
    }
    PrecheckFinding::pass(version_text(source))
}

/// Warns if the target does not support headers, idempotent producers or topic IDs.
pub(super) fn target_version(context: &CopyContext<'_>) -> PrecheckFinding {
    let target = &context.facts.target;
    if target.is_before(KafkaRelease::V0_11) {
        let headers = if context.facts.source.is_before(KafkaRelease::V0_11) {
            "these brokers do not support record headers"
        } else {
            "these brokers do not support headers, so a record with headers blocks its partition"
        };
        return PrecheckFinding::warn(
            version_text(target),
            format!(
                "{headers}. In addition, any lost connection can duplicate records, and a \
                 recreated target topic cannot be detected"
            ),
            UPGRADE,
        );
    }
    if target.is_before(KafkaRelease::V2_8) {
        return PrecheckFinding::warn(
            version_text(target),
            "these brokers have no topic IDs, so a recreated target topic cannot be detected",
            UPGRADE,
        );
    }
    PrecheckFinding::pass(version_text(target))
}

/// Checks the requirements of exactly-once delivery, if the task uses it.
pub(super) fn transactions(context: &CopyContext<'_>) -> PrecheckFinding {
    if context.task.delivery == Delivery::AtLeastOnce {
        return PrecheckFinding::pass(NO_TRANSACTIONS);
    }
    let facts = context.facts;
    ExactlyOnceFacts {
        brokers: &context.task.target.brokers,
        release: facts.target.release,
        transactions: &facts.transactions,
        positions_topic: &facts.positions_topic,
        positions_in: context.positions_in,
    }
    .check()
}

/// Returns the names of the topics whose settings could not be read.
pub(super) fn without_settings<'a>(
    topics: impl Iterator<Item = (&'a str, Option<&'a CopyTopicFacts>)>,
) -> Vec<String> {
    let refused = topics.filter(|(_, topic)| topic.is_some_and(|topic| topic.settings.is_err()));
    refused.map(|(name, _)| name.to_owned()).collect()
}

//! Applies `createTopics.raiseSizeLimit` to the topics that exist.

use std::collections::BTreeMap;

use tidewire_cdc::topic_settings::{SIZE_LIMIT, needs_higher_limit};
use tidewire_delivery::facts::TopicFacts;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::{ConfigChanges, KafkaAdmin, TopicResults};
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::{Fault, FaultKind, RetryClass};

use crate::runtime::blocking::blocking;
use crate::target::startup::REQUEST_TIMEOUT;

/// Raises the limits that are too low, and updates `described`. Returns a line for the task log if
/// the brokers refuse.
pub(super) async fn raise(
    task: &PostgresTask,
    settings: &KafkaSettings,
    described: &mut [(String, Option<TopicFacts>)],
) -> Result<Option<String>, Fault> {
    let existing = described.iter_mut().filter_map(|(_, facts)| facts.as_mut());
    let low: Vec<_> = existing.filter(|facts| needs_higher_limit(task, facts)).collect();
    if low.is_empty() {
        return Ok(None);
    }

    let names: Vec<_> = low.iter().map(|facts| facts.name.clone()).collect();
    let bytes = task.limits.message_bytes();
    let settings = settings.clone();
    let refused = blocking(move || alter(&KafkaAdmin::new(&settings)?, &names, bytes)).await?;
    for facts in low.into_iter().filter(|facts| !refused.contains_key(&facts.name)) {
        facts.max_message_bytes = bytes;
    }
    Ok(refused.values().next().map(|first| {
        format!(
            "could not raise {SIZE_LIMIT} for {} of the topics, so onBadRecord applies at their \
             present limit: {first}",
            refused.len()
        )
    }))
}

/// Sets the limit, and waits until the brokers report it. Returns the refusals by topic. Blocks.
fn alter(
    topics: &KafkaAdmin,
    names: &[String],
    bytes: u64,
) -> Result<BTreeMap<String, Fault>, Fault> {
    let change = ConfigChanges::from([(SIZE_LIMIT.to_owned(), Some(bytes.to_string()))]);
    let changes: Vec<_> = names.iter().map(|name| (name.as_str(), change.clone())).collect();
    let outcomes = topics.alter_configs(&changes, REQUEST_TIMEOUT).unwrap_or_else(|fault| {
        names.iter().map(|name| (name.clone(), Err(fault.clone()))).collect()
    });
    let mut refused = BTreeMap::new();
    let mut raised = Vec::new();
    for (name, outcome) in &outcomes {
        match outcome {
            Ok(()) => raised.push(name.as_str()),
            Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                refused.insert(name.clone(), fault.clone());
            }
            Err(fault) => return Err(fault.clone()),
        }
    }

    let is_stale = |described: &TopicResults<TopicFacts>| {
        let mut existing = described.iter().flat_map(|(_, result)| result).flatten();
        existing.any(|facts| facts.max_message_bytes < bytes)
    };
    if is_stale(&topics.retry_if_stale(|| topics.describe(&raised, REQUEST_TIMEOUT), is_stale)?) {
        let message = "was raised, but the brokers still report the earlier value";
        return Err(Fault::new(FaultKind::TargetBusy, SIZE_LIMIT, message));
    }
    Ok(refused)
}

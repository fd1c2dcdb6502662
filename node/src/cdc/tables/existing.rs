//! Inspects the topics that exist before a task first writes to them.

use std::collections::BTreeMap;

use tidewire_delivery::shard_record::WrittenTopic;
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_shared::{Fault, RetryClass};

use crate::clock::wall_now;
use crate::target::startup::REQUEST_TIMEOUT;

/// Returns those of `names` that exist, with their current end offsets. Blocks.
pub(super) fn end_offsets(
    topics: &KafkaAdmin,
    names: &[&str],
) -> Result<BTreeMap<String, WrittenTopic>, Fault> {
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut existing = Vec::new();
    for (_, identity) in topics.identify(names, REQUEST_TIMEOUT)? {
        match identity {
            // Describing the topic later reports this error.
            Err(fault) if fault.retry_class() == RetryClass::Permanent => {}
            identity => existing.extend(identity?),
        }
    }
    if existing.is_empty() {
        return Ok(BTreeMap::new());
    }

    let mut partitions = Vec::new();
    for topic in &existing {
        partitions.extend((0..topic.partitions).map(|number| (topic.name.as_str(), number)));
    }
    let first_offsets_at = wall_now();
    let mut ends = topics
        .all_offsets(&partitions, OffsetSpec::Latest(IsolationLevel::Uncommitted))?
        .into_iter();
    let written = existing.into_iter().map(|topic| {
        let first_offsets =
            (0..topic.partitions).zip(&mut ends).filter(|(_, end)| *end > 0).collect();
        (topic.name, WrittenTopic { id: topic.id, first_offsets, first_offsets_at })
    });
    Ok(written.collect())
}

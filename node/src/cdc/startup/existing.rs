//! Inspects the topics that exist before a task first writes to them. The functions block.

use std::collections::BTreeMap;

use tidewire_kafka::topics::{OffsetSpec, Topics};
use tidewire_kafka::{Isolation, Settings};
use tidewire_node_core::delivery::writers::{Writer, WrittenTopic};
use tidewire_shared::spec::PostgresTask;
use tidewire_shared::{ClusterId, Fault, FaultKind, Remedy, RetryClass, TaskId};

use crate::runtime::target::REQUEST_TIMEOUT;
use crate::runtime::writers;

/// Returns those of `names` that exist, with their current end offsets.
pub(super) fn end_offsets(
    topics: &Topics,
    names: &[&str],
) -> Result<BTreeMap<String, WrittenTopic>, Fault> {
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut existing = Vec::new();
    for (_, identity) in topics.identify(names, REQUEST_TIMEOUT)? {
        match identity {
            // Describing the topic reports this.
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
    let mut ends =
        topics.all_offsets(&partitions, OffsetSpec::Latest(Isolation::Uncommitted))?.into_iter();
    let written = existing.into_iter().map(|topic| {
        let first_offsets =
            (0..topic.partitions).zip(&mut ends).filter(|(_, end)| *end > 0).collect();
        (topic.name, WrittenTopic { id: topic.id, first_offsets })
    });
    Ok(written.collect())
}

/// Returns an error for each of `topics` that a task of another cluster writes to.
pub(super) fn owned_by_others(
    task: &PostgresTask,
    (cluster, id): &(ClusterId, TaskId),
    settings: &Settings,
    topics: &[(&String, &WrittenTopic)],
) -> Result<BTreeMap<String, Fault>, Fault> {
    if topics.is_empty() {
        return Ok(BTreeMap::new());
    }
    let writers = writers::read(settings, cluster, id)?;
    let auxiliary = Vec::from_iter(task.auxiliary_topics());
    let owned = topics.iter().filter_map(|&(name, topic)| {
        let owner = writers.owner_of(name, topic.id, &auxiliary)?;
        Some((name.clone(), refusal(name, owner).of_task(&task.name)))
    });
    Ok(owned.collect())
}

fn refusal(topic: &str, owner: &Writer) -> Fault {
    let share = Remedy::from("share the topics").commands([
        "tidewire task precheck <task> --override topic_collision",
        "tidewire task pause <task> --wait",
        "tidewire task resume <task>",
    ]);
    Fault::new(FaultKind::TargetState, format!("topic {topic}"), format!("belongs to {owner}"))
        .remedy(Remedy::apply("give the table another topic in `objects`, or exclude it").or(share))
}

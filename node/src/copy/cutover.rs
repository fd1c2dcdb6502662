//! Collects the facts for one step of a cutover. The leader decides what follows from them.

mod groups;

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_kafka::Isolation;
use tidewire_kafka::topics::OffsetSpec;
use tidewire_node_core::copy::{Layout, rule_of};
use tidewire_node_core::facts::topic_ids_differ;
use tidewire_proto::cutover::v1::Partition;
use tidewire_proto::node::v1::{Cutover, CutoverFacts};
use tidewire_shared::{ClusterId, Fault};

use super::inspection::{InspectedTask, Selection, TopicPositions, copied_offset};
use crate::fault_point;
use groups::GroupInspection;

/// A partition that does not grow for this long has no producers, and a group that does not commit has
/// no consumers. Java consumers commit every 5 s by default.
const WATCH_INTERVAL: Duration = Duration::from_secs(6);

/// The high watermark of each source partition, and whether a transaction is open in it.
type Ends = BTreeMap<(String, u32), (i64, bool)>;

/// Inspects the selected partitions and their consumer groups. Blocks.
pub(crate) fn inspect(cluster: &ClusterId, order: Cutover) -> Result<CutoverFacts, Fault> {
    let Cutover { task, topics, watch, translate } = order;
    let task = InspectedTask::new(cluster, task)?;
    let selection = Selection::new(topics);
    let before = task.layout(&selection).and_then(|layout| Ok((ends(&task, &layout)?, layout)));
    let mut groups = GroupInspection::begin(&task, before.is_ok());
    if watch && before.is_ok() {
        std::thread::sleep(fault_point::interval(WATCH_INTERVAL));
    }
    let copied = task.copied()?;
    if let Ok((_, layout)) = &before
        && !translate.is_empty()
    {
        fault_point::reach("cutover_translate");
        groups.translate(layout, &Selection::new(translate), &copied);
    }
    let source = before.and_then(|(before, layout)| Ok((before, ends(&task, &layout)?, layout)));
    let mut partitions = copied_partitions(&task, &selection, &copied);
    if let Ok((before, after, layout)) = &source {
        for (at, (end, is_open)) in after {
            let is_recreated = (layout.find(&at.0).zip(copied.get(&at.0)))
                .is_some_and(|(now, known)| topic_ids_differ(known.id, now.source.id));
            let partition =
                partitions.entry(at.clone()).or_insert_with(|| partition(&task, &copied, at));
            partition.end_offset = Some(*end).filter(|_| !is_recreated);
            partition.has_producer =
                *is_open || before.get(at).is_some_and(|before| before.0 != *end);
        }
    }
    selection.require_found(&partitions.keys().map(|at| at.0.as_str()).collect(), &copied)?;
    let partitions: Vec<_> = partitions.into_values().collect();
    let (groups, group_fault) = groups.finish(&partitions);
    Ok(CutoverFacts {
        partitions,
        groups,
        source_fault: source.err().map(Into::into),
        group_fault: group_fault.map(Into::into),
    })
}

fn ends(task: &InspectedTask, layout: &Layout) -> Result<Ends, Fault> {
    let names: Vec<_> =
        layout.partitions().map(|at| (at.copied.source.name.as_str(), at.partition)).collect();
    let fetch = |isolation| task.source.topics.all_offsets(&names, OffsetSpec::Latest(isolation));
    let (high, stable) = (fetch(Isolation::Uncommitted)?, fetch(Isolation::Committed)?);
    let ends = names
        .iter()
        .zip(high.into_iter().zip(stable))
        .map(|(at, (high, stable))| ((at.0.to_owned(), at.1), (high, stable < high)));
    Ok(ends.collect())
}

/// Returns the selected partitions that have a position and that the task still copies.
fn copied_partitions(
    task: &InspectedTask,
    selection: &Selection,
    copied: &TopicPositions,
) -> BTreeMap<(String, u32), Partition> {
    let selected = copied.iter().filter(|(topic, _)| {
        selection.includes(topic) && rule_of(&task.spec.topics, topic).is_some()
    });
    let keys =
        selected.flat_map(|(topic, known)| known.partitions.keys().map(|it| (topic.clone(), *it)));
    keys.map(|at| (at.clone(), partition(task, copied, &at))).collect()
}

fn partition(
    task: &InspectedTask,
    copied: &TopicPositions,
    (topic, number): &(String, u32),
) -> Partition {
    Partition {
        topic: topic.clone(),
        partition: *number,
        target_topic: rule_of(&task.spec.topics, topic)
            .map(|it| it.renamed(topic))
            .unwrap_or_default(),
        copied_offset: copied_offset(copied, topic, *number),
        ..Partition::default()
    }
}

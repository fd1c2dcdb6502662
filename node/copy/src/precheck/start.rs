//! Validates the start position of a copy task.

use std::collections::BTreeMap;

use tidewire_shared::documents::spec::{KafkaStart, StartOffset};
use tidewire_shared::{Fault, FaultKind, counted};

use super::{CopyContext, PrecheckFinding, count, lines, listed, topics};
use crate::PartitionFacts;

/// Checks that the configured start position exists in every partition.
pub(super) fn position(context: &CopyContext<'_>) -> PrecheckFinding {
    if context.positions_in.is_some() {
        return PrecheckFinding::pass("the task resumes from its stored position");
    }

    let ranges: Vec<(&str, u32, &Result<PartitionFacts, Fault>)> = context
        .copies
        .iter()
        .filter_map(|copied| {
            Some((copied.source.name.as_str(), context.facts.source.topic(&copied.source.name)?))
        })
        .flat_map(|(name, topic_facts)| {
            (0..).zip(&topic_facts.offsets).map(move |(number, facts)| (name, number, facts))
        })
        .collect();

    let mut unavailable = unavailable_topics(context);
    unavailable.extend(ranges.iter().filter_map(|(topic, partition, ranges)| {
        let fault = ranges.as_ref().err()?;
        Some(format!("{topic}, partition {partition}: {}", fault.message))
    }));
    if !unavailable.is_empty() {
        return PrecheckFinding::fail(
            lines(&unavailable),
            "cannot read the start and end offsets of these partitions",
            topics::start_brokers(&context.task.source.brokers, &["--unavailable-partitions"]),
        );
    }

    let ranges: BTreeMap<(&str, u32), PartitionFacts> = ranges
        .into_iter()
        .filter_map(|(topic, partition, range)| Some(((topic, partition), *range.as_ref().ok()?)))
        .collect();
    match &context.task.start {
        KafkaStart::Earliest => {
            let records: i64 = ranges.values().map(|range| (range.end - range.low).max(0)).sum();
            PrecheckFinding::pass(format!(
                "the oldest record of each partition: up to {records} to copy"
            ))
        }
        KafkaStart::Latest => PrecheckFinding::pass("only records written after the first start"),
        KafkaStart::Timestamp(_) => timestamp(context),
        KafkaStart::Offsets(starts) => offsets(context, starts, &ranges),
    }
}

/// Returns listed topics that could not be described. `source_rights` reports authorization errors.
fn unavailable_topics(context: &CopyContext<'_>) -> Vec<String> {
    let unavailable = context.copies.iter().filter_map(|copied| {
        let name = &copied.source.name;
        let fault = context.facts.source.topics.get(name)?.as_ref().err()?;
        let denied = fault.kind == FaultKind::SourceDenied;
        (!denied).then(|| format!("{name}: {}", fault.message))
    });
    unavailable.collect()
}

/// Checks that every configured offset is within its partition's range.
fn offsets(
    context: &CopyContext<'_>,
    starts: &[StartOffset],
    ranges: &BTreeMap<(&str, u32), PartitionFacts>,
) -> PrecheckFinding {
    let problems: Vec<String> = starts
        .iter()
        .filter_map(|start| {
            let StartOffset { topic, partition, offset } = start;
            let copied = context.copies.iter().find(|copied| copied.source.name == *topic);
            let Some(copied) = copied else {
                return Some(format!("{topic} is not among the topics that are copied"));
            };
            match ranges.get(&(topic.as_str(), *partition)) {
                None => {
                    let has = copied.source.partitions;
                    let has = counted(has as usize, "partition");
                    Some(format!("{topic} has {has}; partition {partition} does not exist"))
                }
                Some(ranges) if (ranges.low..=ranges.end).contains(offset) => None,
                Some(PartitionFacts { low, end, .. }) => Some(format!(
                    "{topic}, partition {partition} has the offsets {low} to {end}, not {offset}"
                )),
            }
        })
        .collect();
    if !problems.is_empty() {
        return PrecheckFinding::fail(
            lines(&problems),
            "the start offsets do not exist in the selected topics",
            "use existing offsets in start.offsets, or set start: earliest",
        );
    }

    let unnamed: Vec<String> = ranges
        .keys()
        .filter(|(topic, partition)| {
            !starts.iter().any(|start| start.topic == *topic && start.partition == *partition)
        })
        .map(|(topic, partition)| format!("{topic}/{partition}"))
        .collect();
    if !unnamed.is_empty() {
        return PrecheckFinding::warn(
            format!("start.offsets has no entry for {}", listed(&unnamed, ", ")),
            "these partitions are copied from their oldest record",
            "if this is not intended, add the partitions to start.offsets or exclude their topics",
        );
    }

    PrecheckFinding::pass(format!("{} specified, all in range", counted(starts.len(), "offset")))
}

/// Warns if no partition has a record at or after the start timestamp.
fn timestamp(context: &CopyContext<'_>) -> PrecheckFinding {
    let topics = context.copies.iter().filter_map(|copied| {
        Some((copied.source.name.as_str(), context.facts.source.topic(&copied.source.name)?))
    });
    let mut without_records = Vec::new();
    let mut found = 0_usize;
    for (topic, topic_facts) in topics {
        for (partition, at) in topic_facts.at_timestamp.iter().enumerate() {
            match at {
                Some(_) => found += 1,
                None => without_records.push(format!("{topic}/{partition}")),
            }
        }
    }

    if found == 0 && !without_records.is_empty() {
        return PrecheckFinding::warn(
            format!(
                "no records since start.timestamp in {}",
                counted(without_records.len(), "partition")
            ),
            "only records written after the first start will be copied",
            "to copy existing records, correct start.timestamp (UTC, for example \
             2026-01-01T00:00:00Z)",
        );
    }

    let found = count(
        found,
        "partition has records since start.timestamp",
        "partitions have records since start.timestamp",
    );
    if without_records.is_empty() {
        return PrecheckFinding::pass(found);
    }
    let rest = count(without_records.len(), "begins at its end", "begin at their end");
    PrecheckFinding::pass(format!("{found}, {rest}"))
}

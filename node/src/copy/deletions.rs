//! Finds the copies that a target has deleted before its retention allowed it, without reading any
//! record.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_copy::PartitionKey;
use tidewire_copy::verify::deleted_copies;
use tidewire_delivery::log_watch::{RETENTION_SETTINGS, minimum_retention};
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_shared::{Fault, RetryClass};

use super::groups::REQUEST_TIMEOUT;
use super::maps::MappedPartition;
use crate::clock::wall_now;

/// How far the brokers' clocks may be ahead of the node's.
const CLOCK_SKEW: Duration = Duration::from_mins(1);

/// The records of one partition that the source still has, and whose copies are gone.
pub(super) struct Deletion {
    /// The source offset of the first.
    pub(super) first: i64,
    /// A lower bound of their number.
    pub(super) records: u64,
}

/// Returns the early deletions in some `partitions`. A deletion is early if the source record is
/// younger than the minimum retention of the target topic.
pub(super) fn early_deletions<'m>(
    source: &KafkaAdmin,
    target: &KafkaAdmin,
    partitions: impl Iterator<Item = (&'m PartitionKey, &'m MappedPartition)>,
) -> Result<BTreeMap<PartitionKey, Deletion>, Fault> {
    let partitions: Vec<_> = partitions.collect();
    let names: Vec<_> = partitions
        .iter()
        .map(|((_, number), mapped)| (mapped.target_topic.as_str(), *number))
        .collect();
    let starts = target.all_offsets(&names, OffsetSpec::Earliest)?;
    let trimmed = partitions.into_iter().zip(starts);
    let trimmed: Vec<_> =
        trimmed.filter(|((_, mapped), start)| deleted_copies(&mapped.map, 0, *start) > 0).collect();

    let topics: BTreeSet<_> =
        trimmed.iter().map(|((_, mapped), _)| mapped.target_topic.as_str()).collect();
    let mut retention = BTreeMap::new();
    for (topic, settings) in
        target.selected_configs(&Vec::from_iter(topics), &RETENTION_SETTINGS, REQUEST_TIMEOUT)?
    {
        let settings = match settings {
            // A retention that the user may not see guarantees nothing.
            Err(fault) if fault.retry_class() == RetryClass::Permanent => None,
            settings => settings?,
        };
        retention.insert(topic, minimum_retention(&settings.unwrap_or_default()));
    }

    let mut deletions = BTreeMap::new();
    for ((at, mapped), start) in trimmed {
        let max_age = retention[&mapped.target_topic].saturating_sub(CLOCK_SKEW);
        if !max_age.is_zero()
            && let Some(first_young) = first_retained(source, at, max_age)?
            && let records @ 1.. = deleted_copies(&mapped.map, first_young, start)
        {
            let first = mapped
                .map
                .last_pass()
                .first()
                .map_or(first_young, |point| first_young.max(point.source));
            deletions.insert(at.clone(), Deletion { first, records });
        }
    }
    Ok(deletions)
}

/// Returns the first source offset whose record is younger than `age`.
fn first_retained(
    source: &KafkaAdmin,
    at: &PartitionKey,
    age: Duration,
) -> Result<Option<i64>, Fault> {
    let (topic, partition) = at;
    let since_ms = (wall_now() - age).as_millis();
    // An unlimited retention reaches back before 1970, and so covers every record.
    if since_ms <= 0 {
        return Ok(source
            .all_offsets(&[(topic.as_str(), *partition)], OffsetSpec::Earliest)?
            .pop());
    }
    let found =
        source.offsets_for_times(&[(topic.as_str(), *partition, since_ms)], REQUEST_TIMEOUT)?.pop();
    Ok(found.transpose()?.flatten())
}

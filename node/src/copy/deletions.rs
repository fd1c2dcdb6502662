//! Finds the copies that a target has deleted before its retention allowed it. Records are read
//! only where the offsets suggest that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_copy::PartitionKey;
use tidewire_copy::compare::deleted_copies;
use tidewire_delivery::target_logs::{RETENTION_SETTINGS, TopicRetention};
use tidewire_kafka::source::scan;
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_kafka::{FetchedItem, IsolationLevel, SourcePartition};
use tidewire_shared::{Fault, FaultKind};

use super::groups::REQUEST_TIMEOUT;
use super::maps::MappedPartition;
use crate::clock::wall_now;
use crate::target::logs::LogSize;

/// How long the source is searched for a record that is too young to have expired.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The records of one partition that the source still has, and whose copies are gone.
pub(super) struct Deletion {
    /// The source offset of the first.
    pub(super) first: i64,
    /// A lower bound of their number.
    pub(super) records: u64,
}

/// A partition whose target has deleted copies.
struct TrimmedPartition<'a> {
    at: &'a PartitionKey,
    mapped: &'a MappedPartition,
    /// The log start offset of the target.
    start: i64,
}

/// Returns the early deletions in some `partitions`. A deletion is early if the source record is
/// younger than the target's `retention.ms`, and the target is smaller than its `retention.bytes`.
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
    let trimmed = trimmed.map(|((at, mapped), start)| TrimmedPartition { at, mapped, start });
    let trimmed: Vec<_> = trimmed.filter(|partition| partition.deleted_from(0) > 0).collect();

    let topics: BTreeSet<_> = trimmed.iter().map(|partition| partition.target().0).collect();
    let mut retentions = BTreeMap::new();
    for (topic, settings) in
        target.selected_configs(&Vec::from_iter(topics), &RETENTION_SETTINGS, REQUEST_TIMEOUT)?
    {
        retentions.insert(topic, TopicRetention::of(&settings?.unwrap_or_default()));
    }

    let mut deletions = BTreeMap::new();
    for partition in trimmed {
        let retention = retentions[&partition.mapped.target_topic];
        if !retention.time.is_zero()
            && retention.bytes.is_none_or(|limit| partition.mapped_bytes() < limit)
            && let Some(first) = partition.first_young_record(source, retention)?
            && !partition.may_have_reached(target, retention.bytes)?
        {
            let deletion = Deletion { first, records: partition.deleted_from(first) };
            deletions.insert(partition.at.clone(), deletion);
        }
    }
    Ok(deletions)
}

impl TrimmedPartition<'_> {
    fn target(&self) -> (&str, u32) {
        let (_, number) = self.at;
        (&self.mapped.target_topic, *number)
    }

    /// Returns how many copies of the source offsets from `first` on are gone at least.
    fn deleted_from(&self, first: i64) -> u64 {
        deleted_copies(&self.mapped.map, first, self.start)
    }

    /// Returns the size of the copies that the target still has at least, without reading them.
    fn mapped_bytes(&self) -> u64 {
        let points = &self.mapped.map.points;
        let first = points.iter().find(|point| point.target >= self.start);
        first.zip(points.last()).map_or(0, |(first, last)| last.bytes.abs_diff(first.bytes))
    }

    /// Returns the offset of the first source record whose copy is gone, although it is too young
    /// for `retention`. A lookup by time only says where to begin, because it also finds
    /// transaction markers and aborted records.
    fn first_young_record(
        &self,
        source: &KafkaAdmin,
        retention: TopicRetention,
    ) -> Result<Option<i64>, Fault> {
        let (topic, number) = self.at;
        let since_ms = retention.oldest_retained(wall_now()).as_millis();
        // A lookup by time skips the records without a timestamp.
        let found = if since_ms <= 0 {
            source.all_offsets(&[(topic, *number)], OffsetSpec::Earliest)?.pop()
        } else {
            let mut found =
                source.offsets_for_times(&[(topic, *number, since_ms)], REQUEST_TIMEOUT)?;
            found.pop().transpose()?.flatten()
        };
        let Some(found) = found else { return Ok(None) };
        let first_copied = self.mapped.map.last_pass().first().map_or(0, |point| point.source);
        let found = found.max(first_copied);
        if self.deleted_from(found) == 0 {
            return Ok(None);
        }

        let mut young = None;
        let from = [SourcePartition::new(topic, *number, found)];
        let finished = scan(source.settings(), &from, SEARCH_TIMEOUT, &|| false, |_, item| {
            let FetchedItem::Record(record) = item else { return false };
            let is_deleted = self.deleted_from(record.offset) > 0;
            let is_young = record.timestamp.millis() >= since_ms;
            young = (is_deleted && is_young).then_some(record.offset);
            is_deleted && !is_young
        })?;
        if finished.is_empty() {
            let object = format!("topic {topic}, partition {number}");
            let message = "could not be searched in time for records whose copies have not expired";
            return Err(Fault::new(FaultKind::SourceBusy, object, message));
        }
        Ok(young)
    }

    /// Whether the target partition may have the size `limit`. If its records are too many to read,
    /// the larger of two estimates has to be well below the limit.
    fn may_have_reached(&self, target: &KafkaAdmin, limit: Option<u64>) -> Result<bool, Fault> {
        let Some(limit) = limit else { return Ok(false) };
        let latest = OffsetSpec::Latest(IsolationLevel::Uncommitted);
        let end = target.all_offsets(&[self.target()], latest)?[0];
        let size = LogSize::read(target.settings(), self.target(), self.start..end)?;
        if !size.is_estimate {
            return Ok(size.bytes >= limit);
        }

        let points = &self.mapped.map.points;
        let deleted = points.iter().rfind(|point| point.target <= self.start);
        let [deleted, copied] = [deleted, points.last()].map(|at| at.map_or(0, |at| at.bytes));
        Ok(size.bytes.max(copied.abs_diff(deleted)).saturating_mul(2) >= limit)
    }
}

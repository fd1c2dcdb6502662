//! Reads ranges of partitions to their ends.

use std::ops::Range;
use std::time::Duration;

use tidewire_shared::{Fault, Period};

use super::{FetchedItem, SourcePartition, SourceRecord, scan};
use crate::IsolationLevel;
use crate::topics::{KafkaAdmin, OffsetSpec};

const METADATA_TIMEOUT: Duration = Duration::from_secs(15);

/// A range of offsets in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRange {
    /// The topic.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// The offsets.
    pub offsets: Range<i64>,
}

impl PartitionRange {
    /// Returns this range without the offsets below `offset`.
    #[must_use]
    pub fn from(&self, offset: i64) -> Self {
        Self { offsets: offset.max(self.offsets.start)..self.offsets.end, ..self.clone() }
    }
}

impl KafkaAdmin {
    /// Returns the retained offsets of all partitions of the topics that `is_wanted` selects, in
    /// order.
    ///
    /// # Errors
    /// If the topics cannot be listed, or a partition has no leader.
    pub fn ranges(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<PartitionRange>, Fault> {
        let topics = self.list_basic(METADATA_TIMEOUT)?.with_all(&is_wanted)?;
        let wanted = topics.iter().filter(|topic| is_wanted(&topic.name));
        let mut partitions: Vec<_> = wanted
            .flat_map(|topic| (0..topic.partitions).map(|number| (topic.name.as_str(), number)))
            .collect();
        partitions.sort_unstable();
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let starts = self.all_offsets(&partitions, OffsetSpec::Earliest)?;
        let ends =
            self.all_offsets(&partitions, OffsetSpec::Latest(IsolationLevel::Uncommitted))?;
        let offsets = starts.into_iter().zip(ends).map(|(start, end)| start..end);
        let ranges = partitions.into_iter().zip(offsets).map(|((topic, partition), offsets)| {
            PartitionRange { topic: topic.to_owned(), partition, offsets }
        });
        Ok(ranges.collect())
    }

    /// Passes the committed records of each range, with its index, to `wants_more` until that
    /// returns false.
    ///
    /// # Errors
    /// The first error of `wants_more` or of the brokers. Also fails if `timeout` does not suffice.
    pub fn read(
        &self,
        ranges: &[PartitionRange],
        timeout: Duration,
        mut wants_more: impl FnMut(usize, &SourceRecord<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let ranges: Vec<_> =
            ranges.iter().enumerate().filter(|(_, range)| !range.offsets.is_empty()).collect();
        let from: Vec<_> = ranges
            .iter()
            .map(|(_, range)| {
                SourcePartition::new(&range.topic, range.partition, range.offsets.start)
            })
            .collect();

        // A slot is an index into `from`, and so into the ranges that are not empty. The callback
        // returns `false` to finish a partition, which it also does at the partition's end.
        let mut failure = None;
        let finished = scan(self.settings(), &from, timeout, &|| false, |slot, item| {
            let (FetchedItem::Record(record), Some((index, range))) = (item, ranges.get(slot))
            else {
                return false;
            };
            if failure.is_some() || record.offset >= range.offsets.end {
                return false;
            }
            match wants_more(*index, &record) {
                Ok(is_wanted) => is_wanted && record.offset + 1 < range.offsets.end,
                Err(fault) => {
                    failure = Some(fault);
                    false
                }
            }
        })?;
        if let Some(fault) = failure {
            return Err(fault);
        }

        let mut unfinished = ranges.iter().enumerate().filter(|(slot, _)| !finished.contains(slot));
        let Some((_, (_, range))) = unfinished.next() else { return Ok(()) };
        let limit = Period::from_secs(timeout.as_secs());
        let message = format!("partition {} was not read to its end in {limit}", range.partition);
        Err(Fault::new(self.settings().side().busy(), format!("topic {}", range.topic), message)
            .remedy("check the partition's leader, and try again"))
    }
}

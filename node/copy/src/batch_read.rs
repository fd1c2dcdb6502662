//! Turns a partition's fetched data into the steps of a copy, and paces them under rate limits.

use std::ops::Range;

use bytes::Bytes;
use tidewire_delivery::record_batch::{BatchError, CommittedFilter, RecordBatch};
use tidewire_shared::PartitionPosition;

/// A group of steps ends at this stored size, so that a slow target can commit it in time.
const GROUP_BYTES: usize = 256 << 10;

/// Committed records of one batch that have yet to be copied.
#[derive(Clone, Debug)]
pub struct BatchPart {
    /// The batch.
    pub batch: RecordBatch,
    /// The offsets to copy. A broker returns whole batches, even if the position is inside one.
    pub offsets: Range<i64>,
    /// Whether the fetch returned no other records of the partition.
    pub is_alone: bool,
}

/// What a fetch has found in a partition.
#[derive(Clone, Debug)]
pub enum FetchStep {
    /// Records to copy.
    Records(BatchPart),
    /// Nothing below this position is left to copy.
    Skip(PartitionPosition),
    /// The partition has been read to its end, which is at this offset.
    End(i64),
}

impl FetchStep {
    /// Returns the stored size of its batch, if it has one.
    #[must_use]
    pub fn size(&self) -> usize {
        if let Self::Records(part) = self { part.batch.size() } else { 0 }
    }
}

/// Steps in order, each with the index of its partition in the shard.
pub type FetchSteps = Vec<(usize, FetchStep)>;

/// Returns the steps for a partition's data, and advances `position` past them. If a batch cannot
/// be read, the steps end before that batch.
pub fn read_steps(
    data: Bytes,
    filter: CommittedFilter,
    position: &mut PartitionPosition,
) -> (Vec<FetchStep>, Result<(), BatchError>) {
    let mut collector = StepCollector::default();
    let outcome = collector.read_batches(data, filter, position);
    let StepCollector { mut steps, skipped_to } = collector;

    if let [FetchStep::Records(only)] = steps.as_mut_slice() {
        only.is_alone = true;
    }
    steps.extend(skipped_to.map(FetchStep::Skip));
    (steps, outcome)
}

/// What has been read from a partition's data. It remains valid if a later batch is unreadable.
#[derive(Default)]
struct StepCollector {
    /// A step for each batch with committed records.
    steps: Vec<FetchStep>,
    /// The position after the last batch, if that batch has no committed records.
    skipped_to: Option<PartitionPosition>,
}

impl StepCollector {
    /// Reads the batches after `position`, and advances `position` past them.
    fn read_batches(
        &mut self,
        mut data: Bytes,
        mut filter: CommittedFilter,
        position: &mut PartitionPosition,
    ) -> Result<(), BatchError> {
        while let Some(batch) = RecordBatch::take(&mut data)? {
            let is_visible = filter.is_visible(&batch)?;
            let offsets = batch.offsets().start.max(position.next)..batch.offsets().end;
            if !offsets.is_empty() {
                *position =
                    PartitionPosition { next: offsets.end, leader_epoch: batch.leader_epoch() };
                self.skipped_to = (!is_visible).then_some(*position);
                if is_visible {
                    self.steps.push(FetchStep::Records(BatchPart {
                        batch,
                        offsets,
                        is_alone: false,
                    }));
                }
            }
        }
        Ok(())
    }
}

/// Copies the batches out of a response that consists mostly of other data, such as aborted
/// records. The batches would otherwise keep the whole response in memory.
pub fn release_response(steps: &mut FetchSteps, response_bytes: usize) {
    if steps.iter().map(|(_, step)| step.size()).sum::<usize>() < response_bytes / 2 {
        for (_, step) in steps {
            if let FetchStep::Records(part) = step {
                part.batch.detach();
            }
        }
    }
}

/// Divides steps into groups, because a task can commit or be throttled only between two groups.
/// The limits apply to each group, and `max_bytes` counts keys and values.
#[must_use]
pub fn divide(
    steps: FetchSteps,
    max_records: Option<u64>,
    max_bytes: Option<u64>,
) -> Vec<FetchSteps> {
    let mut groups = Vec::new();
    let mut group = Vec::new();
    let mut stored = 0;
    let mut records = 0;
    let mut bytes = 0;

    for (slot, mut step) in steps {
        if stored >= GROUP_BYTES {
            groups.push(std::mem::take(&mut group));
            stored = 0;
            records = 0;
            bytes = 0;
        }
        stored += step.size();

        // A batch that cannot be read stays undivided. The delivery thread reports its error.
        if max_records.or(max_bytes).is_some()
            && let FetchStep::Records(BatchPart { batch, offsets, .. }) = &mut step
            && let Ok(body) = batch.records()
        {
            for record in body.iter().flatten() {
                if record.offset < offsets.start {
                    continue;
                }
                if max_records.is_some_and(|max| records >= max)
                    || max_bytes.is_some_and(|max| bytes >= max)
                {
                    // The group ends with the part of the batch before this record.
                    let head = offsets.start..record.offset;
                    offsets.start = record.offset;
                    if !head.is_empty() {
                        let part =
                            BatchPart { batch: batch.clone(), offsets: head, is_alone: false };
                        group.push((slot, FetchStep::Records(part)));
                    }
                    groups.push(std::mem::take(&mut group));
                    records = 0;
                    bytes = 0;
                }
                records += 1;
                bytes += record.size();
            }
        }
        group.push((slot, step));
    }

    groups.push(group);
    groups
}

#[cfg(test)]
mod tests;

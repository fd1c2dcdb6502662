//! Reads small parts of the target's logs.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use tidewire_delivery::target_logs::LogGaps;
use tidewire_kafka::source::scan;
use tidewire_kafka::{FetchedItem, KafkaSettings, SourcePartition};
use tidewire_shared::Fault;

const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of the records from which that of a log is estimated.
const SAMPLE_BYTES: u64 = 4 << 20;

/// The space that a log takes on a broker at most.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogSize {
    pub(crate) bytes: u64,
    /// Whether only the first records were read, and the others are assumed to be like them.
    pub(crate) is_estimate: bool,
}

impl LogSize {
    /// The most bytes that a record takes in a log beyond its contents. That maximum is reached if
    /// the record is alone in its batch.
    pub(crate) const RECORD_OVERHEAD_BYTES: u64 = 200;

    /// Reads the first records of a log that has these `offsets`.
    pub(crate) fn read(
        settings: &KafkaSettings,
        (topic, partition): (&str, u32),
        offsets: Range<i64>,
    ) -> Result<Self, Fault> {
        if offsets.is_empty() {
            return Ok(Self { bytes: 0, is_estimate: false });
        }

        let mut contents = 0;
        let mut next = offsets.start;
        let from = [SourcePartition::new(topic, partition, offsets.start)];
        scan(settings, &from, READ_TIMEOUT, &|| false, |_, item| match item {
            FetchedItem::Record(record) => {
                let headers = record.headers.iter().flat_map(|(name, value)| [Some(name), value]);
                let parts = [record.key, record.value].into_iter().chain(headers).flatten();
                contents += parts.map(|part| part.len() as u64).sum::<u64>();
                next = record.offset + 1;
                contents < SAMPLE_BYTES && next < offsets.end
            }
            FetchedItem::EndOfPartition { offset, .. } => {
                next = offset;
                false
            }
        })?;

        let per_offset = contents.div_ceil(next.abs_diff(offsets.start).max(1));
        let count = offsets.end.abs_diff(offsets.start);
        let bytes = (per_offset + Self::RECORD_OVERHEAD_BYTES).saturating_mul(count);
        Ok(Self { bytes, is_estimate: next < offsets.end })
    }
}

/// Returns the indexes of those `partitions` whose gaps are known to have no committed record. Each
/// comes with its log start offset.
pub(super) fn empty_gaps(
    settings: &KafkaSettings,
    partitions: &[(LogGaps, i64)],
) -> Result<BTreeSet<usize>, Fault> {
    let from = partitions.iter().map(|(gaps, start)| {
        SourcePartition::new(&gaps.topic, gaps.partition, gaps.offsets[0].start.max(*start))
    });
    let mut occupied = BTreeSet::new();
    let finished =
        scan(settings, &Vec::from_iter(from), READ_TIMEOUT, &|| false, |index, item| {
            let FetchedItem::Record(record) = item else { return false };
            let (LogGaps { offsets, .. }, _) = &partitions[index];
            let next_gap = offsets.iter().find(|gap| record.offset < gap.end);
            if next_gap.is_some_and(|gap| gap.contains(&record.offset)) {
                occupied.insert(index);
                return false;
            }
            next_gap.is_some()
        })?;
    Ok(&finished - &occupied)
}

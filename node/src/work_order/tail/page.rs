//! Reads one page of committed records, within limits on their number, their size and the time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use prost::Message;
use tidewire_kafka::source::scan;
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_kafka::{FetchedItem, IsolationLevel, KafkaSettings, SourcePartition, SourceRecord};
use tidewire_proto::tail::v1::record::Value;
use tidewire_proto::tail::v1::search::Start;
use tidewire_proto::tail::v1::{self as pb};
use tidewire_readback::record_key::WantedKey;
use tidewire_readback::record_merge::{MergeEntry, RecordMerge};
use tidewire_shared::{ByteSize, Fault, FaultKind};

const PAGE_BYTES_MAX: usize = 16 << 20;
/// The size above which a record is listed without its key, value and headers.
const RECORD_BYTES_MAX: usize = 4 << 20;
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// The factor by which each step of the backward search is longer than the previous one.
const STEP_GROWTH: i64 = 8;

/// Reads one page from a fixed list of partitions.
pub(super) struct PageReader<'a> {
    settings: &'a KafkaSettings,
    topics: &'a KafkaAdmin,
    partitions: &'a [(&'a str, u32)],
    limit: usize,
    /// The key to search for, if any. Records with another key are skipped.
    key: Option<WantedKey>,
    deadline: Instant,
}

impl<'a> PageReader<'a> {
    pub(super) fn new(
        settings: &'a KafkaSettings,
        topics: &'a KafkaAdmin,
        partitions: &'a [(&'a str, u32)],
        limit: usize,
        key: Option<WantedKey>,
    ) -> Self {
        Self { settings, topics, partitions, limit, key, deadline: Instant::now() + PAGE_TIMEOUT }
    }

    /// Returns the cursor at an offset or a time, or as close to it as each partition allows.
    pub(super) fn cursor_at(&self, start: Start) -> Result<pb::Cursor, Fault> {
        let ends = self
            .topics
            .all_offsets(self.partitions, OffsetSpec::Latest(IsolationLevel::Committed))?;
        let offsets = match start {
            Start::Offset(offset) => vec![Some(offset); self.partitions.len()],
            Start::TimestampMs(at) => {
                let times: Vec<_> = self
                    .partitions
                    .iter()
                    .map(|&(topic, partition)| (topic, partition, at))
                    .collect();
                let found = self.topics.offsets_for_times(&times, PAGE_TIMEOUT)?;
                found.into_iter().collect::<Result<_, _>>()?
            }
        };
        let wanted = self.partitions.iter().zip(offsets).zip(self.retained(&ends)?);
        let partitions = wanted.map(|((&(topic, partition), offset), retained)| {
            let offset = offset.unwrap_or(retained.end).min(retained.end).max(retained.start);
            pb::PartitionOffset { topic: topic.to_owned(), partition, offset }
        });
        Ok(pb::Cursor { partitions: partitions.collect() })
    }

    /// Returns the last records. Transaction markers, aborted records and compaction leave offsets
    /// without a record, so this searches backwards in growing steps. A partition is finished at
    /// its start, or when one of its records is too old for the page.
    pub(super) fn last(&self) -> Result<pb::TailTaskResponse, Fault> {
        let (ends, held_back) = self.topics.stable_ends(self.partitions)?;
        let mut unread = self.retained(&ends)?;
        let mut merge = RecordMerge::default();
        let mut exceeded_bytes = false;
        // Start with twice the page size, which fills the page even if a transaction marker follows
        // every record.
        let mut step = i64::try_from(2 * (self.limit + 1)).unwrap_or(i64::MAX);
        let mut is_on_time = true;

        while is_on_time && self.limit > 0 && unread.iter().any(|range| !range.is_empty()) {
            let mut ranges: Vec<_> =
                unread.iter_mut().map(|range| split_off_end(range, step)).collect();
            is_on_time = self.read(&mut ranges, |entry| {
                // Skipping records before an evicted one keeps the page free of gaps.
                if entry.offset >= unread[entry.partition].start {
                    merge.push(entry);
                }
                exceeded_bytes |= merge.bytes() > PAGE_BYTES_MAX;
                while (merge.count() > self.limit || merge.bytes() > PAGE_BYTES_MAX)
                    && let Some(evicted) = merge.pop()
                {
                    unread[evicted.partition].start = evicted.offset + 1;
                }
                true
            })?;
            step = step.saturating_mul(STEP_GROWTH);
        }

        let mut warnings = Vec::from_iter((!is_on_time).then(unfinished_search));
        if held_back {
            warnings.push("an open transaction hides later records until it ends".to_owned());
        }
        if exceeded_bytes && merge.count() < self.limit {
            let limit = ByteSize(PAGE_BYTES_MAX as u64);
            warnings.push(format!("older records are omitted because of the {limit} limit"));
        }
        Ok(response(merge, self.partitions.iter().copied().zip(ends).collect(), warnings))
    }

    /// Returns the first records after `cursor`.
    pub(super) fn after(&self, cursor: &pb::Cursor) -> Result<pb::TailTaskResponse, Fault> {
        // Keep the cursor's offsets for partitions that are not read now, because a broker may
        // briefly omit a topic from its metadata.
        let entries = cursor.partitions.iter();
        let mut next: BTreeMap<_, _> =
            entries.map(|at| ((at.topic.as_str(), at.partition), at.offset)).collect();
        let ends = self
            .topics
            .all_offsets(self.partitions, OffsetSpec::Latest(IsolationLevel::Committed))?;
        let mut unread = self.retained(&ends)?;

        let mut warnings = Vec::new();
        for (key @ (topic, partition), range) in self.partitions.iter().zip(&mut unread) {
            let Some(&offset) = next.get(key) else { continue };
            range.start = resume_offset(offset, range);
            if range.start != offset {
                warnings.push(format!(
                    "topic {topic}, partition {partition} no longer has offset {offset}; \
                     continuing at {}",
                    range.start
                ));
            }
        }

        let mut merge = RecordMerge::default();
        let is_on_time = self.read(&mut unread, |entry| {
            let fits = merge.count() < self.limit && merge.bytes() + entry.bytes <= PAGE_BYTES_MAX;
            if fits {
                merge.push(entry);
            }
            fits
        })?;
        warnings.extend((!is_on_time).then(unfinished_search));

        next.extend(self.partitions.iter().copied().zip(unread.iter().map(|range| range.start)));
        let more = unread.iter().any(|range| !range.is_empty());
        Ok(pb::TailTaskResponse { more, ..response(merge, next, warnings) })
    }

    /// Returns each partition's offsets from its start to the given end.
    fn retained(&self, ends: &[i64]) -> Result<Vec<Range<i64>>, Fault> {
        let starts = self.topics.all_offsets(self.partitions, OffsetSpec::Earliest)?;
        Ok(starts.into_iter().zip(ends).map(|(start, end)| start..*end).collect())
    }

    /// Offers the records in each partition's range to `accept` until it declines one, and shrinks
    /// the range to what remains. Returns `false` if the time has run out in a search for a key.
    fn read(
        &self,
        ranges: &mut [Range<i64>],
        mut accept: impl FnMut(MergeEntry<pb::Record>) -> bool,
    ) -> Result<bool, Fault> {
        let indexes: Vec<_> =
            (0..ranges.len()).filter(|index| !ranges[*index].is_empty()).collect();
        let from: Vec<_> = indexes
            .iter()
            .map(|&index| {
                let (topic, partition) = self.partitions[index];
                let offset = ranges[index].start;
                SourcePartition { topic: topic.to_owned(), partition, offset, leader_epoch: None }
            })
            .collect();

        let timeout = self.deadline.saturating_duration_since(Instant::now());
        let finished = scan(self.settings, &from, timeout, &|| false, |slot, item| {
            let range = &mut ranges[indexes[slot]];
            range.start = match item {
                FetchedItem::EndOfPartition { offset, .. } => offset.min(range.end),
                FetchedItem::Record(record) if record.offset >= range.end => range.end,
                FetchedItem::Record(record) if !self.is_wanted(&record) => record.offset + 1,
                FetchedItem::Record(record) => {
                    let is_accepted = accept(self.entry(indexes[slot], &record));
                    if !is_accepted {
                        return false;
                    }
                    record.offset + 1
                }
            };
            range.start < range.end
        })?;

        if finished.len() < from.len() && self.key.is_none() {
            let reason = format!("could not be read within {PAGE_TIMEOUT:?}");
            return Err(Fault::new(FaultKind::TargetBusy, "target topics", reason)
                .remedy("check the brokers, or read less with -n or --topic"));
        }
        Ok(finished.len() == from.len())
    }

    fn is_wanted(&self, record: &SourceRecord<'_>) -> bool {
        self.key.as_ref().is_none_or(|wanted| record.key.is_some_and(|key| wanted.matches(key)))
    }

    fn entry(&self, index: usize, source: &SourceRecord<'_>) -> MergeEntry<pb::Record> {
        let (topic, partition) = self.partitions[index];
        let offset = source.offset;
        let timestamp = source.timestamp.millis();
        let mut record = pb::Record {
            topic: topic.to_owned(),
            partition,
            offset,
            timestamp_ms: timestamp,
            ..pb::Record::default()
        };
        let headers = source.headers.iter().flat_map(|(name, value)| [Some(name), value]);
        let size: usize =
            headers.chain([source.key, source.value]).flatten().map(<[u8]>::len).sum();
        if size > RECORD_BYTES_MAX {
            record.value = Some(Value::OmittedBytes(size as u64));
        } else {
            record.key = source.key.map(<[u8]>::to_vec);
            record.value = source.value.map(|value| Value::Raw(value.to_vec()));
            record.headers.extend(source.headers.iter().map(|(name, value)| pb::Header {
                name: String::from_utf8_lossy(name).into_owned(),
                value: value.map(<[u8]>::to_vec),
            }));
        }
        MergeEntry { partition: index, offset, timestamp, bytes: record.encoded_len(), record }
    }
}

/// Removes up to `count` offsets from the end of `range`, and returns them.
fn split_off_end(range: &mut Range<i64>, count: i64) -> Range<i64> {
    let end = range.end;
    range.end = range.start.max(end.saturating_sub(count));
    range.end..end
}

fn unfinished_search() -> String {
    format!(
        "the search ended after {PAGE_TIMEOUT:?}, so there may be more records with this key; select a \
         topic or a start"
    )
}

/// Returns the offset at which a cursor continues. A cursor beyond the end means that the topic was
/// recreated or truncated, so any of its records may be new.
fn resume_offset(cursor: i64, retained: &Range<i64>) -> i64 {
    if cursor > retained.end { retained.start } else { cursor.max(retained.start) }
}

fn response(
    mut merge: RecordMerge<pb::Record>,
    next: BTreeMap<(&str, u32), i64>,
    warnings: Vec<String>,
) -> pb::TailTaskResponse {
    let partitions = next.into_iter().map(|((topic, partition), offset)| pb::PartitionOffset {
        topic: topic.to_owned(),
        partition,
        offset,
    });
    pb::TailTaskResponse {
        records: std::iter::from_fn(|| merge.pop()).map(|entry| entry.record).collect(),
        cursor: Some(pb::Cursor { partitions: partitions.collect() }),
        warnings,
        ..pb::TailTaskResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_outside_the_partition_resumes_at_its_start() {
        assert_eq!([2, 7, 9, 10].map(|cursor| resume_offset(cursor, &(5..9))), [5, 7, 9, 5]);
    }
}

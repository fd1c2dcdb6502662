//! Reads the offsets and the committed records of topics for a verification.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use tidewire_cdc::compare::TopicRecord;
use tidewire_delivery::target_logs::{RETENTION_SETTINGS, TopicRetention};
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_kafka::{
    FetchedRecords, IsolationLevel, KafkaSettings, RangeReader, SourcePartition, SourceRecord,
};
use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::{Fault, FaultKind};

use super::table::too_large;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_WAIT: Duration = Duration::from_millis(200);
/// How long reading may make no progress, for example behind another producer's open transaction.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// Receives what a comparison is doing. An error ends the work.
pub(super) type ComparisonProgress<'a> = &'a dyn Fn(String) -> Result<(), Fault>;

/// The cluster that has the topics.
pub(super) struct TargetCluster<'a> {
    settings: &'a KafkaSettings,
    topics: KafkaAdmin,
    /// The most records between two reports of progress.
    slice_records: usize,
    /// The most records that one read may return. Offsets do not bound them usefully, because those
    /// also count transaction markers and compacted records.
    max_records: Cell<u64>,
    /// What the last read has returned.
    last_read: Cell<ReadTotals>,
}

#[derive(Clone, Copy, Default)]
struct ReadTotals {
    records: u64,
    /// The size of their keys and values.
    bytes: u64,
}

/// A topic, and the offsets at which the window of its comparison starts. The window has the
/// records that are written while the comparison runs.
#[derive(Clone, Default)]
pub(super) struct ComparisonWindow {
    pub(super) topic: String,
    /// The end offset of each partition when the window was opened.
    starts: Vec<i64>,
    /// The log start offset of each partition.
    log_starts: Vec<i64>,
    /// The offset at which reading begins in each partition. A partition without an entry is read
    /// from its start.
    first_offsets: PartitionOffsets,
    /// The offset at which reading ends in each partition. A partition without an entry is read to
    /// its end.
    last_offsets: PartitionOffsets,
    /// The number of offsets before the window, which is an upper bound on the number of records
    /// there.
    pub(super) offsets: u64,
}

impl ComparisonWindow {
    /// Returns the end of each partition when the window was opened.
    pub(super) fn starts(&self) -> PartitionOffsets {
        (0..).zip(self.starts.iter().copied()).collect()
    }

    /// Leaves the records before `offsets` unread, unless the topic has lost those offsets since.
    pub(super) fn skip_to(&mut self, offsets: &PartitionOffsets) {
        let starts = self.starts();
        if offsets.iter().all(|(partition, offset)| Some(offset) <= starts.get(partition)) {
            self.first_offsets.clone_from(offsets);
            let unread =
                starts.iter().map(|(partition, end)| end.abs_diff(self.first_offset(*partition)));
            self.offsets = self.offsets.min(unread.sum());
        }
    }

    /// Returns the offsets that each partition had when the window was opened.
    pub(super) fn logs(&self) -> Vec<Range<i64>> {
        self.log_starts.iter().zip(&self.starts).map(|(start, end)| *start..*end).collect()
    }

    /// Leaves the records outside a range of each partition unread.
    pub(super) fn restrict_to(&mut self, ranges: &[Range<i64>]) {
        self.first_offsets = (0..).zip(ranges.iter().map(|range| range.start)).collect();
        self.last_offsets = (0..).zip(ranges.iter().map(|range| range.end)).collect();
    }

    fn first_offset(&self, partition: u32) -> i64 {
        self.first_offsets.get(&partition).copied().unwrap_or(0)
    }

    /// The number of the topic's partitions.
    pub(super) fn partitions(&self) -> u32 {
        u32::try_from(self.starts.len()).unwrap_or(u32::MAX)
    }
}

/// The log of one partition.
struct Log {
    /// The index of its topic in the request.
    topic: usize,
    partition: u32,
    offsets: Range<i64>,
}

impl<'a> TargetCluster<'a> {
    pub(super) fn new(settings: &'a KafkaSettings) -> Result<Self, Fault> {
        Ok(Self {
            settings,
            topics: KafkaAdmin::new(settings)?,
            slice_records: usize::MAX,
            max_records: Cell::new(u64::MAX),
            last_read: Cell::default(),
        })
    }

    pub(super) fn in_slices_of(self, slice_records: usize) -> Self {
        Self { slice_records, ..self }
    }

    /// Limits the records of each further read.
    pub(super) fn set_max_records(&self, max_records: u64) {
        self.max_records.set(max_records);
        self.last_read.set(ReadTotals::default());
    }

    /// Whether the last read was given up, because the topics have too many records.
    pub(super) fn has_exceeded_limit(&self) -> bool {
        self.last_read.get().records > self.max_records.get()
    }

    /// Returns the size of the keys and values that the last read has returned.
    pub(super) fn read_bytes(&self) -> u64 {
        self.last_read.get().bytes
    }

    /// Whether a topic has no retention that deletes records.
    pub(super) fn keeps_all_keys(&self, topic: &str) -> Result<bool, Fault> {
        let mut described =
            self.topics.selected_configs(&[topic], &RETENTION_SETTINGS, REQUEST_TIMEOUT)?;
        let settings = described.pop().map(|(_, settings)| settings).transpose()?.flatten();
        Ok(TopicRetention::of(&settings.ok_or_else(|| missing(topic))?)
            == TopicRetention::UNLIMITED)
    }

    /// Starts a window at the current end of each topic. The last stable offset can be much
    /// earlier, and a window from there would accept states that the topic has already lost.
    pub(super) fn open(&self, topics: &[&str]) -> Result<Vec<ComparisonWindow>, Fault> {
        let mut windows: Vec<_> = topics
            .iter()
            .map(|&topic| ComparisonWindow {
                topic: topic.to_owned(),
                ..ComparisonWindow::default()
            })
            .collect();
        for Log { topic, offsets, .. } in self.logs(topics)? {
            windows[topic].starts.push(offsets.end);
            windows[topic].log_starts.push(offsets.start);
            windows[topic].offsets += offsets.end.abs_diff(offsets.start);
        }
        Ok(windows)
    }

    /// Passes the records up to each topic's current end to `accept`, with the index of its window.
    /// Returns the indexes of the topics from which retention has removed earlier records.
    pub(super) fn read(
        &self,
        windows: &[ComparisonWindow],
        progress: ComparisonProgress<'_>,
        mut accept: impl FnMut(usize, &[TopicRecord<'_>]) -> Result<(), Fault>,
    ) -> Result<BTreeSet<usize>, Fault> {
        let topics: Vec<_> = windows.iter().map(|window| window.topic.as_str()).collect();
        let logs = self.logs(&topics)?;
        let first = |log: &Log| windows[log.topic].first_offset(log.partition);
        let from = logs.iter().map(|log| {
            SourcePartition::new(
                topics[log.topic],
                log.partition,
                log.offsets.start.max(first(log)),
            )
        });
        let mut reader = RangeReader::open(self.settings, FETCH_WAIT)?;
        let ends =
            logs.iter().map(|log| match windows[log.topic].last_offsets.get(&log.partition) {
                Some(last) => log.offsets.end.min(*last).max(log.offsets.start),
                None => log.offsets.end,
            });
        reader.assign(&from.collect::<Vec<_>>(), ends)?;

        let total = unread_offsets(&reader);
        self.last_read.set(ReadTotals::default());
        while let unread @ 1.. = unread_offsets(&reader) {
            let percent = (total - unread) * 100 / total;
            let topic = reader.first_unread_slot().map_or("", |slot| topics[logs[slot].topic]);
            let report = || progress(format!("reading topic {topic}: {percent}%"));
            report()?;
            let fetched = reader.advance(STALL_TIMEOUT).map_err(explain_denial)?;
            let mut by_topic = BTreeMap::<usize, Vec<_>>::new();
            for record in fetched.iter().flat_map(FetchedRecords::records) {
                let SourceRecord { slot, offset, key, value, .. } = record;
                let Log { topic, partition, .. } = logs[slot];
                let start = windows[topic].starts.get(partition as usize);
                by_topic.entry(topic).or_default().push(TopicRecord {
                    partition,
                    offset,
                    timestamp: record.timestamp.millis(),
                    in_window: start.is_none_or(|start| offset >= *start),
                    key,
                    readable_key: key,
                    value,
                });
            }

            self.add_to_last_read(by_topic.values().flatten());
            if self.has_exceeded_limit() {
                return Err(too_large(format!("topic {topic}"), self.max_records.get(), "records"));
            }

            for (index, records) in &by_topic {
                for slice in records.chunks(self.slice_records) {
                    accept(*index, slice)?;
                    report()?;
                }
            }
        }
        Ok(logs.iter().filter(|log| log.offsets.start > first(log)).map(|log| log.topic).collect())
    }

    fn add_to_last_read<'r>(&self, records: impl Iterator<Item = &'r TopicRecord<'r>>) {
        let mut totals = self.last_read.get();
        for record in records {
            totals.records += 1;
            totals.bytes +=
                record.key.iter().chain(&record.value).map(|bytes| bytes.len() as u64).sum::<u64>();
        }
        self.last_read.set(totals);
    }

    fn logs(&self, topics: &[&str]) -> Result<Vec<Log>, Fault> {
        let mut found: BTreeMap<_, _> =
            self.topics.identify(topics, REQUEST_TIMEOUT)?.into_iter().collect();
        let mut partitions = Vec::new();
        for (index, topic) in topics.iter().enumerate() {
            let identity =
                found.remove(*topic).transpose()?.flatten().ok_or_else(|| missing(topic))?;
            partitions.extend((0..identity.partitions).map(|partition| (index, partition)));
        }

        let named: Vec<_> =
            partitions.iter().map(|(topic, partition)| (topics[*topic], *partition)).collect();
        // Use the high watermark, because the last stable offset can still be before a transaction
        // that has just committed.
        let ends =
            self.topics.all_offsets(&named, OffsetSpec::Latest(IsolationLevel::Uncommitted))?;
        let lows = self.topics.all_offsets(&named, OffsetSpec::Earliest)?;
        let offsets = lows.into_iter().zip(ends).map(|(low, end)| low..end);
        let logs = partitions.into_iter().zip(offsets);
        Ok(logs.map(|((topic, partition), offsets)| Log { topic, partition, offsets }).collect())
    }
}

fn missing(topic: &str) -> Fault {
    Fault::new(FaultKind::TargetState, format!("topic {topic}"), "does not exist")
        .remedy("check whether the task has failed")
}

fn unread_offsets(reader: &RangeReader) -> i64 {
    reader.unread().map(|range| range.end - range.start).sum()
}

/// Replaces the remedy of a denial, because the usual remedy names the rights that writing needs.
pub(super) fn explain_denial(fault: Fault) -> Fault {
    match fault.kind {
        FaultKind::TargetDenied => {
            fault.remedy("grant the task's user Describe and Read on its target topics")
        }
        _ => fault,
    }
}

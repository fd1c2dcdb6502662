//! Reads partitions for comparisons and translations, one at a time, with one consumer per cluster.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use tidewire_copy::compare::CommittedLog;
use tidewire_copy::schemas::SchemaSample;
use tidewire_copy::{LogRecord, RecordFingerprint};
use tidewire_kafka::{
    FetchedRecords, KafkaSettings, RangeReader, SourcePartition, SourceRecord, Timestamp,
};
use tidewire_shared::{Fault, FaultKind};

use super::nullable_len;
use crate::target::logs::LogSize;

/// Receives a description of the current read. An error ends the read.
pub(super) type ReadProgress<'a> = &'a dyn Fn(String) -> Result<(), Fault>;

/// How long the broker may hold a fetch. It is short, because a new partition is fetched only after
/// the pending fetch of the previous one.
const FETCH_WAIT: Duration = Duration::from_millis(20);
/// A partition that delivers nothing for this long is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The consumer of one cluster.
pub(super) struct ClusterReader<'a> {
    settings: &'a KafkaSettings,
    progress: ReadProgress<'a>,
    /// The consumer. Absent at first and after an error, which ends a consumer.
    reader: Option<RangeReader>,
    /// An upper bound of the space that the records of the last opened range take on a broker.
    pub(super) bytes: u64,
}

/// A range of one partition.
pub(super) struct PartitionLog<'r, 'a> {
    cluster: &'r mut ClusterReader<'a>,
    at: (&'r str, u32),
    /// The offsets that have not been fetched yet.
    unread: Range<i64>,
    pub(super) ignores_timestamps: bool,
    /// The sorted ranges of offsets that hold other producers' records.
    pub(super) foreign: Vec<Range<i64>>,
    /// A sample that collects the schemas referenced by the records at these offsets. Other
    /// producers' records are skipped.
    pub(super) schemas: Option<(&'r RefCell<SchemaSample>, Range<i64>)>,
    fetched: VecDeque<LogRecord>,
}

impl<'a> ClusterReader<'a> {
    pub(super) fn new(settings: &'a KafkaSettings, progress: ReadProgress<'a>) -> Self {
        Self { settings, progress, reader: None, bytes: 0 }
    }

    pub(super) fn open<'r>(
        &'r mut self,
        at: (&'r str, u32),
        offsets: Range<i64>,
    ) -> Result<PartitionLog<'r, 'a>, Fault> {
        let start = offsets.start;
        let fetched = VecDeque::new();
        self.bytes = 0;
        let mut log = PartitionLog {
            cluster: self,
            at,
            unread: offsets,
            ignores_timestamps: false,
            foreign: Vec::new(),
            schemas: None,
            fetched,
        };
        log.seek(start)?;
        Ok(log)
    }
}

impl PartitionLog<'_, '_> {
    /// Polls until a record has been fetched or the range has ended. The consumer is taken out of
    /// `cluster` during a poll, so that an error drops it.
    fn fetch(&mut self) -> Result<(), Fault> {
        let (topic, partition) = self.at;
        while self.fetched.is_empty() && !self.unread.is_empty() {
            let Range { start, end } = self.unread;
            let activity = format!("reading {topic}/{partition} at offset {start} of {end}");
            (self.cluster.progress)(activity)?;
            let mut reader = self.cluster.reader.take().ok_or_else(|| {
                Fault::new(FaultKind::Internal, format!("topic {topic}"), "was read after an error")
            })?;
            for record in reader.advance(STALL_TIMEOUT)?.iter().flat_map(FetchedRecords::records) {
                let summary = self.summarize(&record);
                self.fetched.push_back(summary);
            }
            self.unread = reader.unread().next().unwrap_or(end..end);
            self.cluster.reader = Some(reader);
        }
        Ok(())
    }

    /// Returns what a comparison needs of a record. Also adds the record to the size of the range
    /// and to the schema sample.
    fn summarize(&mut self, record: &SourceRecord<'_>) -> LogRecord {
        let SourceRecord { offset, timestamp, key, value, .. } = *record;
        let mut bytes = nullable_len(key) + nullable_len(value) + LogSize::RECORD_OVERHEAD_BYTES;
        // The headers are added to `bytes` while the fingerprint reads them.
        let headers = record
            .headers
            .iter()
            .inspect(|(name, value)| bytes += name.len() as u64 + nullable_len(*value));
        let fingerprint = RecordFingerprint::new(timestamp.millis(), key, value, headers);
        self.cluster.bytes += bytes;

        let mut summary = LogRecord::new(offset, fingerprint, key, value.is_some());
        summary.is_restamped = matches!(timestamp, Timestamp::LogAppend(_));
        let next_foreign =
            self.foreign.get(self.foreign.partition_point(|range| range.end <= offset));
        summary.is_foreign = next_foreign.is_some_and(|range| range.contains(&offset));
        if let Some((sample, offsets)) = &self.schemas
            && offsets.contains(&offset)
            && !summary.is_foreign
        {
            sample.borrow_mut().add([key, value], record.headers.iter());
        }
        if self.ignores_timestamps {
            summary.fingerprint = fingerprint.without_timestamp();
        }
        summary
    }
}

impl CommittedLog for PartitionLog<'_, '_> {
    fn read(&mut self) -> Result<Option<LogRecord>, Fault> {
        self.fetch()?;
        Ok(self.fetched.pop_front())
    }

    fn seek(&mut self, offset: i64) -> Result<(), Fault> {
        self.fetched.clear();
        self.unread.start = offset;
        if self.unread.is_empty() {
            return Ok(());
        }
        let mut reader = match self.cluster.reader.take() {
            Some(reader) => reader,
            None => RangeReader::open(self.cluster.settings, FETCH_WAIT)?,
        };
        let (topic, partition) = self.at;
        reader.assign(&[SourcePartition::new(topic, partition, offset)], [self.unread.end])?;
        self.cluster.reader = Some(reader);
        Ok(())
    }
}

//! Reads partitions for a comparison, one at a time, with one consumer per cluster.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use tidewire_kafka::{Fetched, PartitionReader, Settings, SourcePartition, SourceRecord};
use tidewire_node_core::copy::verify::{Log, LogRecord};
use tidewire_shared::{Fault, FaultKind};

use crate::copy::groups::search::fingerprint;
use crate::runtime::verification::Verification;

const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// Short, because a new partition is fetched only after the pending fetch of the previous one.
const FETCH_WAIT: Duration = Duration::from_millis(20);
/// A partition that delivers nothing for this long is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The consumer of one cluster.
pub(super) struct ClusterReader<'a> {
    settings: &'a Settings,
    verification: &'a Verification,
    /// Absent at first and after an error, which ends a consumer.
    reader: Option<PartitionReader>,
}

/// A range of one partition.
pub(super) struct PartitionLog<'r, 'a> {
    cluster: &'r mut ClusterReader<'a>,
    at: (&'r str, u32),
    /// The offsets that have not been fetched yet.
    unread: Range<i64>,
    ignores_timestamps: bool,
    fetched: VecDeque<LogRecord>,
}

impl<'a> ClusterReader<'a> {
    pub(super) fn new(settings: &'a Settings, verification: &'a Verification) -> Self {
        Self { settings, verification, reader: None }
    }

    pub(super) fn open<'r>(
        &'r mut self,
        at: (&'r str, u32),
        offsets: Range<i64>,
        ignores_timestamps: bool,
    ) -> Result<PartitionLog<'r, 'a>, Fault> {
        let (start, fetched) = (offsets.start, VecDeque::new());
        let mut log =
            PartitionLog { cluster: self, at, unread: offsets, ignores_timestamps, fetched };
        log.seek(start)?;
        Ok(log)
    }
}

impl PartitionLog<'_, '_> {
    fn fetch(&mut self) -> Result<(), Fault> {
        let (topic, partition) = self.at;
        let deadline = Instant::now() + STALL_TIMEOUT;
        while self.fetched.is_empty() && !self.unread.is_empty() {
            let Range { start, end } = self.unread;
            let activity = format!("reading {topic}/{partition} at offset {start} of {end}");
            self.cluster.verification.progress(activity)?;
            let reader = self.cluster.reader.take().filter(|_| Instant::now() < deadline);
            let mut reader = reader.ok_or_else(|| self.stalled())?;
            for record in reader.next(POLL_TIMEOUT)?.iter().flat_map(Fetched::records) {
                self.fetched.push_back(self.summarize(&record));
            }
            self.unread = reader.unread().next().unwrap_or(end..end);
            self.cluster.reader = Some(reader);
        }
        Ok(())
    }

    fn summarize(&self, record: &SourceRecord<'_>) -> LogRecord {
        let mut fingerprint = fingerprint(record);
        if self.ignores_timestamps {
            fingerprint = fingerprint.without_timestamp();
        }
        LogRecord::new(record.offset, fingerprint, record.key, record.value.is_some())
    }

    fn stalled(&self) -> Fault {
        let (topic, partition) = self.at;
        let message = format!("returned no records for {STALL_TIMEOUT:?}");
        Fault::new(FaultKind::SourceBusy, format!("topic {topic}, partition {partition}"), message)
            .remedy("check that the partition has a leader, then verify again")
    }
}

impl Log for PartitionLog<'_, '_> {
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
            None => PartitionReader::open(self.cluster.settings, FETCH_WAIT)?,
        };
        let (topic, partition) = self.at;
        reader.assign(&[SourcePartition::new(topic, partition, offset)], [self.unread.end])?;
        self.cluster.reader = Some(reader);
        Ok(())
    }
}

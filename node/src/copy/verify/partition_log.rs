//! Reads partitions for a comparison, one at a time, with one consumer per cluster.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use tidewire_kafka::{Consumer, Item, Settings, SourceLimits, SourcePartition};
use tidewire_node_core::copy::verify::{Log, LogRecord};
use tidewire_shared::{Fault, FaultKind};

use crate::copy::groups::{REQUEST_TIMEOUT, fingerprint};
use crate::runtime::verification::Verification;

const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// A partition that delivers nothing for this long is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The consumer of one cluster.
pub(super) struct Reader<'a> {
    settings: &'a Settings,
    verification: &'a Verification,
    /// Absent at first and after an error, which ends a consumer. With the slot that it reads.
    consumer: Option<(Consumer, usize)>,
}

/// A range of one partition.
pub(super) struct PartitionLog<'r, 'a> {
    reader: &'r mut Reader<'a>,
    at: (&'r str, u32),
    /// The offsets that have not been fetched yet.
    unread: Range<i64>,
    ignores_timestamps: bool,
    fetched: VecDeque<LogRecord>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(settings: &'a Settings, verification: &'a Verification) -> Self {
        Self { settings, verification, consumer: None }
    }

    pub(super) fn open<'r>(
        &'r mut self,
        at: (&'r str, u32),
        offsets: Range<i64>,
        ignores_timestamps: bool,
    ) -> Result<PartitionLog<'r, 'a>, Fault> {
        let (start, fetched) = (offsets.start, VecDeque::new());
        let mut log =
            PartitionLog { reader: self, at, unread: offsets, ignores_timestamps, fetched };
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
            self.reader.verification.progress(activity)?;
            let Some((mut consumer, slot)) =
                self.reader.consumer.take().filter(|_| Instant::now() < deadline)
            else {
                let object = format!("topic {topic}, partition {partition}");
                return Err(Fault::new(
                    FaultKind::SourceBusy,
                    object,
                    "has stopped delivering records",
                )
                .remedy("check its leader, then verify again"));
            };
            for item in consumer.next(POLL_TIMEOUT)?.iter().flatten() {
                self.unread.start = match item {
                    Item::Record(record) if record.slot == slot => {
                        let mut fingerprint = fingerprint(&record);
                        if self.ignores_timestamps {
                            fingerprint = fingerprint.without_timestamp();
                        }
                        let summary = LogRecord::new(
                            record.offset,
                            fingerprint,
                            record.key,
                            record.value.is_some(),
                        );
                        self.fetched.extend((record.offset < end).then_some(summary));
                        record.offset + 1
                    }
                    Item::EndOfPartition { slot: ended, offset } if ended == slot => offset,
                    Item::Record(_) | Item::EndOfPartition { .. } => continue,
                };
            }
            self.reader.consumer = Some((consumer, slot));
        }
        Ok(())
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
        let mut consumer = match self.reader.consumer.take() {
            Some((mut consumer, slot)) => {
                consumer.remove(&[slot]);
                consumer
            }
            None => {
                // A new partition is fetched only after the pending fetch of the previous one.
                let limits = SourceLimits {
                    fetch_wait: Duration::from_millis(20),
                    ..SourceLimits::default()
                };
                Consumer::open(self.reader.settings, limits)?
            }
        };
        let (topic, partition) = (self.at.0.to_owned(), self.at.1);
        let from = SourcePartition { topic, partition, offset, leader_epoch: None };
        let slot = consumer.assign(&[from], REQUEST_TIMEOUT)?.start;
        self.reader.consumer = Some((consumer, slot));
        Ok(())
    }
}

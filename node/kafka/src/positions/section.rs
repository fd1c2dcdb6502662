//! The parts of the positions topic that belong to no shard. They are written without transactions,
//! and only the last record of each key counts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message;
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::{Fault, FaultKind};

use super::read::{PositionsLog, watermarks};
use super::{PARTITIONS, PositionsTopic, TOPIC};
use crate::config::{Idempotence, IsolationLevel, KafkaSettings};
use crate::ffi::{ClientKind, NativeClient, ProducerRecord};
use crate::producer::{PlainProducer, SendOutcome};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Smaller prefetch limits for a section of small records. librdkafka needs several times the size
/// of such a record to queue it.
const SMALL_RECORD_LIMITS: &[(&str, &str)] =
    &[("queued.min.messages", "5000"), ("max.partition.fetch.bytes", "131072")];

/// One partition of the positions topic, with the offset up to which it has been read.
#[derive(Debug)]
pub struct PositionsSection {
    settings: KafkaSettings,
    partition: u32,
    next: i64,
    /// Additional properties for the section's consumer.
    read_limits: &'static [(&'static str, &'static str)],
    /// The keys whose last record cannot be decoded.
    undecodable: BTreeSet<String>,
    reader: Option<Arc<NativeClient>>,
    /// The producer, which is created by the first write and dropped after an error.
    producer: Option<PlainProducer>,
}

impl PositionsTopic {
    /// Returns the section that holds offset maps. By default it uses the last partition, which
    /// shards are assigned only after all other partitions.
    #[must_use]
    pub fn maps(&self) -> PositionsSection {
        self.section(PARTITIONS - 1)
    }

    /// Returns the section that holds the history of the offsets committed for consumer groups.
    #[must_use]
    pub fn commits(&self) -> PositionsSection {
        PositionsSection { read_limits: SMALL_RECORD_LIMITS, ..self.section(PARTITIONS - 2) }
    }

    /// Returns the section to which each `tidewire run` process writes its heartbeats.
    #[must_use]
    pub fn heartbeats(&self) -> PositionsSection {
        self.section(PARTITIONS - 3)
    }

    /// Returns a section in the partition that a shard with this ordinal would use.
    fn section(&self, ordinal: u32) -> PositionsSection {
        let settings = self.settings.clone();
        let partition = self.partition_of(ordinal.into());
        PositionsSection {
            settings,
            partition,
            next: 0,
            read_limits: &[],
            undecodable: BTreeSet::new(),
            reader: None,
            producer: None,
        }
    }
}

impl PositionsSection {
    /// Passes each record since the previous call to `accept`, if `is_wanted` selects its key.
    /// A tombstone is `None`. An undecodable record is not passed.
    ///
    /// # Errors
    ///
    /// If the partition cannot be read to its end, or the last record of a wanted key cannot be
    /// decoded. The next call continues where this call stopped.
    pub fn read(
        &mut self,
        is_wanted: impl Fn(&str) -> bool,
        mut accept: impl FnMut(&str, Option<PositionRecord>),
    ) -> Result<(), Fault> {
        let reader = self.reader.take().map_or_else(|| self.connect(), Ok)?;
        let partition = self.partition;
        let deadline = Instant::now() + TIMEOUT;
        let log = PositionsLog {
            client: &reader,
            partition,
            native_partition: i32::try_from(partition).unwrap_or(i32::MAX),
        };

        let (low, end) = watermarks(&reader, log.native_partition, partition, deadline)?;
        if self.next.max(low) < end {
            log.read_to(self.next.max(low), end, deadline, |offset, key, value| {
                self.next = offset + 1;
                if let Some(key) = str::from_utf8(key).ok().filter(|key| is_wanted(key)) {
                    if let Ok(record) = value.map(PositionRecord::decode).transpose() {
                        self.undecodable.remove(key);
                        accept(key, record);
                    } else {
                        self.undecodable.insert(key.to_owned());
                    }
                }
                Ok(())
            })?;
        }
        self.next = end;
        self.reader = Some(reader);

        let Some(key) = self.undecodable.first() else { return Ok(()) };
        let object = format!("topic {TOPIC}, partition {partition}");
        let message = format!("cannot decode the last record with the key {key:?}");
        Err(Fault::new(FaultKind::TargetState, object, message).remedy(
            "stop the other producer of this topic, and write a tombstone with that key to the partition",
        ))
    }

    fn connect(&self) -> Result<Arc<NativeClient>, Fault> {
        let mut properties = self.settings.reader(IsolationLevel::Uncommitted);
        for (name, value) in self.read_limits {
            properties.set(name, *value);
        }
        self.settings.client(ClientKind::Consumer, &properties)
    }

    /// Writes records, or tombstones for `None`, and waits until they are acknowledged.
    ///
    /// # Errors
    ///
    /// Any error of [`PlainProducer`]. Some of the records may have been written.
    pub fn write(
        &mut self,
        records: impl Iterator<Item = (String, Option<PositionRecord>)>,
    ) -> Result<(), Fault> {
        let mut records = records.peekable();
        if records.peek().is_none() {
            return Ok(());
        }

        let mut producer = match self.producer.take() {
            Some(producer) => producer,
            None => {
                let mut producer = PlainProducer::create(&self.settings, Idempotence::Off)?;
                // The only topic gets the index 0.
                producer.topic(TOPIC, None);
                producer
            }
        };

        for (key, value) in records {
            let key = Some(key.as_bytes());
            let value = value.map(|value| value.encode_to_vec());
            let record = ProducerRecord {
                partition: self.partition,
                key,
                value: value.as_deref(),
                ..ProducerRecord::default()
            };
            while producer.send_record(0, &record)? == SendOutcome::Full {
                producer.flush(TIMEOUT, || Ok(()))?;
            }
        }

        producer.flush(TIMEOUT, || Ok(()))?;
        self.producer = Some(producer);
        Ok(())
    }
}

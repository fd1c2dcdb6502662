//! A producer's queue of undelivered records: adding to it, waiting for it to drain, and its
//! statistics.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{Fault, FaultKind};

use super::destination::DestinationTopic;
use super::drain::FlushTracker;
use super::{QueueStatus, SendOutcome};
use crate::config::KafkaSettings;
use crate::fault::{KafkaError, is_unknown, metadata_not_propagated};
use crate::ffi::{MetadataScope, NativeClient, ProducerRecord};
use crate::side::ClusterSide;

/// Number of sends between polls for delivery reports. It keeps reports from filling the queue at
/// negligible cost per record.
const SENDS_PER_POLL: u32 = 64;

/// The brokers' default `max.message.bytes`, without the batch header.
const DEFAULT_LIMIT_BYTES: usize = 1 << 20;

/// The interval between Metadata requests while new partitions are missing.
const METADATA_INTERVAL: Duration = Duration::from_millis(100);

/// Why a record was not queued.
pub(super) enum SendError {
    /// The record or its topic is invalid.
    Invalid(Fault),
    /// librdkafka refused the record. An earlier failure of the producer may be the cause.
    Refused(Fault),
}

/// The records that a producer has not delivered yet.
#[derive(Debug)]
pub(super) struct ProducerQueue {
    // Declared first so that the topics are dropped before their client.
    topics: Vec<DestinationTopic>,
    pub(super) client: Arc<NativeClient>,
    record_bytes: u64,
    drain: FlushTracker,
    sends_since_poll: u32,
}

impl ProducerQueue {
    pub(super) fn new(settings: &KafkaSettings, client: Arc<NativeClient>) -> Self {
        Self {
            topics: Vec::new(),
            client,
            record_bytes: settings.record_bytes(),
            drain: FlushTracker::new(settings.batch_bytes()),
            sends_since_poll: 0,
        }
    }

    /// Appends a topic and returns its index. `compression` overrides the producer's codec.
    pub(super) fn add_topic(&mut self, name: &str, compression: Option<Compression>) -> usize {
        self.topics.push(DestinationTopic::new(name, compression));
        self.topics.len() - 1
    }

    /// Refreshes the metadata until it has these partition counts. librdkafka refuses a record for
    /// a partition that it does not know, and refreshes by itself only every five minutes.
    pub(super) fn expect_partitions(
        &self,
        totals: &[(&str, u32)],
        timeout: Duration,
    ) -> Result<(), Fault> {
        if totals.is_empty() {
            return Ok(());
        }
        let totals: BTreeMap<_, _> = totals.iter().copied().collect();
        let deadline = Instant::now() + timeout;
        loop {
            // The response lacks the topics that the client has not used. It asks for those later.
            let known = self.client.topic_metadata(MetadataScope::Known, timeout);
            let outdated =
                known.map_err(|error| error.fault("producer"))?.into_iter().find(|topic| {
                    totals.get(&*topic.name).is_some_and(|total| topic.partitions < *total as usize)
                });
            let Some(topic) = outdated else { return Ok(()) };
            if Instant::now() >= deadline {
                let object = format!("topic {}", topic.name);
                return Err(metadata_not_propagated(ClusterSide::Target, object));
            }
            std::thread::sleep(METADATA_INTERVAL);
        }
    }

    /// Returns the names of the topics, in index order.
    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        self.topics.iter().map(|topic| topic.name.as_str())
    }

    /// Counts a send, and serves delivery reports if they are due. Returns whether it served them.
    pub(super) fn poll_if_due(&mut self) -> bool {
        self.sends_since_poll += 1;
        if self.sends_since_poll < SENDS_PER_POLL {
            return false;
        }
        self.sends_since_poll = 0;
        self.client.poll(Duration::ZERO);
        true
    }

    /// Queues a copy of a record. If `marked` is set, the client stores the record's offset on
    /// delivery.
    pub(super) fn send(
        &mut self,
        topic: usize,
        record: &ProducerRecord<'_>,
        marked: bool,
    ) -> Result<SendOutcome, SendError> {
        let Some(destination) = self.topics.get_mut(topic) else {
            let message = format!("has no topic with index {topic}");
            return Err(SendError::Invalid(Fault::new(FaultKind::Internal, "producer", message)));
        };
        check_record_size(&destination.name, record, self.record_bytes)
            .map_err(SendError::Invalid)?;
        if self.drain.is_full(self.client.queued_bytes()) {
            return Ok(SendOutcome::Full);
        }

        let handle =
            destination.topic(&self.client, record.compression).map_err(SendError::Invalid)?;
        match handle.produce(record, marked) {
            Ok(()) => {
                self.drain.track(topic, record, self.client.queued_bytes());
                Ok(SendOutcome::Queued)
            }
            Err(call) if call.error.code == Code::QueueFull => Ok(SendOutcome::Full),
            Err(call) => {
                self.client.poll(Duration::ZERO);
                let fault = rejected_record(
                    &destination.name,
                    record.partition,
                    record.size(),
                    &call.error,
                );
                Err(SendError::Refused(fault))
            }
        }
    }

    /// See [`FlushTracker::wait_for_capacity`].
    pub(super) fn wait_for_capacity(&self, timeout: Duration) -> bool {
        self.drain.wait_for_capacity(&self.client, timeout)
    }

    /// See [`FlushTracker::flush`].
    pub(super) fn flush(&self, timeout: Duration) -> bool {
        self.drain.flush(&self.client, timeout)
    }
}

impl QueueStatus for ProducerQueue {
    fn take_acknowledged(&self) -> Vec<(usize, Range<i64>)> {
        self.client.take_acknowledged()
    }

    fn outstanding(&self) -> u32 {
        self.client.outstanding()
    }

    fn bytes(&self) -> u64 {
        self.client.queued_bytes()
    }

    fn partitions(&self) -> usize {
        self.drain.partitions()
    }

    fn round_trip(&self) -> Duration {
        self.client.round_trip()
    }

    fn oversized(&self) -> Option<usize> {
        self.client.failed_delivery()?.oversized()
    }
}

/// Checks a record against the task's limit.
///
/// # Errors
/// `Encode` if its key and value exceed `limit`.
pub fn check_record_size(
    topic: &str,
    record: &ProducerRecord<'_>,
    limit: u64,
) -> Result<(), Fault> {
    if record.size() as u64 <= limit {
        return Ok(());
    }
    Err(too_large(
        topic,
        record.partition,
        record.size(),
        &format!("limits.recordBytes is {limit}"),
    ))
}

/// Returns the error for a record rejected by a broker or by librdkafka.
#[must_use]
pub fn rejected_record(topic: &str, partition: u32, size: usize, error: &KafkaError) -> Fault {
    if matches!(error.code, Code::MessageSizeTooLarge | Code::InvalidMessageSize) {
        const BOUND: &str = "with batch overhead, it exceeds the topic's max.message.bytes";
        // The limit applies to whole batches. Blame the record if it has at least half the default
        // limit's size, and otherwise blame its batch.
        return if size >= DEFAULT_LIMIT_BYTES / 2 {
            too_large(topic, partition, size, BOUND)
        } else {
            batch_too_large(topic, partition, size, BOUND)
        };
    }
    let object = format!("topic {topic}, partition {partition}");
    // A newly started broker may not know the topic yet. If it was deleted, the next startup
    // reports that.
    if is_unknown(error.code) {
        return metadata_not_propagated(ClusterSide::Target, object);
    }
    if error.code == Code::InvalidTimestamp && topic == crate::positions::TOPIC {
        return Fault::wrong_clock(&object);
    }
    error.fault(object)
}

fn batch_too_large(topic: &str, partition: u32, size: usize, bound: &str) -> Fault {
    let message = format!("a batch whose largest record has {size} bytes is too large: {bound}");
    Fault::new(FaultKind::Encode, format!("topic {topic}, partition {partition}"), message).remedy(
        format!(
            "raise the topic's max.message.bytes to at least {DEFAULT_LIMIT_BYTES} and above the \
             task's limits.recordBytes"
        ),
    )
}

fn too_large(topic: &str, partition: u32, size: usize, bound: &str) -> Fault {
    Fault::new(
        FaultKind::Encode,
        format!("topic {topic}, partition {partition}"),
        format!("a record of {size} bytes is too large: {bound}"),
    )
    .remedy("raise limits.recordBytes of the task and max.message.bytes of the topic")
}

//! A common interface to the producers of both delivery modes.
//!
//! [`FencedSink`] implements exactly_once with Kafka transactions that include the position.
//! [`LeasedSink`] implements at_least_once: it waits for acknowledgements, stores the position in
//! the coordinators' Raft log, and relies on a lease instead of fencing.

mod fenced;
mod leased;

use std::time::Duration;

pub(crate) use fenced::FencedSink;
pub(crate) use leased::LeasedSink;
use tidewire_delivery::shard_record::WrittenTopic;
use tidewire_delivery::startup::PositionEntry;
use tidewire_kafka::{ProducerRecord, QueueStatus, SendOutcome, WholeBatch};
use tidewire_proto::position::v1::Lineage;
use tidewire_shared::status::report::PositionHint;
use tidewire_shared::{Fault, FaultKind};

use super::positions::{SealedPosition, StoredPosition};
use super::startup::SinkTopic;

/// How long a producer may take to learn of new partitions. It is short, because a transaction may
/// be open.
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// A record and its destination topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutgoingRecord<'a> {
    /// Index into the sink's topic list.
    pub(crate) topic: usize,
    pub(crate) record: ProducerRecord<'a>,
}

/// A shard's producer and its commit protocol.
pub(crate) enum Sink {
    Fenced(Box<FencedSink>),
    Leased(Box<LeasedSink>),
}

impl Sink {
    /// Appends a topic to the sink's list.
    pub(crate) fn add_topic(&mut self, topic: &SinkTopic) {
        match self {
            Self::Fenced(sink) => {
                let handle = sink.producer.register_topic(&topic.name, topic.compression);
                sink.topics.push(handle);
            }
            Self::Leased(sink) => {
                sink.producer.topic(&topic.name, topic.compression);
            }
        }
    }

    /// Waits until the producer knows the new partition counts of topics that are in the sink's
    /// list. Call it before the first record for an added partition.
    pub(crate) fn expect_partitions(&mut self, totals: &[(&str, u32)]) -> Result<(), Fault> {
        match self {
            Self::Fenced(sink) => sink.producer.expect_partitions(totals, METADATA_TIMEOUT),
            Self::Leased(sink) => sink.producer.expect_partitions(totals, METADATA_TIMEOUT),
        }
    }

    /// Notes that the next position has a new or changed pin for `topic`. `adopted` has the end
    /// offsets of a topic that existed before the shard needed it.
    pub(crate) fn note_pin(&mut self, topic: &str, adopted: Option<WrittenTopic>) {
        if let Self::Fenced(sink) = self {
            sink.positions.changed_pins.insert(topic.to_owned());
            sink.positions.provenance.topics.extend(adopted.map(|ends| (topic.to_owned(), ends)));
        }
    }

    /// Sets the cluster state that the next positions record.
    pub(crate) fn set_lineage(&mut self, lineage: Option<Lineage>) {
        if let Self::Fenced(sink) = self {
            sink.positions.lineage = lineage;
        }
    }

    /// Sets the globs with which later positions describe the topics that the shard may come to
    /// use.
    pub(crate) fn set_topic_patterns(&mut self, patterns: Vec<String>) {
        if let Self::Fenced(sink) = self
            && let Some(source) = &mut sink.positions.provenance.source
        {
            source.topic_patterns = patterns;
        }
    }

    /// Begins the group of records that the next [`Sink::commit`] makes durable.
    pub(crate) fn begin(&mut self) -> Result<(), Fault> {
        match self {
            Self::Fenced(sink) => sink.producer.begin(),
            Self::Leased(sink) => sink.check_writable(),
        }
    }

    pub(crate) fn send(&mut self, record: &OutgoingRecord<'_>) -> Result<SendOutcome, Fault> {
        match self {
            Self::Fenced(sink) => {
                sink.producer.send_record(&sink.topic(record.topic)?, &record.record)
            }
            Self::Leased(sink) => sink.producer.send_record(record.topic, &record.record),
        }
    }

    pub(crate) fn send_batch(&mut self, topic: usize, batch: WholeBatch) -> Result<(), Fault> {
        match self {
            Self::Fenced(sink) => sink.producer.send_batch(&sink.topic(topic)?, batch),
            Self::Leased(_) => {
                Err(Fault::new(FaultKind::Internal, "producer", "accepts only single records"))
            }
        }
    }

    /// Waits for space in the producer's queue. Returns whether any record left it within
    /// `timeout`.
    pub(crate) fn wait_for_capacity(&mut self, timeout: Duration) -> Result<bool, Fault> {
        let progressed = match self {
            Self::Fenced(sink) => sink.producer.wait_for_capacity(timeout)?,
            Self::Leased(sink) => sink.producer.wait_for_capacity(timeout)?,
        };
        self.check_writable()?;
        Ok(progressed)
    }

    /// Waits for the delivery of all records sent so far, without committing them.
    pub(crate) fn flush(&mut self, timeout: Duration) -> Result<(), Fault> {
        match self {
            Self::Fenced(sink) => sink.producer.flush(timeout),
            Self::Leased(sink) => sink.producer.flush(timeout, || Ok(())),
        }
    }

    /// Waits until the brokers have acknowledged all records, as a commit does first.
    pub(crate) fn wait_for_delivery(&mut self) -> Result<(), Fault> {
        match self {
            Self::Fenced(sink) => sink.wait_for_delivery(),
            Self::Leased(sink) => sink.wait_for_delivery(),
        }
    }

    /// Returns the producer's queue of undelivered records.
    pub(crate) fn queue(&self) -> &dyn QueueStatus {
        match self {
            Self::Fenced(sink) => sink.producer.queue(),
            Self::Leased(sink) => sink.producer.queue(),
        }
    }

    /// Returns the number of in-flight records in the open transaction. Always 0 for at_least_once.
    pub(crate) fn outstanding(&self) -> u32 {
        match self {
            Self::Fenced(sink) => sink.producer.queue().outstanding(),
            Self::Leased(_) => 0,
        }
    }

    /// Adds a position record to the open transaction, if there are transactions.
    pub(crate) fn send_position<P: StoredPosition>(
        &mut self,
        position: &SealedPosition<'_, P>,
    ) -> Result<(), Fault> {
        match self {
            Self::Fenced(sink) => {
                sink.positions.send(&mut *sink.producer, position, sink.telemetry.status.as_of())
            }
            Self::Leased(_) => Ok(()),
        }
    }

    /// Commits the records sent since [`Sink::begin`] with the position that was sent last. Returns
    /// the location of the position record for the coordinators.
    pub(crate) fn commit<P: StoredPosition>(
        &mut self,
        entry: &PositionEntry<P>,
    ) -> Result<Option<PositionHint>, Fault> {
        match self {
            Self::Fenced(sink) => sink.commit(entry),
            Self::Leased(sink) => sink.commit(entry).map(Some),
        }
    }

    /// Returns the serial of the latest persisted position. With at_least_once, a committed
    /// position counts only after the coordinators have stored it.
    pub(crate) fn persisted_serial(&self, durable: u64) -> u64 {
        match self {
            Self::Fenced(_) => durable,
            Self::Leased(sink) => sink.telemetry.status.persisted_serial().min(durable),
        }
    }

    /// Returns an error if this node may no longer write for the shard.
    pub(crate) fn check_writable(&self) -> Result<(), Fault> {
        match self {
            Self::Fenced(_) => Ok(()),
            Self::Leased(sink) => sink.check_writable(),
        }
    }

    /// Whether the attempt after this stopped pipeline may need the producer.
    pub(crate) fn is_needed_after(&self, is_committed: bool) -> bool {
        match self {
            Self::Fenced(sink) => sink.is_needed_after(is_committed),
            Self::Leased(_) => false,
        }
    }

    /// Leaves the producer to the next attempt. It must have no open transaction.
    pub(crate) fn keep_producer(self) {
        if let Self::Fenced(sink) = self {
            sink.spare.put(sink.producer, sink.origin);
        }
    }

    /// Aborts or flushes pending output so that consumers are not blocked. The sink must be dropped
    /// afterwards.
    pub(crate) fn abandon(&mut self) {
        match self {
            Self::Fenced(sink) => sink.abandon(),
            Self::Leased(sink) => sink.abandon(),
        }
    }
}

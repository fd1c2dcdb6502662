//! A non-transactional producer for `at_least_once` delivery, which relies on acknowledgements.
//!
//! Record order is preserved by idempotence on Kafka 0.11 and later, and by a single in-flight
//! request on older brokers. The first failed delivery makes the producer unusable, and the caller
//! resumes from the last fully acknowledged position (docs/concepts/delivery.md).

use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::spec::Compression;
use tidewire_shared::{Fault, FaultKind};

use crate::config::{Idempotence, Settings};
use crate::destination::Destination;
use crate::drain::Drain;
use crate::fault::kind_of;
use crate::ffi::{Client, Kind, Record};
use crate::producer::{Sent, rejected_record, too_large};

/// Number of sends between polls for delivery reports.
const SENDS_PER_POLL: u32 = 64;
/// Maximum duration of one blocking librdkafka call.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// A blocking producer for a list of topics, used by one thread at a time.
///
/// Dropping it discards queued records and takes well under 200 ms.
#[derive(Debug)]
pub struct PlainProducer {
    // Declared first so that the topics are dropped before their client.
    topics: Vec<Destination>,
    client: Arc<Client>,
    record_bytes: u64,
    drain: Drain,
    sends_since_poll: u32,
}

impl PlainProducer {
    /// Creates a producer, which connects in the background.
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the property that librdkafka rejects.
    pub fn create(settings: &Settings, idempotence: Idempotence) -> Result<Self, Fault> {
        let client = settings.client(Kind::Producer, &settings.plain_producer(idempotence))?;
        Ok(Self {
            topics: Vec::new(),
            client,
            record_bytes: settings.record_bytes(),
            drain: Drain::new(settings.batch_bytes()),
            sends_since_poll: 0,
        })
    }

    /// Appends a topic and returns its index. `compression` overrides the producer's codec.
    pub fn topic(&mut self, name: &str, compression: Option<Compression>) -> usize {
        self.topics.push(Destination::new(name, compression));
        self.topics.len() - 1
    }

    /// Queues a copy of a record for the topic with the given index. A `None` value is a tombstone.
    ///
    /// # Errors
    ///
    /// The error of the first failed delivery, `Encode` if the record is too large, or an error for
    /// an unknown topic or partition. After an error, drop the producer.
    pub fn send_record(&mut self, topic: usize, record: &Record<'_>) -> Result<Sent, Fault> {
        self.sends_since_poll += 1;
        if self.sends_since_poll >= SENDS_PER_POLL {
            self.sends_since_poll = 0;
            self.client.poll(Duration::ZERO);
            self.check_deliveries()?;
        }
        let destination = self
            .topics
            .get_mut(topic)
            .ok_or_else(|| Fault::new(FaultKind::Internal, "producer", "unknown topic index"))?;
        let size = record.size();
        if u64::try_from(size).unwrap_or(u64::MAX) > self.record_bytes {
            let bound = format!("limits.recordBytes is {}", self.record_bytes);
            return Err(too_large((&destination.name, record.partition), size, &bound));
        }
        match destination.topic(&self.client)?.produce(record, false) {
            Ok(()) => {
                self.drain.track(topic, record, self.client.queued_bytes());
                Ok(Sent::Queued)
            }
            Err(call) if call.error.code == Code::QueueFull => Ok(Sent::Full),
            Err(call) => {
                self.client.poll(Duration::ZERO);
                self.check_deliveries()?;
                let name = self.topics.get(topic).map_or("", |destination| &destination.name);
                Err(rejected_record(name, record.partition, size, &call.error))
            }
        }
    }

    /// Waits until an eighth of the queue has drained or `timeout` expires. Returns `false` if no
    /// record was delivered.
    ///
    /// # Errors
    ///
    /// The error of the first failed delivery.
    pub fn wait_for_capacity(&mut self, timeout: Duration) -> Result<bool, Fault> {
        let progressed = self.drain.wait_for_capacity(&self.client, timeout);
        self.check_deliveries()?;
        Ok(progressed)
    }

    /// Waits until all sent records are acknowledged, calling `check_continue` between short waits.
    ///
    /// # Errors
    ///
    /// The error of the first failed delivery or of `check_continue`. On timeout, the reason that
    /// the brokers are not responding.
    pub fn flush(
        &mut self,
        timeout: Duration,
        mut check_continue: impl FnMut() -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let deadline = Instant::now() + timeout;
        loop {
            check_continue()?;
            let remaining = deadline.saturating_duration_since(Instant::now());
            let is_empty = self.drain.flush(&self.client, remaining.min(CALL_TIMEOUT));
            self.check_deliveries()?;
            if is_empty {
                return Ok(());
            }
            if let Err(auth_error) = self.client.check_authentication() {
                return Err(auth_error.fault("producer"));
            }
            if remaining.is_zero() {
                return Err(self.timeout_error());
            }
        }
    }

    /// Returns the memory that undelivered records use.
    #[must_use]
    pub fn queued_bytes(&self) -> u64 {
        self.client.queued_bytes()
    }

    /// Returns the number of partitions written since the queue was last empty.
    #[must_use]
    pub fn queued_partitions(&self) -> usize {
        self.drain.partitions()
    }

    /// Returns the network round-trip time to the brokers, or zero before their first response.
    #[must_use]
    pub fn round_trip(&self) -> Duration {
        self.client.round_trip()
    }

    /// Returns the size of the largest record in a batch that the brokers rejected as too large.
    #[must_use]
    pub fn oversized(&self) -> Option<usize> {
        self.client.failed_delivery()?.oversized()
    }

    fn timeout_error(&self) -> Fault {
        let message = format!("{} records were not acknowledged", self.client.outstanding());
        match self.client.last_error() {
            Some(error) if kind_of(error.code) != FaultKind::TargetBusy => error.fault("producer"),
            _ => Fault::new(FaultKind::TargetBusy, "producer", message)
                .remedy("check that the brokers are running and their replicas are in sync"),
        }
    }

    /// Fails if a delivery failed or the producer has a fatal error.
    fn check_deliveries(&self) -> Result<(), Fault> {
        let failed = self.client.failed_delivery().filter(|failed| !failed.is_purged());
        if let Some(failed) = failed {
            return Err(rejected_record(
                &failed.topic,
                failed.partition,
                failed.size,
                &failed.error,
            ));
        }
        match self.client.fatal() {
            Some(error) => Err(error.fault("producer")),
            None => Ok(()),
        }
    }
}

//! A non-transactional producer for `at_least_once` delivery, which relies on acknowledgements.
//!
//! Record order is preserved by idempotence on Kafka 0.11 and later, and by a single in-flight
//! request on older brokers. The first failed delivery makes the producer unusable, and the caller
//! resumes from the last fully acknowledged position (docs/development/delivery.md).

use std::time::{Duration, Instant};

use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{Fault, FaultKind, counted};

use super::queue::{ProducerQueue, SendError, rejected_record};
use super::{QueueStatus, SendOutcome};
use crate::config::{Idempotence, KafkaSettings};
use crate::fault::kind_of;
use crate::ffi::{ClientKind, ProducerRecord};

/// Maximum duration of one blocking librdkafka call.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// A blocking producer for a list of topics, used by one thread at a time.
///
/// Dropping it discards queued records and takes well under 200 ms.
#[derive(Debug)]
pub struct PlainProducer {
    queue: ProducerQueue,
}

impl PlainProducer {
    /// Creates a producer, which connects in the background.
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the property that librdkafka rejects.
    pub fn create(settings: &KafkaSettings, idempotence: Idempotence) -> Result<Self, Fault> {
        let client =
            settings.client(ClientKind::Producer, &settings.plain_producer(idempotence))?;
        Ok(Self { queue: ProducerQueue::new(settings, client) })
    }

    /// Appends a topic and returns its index. `compression` overrides the producer's codec.
    pub fn topic(&mut self, name: &str, compression: Option<Compression>) -> usize {
        self.queue.add_topic(name, compression)
    }

    /// Waits until the producer knows that these topics have at least this many partitions. Call it
    /// before writing to a partition that was added after the topic's first record.
    ///
    /// # Errors
    ///
    /// A transient error if the brokers do not report the partitions within `timeout`.
    pub fn expect_partitions(
        &mut self,
        totals: &[(&str, u32)],
        timeout: Duration,
    ) -> Result<(), Fault> {
        self.queue.expect_partitions(totals, timeout)
    }

    /// Queues a copy of a record for the topic with the given index. A `None` value is a tombstone.
    ///
    /// # Errors
    ///
    /// The error of the first failed delivery, `Encode` if the record is too large, or an error for
    /// an unknown topic or partition. After an error, drop the producer.
    pub fn send_record(
        &mut self,
        topic: usize,
        record: &ProducerRecord<'_>,
    ) -> Result<SendOutcome, Fault> {
        if self.queue.poll_if_due() {
            self.check_deliveries()?;
        }
        self.queue.send(topic, record, false).map_err(|error| match error {
            SendError::Invalid(fault) => fault,
            SendError::Refused(fault) => self.check_deliveries().err().unwrap_or(fault),
        })
    }

    /// Waits until an eighth of the queue has drained or `timeout` expires. Returns `false` if no
    /// record was delivered.
    ///
    /// # Errors
    ///
    /// The error of the first failed delivery.
    pub fn wait_for_capacity(&mut self, timeout: Duration) -> Result<bool, Fault> {
        let progressed = self.queue.wait_for_capacity(timeout);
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
            let is_empty = self.queue.flush(remaining.min(CALL_TIMEOUT));
            self.check_deliveries()?;
            if is_empty {
                return Ok(());
            }
            if let Err(auth_error) = self.queue.client.check_authentication() {
                return Err(auth_error.fault("producer"));
            }
            if remaining.is_zero() {
                return Err(self.timeout_error());
            }
        }
    }

    /// Returns the queue of undelivered records.
    #[must_use]
    pub fn queue(&self) -> &dyn QueueStatus {
        &self.queue
    }

    /// Returns the error for a flush that has timed out: librdkafka's latest error if that has a
    /// more specific kind than `TargetBusy`, and otherwise the timeout itself.
    fn timeout_error(&self) -> Fault {
        let message = format!(
            "the brokers did not acknowledge {}",
            counted(self.queue.outstanding(), "record")
        );
        match self.queue.client.last_error() {
            Some(error) if kind_of(error.code) != FaultKind::TargetBusy => error.fault("producer"),
            _ => Fault::new(FaultKind::TargetBusy, "producer", message)
                .remedy("check that the brokers are running and their replicas are in sync"),
        }
    }

    /// Fails if a delivery failed or the producer has a fatal error.
    fn check_deliveries(&self) -> Result<(), Fault> {
        let failed = self.queue.client.failed_delivery().filter(|failed| !failed.is_purged());
        if let Some(failed) = failed {
            return Err(rejected_record(
                &failed.topic,
                failed.partition,
                failed.size,
                &failed.error,
            ));
        }
        match self.queue.client.fatal() {
            Some(error) => Err(error.fault("producer")),
            None => Ok(()),
        }
    }
}

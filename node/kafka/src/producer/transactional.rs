//! A transactional producer that reports whether each transaction ended cleanly.
//!
//! After a disconnect or timeout, librdkafka retries EndTxn and reports success. A delayed
//! duplicate of that request can then end the *next* transaction. An end is therefore clean only if
//! the call succeeded and exactly one EndTxn was sent (or none, for an empty transaction). After
//! any other end, and after every abort, the producer must be replaced
//! (docs/development/delivery.md).

use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{Fault, FaultKind, counted};

use super::queue::{ProducerQueue, SendError, rejected_record};
use super::{
    EndReport, ProducerLifecycle, ProducerPhase, QueueStatus, SendOutcome, TopicHandle,
    TransactionalClient, WholeBatch,
};
use crate::config::KafkaSettings;
use crate::fault::{KafkaError, is_unknown, kind_of, metadata_not_propagated};
use crate::ffi::{CallError, ClientKind, NativeClient, ProducerRecord};
use crate::side::ClusterSide;

/// Maximum duration of one blocking librdkafka call. Connection errors are checked between calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for aborting a transaction that cannot be committed.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// librdkafka's transactional producer.
#[derive(Debug)]
pub struct TransactionalProducer {
    queue: ProducerQueue,
    /// For each topic of the queue, whether the open transaction wrote to it.
    touched: Vec<bool>,
    lifecycle: ProducerLifecycle,
    /// Records sent since the transaction began.
    sent: u64,
}

impl TransactionalProducer {
    /// Creates an uninitialised producer.
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the property that librdkafka rejects.
    pub fn create(settings: &KafkaSettings, transactional_id: &str) -> Result<Self, Fault> {
        let client = settings.client(ClientKind::Producer, &settings.producer(transactional_id))?;
        Ok(Self {
            queue: ProducerQueue::new(settings, client),
            touched: Vec::new(),
            lifecycle: ProducerLifecycle::new(transactional_id),
            sent: 0,
        })
    }

    /// Reports how a transaction has ended. The producer stays usable only after a clean end, as
    /// the module defines it.
    fn end(&mut self, outcome: Result<(), Fault>) -> EndReport {
        let end_requests = self.queue.client.take_end_requests();
        let has_no_duplicate = end_requests == 1 || (end_requests == 0 && self.sent == 0);
        let clean = outcome.is_ok() && has_no_duplicate;
        self.lifecycle.phase = if clean { ProducerPhase::Ready } else { ProducerPhase::Unusable };
        EndReport { clean, outcome, end_requests }
    }

    /// Waits until every record is delivered or one has failed. A timeout is retriable.
    fn flush_for_commit(&self, timeout: Duration) -> Result<(), CallError> {
        if self.queue.flush(timeout) || self.queue.client.failed_delivery().is_some() {
            return Ok(());
        }
        if let Some(cause) = self.queue.client.failed_transaction() {
            return Err(cause);
        }
        let text = format!(
            "the brokers did not acknowledge {} in time",
            counted(self.queue.outstanding(), "record")
        );
        let error = KafkaError { code: Code::OperationTimedOut, text };
        Err(CallError { error, retriable: true, requires_abort: false })
    }

    /// Tries to abort a failed transaction so that it does not block consumers until it times out.
    /// The producer is unusable either way.
    fn try_abort(&self) {
        if let Err(call) = self.queue.client.abort_transaction(ABORT_TIMEOUT) {
            tracing::debug!(producer = self.object(), error = call.error.text, "abort failed");
        }
    }

    /// Retries `call` on retriable errors until `timeout` expires.
    fn retry_call(
        &self,
        timeout: Duration,
        call: impl Fn(&NativeClient, Duration) -> Result<(), CallError>,
    ) -> Result<(), CallError> {
        let deadline = Instant::now() + timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let outcome = call(&self.queue.client, remaining.min(CALL_TIMEOUT));
            self.queue.client.poll(Duration::ZERO);
            match outcome {
                Err(error) if error.retriable => {
                    if let Err(error) = self.queue.client.check_authentication() {
                        return Err(CallError { error, retriable: false, requires_abort: false });
                    }
                    if Instant::now() >= deadline {
                        return Err(error);
                    }
                }
                outcome => return outcome,
            }
        }
    }

    /// Fails if a delivery failed. Reports the root cause, such as fencing or a failed transaction,
    /// in preference to the resulting delivery errors.
    fn check_deliveries(&self) -> Result<(), Fault> {
        let Some(failed) = self.queue.client.failed_delivery() else { return Ok(()) };
        self.check_fatal()?;
        if failed.is_purged() {
            self.check_transaction()?;
        }
        Err(rejected_record(&failed.topic, failed.partition, failed.size, &failed.error))
    }

    /// Fails with the underlying cause if the open transaction has failed.
    fn check_transaction(&self) -> Result<(), Fault> {
        self.queue.client.failed_transaction().map_or(Ok(()), |cause| Err(self.fault(&cause)))
    }

    fn check_fatal(&self) -> Result<(), Fault> {
        match self.queue.client.fatal() {
            Some(error) => Err(error.fault(self.object())),
            None => Ok(()),
        }
    }

    /// Converts the error of a transactional call, replacing a timeout with the connection error if
    /// there is one.
    fn fault(&self, call: &CallError) -> Fault {
        if let Err(fault) = self.check_fatal() {
            return fault;
        }
        // The error does not name the missing topic. The next startup checks each topic and reports
        // it.
        if is_unknown(call.error.code) {
            return metadata_not_propagated(ClusterSide::Target, self.written_topics());
        }
        let object = match call.error.code {
            Code::TopicAuthorizationFailed => self.written_topics(),
            _ => self.object(),
        };
        let is_generic = kind_of(call.error.code) == FaultKind::TargetBusy;
        match self.queue.client.last_error() {
            Some(cause) if is_generic && kind_of(cause.code) != FaultKind::TargetBusy => {
                cause.fault(object)
            }
            _ => call.error.fault(object),
        }
    }

    fn object(&self) -> String {
        self.lifecycle.object.clone()
    }

    /// Formats the topics of the open transaction as the object of an error that does not identify
    /// its topic.
    fn written_topics(&self) -> String {
        const MAX_NAMES: usize = 10;
        let touched = self.queue.topics().zip(&self.touched).filter(|(_, touched)| **touched);
        let names: Vec<&str> = touched.map(|(topic, _)| topic).collect();
        let first = names.get(..MAX_NAMES).unwrap_or(&names).join(", ");
        match names.len() {
            0 => self.object(),
            1 => format!("topic {first}"),
            2..=MAX_NAMES => format!("one of the topics {first}"),
            more => format!("one of the topics {first} and {} more", more - MAX_NAMES),
        }
    }
}

impl TransactionalClient for TransactionalProducer {
    fn init_while(&mut self, timeout: Duration, is_wanted: &dyn Fn() -> bool) -> Result<(), Fault> {
        self.lifecycle.expect(ProducerPhase::Created)?;
        let deadline = Instant::now() + timeout;
        let outcome = match self.queue.client.connect(timeout.min(CALL_TIMEOUT)) {
            Ok(()) => {
                let remaining = deadline.saturating_duration_since(Instant::now());
                let initialized = self.retry_call(remaining, |client, timeout| {
                    let outcome = client.init_transactions(timeout);
                    outcome.map_err(|error| CallError {
                        retriable: error.retriable && is_wanted(),
                        ..error
                    })
                });
                initialized.map_err(|error| self.fault(&error))
            }
            Err(auth_error) => Err(auth_error.fault(self.object())),
        };
        self.lifecycle.phase =
            if outcome.is_ok() { ProducerPhase::Ready } else { ProducerPhase::Unusable };
        outcome
    }

    fn register_topic(&mut self, name: &str, compression: Option<Compression>) -> TopicHandle {
        let known = self.queue.topics().position(|known| known == name);
        let index = known.unwrap_or_else(|| {
            self.touched.push(false);
            self.queue.add_topic(name, compression)
        });
        self.lifecycle.handle(index)
    }

    fn expect_partitions(
        &mut self,
        totals: &[(&str, u32)],
        timeout: Duration,
    ) -> Result<(), Fault> {
        self.queue.expect_partitions(totals, timeout)
    }

    fn begin(&mut self) -> Result<(), Fault> {
        self.lifecycle.expect(ProducerPhase::Ready)?;
        // Reset the count of EndTxn requests.
        self.queue.client.take_end_requests();
        self.queue.client.begin_transaction().map_err(|error| self.fault(&error))?;
        self.sent = 0;
        self.touched.fill(false);
        self.lifecycle.phase = ProducerPhase::InTransaction;
        Ok(())
    }

    fn marked_offset(&self) -> Option<i64> {
        self.queue.client.marked_offset()
    }

    fn enqueue(
        &mut self,
        handle: &TopicHandle,
        record: &ProducerRecord<'_>,
        marked: bool,
    ) -> Result<SendOutcome, Fault> {
        let topic = self.lifecycle.writable_topic(*handle)?;
        if self.queue.poll_if_due() {
            self.check_deliveries()?;
        }
        match self.queue.send(topic, record, marked) {
            Ok(SendOutcome::Queued) => {
                self.sent += 1;
                self.touched[topic] = true;
                Ok(SendOutcome::Queued)
            }
            Ok(SendOutcome::Full) => Ok(SendOutcome::Full),
            Err(SendError::Invalid(fault)) => Err(fault),
            Err(SendError::Refused(fault)) => {
                self.check_fatal()?;
                self.check_deliveries()?;
                self.check_transaction()?;
                Err(fault)
            }
        }
    }

    fn send_batch(&mut self, _topic: &TopicHandle, _batch: WholeBatch) -> Result<(), Fault> {
        Err(self.lifecycle.misuse("accepts only single records"))
    }

    fn wait_for_capacity(&mut self, timeout: Duration) -> Result<bool, Fault> {
        let progressed = self.queue.wait_for_capacity(timeout);
        self.check_deliveries()?;
        Ok(progressed)
    }

    fn flush(&mut self, timeout: Duration) -> Result<(), Fault> {
        self.queue.flush(timeout);
        self.check_deliveries()
    }

    fn wait_for_delivery(
        &mut self,
        timeout: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), Fault> {
        let flushed = self.retry_call(timeout, |_, timeout| {
            let flushed = self.flush_for_commit(timeout);
            flushed.map_err(|call| CallError { retriable: call.retriable && is_wanted(), ..call })
        });
        self.check_deliveries()?;
        flushed.map_err(|call| self.fault(&call))
    }

    fn queue(&self) -> &dyn QueueStatus {
        &self.queue
    }

    fn commit(&mut self, timeout: Duration) -> EndReport {
        if let Err(fault) = self.lifecycle.expect(ProducerPhase::InTransaction) {
            return self.end(Err(fault));
        }
        let deadline = Instant::now() + timeout;
        // librdkafka's commit also flushes, but it would not stop for a delivery that only
        // `check_deliveries` counts as failed.
        let flushed = self.retry_call(timeout, |_, timeout| self.flush_for_commit(timeout));
        if let Err(fault) = self.check_deliveries() {
            self.try_abort();
            return self.end(Err(fault));
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        match flushed.and_then(|()| self.retry_call(remaining, NativeClient::commit_transaction)) {
            Ok(()) => self.end(Ok(())),
            Err(call) => {
                let fault = self.check_deliveries().err().unwrap_or_else(|| self.fault(&call));
                if call.requires_abort {
                    self.try_abort();
                }
                self.end(Err(fault))
            }
        }
    }

    fn abort(&mut self, timeout: Duration) -> EndReport {
        if let Err(fault) = self.lifecycle.expect(ProducerPhase::InTransaction) {
            return self.end(Err(fault));
        }
        let outcome = self
            .retry_call(timeout, NativeClient::abort_transaction)
            .map_err(|error| self.fault(&error));
        let end = self.end(outcome);
        self.lifecycle.phase = ProducerPhase::Unusable;
        end
    }

    fn is_unusable(&self) -> bool {
        self.lifecycle.phase == ProducerPhase::Unusable
    }
}

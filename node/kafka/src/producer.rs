//! A transactional producer that reports whether each transaction ended cleanly.
//!
//! After a disconnect or timeout, librdkafka retries EndTxn and reports success. A delayed
//! duplicate of that request can then end the *next* transaction. An end is therefore clean only if
//! the call succeeded and exactly one EndTxn was sent (or none, for an empty transaction). After
//! any other end, and after every abort, the producer must be replaced (docs/concepts/delivery.md).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::spec::Compression;
use tidewire_shared::{Fault, FaultKind};

use crate::config::Settings;
use crate::destination::Destination;
use crate::drain::Drain;
use crate::fault::{KafkaError, is_unknown, kind_of, metadata_not_propagated};
use crate::ffi::{CallError, Client, Headers, Kind, Record};
use crate::side::Side;

/// Number of sends between polls for delivery reports. It keeps reports from filling the queue at
/// negligible cost per record.
const SENDS_PER_POLL: u32 = 64;

/// Maximum duration of one blocking librdkafka call. Connection errors are checked between calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for aborting a transaction that cannot be committed.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The brokers' default `max.message.bytes`, without the batch header.
const DEFAULT_LIMIT_BYTES: usize = 1 << 20;

/// Whether a record was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// The record is queued. The commit reports whether it was delivered.
    Queued,
    /// The queue is full. Call [`TransactionalProducer::wait_for_capacity`], then send the record
    /// again.
    Full,
}

/// How a transaction ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct EndReport {
    /// `true` if no delayed request from this transaction can affect a later one.
    pub clean: bool,
    /// The result of the commit or abort. If it is `Ok` but `clean` is false, the transaction ended
    /// as requested but the producer must be dropped.
    pub outcome: Result<(), Fault>,
    /// EndTxn requests sent since the transaction began.
    pub end_requests: u32,
}

/// A topic registered with a producer. Valid only for that producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TopicHandle {
    producer: u64,
    index: usize,
}

/// A blocking producer with a `transactional.id`, used by one thread at a time.
///
/// Dropping it discards queued records and takes well under 200 ms. An open transaction stays open
/// until the next producer with the same ID is initialised, so abort first if there is time.
#[derive(Debug)]
pub struct TransactionalProducer {
    // Declared first so that the topics are dropped before their client.
    topics: Vec<Destination>,
    /// For each entry of `topics`, whether the open transaction wrote to it.
    touched: Vec<bool>,
    client: Arc<Client>,
    transactional_id: String,
    record_bytes: u64,
    drain: Drain,
    number: u64,
    phase: Phase,
    /// Records sent since the transaction began.
    sent: u64,
    sends_since_poll: u32,
}

/// The producer state, which determines the valid calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Created,
    Ready,
    InTransaction,
    Unusable,
}

impl Phase {
    fn as_str(self) -> &'static str {
        match self {
            Self::Created => "not initialised",
            Self::Ready => "outside a transaction",
            Self::InTransaction => "inside a transaction",
            Self::Unusable => {
                "cannot be reused: its last transaction was aborted or did not end cleanly"
            }
        }
    }
}

impl TransactionalProducer {
    /// Creates an uninitialised producer.
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the property that librdkafka rejects.
    pub fn create(settings: &Settings, transactional_id: &str) -> Result<Self, Fault> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let client = settings.client(Kind::Producer, &settings.producer(transactional_id))?;
        Ok(Self {
            topics: Vec::new(),
            touched: Vec::new(),
            client,
            transactional_id: transactional_id.to_owned(),
            record_bytes: settings.record_bytes(),
            drain: Drain::new(settings.batch_bytes()),
            number: NUMBER.fetch_add(1, Ordering::Relaxed),
            phase: Phase::Created,
            sent: 0,
            sends_since_poll: 0,
        })
    }

    /// Sends InitProducerId, which fences the previous owner of the `transactional.id` and ends its
    /// open transaction.
    ///
    /// # Errors
    ///
    /// `TargetDenied`, `TargetUnreachable` or `TargetBusy`. After an error, drop the producer.
    pub fn init(&mut self, timeout: Duration) -> Result<(), Fault> {
        self.init_while(timeout, || true)
    }

    /// Like [`Self::init`], but gives up within about a second once `is_wanted` returns `false`.
    ///
    /// # Errors
    ///
    /// See [`Self::init`].
    pub fn init_while(
        &mut self,
        timeout: Duration,
        is_wanted: impl Fn() -> bool,
    ) -> Result<(), Fault> {
        self.expect(Phase::Created)?;
        let deadline = Instant::now() + timeout;
        let outcome = match self.client.connect(timeout.min(CALL_TIMEOUT)) {
            Ok(()) => {
                let remaining = deadline.saturating_duration_since(Instant::now());
                let attempt = |client: &Client, timeout| {
                    let outcome = client.init_transactions(timeout);
                    outcome.map_err(|it| CallError { retriable: it.retriable && is_wanted(), ..it })
                };
                self.retry_call(remaining, attempt).map_err(|error| self.fault(&error))
            }
            Err(auth_error) => Err(auth_error.fault(self.object())),
        };
        self.phase = if outcome.is_ok() { Phase::Ready } else { Phase::Unusable };
        outcome
    }

    /// Registers a topic if necessary and returns its handle for [`Self::send`].
    pub fn topic(&mut self, name: &str) -> TopicHandle {
        self.register_topic(name, None)
    }

    /// Like [`Self::topic`], with a compression codec. A registered topic keeps its original codec.
    pub fn topic_compressed(&mut self, name: &str, compression: Compression) -> TopicHandle {
        self.register_topic(name, Some(compression))
    }

    fn register_topic(&mut self, name: &str, compression: Option<Compression>) -> TopicHandle {
        let known = self.topics.iter().position(|known| known.name == name);
        let index = known.unwrap_or_else(|| {
            self.topics.push(Destination::new(name, compression));
            self.touched.push(false);
            self.topics.len() - 1
        });
        TopicHandle { producer: self.number, index }
    }

    /// Begins a transaction. No request is sent until the first record.
    ///
    /// # Errors
    ///
    /// `Fenced` if a newer producer has the same ID; `Internal` in the wrong phase.
    pub fn begin(&mut self) -> Result<(), Fault> {
        self.expect(Phase::Ready)?;
        self.client.take_end_requests();
        self.client.begin_transaction().map_err(|error| self.fault(&error))?;
        self.sent = 0;
        self.touched.fill(false);
        self.phase = Phase::InTransaction;
        Ok(())
    }

    /// Queues a copy of a record.
    ///
    /// # Errors
    ///
    /// The error of the transaction's first failed delivery, `Encode` if the record is too large,
    /// or an error for an unknown topic or partition. After an error, call [`Self::abort`] and drop
    /// the producer.
    pub fn send(
        &mut self,
        topic: &TopicHandle,
        partition: u32,
        key: Option<&[u8]>,
        value: &[u8],
        headers: &[(&str, &[u8])],
    ) -> Result<Sent, Fault> {
        self.enqueue(topic, &record(partition, key, Some(value), headers), false)
    }

    /// Like [`Self::send`], but takes a complete [`Record`].
    ///
    /// # Errors
    ///
    /// See [`Self::send`].
    pub fn send_record(&mut self, topic: &TopicHandle, record: &Record<'_>) -> Result<Sent, Fault> {
        self.enqueue(topic, record, false)
    }

    /// Like [`Self::send`], but records the delivered offset for [`Self::marked_offset`].
    ///
    /// # Errors
    ///
    /// See [`Self::send`].
    pub fn send_marked(
        &mut self,
        topic: &TopicHandle,
        partition: u32,
        key: Option<&[u8]>,
        value: &[u8],
    ) -> Result<Sent, Fault> {
        self.enqueue(topic, &record(partition, key, Some(value), &[]), true)
    }

    /// Returns the offset of the last acknowledged marked record. After a commit, that is the last
    /// one sent.
    #[must_use]
    pub fn marked_offset(&self) -> Option<i64> {
        self.client.marked_offset()
    }

    fn enqueue(
        &mut self,
        handle: &TopicHandle,
        record: &Record<'_>,
        marked: bool,
    ) -> Result<Sent, Fault> {
        self.expect(Phase::InTransaction)?;
        self.sends_since_poll += 1;
        if self.sends_since_poll >= SENDS_PER_POLL {
            self.sends_since_poll = 0;
            self.client.poll(Duration::ZERO);
            self.check_deliveries()?;
        }
        let own = handle.producer == self.number;
        let Some(destination) = self.topics.get_mut(handle.index).filter(|_| own) else {
            return Err(self.misuse("the topic handle belongs to another producer"));
        };
        let size = record.size();
        if u64::try_from(size).unwrap_or(u64::MAX) > self.record_bytes {
            let bound = format!("limits.recordBytes is {}", self.record_bytes);
            return Err(too_large((&destination.name, record.partition), size, &bound));
        }
        match destination.topic(&self.client)?.produce(record, marked) {
            Ok(()) => {
                self.sent += 1;
                self.drain.track(handle.index, record, self.client.queued_bytes());
                if let Some(touched) = self.touched.get_mut(handle.index) {
                    *touched = true;
                }
                Ok(Sent::Queued)
            }
            Err(call) if call.error.code == Code::QueueFull => Ok(Sent::Full),
            Err(call) => {
                self.client.poll(Duration::ZERO);
                self.check_fatal()?;
                self.check_deliveries()?;
                self.check_transaction()?;
                let name =
                    self.topics.get(handle.index).map_or("", |destination| &destination.name);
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

    /// Sends all queued records, and waits for their delivery for at most `timeout`.
    ///
    /// # Errors
    ///
    /// The error of the first failed delivery.
    pub fn flush(&mut self, timeout: Duration) -> Result<(), Fault> {
        self.drain.flush(&self.client, timeout);
        self.check_deliveries()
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

    /// Commits the transaction. Retries until `timeout` while the outcome is unknown, and aborts if
    /// the commit cannot succeed.
    pub fn commit(&mut self, timeout: Duration) -> EndReport {
        if let Err(fault) = self.expect(Phase::InTransaction) {
            return self.end(Err(fault), false);
        }
        let deadline = Instant::now() + timeout;
        // librdkafka's commit also flushes, but it would not stop for a delivery that only
        // `check_deliveries` counts as failed.
        let flushed = self.retry_call(timeout, |_, timeout| self.flush_for_commit(timeout));
        if let Err(fault) = self.check_deliveries() {
            self.try_abort();
            return self.end(Err(fault), false);
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        match flushed.and_then(|()| self.retry_call(remaining, Client::commit_transaction)) {
            Ok(()) => self.end(Ok(()), true),
            Err(call) => {
                let fault = self.check_deliveries().err().unwrap_or_else(|| self.fault(&call));
                if call.requires_abort {
                    self.try_abort();
                }
                self.end(Err(fault), false)
            }
        }
    }

    /// Aborts the transaction. The producer cannot be used afterwards.
    pub fn abort(&mut self, timeout: Duration) -> EndReport {
        if let Err(fault) = self.expect(Phase::InTransaction) {
            return self.end(Err(fault), false);
        }
        let outcome =
            self.retry_call(timeout, Client::abort_transaction).map_err(|error| self.fault(&error));
        let end = self.end(outcome, true);
        self.phase = Phase::Unusable;
        end
    }

    /// Returns the number of undelivered records and unserved delivery reports.
    #[must_use]
    pub fn outstanding(&self) -> u32 {
        self.client.outstanding()
    }

    /// Returns whether the producer must be dropped.
    #[must_use]
    pub fn is_unusable(&self) -> bool {
        self.phase == Phase::Unusable
    }

    fn end(&mut self, outcome: Result<(), Fault>, may_be_clean: bool) -> EndReport {
        let end_requests = self.client.take_end_requests();
        let counted = end_requests == 1 || (end_requests == 0 && self.sent == 0);
        let clean = may_be_clean && outcome.is_ok() && counted;
        self.phase = if clean { Phase::Ready } else { Phase::Unusable };
        EndReport { clean, outcome, end_requests }
    }

    /// Waits until every record is delivered or one has failed. A timeout is retriable.
    fn flush_for_commit(&self, timeout: Duration) -> Result<(), CallError> {
        if self.drain.flush(&self.client, timeout) || self.client.failed_delivery().is_some() {
            return Ok(());
        }
        if let Some(cause) = self.client.failed_transaction() {
            return Err(cause);
        }
        let text = format!("{} records were not acknowledged in time", self.client.outstanding());
        let error = KafkaError { code: Code::OperationTimedOut, text };
        Err(CallError { error, retriable: true, requires_abort: false })
    }

    /// Tries to abort a failed transaction so that it does not block consumers until it times out.
    /// The producer is unusable either way.
    fn try_abort(&self) {
        if let Err(call) = self.client.abort_transaction(ABORT_TIMEOUT) {
            tracing::debug!(id = self.transactional_id, error = call.error.text, "abort failed");
        }
    }

    /// Retries `call` on retriable errors until `timeout` expires.
    fn retry_call(
        &self,
        timeout: Duration,
        call: impl Fn(&Client, Duration) -> Result<(), CallError>,
    ) -> Result<(), CallError> {
        let deadline = Instant::now() + timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let outcome = call(&self.client, remaining.min(CALL_TIMEOUT));
            self.client.poll(Duration::ZERO);
            match outcome {
                Err(error) if error.retriable => {
                    if let Err(error) = self.client.check_authentication() {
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
        let Some(failed) = self.client.failed_delivery() else { return Ok(()) };
        self.check_fatal()?;
        if failed.is_purged() {
            self.check_transaction()?;
        }
        Err(rejected_record(&failed.topic, failed.partition, failed.size, &failed.error))
    }

    /// Fails with the underlying cause if the open transaction has failed.
    fn check_transaction(&self) -> Result<(), Fault> {
        self.client.failed_transaction().map_or(Ok(()), |cause| Err(self.fault(&cause)))
    }

    fn check_fatal(&self) -> Result<(), Fault> {
        match self.client.fatal() {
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
            return metadata_not_propagated(Side::Target, self.written_topics());
        }
        let object = match call.error.code {
            Code::TopicAuthorizationFailed => self.written_topics(),
            _ => self.object(),
        };
        let is_generic = kind_of(call.error.code) == FaultKind::TargetBusy;
        match self.client.last_error() {
            Some(cause) if is_generic && kind_of(cause.code) != FaultKind::TargetBusy => {
                cause.fault(object)
            }
            _ => call.error.fault(object),
        }
    }

    fn expect(&self, phase: Phase) -> Result<(), Fault> {
        if self.phase == phase {
            return Ok(());
        }
        Err(self.misuse(self.phase.as_str()))
    }

    fn misuse(&self, what: &str) -> Fault {
        Fault::new(FaultKind::Internal, self.object(), what)
    }

    fn object(&self) -> String {
        format!("producer {}", self.transactional_id)
    }

    /// Names the topics of the open transaction, for errors that do not identify one.
    fn written_topics(&self) -> String {
        const MAX_NAMES: usize = 10;
        let touched = self.topics.iter().zip(&self.touched).filter(|(_, touched)| **touched);
        let names: Vec<&str> = touched.map(|(topic, _)| topic.name.as_str()).collect();
        let first = names.get(..MAX_NAMES).unwrap_or(&names).join(", ");
        match names.len() {
            0 => self.object(),
            1 => format!("topic {first}"),
            2..=MAX_NAMES => format!("one of the topics {first}"),
            more => format!("one of the topics {first} and {} more", more - MAX_NAMES),
        }
    }
}

fn record<'a>(
    partition: u32,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: &'a [(&'a str, &'a [u8])],
) -> Record<'a> {
    Record { partition, key, value, headers: Headers::Pairs(headers), timestamp: None }
}

/// Returns the error for a record rejected by a broker or by librdkafka.
pub(crate) fn rejected_record(
    topic: &str,
    partition: u32,
    size: usize,
    error: &KafkaError,
) -> Fault {
    let is_size_error = matches!(
        error.code,
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidMessageSize
    );
    if is_size_error {
        const BOUND: &str = "with batch overhead, it exceeds the topic's max.message.bytes";
        // The limit applies to whole batches, so only a large record is the likely cause.
        return match size >= DEFAULT_LIMIT_BYTES / 2 {
            true => too_large((topic, partition), size, BOUND),
            false => batch_too_large((topic, partition), size, BOUND),
        };
    }
    let object = format!("topic {topic}, partition {partition}");
    // A newly started broker may not know the topic yet. If it was deleted, the next startup
    // reports that.
    if is_unknown(error.code) {
        return metadata_not_propagated(Side::Target, object);
    }
    error.fault(object)
}

fn batch_too_large((topic, partition): (&str, u32), size: usize, bound: &str) -> Fault {
    let message = format!("a batch whose largest record has {size} bytes is too large: {bound}");
    Fault::new(FaultKind::Encode, format!("topic {topic}, partition {partition}"), message).remedy(
        format!(
            "raise the topic's max.message.bytes to at least {DEFAULT_LIMIT_BYTES} and above the \
             task's limits.recordBytes"
        ),
    )
}

pub(crate) fn too_large((topic, partition): (&str, u32), size: usize, bound: &str) -> Fault {
    Fault::new(
        FaultKind::Encode,
        format!("topic {topic}, partition {partition}"),
        format!("a record of {size} bytes is too large: {bound}"),
    )
    .remedy("raise limits.recordBytes of the task and max.message.bytes of the topic")
}

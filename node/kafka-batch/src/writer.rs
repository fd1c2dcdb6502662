//! The transactional producer of the batch path.
//!
//! The caller's thread builds and numbers the batches, and has other threads compress the large
//! ones. On the I/O thread, the router finds each batch's leader, and one link per broker sends the
//! batches. The producer never repeats a Produce or EndTxn request that got no response. It fails
//! instead, and the shard's startup sequence finds the outcome.

mod accumulator;
mod compression;
mod coordinator;
mod link;
mod router;
mod state;

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use accumulator::{BatchAccumulator, OffsetLabel, OpenBatch};
use compression::{ClosedBatch, CompressionQueue};
use coordinator::{ProducerSession, TransactionCoordinator};
use state::{ProducerState, QueuedBatch, SharedProducerState};
use tidewire_delivery::record_batch::Codec;
use tidewire_delivery::send_queue::{ProducerPartition, SequenceNumbers};
use tidewire_delivery::transaction::EndKind;
use tidewire_kafka::producer::{ProducerLifecycle, ProducerPhase, check_record_size};
use tidewire_kafka::{
    EndReport, KafkaSettings, ProducerRecord, QueueStatus, SendOutcome, TopicHandle,
    TransactionalClient, WholeBatch,
};
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{Fault, counted};
use tokio::sync::Mutex;

use crate::LibrdkafkaFallback;
use crate::connection::BrokerConnector;
use crate::io_thread::IoThread;

/// The size at which the queue accepts no more records. A node's memory budget is usually the lower
/// limit.
const MAX_QUEUE_BYTES: u64 = 32 << 20;
/// The number of newly queued bytes at which the I/O thread is woken. Waiting for this many bytes
/// lets one request hold batches of several partitions.
const WAKE_BYTES: usize = 256 << 10;
/// How long a delivery is awaited between two checks that it is still wanted.
const DELIVERY_STEP: Duration = Duration::from_secs(1);
/// Timeout for aborting a transaction that cannot be committed.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a caller that waits for the transaction coordinator checks whether the result is still
/// wanted.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct ProducedTopic {
    name: String,
    /// The codec for the batches whose records ask for none.
    codec: Codec,
}

/// A producer with a `transactional.id` that accepts whole batches as well as records.
#[derive(Debug)]
pub struct BatchProducer {
    io: IoThread,
    shared: Arc<SharedProducerState>,
    coordinator: Arc<Mutex<TransactionCoordinator>>,
    lifecycle: ProducerLifecycle,
    session: ProducerSession,
    sequences: SequenceNumbers,
    /// The registered topics, by the index in their [`TopicHandle`].
    topics: Vec<ProducedTopic>,
    topic_indexes: HashMap<String, usize>,
    accumulator: BatchAccumulator,
    compression: CompressionQueue,
    /// The partitions that the open transaction has queued a batch for.
    partitions: BTreeSet<ProducerPartition>,
    bytes_since_wake: usize,
}

impl BatchProducer {
    /// Creates an uninitialised producer, which has no connection yet.
    ///
    /// # Errors
    /// `Configuration` if the settings need librdkafka.
    pub fn create(
        settings: &KafkaSettings,
        transactional_id: &str,
        fallback: &LibrdkafkaFallback,
    ) -> Result<Self, Fault> {
        let shared = Arc::new(SharedProducerState::new(
            BrokerConnector::new(settings, fallback)?,
            transactional_id,
        ));
        let coordinator = Arc::new(Mutex::new(TransactionCoordinator::new(&shared)?));
        let io = IoThread::start("kafka-write")?;
        io.handle.spawn(router::run(Arc::clone(&shared), Arc::clone(&coordinator)));
        Ok(Self {
            compression: CompressionQueue::new(io.handle.clone()),
            io,
            shared,
            coordinator,
            lifecycle: ProducerLifecycle::new(transactional_id),
            session: ProducerSession::default(),
            sequences: SequenceNumbers::default(),
            topics: Vec::new(),
            topic_indexes: HashMap::new(),
            accumulator: BatchAccumulator::new(settings),
            partitions: BTreeSet::new(),
            bytes_since_wake: 0,
        })
    }

    /// Checks that the open transaction can be written to, and returns the destination for this
    /// topic and partition.
    fn destination(&self, topic: TopicHandle, partition: u32) -> Result<ProducerPartition, Fault> {
        let topic = self.lifecycle.writable_topic(topic)?;
        self.shared.check()?;
        let partition =
            i32::try_from(partition).map_err(|_| self.lifecycle.misuse("has no such partition"))?;
        Ok(ProducerPartition { topic, partition })
    }

    /// Begins to compress a batch, and queues the batches that are ready.
    fn compress(&mut self, batch: OpenBatch) -> Result<(), Fault> {
        let codec = batch.codec.unwrap_or(self.topics[batch.to.topic].codec);
        self.compression.push(batch, codec);
        while let Some(closed) = self.compression.pop_ready()? {
            self.push(closed);
        }
        Ok(())
    }

    /// Compresses and queues these batches. Returns once all earlier batches are queued too.
    fn close(&mut self, batches: impl IntoIterator<Item = OpenBatch>) -> Result<(), Fault> {
        batches.into_iter().try_for_each(|batch| self.compress(batch))?;
        while let Some(closed) = self.compression.pop()? {
            self.push(closed);
        }
        Ok(())
    }

    /// Gives a batch its sequence number, and queues it for the I/O thread.
    fn push(&mut self, ClosedBatch { to, records, label, largest_record }: ClosedBatch) {
        let count = records.count();
        let bytes = records.seal(self.session.producer, self.sequences.assign(to, count));
        self.bytes_since_wake += bytes.len();
        self.partitions.insert(to);
        self.shared.push(to, QueuedBatch { bytes, count, label, largest_record });
        if self.bytes_since_wake >= WAKE_BYTES {
            self.wake();
        }
    }

    /// Wakes the I/O thread if batches were queued since it was last woken.
    fn wake(&mut self) {
        if self.bytes_since_wake > 0 {
            self.bytes_since_wake = 0;
            self.shared.work.notify_waiters();
        }
    }

    /// Sends what is queued, and waits until `is_done` holds or `timeout` expires.
    fn wait(
        &mut self,
        timeout: Duration,
        is_done: impl Fn(&ProducerState) -> bool,
    ) -> Result<(), Fault> {
        self.wake();
        self.shared.wait(timeout, |state| self.shared.has_failed() || is_done(state));
        self.shared.check()
    }

    /// Runs a call on the I/O thread, and continues with the session that the call returns. Cancels
    /// the call after `timeout`, or once `is_wanted` returns `false`.
    fn renew_session(
        &mut self,
        call: impl Future<Output = Result<ProducerSession, Fault>> + Send + 'static,
        timeout: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), Fault> {
        // The producer stays unusable if the call fails or is cancelled.
        self.lifecycle.phase = ProducerPhase::Unusable;

        let deadline = Instant::now() + timeout;
        let (sender, receiver) = sync_channel(1);
        let task = self.io.handle.spawn(async move { drop(sender.send(call.await)) });
        let session = loop {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(outcome) => break outcome?,
                Err(RecvTimeoutError::Timeout) if Instant::now() < deadline && is_wanted() => {}
                Err(_) => {
                    task.abort();
                    return Err(self.shared.timed_out(
                        "the transaction coordinator did not respond in time".to_owned(),
                    ));
                }
            }
        };

        // Sequence numbers start at 0 for each producer ID and epoch.
        if session.producer != self.session.producer {
            self.sequences = SequenceNumbers::default();
        }
        self.shared.lock().reset(session);
        self.partitions.clear();
        self.session = session;
        self.lifecycle.phase = ProducerPhase::Ready;
        Ok(())
    }

    /// Commits or aborts. Sends no request for a transaction without batches, which the transaction
    /// coordinator does not know.
    fn end(&mut self, kind: EndKind, timeout: Duration) -> EndReport {
        if self.partitions.is_empty() {
            self.lifecycle.phase = ProducerPhase::Ready;
            return EndReport { clean: true, outcome: Ok(()), end_requests: 0 };
        }
        let coordinator = Arc::clone(&self.coordinator);
        let session = self.session;
        let call = async move { coordinator.lock().await.end_transaction(session, kind).await };
        let outcome = self.renew_session(call, timeout, &|| true);
        EndReport { clean: outcome.is_ok(), outcome, end_requests: 1 }
    }
}

fn not_ended(fault: Fault) -> EndReport {
    EndReport { clean: false, outcome: Err(fault), end_requests: 0 }
}

impl TransactionalClient for BatchProducer {
    fn init_while(&mut self, timeout: Duration, is_wanted: &dyn Fn() -> bool) -> Result<(), Fault> {
        self.lifecycle.expect(ProducerPhase::Created)?;
        let coordinator = Arc::clone(&self.coordinator);
        self.renew_session(
            async move { coordinator.lock().await.init_producer().await },
            timeout,
            is_wanted,
        )
    }

    fn register_topic(&mut self, name: &str, compression: Option<Compression>) -> TopicHandle {
        let index = *self.topic_indexes.entry(name.to_owned()).or_insert_with(|| {
            let compression =
                compression.unwrap_or_else(|| self.shared.connector.settings.compression());
            let codec = Codec::named(compression).unwrap_or(Codec::Lz4);
            self.topics.push(ProducedTopic { name: name.to_owned(), codec });
            self.shared.lock().add_topic(name);
            self.topics.len() - 1
        });
        self.lifecycle.handle(index)
    }

    /// Does nothing, because the router asks for new metadata when it meets an unknown partition.
    fn expect_partitions(&mut self, _: &[(&str, u32)], _: Duration) -> Result<(), Fault> {
        Ok(())
    }

    fn begin(&mut self) -> Result<(), Fault> {
        self.lifecycle.expect(ProducerPhase::Ready)?;
        self.lifecycle.phase = ProducerPhase::InTransaction;
        Ok(())
    }

    fn enqueue(
        &mut self,
        topic: &TopicHandle,
        record: &ProducerRecord<'_>,
        is_marked: bool,
    ) -> Result<SendOutcome, Fault> {
        let to = self.destination(*topic, record.partition)?;
        check_record_size(
            &self.topics[to.topic].name,
            record,
            self.shared.connector.settings.record_bytes(),
        )?;
        if self.bytes() >= MAX_QUEUE_BYTES {
            return Ok(SendOutcome::Full);
        }
        while let Some(full) = self.accumulator.append(to, record, is_marked) {
            self.compress(full)?;
        }
        Ok(SendOutcome::Queued)
    }

    fn send_batch(&mut self, topic: &TopicHandle, batch: WholeBatch) -> Result<(), Fault> {
        let to = self.destination(*topic, batch.partition)?;
        let earlier = self.accumulator.take(to);
        self.close(earlier)?;
        let label = OffsetLabel { tag: Some(batch.tag), marked: None };
        self.push(ClosedBatch { to, records: batch.records, label, largest_record: 0 });
        Ok(())
    }

    fn marked_offset(&self) -> Option<i64> {
        self.shared.lock().marked_offset
    }

    fn wait_for_capacity(&mut self, timeout: Duration) -> Result<bool, Fault> {
        // Memory is held by compression jobs, open batches and queued batches, and the brokers can
        // acknowledge only queued batches. So first queue a compressed batch, or close the largest
        // open batches if the open batches hold more memory than the queue.
        if let Some(closed) = self.compression.pop()? {
            self.push(closed);
            return self.shared.check().map(|()| true);
        }
        if self.accumulator.memory() > self.shared.queued_bytes() {
            let largest = self.accumulator.take_largest();
            self.close(largest)?;
            self.wake();
            return self.shared.check().map(|()| true);
        }
        let before = self.shared.lock().queue.records();
        let after_an_eighth = before - before.div_ceil(8);
        self.wait(timeout, |state| state.queue.records() <= after_an_eighth)?;
        Ok(before == 0 || self.shared.lock().queue.records() < before)
    }

    fn flush(&mut self, timeout: Duration) -> Result<(), Fault> {
        let all = self.accumulator.take_all();
        self.close(all)?;
        self.wait(timeout, |state| state.queue.records() == 0)
    }

    fn wait_for_delivery(
        &mut self,
        timeout: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), Fault> {
        let deadline = Instant::now() + timeout;
        loop {
            self.flush(deadline.saturating_duration_since(Instant::now()).min(DELIVERY_STEP))?;
            if self.outstanding() == 0 || Instant::now() >= deadline || !is_wanted() {
                break;
            }
        }

        match self.outstanding() {
            0 => self.shared.check(),
            records => Err(self.shared.timed_out(format!(
                "the brokers did not acknowledge {} in time",
                counted(records, "record")
            ))),
        }
    }

    fn queue(&self) -> &dyn QueueStatus {
        self
    }

    fn commit(&mut self, timeout: Duration) -> EndReport {
        let started = Instant::now();
        if let Err(fault) = self
            .lifecycle
            .expect(ProducerPhase::InTransaction)
            .and_then(|()| self.wait_for_delivery(timeout, &|| true))
        {
            let aborted = self.abort(ABORT_TIMEOUT);
            tracing::debug!(?aborted, "the transaction cannot commit");
            return not_ended(fault);
        }
        self.end(EndKind::Commit, timeout.saturating_sub(started.elapsed()))
    }

    fn abort(&mut self, timeout: Duration) -> EndReport {
        let started = Instant::now();
        // Recording a failure stops the router and the links, so that no further batch is sent.
        self.shared.fail(self.lifecycle.misuse("was aborted"));
        let report = match self.lifecycle.expect(ProducerPhase::InTransaction) {
            Ok(()) if self.shared.wait(timeout, ProducerState::can_abort) => {
                self.end(EndKind::Abort, timeout.saturating_sub(started.elapsed()))
            }
            Ok(()) => not_ended(self.shared.timed_out("batches are still in flight".to_owned())),
            Err(fault) => not_ended(fault),
        };
        self.lifecycle.phase = ProducerPhase::Unusable;
        report
    }

    fn is_unusable(&self) -> bool {
        self.lifecycle.phase == ProducerPhase::Unusable
    }
}

impl QueueStatus for BatchProducer {
    fn take_acknowledged(&self) -> Vec<(usize, Range<i64>)> {
        std::mem::take(&mut self.shared.lock().acknowledged)
    }

    fn outstanding(&self) -> u32 {
        self.accumulator.records() + self.compression.records() + self.shared.lock().queue.records()
    }

    fn bytes(&self) -> u64 {
        self.accumulator.memory() + self.compression.memory() + self.shared.queued_bytes()
    }

    fn partitions(&self) -> usize {
        self.partitions.len().max(self.accumulator.partitions())
    }

    fn round_trip(&self) -> Duration {
        self.shared.connector.round_trip()
    }

    fn oversized(&self) -> Option<usize> {
        self.shared.lock().oversized
    }
}

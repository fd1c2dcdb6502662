//! The state that the producer's caller, the router and the links share.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{TopicName, TransactionalId};
use tidewire_delivery::send_queue::{OrderError, ProducerPartition, SealedBatch, SendQueue};
use tidewire_kafka::producer::rejected_record;
use tidewire_kafka::{ClusterSide, Code, KafkaError};
use tidewire_shared::{Fault, FaultKind};
use tokio::sync::Notify;

use super::accumulator::OffsetLabel;
use super::coordinator::ProducerSession;
use crate::cluster::{ClusterMetadata, topic_name};
use crate::connection::{BrokerConnector, is_retriable};

/// The pause before the first retry. It is short, because a retry usually waits only for the
/// previous transaction's markers.
const MIN_BACKOFF: Duration = Duration::from_millis(1);
const MAX_BACKOFF: Duration = Duration::from_millis(250);

#[derive(Clone, Debug)]
pub(super) struct QueuedBatch {
    pub(super) bytes: Bytes,
    pub(super) count: u32,
    pub(super) label: OffsetLabel,
    /// The size of the batch's largest record, or 0 for a batch that the caller has built.
    pub(super) largest_record: usize,
}

impl SealedBatch for QueuedBatch {
    fn size(&self) -> usize {
        self.bytes.len()
    }

    fn count(&self) -> u32 {
        self.count
    }
}

#[derive(Debug, Default)]
pub(super) struct ProducerState {
    pub(super) session: ProducerSession,
    pub(super) queue: SendQueue<QueuedBatch>,
    pub(super) topics: Vec<TopicName>,
    pub(super) metadata: ClusterMetadata,
    /// Topics whose leaders must be looked up before a partition is routed.
    pub(super) stale_topics: BTreeSet<usize>,
    /// The number of Produce requests without a response, by broker. Lost requests are included.
    pub(super) unanswered: BTreeMap<i32, usize>,
    /// The latest error that is being retried.
    retried_error: Option<Fault>,
    /// Whether there was an error since the last call of [`Self::take_pause`].
    needs_pause: bool,
    backoff: Duration,
    /// The tag and the offsets of each acknowledged batch that has a tag, until the caller takes
    /// them.
    pub(super) acknowledged: Vec<(usize, Range<i64>)>,
    /// The offset of the last acknowledged record that was sent with `send_marked`.
    pub(super) marked_offset: Option<i64>,
    /// The size of the largest record in a batch that a broker has rejected as too large.
    pub(super) oversized: Option<usize>,
}

impl ProducerState {
    pub(super) fn add_topic(&mut self, name: &str) {
        self.stale_topics.insert(self.topics.len());
        self.topics.push(topic_name(name));
    }

    /// Under transactions v1, an abort is safe only when no batch is in flight. A batch that
    /// arrives after the abort marker would block the partition's consumers indefinitely. Without
    /// an abort, the next `InitProducerId` or the transaction's timeout fences that batch.
    pub(super) fn can_abort(&self) -> bool {
        self.session.is_v2 || self.unanswered.values().all(|count| *count == 0)
    }

    /// Prepares for the next transaction.
    pub(super) fn reset(&mut self, session: ProducerSession) {
        self.queue.end_transaction();
        self.session = session;
        self.retried_error = None;
        self.backoff = Duration::ZERO;
    }

    /// Notes an error that is retried.
    pub(super) fn retry_after(&mut self, fault: Fault) {
        tracing::debug!(%fault, "retrying a Kafka request");
        self.retried_error = Some(fault);
        self.needs_pause = true;
    }

    /// Returns how long to pause if there was an error since the last call.
    pub(super) fn take_pause(&mut self) -> Option<Duration> {
        std::mem::take(&mut self.needs_pause).then(|| {
            self.backoff = (self.backoff * 3 / 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
            self.backoff
        })
    }

    pub(super) fn partition_fault(
        &self,
        to: ProducerPartition,
        largest_record: usize,
        error: &KafkaError,
    ) -> Fault {
        rejected_record(&self.topics[to.topic], to.partition.cast_unsigned(), largest_record, error)
    }

    fn order_fault(&self, to: ProducerPartition, error: OrderError) -> Fault {
        let object =
            format!("topic {}, partition {}", self.topics[to.topic].as_str(), to.partition);
        Fault::new(FaultKind::TargetBusy, object, error)
            .remedy("no action is needed; the task repeats the transaction")
    }
}

#[derive(Debug)]
pub(super) struct SharedProducerState {
    pub(super) connector: Arc<BrokerConnector>,
    pub(super) transactional_id: TransactionalId,
    state: Mutex<ProducerState>,
    /// Wakes the router and the links.
    pub(super) work: Notify,
    /// Wakes the caller.
    pub(super) progress: Condvar,
    /// The first error that ends the producer. No batch is sent after it.
    failure: OnceLock<Fault>,
    queued_bytes: AtomicU64,
}

impl SharedProducerState {
    pub(super) fn new(connector: Arc<BrokerConnector>, transactional_id: &str) -> Self {
        Self {
            connector,
            transactional_id: TransactionalId(transactional_id.to_owned().into()),
            state: Mutex::default(),
            work: Notify::new(),
            progress: Condvar::new(),
            failure: OnceLock::new(),
            queued_bytes: AtomicU64::new(0),
        }
    }

    /// Returns the name of the producer in errors.
    pub(super) fn object(&self) -> String {
        format!("producer {}", self.transactional_id.as_str())
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ProducerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn push(&self, to: ProducerPartition, batch: QueuedBatch) {
        self.queued_bytes.fetch_add(batch.size() as u64, Ordering::Relaxed);
        self.lock().queue.push(to, batch);
    }

    /// Applies a broker's answer for one batch: its first offset, or an error code.
    pub(super) fn answer(
        &self,
        state: &mut ProducerState,
        to: ProducerPartition,
        batch: &QueuedBatch,
        answer: Result<i64, i16>,
    ) -> Result<(), Fault> {
        let error_code = match answer {
            Ok(offset) => {
                // Record the offsets even if the queue rejects them, because reused offsets are the
                // evidence of a truncation.
                let offsets = offset..offset.saturating_add(batch.count.into());
                state.acknowledged.extend(batch.label.tag.map(|tag| (tag, offsets)));
                state.queue.accept(to, offset).map_err(|error| state.order_fault(to, error))?;
                self.queued_bytes.fetch_sub(batch.size() as u64, Ordering::Relaxed);
                if let Some(index) = batch.label.marked {
                    state.marked_offset = Some(offset.saturating_add(index.into()));
                }
                return Ok(());
            }
            Err(error_code) => error_code,
        };

        let error = KafkaError::from_code(error_code);
        // After a broker has refused one batch, the later batches in flight have a gap in their
        // sequence numbers. Their error is expected, and they are only sent again.
        let is_expected_gap =
            error.code == Code::OutOfOrderSequenceNumber && state.queue.follows_refusal(to);
        if !is_expected_gap {
            let fault = state.partition_fault(to, batch.largest_record, &error);
            if !is_retriable(error_code) {
                let is_too_large =
                    matches!(error.code, Code::MessageSizeTooLarge | Code::MessageBatchTooLarge);
                state.oversized = is_too_large.then_some(batch.largest_record);
                return Err(fault);
            }
            state.retry_after(fault);
            // `ConcurrentTransactions` means that the previous transaction is still ending. Any
            // other error may mean that the partition has a new leader.
            if error.code != Code::ConcurrentTransactions {
                state.stale_topics.insert(to.topic);
            }
        }

        state.queue.refuse(to).map_err(|error| state.order_fault(to, error))
    }

    /// Ends the producer with `fault`, unless it has already failed.
    pub(super) fn fail(&self, fault: Fault) {
        // The lock orders the failure with the caller's wait and with a link that takes a request.
        let _state = self.lock();
        self.failure.get_or_init(|| fault);
        self.progress.notify_all();
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    pub(super) fn check(&self) -> Result<(), Fault> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Returns the error for a timeout: the latest retried error if there is one, and otherwise
    /// `text`.
    pub(super) fn timed_out(&self, text: String) -> Fault {
        let retried_error = self.lock().retried_error.clone();
        retried_error.unwrap_or_else(|| {
            KafkaError { code: Code::OperationTimedOut, text }
                .fault_at(ClusterSide::Target, self.object())
        })
    }

    /// Blocks the caller, and returns whether `is_done` held within `timeout`.
    pub(super) fn wait(&self, timeout: Duration, is_done: impl Fn(&ProducerState) -> bool) -> bool {
        let waited =
            self.progress.wait_timeout_while(self.lock(), timeout, |state| !is_done(state));
        let (_state, outcome) = waited.unwrap_or_else(PoisonError::into_inner);
        !outcome.timed_out()
    }

    /// Waits on the I/O thread until `take` finds work. Never completes after a failure.
    pub(super) async fn next_work<T>(
        &self,
        mut take: impl FnMut(&mut ProducerState) -> Option<T>,
    ) -> T {
        loop {
            let notified = self.work.notified();
            {
                let mut state = self.lock();
                if !self.has_failed()
                    && let Some(work) = take(&mut state)
                {
                    return work;
                }
            }
            notified.await;
        }
    }
}

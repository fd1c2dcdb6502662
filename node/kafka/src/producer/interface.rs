//! What the producers of librdkafka and of the batch path have in common.

use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

use tidewire_delivery::record_batch::OutgoingBatch;
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{Fault, FaultKind};

use super::TopicHandle;
use crate::ffi::{ProducerHeaders, ProducerRecord};

/// Whether a record was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    /// The record is queued. The next commit or flush reports whether it was delivered.
    Queued,
    /// The queue is full. Call the producer's `wait_for_capacity`, then send the record again.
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
    /// The number of EndTxn requests sent since the transaction began. The batch path does not
    /// count requests that the broker refused.
    pub end_requests: u32,
}

/// A whole batch to produce.
#[derive(Debug)]
pub struct WholeBatch {
    /// The target partition.
    pub partition: u32,
    /// The encoded records.
    pub records: OutgoingBatch,
    /// A number under which [`QueueStatus::take_acknowledged`] reports the records' offsets.
    pub tag: usize,
}

/// The state of a producer's undelivered records.
pub trait QueueStatus {
    /// Returns the offsets of the tagged records that were delivered since the last call, as ranges
    /// with their tag. The ranges of one partition are in order.
    fn take_acknowledged(&self) -> Vec<(usize, Range<i64>)>;

    /// Returns the number of undelivered records and unserved delivery reports.
    fn outstanding(&self) -> u32;

    /// Returns the memory that undelivered records use.
    fn bytes(&self) -> u64;

    /// Returns the number of partitions written since the queue was last empty.
    fn partitions(&self) -> usize;

    /// Returns the network round-trip time to the brokers, or zero before their first response.
    fn round_trip(&self) -> Duration;

    /// Returns the size of the largest record in a batch that the brokers rejected as too large.
    fn oversized(&self) -> Option<usize>;
}

/// A blocking producer with a `transactional.id`, used by one thread at a time.
///
/// Dropping it discards queued records and takes well under 200 ms. An open transaction stays open
/// until the next producer with the same ID is initialised, so abort first if there is time.
pub trait TransactionalClient: Debug + Send + Sync {
    /// Sends InitProducerId, which fences the previous owner of the `transactional.id` and ends its
    /// open transaction.
    ///
    /// # Errors
    ///
    /// `TargetDenied`, `TargetUnreachable` or `TargetBusy`. After an error, drop the producer.
    fn init(&mut self, timeout: Duration) -> Result<(), Fault> {
        self.init_while(timeout, &|| true)
    }

    /// Like [`Self::init`], but gives up within about a second once `is_wanted` returns `false`.
    ///
    /// # Errors
    ///
    /// See [`Self::init`].
    fn init_while(&mut self, timeout: Duration, is_wanted: &dyn Fn() -> bool) -> Result<(), Fault>;

    /// Registers a topic if necessary and returns its handle for [`Self::send`].
    fn topic(&mut self, name: &str) -> TopicHandle {
        self.register_topic(name, None)
    }

    /// Like [`Self::topic`], with a codec instead of the task's. A registered topic keeps its
    /// codec.
    fn register_topic(&mut self, name: &str, compression: Option<Compression>) -> TopicHandle;

    /// Waits until the producer knows that these topics have at least this many partitions. Call it
    /// before writing to a partition that was added after the topic's first record.
    ///
    /// # Errors
    ///
    /// A transient error if the brokers do not report the partitions within `timeout`.
    fn expect_partitions(&mut self, totals: &[(&str, u32)], timeout: Duration)
    -> Result<(), Fault>;

    /// Begins a transaction. No request is sent until the first record.
    ///
    /// # Errors
    ///
    /// `Fenced` if a newer producer has the same ID; `Internal` in the wrong phase.
    fn begin(&mut self) -> Result<(), Fault>;

    /// Queues a copy of a record.
    ///
    /// # Errors
    ///
    /// The error of the transaction's first failed delivery, `Encode` if the record is too large,
    /// or an error for an unknown topic or partition. After an error, call [`Self::abort`] and drop
    /// the producer.
    fn send(
        &mut self,
        topic: &TopicHandle,
        partition: u32,
        key: Option<&[u8]>,
        value: &[u8],
        headers: &[(&str, Option<&[u8]>)],
    ) -> Result<SendOutcome, Fault> {
        self.enqueue(topic, &record(partition, key, Some(value), headers), false)
    }

    /// Like [`Self::send`], but takes a complete [`ProducerRecord`].
    ///
    /// # Errors
    ///
    /// See [`Self::send`].
    fn send_record(
        &mut self,
        topic: &TopicHandle,
        record: &ProducerRecord<'_>,
    ) -> Result<SendOutcome, Fault> {
        self.enqueue(topic, record, false)
    }

    /// Like [`Self::send_record`], but waits for space in the queue.
    ///
    /// # Errors
    ///
    /// See [`Self::send`]. `TargetBusy` if the queue stays full for `timeout`.
    fn send_waiting(
        &mut self,
        topic: &TopicHandle,
        record: &ProducerRecord<'_>,
        timeout: Duration,
    ) -> Result<(), Fault> {
        while self.send_record(topic, record)? == SendOutcome::Full {
            if !self.wait_for_capacity(timeout)? {
                return Err(Fault::new(
                    FaultKind::TargetBusy,
                    "producer queue",
                    "is full and makes no progress",
                ));
            }
        }
        Ok(())
    }

    /// Like [`Self::send`], but records the delivered offset for [`Self::marked_offset`].
    ///
    /// # Errors
    ///
    /// See [`Self::send`].
    fn send_marked(
        &mut self,
        topic: &TopicHandle,
        partition: u32,
        key: Option<&[u8]>,
        value: &[u8],
    ) -> Result<SendOutcome, Fault> {
        self.enqueue(topic, &record(partition, key, Some(value), &[]), true)
    }

    /// Returns the offset of the last acknowledged record that was sent with `send_marked`. After a
    /// commit, all such records have been acknowledged.
    fn marked_offset(&self) -> Option<i64>;

    /// Queues a record, as [`Self::send_record`] or [`Self::send_marked`] does.
    ///
    /// # Errors
    ///
    /// See [`Self::send`].
    fn enqueue(
        &mut self,
        handle: &TopicHandle,
        record: &ProducerRecord<'_>,
        marked: bool,
    ) -> Result<SendOutcome, Fault>;

    /// Queues a whole batch after the partition's earlier records. The caller bounds the queue.
    ///
    /// # Errors
    ///
    /// See [`Self::send`]. `Internal` for librdkafka's producer.
    fn send_batch(&mut self, topic: &TopicHandle, batch: WholeBatch) -> Result<(), Fault>;

    /// Waits until an eighth of the queue has drained or `timeout` expires. Returns `false` if no
    /// record was delivered.
    ///
    /// # Errors
    ///
    /// The error of the first failed delivery.
    fn wait_for_capacity(&mut self, timeout: Duration) -> Result<bool, Fault>;

    /// Sends all queued records, and waits for their delivery for at most `timeout`.
    ///
    /// # Errors
    ///
    /// The error of the first failed delivery.
    fn flush(&mut self, timeout: Duration) -> Result<(), Fault>;

    /// Like [`Self::flush`], but fails unless all records were delivered. Gives up before `timeout`
    /// if that takes long and `is_wanted` no longer holds.
    ///
    /// # Errors
    ///
    /// The error of the first failed delivery, or of the transaction. `TargetBusy` after `timeout`.
    fn wait_for_delivery(
        &mut self,
        timeout: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), Fault>;

    /// Returns the queue of undelivered records.
    fn queue(&self) -> &dyn QueueStatus;

    /// Commits the transaction. Waits for the outcome for at most `timeout`, and aborts if
    /// the commit cannot succeed.
    fn commit(&mut self, timeout: Duration) -> EndReport;

    /// Aborts the transaction. The producer cannot be used afterwards.
    fn abort(&mut self, timeout: Duration) -> EndReport;

    /// Returns whether the producer must be dropped.
    fn is_unusable(&self) -> bool;
}

fn record<'a>(
    partition: u32,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: &'a [(&'a str, Option<&'a [u8]>)],
) -> ProducerRecord<'a> {
    ProducerRecord {
        partition,
        key,
        value,
        headers: ProducerHeaders::Pairs(headers),
        ..ProducerRecord::default()
    }
}

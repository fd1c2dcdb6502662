//! Consumes many partitions through one queue with librdkafka's simple consumer API, which needs no
//! consumer group or group ACL.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::types::RDKafkaErrorCode as Code;

use super::client::NativeClient;
use super::error::{last_error, take_error};
use super::message::NativeMessage;
use super::partitions::PartitionList;
use super::pointer::OwnedPointer;
use super::topic::NativeTopic;
use super::{c_string, millis, sys};
use crate::fault::KafkaError;

/// Receives the messages of all partitions, in order within each partition.
#[derive(Debug)]
pub(crate) struct ConsumerQueue {
    // Declared first so that the queue is dropped before its client.
    queue: OwnedPointer<sys::rd_kafka_queue_t>,
    client: Arc<NativeClient>,
    /// Reusable buffer for the messages of one poll.
    buffer: Vec<*mut sys::rd_kafka_message_t>,
}

// SAFETY: librdkafka's queues are thread-safe, and `buffer` is empty between calls.
unsafe impl Send for ConsumerQueue {}

impl ConsumerQueue {
    pub(crate) fn new(client: &Arc<NativeClient>) -> Self {
        // SAFETY: the queue is stored with its client, and dropped first.
        let queue = unsafe { client.new_queue() };
        Self { queue, client: Arc::clone(client), buffer: Vec::new() }
    }

    pub(crate) fn client(&self) -> &Arc<NativeClient> {
        &self.client
    }

    /// Starts consuming a partition at `offset`.
    pub(crate) fn start(
        &self,
        topic: &NativeTopic,
        partition: i32,
        offset: i64,
    ) -> Result<(), KafkaError> {
        if !Arc::ptr_eq(&topic.client, &self.client) {
            let text = "the topic belongs to another client".to_owned();
            return Err(KafkaError { code: Code::InvalidArgument, text });
        }
        // SAFETY: the topic and queue are live and belong to the same consumer.
        let outcome = unsafe {
            sys::rd_kafka_consume_start_queue(topic.ptr(), partition, offset, self.queue.ptr())
        };
        if outcome == 0 { Ok(()) } else { Err(last_error()) }
    }

    /// Stops consuming a partition and discards its queued messages.
    pub(crate) fn stop(&self, topic: &NativeTopic, partition: i32) {
        // SAFETY: the topic is live. For a partition that was not started, the call returns an
        // error.
        unsafe { sys::rd_kafka_consume_stop(topic.ptr(), partition) };
    }

    /// Consumes up to `max_messages` with about `max_bytes`, waiting only if the queue is empty.
    ///
    /// A single librdkafka call has no size limit, and would wait for all its messages. Each call
    /// therefore asks for at most as many messages as the earlier calls returned, and for no more
    /// than fit into `max_bytes` at their average size.
    pub(crate) fn consume(
        &mut self,
        max_messages: usize,
        max_bytes: usize,
        timeout: Duration,
        mut on_message: impl FnMut(NativeMessage),
    ) {
        let mut messages = 0;
        let mut bytes = 0;
        let mut limit = 1;
        let mut timeout = timeout;
        while limit > 0 {
            let count = self.consume_batch(limit, timeout, &mut |message: NativeMessage| {
                bytes += message.size();
                on_message(message);
            });
            if count < limit {
                return;
            }
            messages += count;
            let fitting = max_bytes.saturating_sub(bytes) / bytes.div_ceil(messages).max(1);
            limit = messages.min(fitting).min(max_messages.saturating_sub(messages));
            timeout = Duration::ZERO;
        }
    }

    fn consume_batch(
        &mut self,
        limit: usize,
        timeout: Duration,
        on_message: &mut impl FnMut(NativeMessage),
    ) -> usize {
        self.buffer.clear();
        self.buffer.reserve(limit);
        // SAFETY: the queue is live, and the buffer has capacity for `limit` pointers.
        let count = unsafe {
            sys::rd_kafka_consume_batch_queue(
                self.queue.ptr(),
                millis(timeout),
                self.buffer.as_mut_ptr(),
                limit,
            )
        };
        let count = usize::try_from(count).unwrap_or(0).min(limit);
        // SAFETY: librdkafka initialized `count` elements.
        unsafe { self.buffer.set_len(count) };
        for native in self.buffer.drain(..) {
            // SAFETY: the message was just dequeued from this client.
            if let Some(message) = unsafe { NativeMessage::own(native, &self.client) } {
                on_message(message);
            }
        }
        count
    }
}

impl NativeClient {
    /// Seeks to `positions` so that librdkafka validates their leader epochs before fetching. Log
    /// truncation is reported on the queue.
    pub(crate) fn validate(
        &self,
        positions: &mut PartitionList,
        timeout: Duration,
    ) -> Result<(), KafkaError> {
        // SAFETY: the handle and list are live, and nothing borrows the list's elements.
        let error =
            unsafe { sys::rd_kafka_seek_partitions(self.ptr(), positions.ptr(), millis(timeout)) };
        // SAFETY: the caller of that function owns its error.
        unsafe { take_error(error) }.map_err(|failure| failure.error)?;
        positions.iter().find_map(|position| position.error()).map_or(Ok(()), Err)
    }

    /// Returns a partition's start and end offsets from the latest fetch, without sending a
    /// request.
    pub(crate) fn cached_watermarks(&self, topic: &str, partition: i32) -> Option<(i64, i64)> {
        let topic = c_string(topic).ok()?;
        let mut low = -1;
        let mut end = -1;
        // SAFETY: the handle and the name are live, and both out-pointers refer to locals.
        let code = unsafe {
            sys::rd_kafka_get_watermark_offsets(
                self.ptr(),
                topic.as_ptr(),
                partition,
                &raw mut low,
                &raw mut end,
            )
        };
        let known = code == sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR;
        (known && low >= 0 && end >= 0).then_some((low, end))
    }
}

//! Reads one partition from a given offset and reports the position reached.
//!
//! This uses librdkafka's legacy consumer, which needs no consumer group or group ACL. Its
//! end-of-partition events carry the position past transaction markers and aborted records, which
//! `rdkafka`'s safe consumer does not expose.

use std::sync::Arc;
use std::time::Duration;

use super::client::NativeClient;
use super::error::last_error;
use super::topic::NativeTopic;
use super::{NativeMessage, millis, sys};
use crate::fault::KafkaError;

/// Consumes one partition until dropped.
#[derive(Debug)]
pub(crate) struct LogReader {
    topic: NativeTopic,
    partition: i32,
}

impl LogReader {
    /// Starts consuming at `offset`.
    pub(crate) fn start(
        client: &Arc<NativeClient>,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<Self, KafkaError> {
        let topic = NativeTopic::new(client, topic)?;
        // SAFETY: the topic is live and its handle a consumer.
        let outcome = unsafe { sys::rd_kafka_consume_start(topic.ptr(), partition, offset) };
        if outcome == 0 { Ok(Self { topic, partition }) } else { Err(last_error()) }
    }

    /// Returns the next message, or `None` if `timeout` expires.
    pub(crate) fn next(&self, timeout: Duration) -> Option<NativeMessage> {
        // SAFETY: the topic is live and was started.
        let message =
            unsafe { sys::rd_kafka_consume(self.topic.ptr(), self.partition, millis(timeout)) };
        // SAFETY: the message is null, or was just dequeued from this client.
        unsafe { NativeMessage::own(message, &self.topic.client) }
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        // SAFETY: the topic is live and was started.
        unsafe { sys::rd_kafka_consume_stop(self.topic.ptr(), self.partition) };
    }
}

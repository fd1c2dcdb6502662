//! Reads one partition from a given offset and reports the position reached.
//!
//! This uses librdkafka's legacy consumer, which needs no consumer group or group ACL. Its
//! end-of-partition events carry the position past transaction markers and aborted records, which
//! `rdkafka`'s safe consumer does not expose.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::types::RDKafkaErrorCode as Code;

use super::client::Client;
use super::topic::Topic;
use super::{code_error, millis, sys};
use crate::fault::KafkaError;

/// A record or an end-of-partition event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Record {
        offset: i64,
        key: Option<Vec<u8>>,
        value: Option<Vec<u8>>,
    },
    /// All records below `offset` have been returned.
    End {
        offset: i64,
    },
}

/// Consumes one partition until dropped.
#[derive(Debug)]
pub(crate) struct PartitionReader {
    topic: Topic,
    partition: i32,
}

impl PartitionReader {
    /// Starts consuming at `offset`.
    pub(crate) fn start(
        client: &Arc<Client>,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<Self, KafkaError> {
        let topic = Topic::new(client, topic)?;
        // SAFETY: the topic is live and its handle a consumer.
        let outcome = unsafe { sys::rd_kafka_consume_start(topic.ptr(), partition, offset) };
        if outcome == 0 {
            return Ok(Self { topic, partition });
        }
        // SAFETY: no arguments; reads the calling thread's last error.
        Err(code_error(unsafe { sys::rd_kafka_last_error() }))
    }

    /// Returns the next entry, or `None` if `timeout` expires.
    pub(crate) fn next(&self, timeout: Duration) -> Result<Option<Entry>, KafkaError> {
        // SAFETY: the topic is live and was started.
        let message =
            unsafe { sys::rd_kafka_consume(self.topic.ptr(), self.partition, millis(timeout)) };
        if message.is_null() {
            return Ok(None);
        }
        // SAFETY: the message is non-null and owned by this function until it is destroyed below.
        let entry = entry_of(unsafe { &*message.cast() });
        // SAFETY: the message is not used again; the entry is a copy.
        unsafe { sys::rd_kafka_message_destroy(message) };
        entry.map(Some)
    }
}

impl Drop for PartitionReader {
    fn drop(&mut self) {
        // SAFETY: the topic is live and was started.
        unsafe { sys::rd_kafka_consume_stop(self.topic.ptr(), self.partition) };
    }
}

fn entry_of(message: &sys::RawMessage) -> Result<Entry, KafkaError> {
    match message.err {
        sys::RawCode::NO_ERROR => Ok(Entry::Record {
            offset: message.offset,
            key: bytes_of(message.key.cast(), message.key_len),
            value: bytes_of(message.payload.cast(), message.len),
        }),
        sys::RawCode::PARTITION_EOF => Ok(Entry::End { offset: message.offset }),
        // The payload of an error event is its message text.
        code => Err(KafkaError {
            code: Code::from(code),
            text: bytes_of(message.payload.cast(), message.len)
                .map(|text| String::from_utf8_lossy(&text).trim_end_matches('\0').to_owned())
                .filter(|text| !text.is_empty())
                .unwrap_or_else(|| code_error(code).text),
        }),
    }
}

fn bytes_of(start: *const u8, length: usize) -> Option<Vec<u8>> {
    if start.is_null() {
        return None;
    }
    // SAFETY: librdkafka provides the pointer and length, and the memory lives as long as the
    // message.
    Some(unsafe { std::slice::from_raw_parts(start, length) }.to_vec())
}

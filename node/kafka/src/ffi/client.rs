//! Wraps a librdkafka client handle and reports the state of its connections.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::ptr::NonNull;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_delivery::facts::KafkaRelease;
use tidewire_shared::Fault;
use tidewire_shared::documents::spec::Compression;

use super::callbacks::{CallbackState, is_auth_error};
use super::conf::{ClientKind, create_handle};
use super::error::code_error;
use super::metadata::MetadataScope;
use super::pointer::OwnedPointer;
use super::{ClientLogin, EARLIEST, LATEST, PartitionList, c_string, lock, millis, sys};
use crate::config::{ClientProperties, KafkaSettings};
use crate::fault::KafkaError;
use crate::{Throttling, security};

/// Timeout of each metadata request while connecting. Connection errors are checked between
/// requests.
const CONNECT_PROBE_TIMEOUT: Duration = Duration::from_millis(250);

/// A thread-safe librdkafka client handle.
#[derive(Debug)]
pub(crate) struct NativeClient {
    native: NonNull<sys::rd_kafka_t>,
    bootstrap_brokers: CString,
    /// Whether broker version detection is enabled.
    pub(super) detects_release: bool,
    pub(super) state: Arc<CallbackState>,
}

// SAFETY: librdkafka handles are thread-safe, and `CallbackState` contains only atomics and
// mutexes.
unsafe impl Send for NativeClient {}
// SAFETY: as above.
unsafe impl Sync for NativeClient {}

impl NativeClient {
    /// Returns the addresses with which the client was created.
    pub(crate) fn bootstrap_brokers(&self) -> std::borrow::Cow<'_, str> {
        self.bootstrap_brokers.to_string_lossy()
    }

    /// Creates a client, which connects in the background.
    pub(crate) fn new(
        kind: ClientKind,
        properties: &ClientProperties,
        login: ClientLogin,
        throttling: Throttling,
    ) -> Result<Self, KafkaError> {
        let bootstrap = properties.get("bootstrap.servers").unwrap_or_default();
        let bootstrap_brokers = c_string(bootstrap)?;
        let state =
            Arc::new(CallbackState::new(bootstrap, properties.protocol(), login, throttling));
        // SAFETY: the client keeps the state until after it has destroyed the handle.
        let native = unsafe { create_handle(kind, properties, &state) }?;
        let detects_release =
            properties.get("debug").is_some_and(|contexts| contexts.contains("feature"));
        Ok(Self { native, bootstrap_brokers, detects_release, state })
    }

    pub(super) fn ptr(&self) -> *mut sys::rd_kafka_t {
        self.native.as_ptr()
    }

    /// Creates a queue for responses or messages.
    ///
    /// # Safety
    ///
    /// The queue must not outlive the client.
    pub(super) unsafe fn new_queue(&self) -> OwnedPointer<sys::rd_kafka_queue_t> {
        // SAFETY: the handle is live.
        let queue = unsafe { sys::rd_kafka_queue_new(self.ptr()) };
        // SAFETY: the queue is new, and the caller guarantees its lifetime.
        unsafe { OwnedPointer::allocated(queue, sys::rd_kafka_queue_destroy) }
    }

    /// Serves delivery reports and errors, waiting at most `timeout` for the first.
    pub(crate) fn poll(&self, timeout: Duration) -> u32 {
        if lock(&self.state.connections).take_lost() {
            tracing::info!("no broker is connected; trying the bootstrap brokers again");
            // SAFETY: the handle and the list are live.
            unsafe { sys::rd_kafka_brokers_add(self.ptr(), self.bootstrap_brokers.as_ptr()) };
        }
        // SAFETY: the handle is live.
        let served = unsafe { sys::rd_kafka_poll(self.ptr(), millis(timeout)) };
        u32::try_from(served).unwrap_or_default()
    }

    /// Returns the latest librdkafka error. Authentication and authorization errors take precedence
    /// until a broker responds.
    pub(crate) fn last_error(&self) -> Option<KafkaError> {
        self.state.last_error().map(|(_, error)| error)
    }

    /// Returns since when and why the brokers have been unreachable. `response_timeout` detects a
    /// frozen broker, which keeps its connections open.
    pub(crate) fn unreachable(&self, response_timeout: Duration) -> Option<(Instant, KafkaError)> {
        if let Some((at, error)) = self.state.unresolved_error() {
            return Some((self.state.requests.last_response().unwrap_or(at), error));
        }
        self.unresponsive(response_timeout)
    }

    /// Returns since when a broker has sent no byte of an awaited response, if that is longer than
    /// `response_timeout`.
    pub(crate) fn unresponsive(&self, response_timeout: Duration) -> Option<(Instant, KafkaError)> {
        let since = self
            .state
            .requests
            .silent_since()
            .filter(|since| since.elapsed() > response_timeout)?;
        let text = "a broker is not responding to requests".to_owned();
        Some((since, KafkaError { code: Code::BrokerTransportFailure, text }))
    }

    /// Returns whether the brokers are connected, and no response has taken longer than `limit` so
    /// far.
    pub(crate) fn is_responding_within(&self, limit: Duration) -> bool {
        let is_late =
            self.state.requests.waiting_since().is_some_and(|since| since.elapsed() > limit);
        !is_late && self.state.unresolved_error().is_none()
    }

    /// Returns and clears the report of a consumed topic that no longer exists.
    pub(crate) fn take_missing_topic(&self) -> Option<(String, KafkaError)> {
        lock(&self.state.missing_topic).take()
    }

    /// Fails if the brokers currently reject the credentials.
    pub(crate) fn check_authentication(&self) -> Result<(), KafkaError> {
        match self.state.unresolved_error() {
            Some((_, last_error)) if is_auth_error(last_error.code) => Err(last_error),
            _ => Ok(()),
        }
    }

    /// Returns the number of EndTxn requests sent since the previous call.
    pub(crate) fn take_end_requests(&self) -> u32 {
        self.state.requests.take_end_requests()
    }

    /// Returns the total number of Metadata requests sent.
    pub(crate) fn metadata_requests(&self) -> u64 {
        self.state.requests.metadata_requests()
    }

    /// Returns how many ListGroups and DescribeGroups requests have ended without a response.
    pub(super) fn unanswered_group_requests(&self) -> u64 {
        self.state.requests.unanswered_group_requests()
    }

    /// Returns whether any request awaits its response.
    pub(crate) fn is_awaiting_response(&self) -> bool {
        self.state.requests.waiting_since().is_some()
    }

    /// Returns the shortest response time so far, or zero before the first response.
    pub(crate) fn round_trip(&self) -> Duration {
        self.state.requests.round_trip().unwrap_or_default()
    }

    /// Returns the TCP round-trip time to the nearest broker, if the kernel reports it. Unlike the
    /// response time, it does not grow with the broker's load.
    pub(crate) fn tcp_round_trip(&self) -> Option<Duration> {
        self.state.requests.tcp_round_trip()
    }

    /// Returns the lowest release among the brokers. Requires `debug=feature`.
    pub(crate) fn release(&self) -> Option<KafkaRelease> {
        lock(&self.state.api_versions).release()
    }

    /// Returns the codecs of fetched batches, by topic. Requires `debug=msg`.
    pub(crate) fn codecs(&self) -> BTreeMap<String, Compression> {
        lock(&self.state.codecs).clone()
    }

    /// Sends queued records without lingering and waits up to `timeout` for their acknowledgements.
    pub(crate) fn flush(&self, timeout: Duration) {
        // SAFETY: the handle is live. `outstanding` reports any records that remain.
        unsafe { sys::rd_kafka_flush(self.ptr(), millis(timeout)) };
    }

    /// Returns the number of undelivered messages and unserved delivery reports.
    pub(crate) fn outstanding(&self) -> u32 {
        // SAFETY: the handle is live.
        let waiting = unsafe { sys::rd_kafka_outq_len(self.ptr()) };
        u32::try_from(waiting).unwrap_or_default()
    }

    /// Waits until the client is connected to an advertised broker address or authentication fails.
    ///
    /// librdkafka closes the bootstrap connection once it has the broker list, and an
    /// InitProducerId request issued before the next connection opens is delayed by half a second.
    /// The first metadata response may come from the bootstrap connection, so this waits for a
    /// second one.
    pub(crate) fn connect(&self, timeout: Duration) -> Result<(), KafkaError> {
        let deadline = Instant::now() + timeout;
        let mut responded = 0;
        while responded < 2 && Instant::now() < deadline {
            if self.topic_metadata(MetadataScope::Known, timeout.min(CONNECT_PROBE_TIMEOUT)).is_ok()
            {
                responded += 1;
            }
            self.poll(Duration::ZERO);
            self.check_authentication()?;
        }
        Ok(())
    }

    /// Returns a partition's start and end offsets at the client's isolation level.
    ///
    /// This avoids `rd_kafka_query_watermark_offsets`, which can lose the error of the first of its
    /// two requests, and then reports an empty partition.
    pub(crate) fn watermarks(
        &self,
        topic: &str,
        partition: i32,
        timeout: Duration,
    ) -> Result<(i64, i64), KafkaError> {
        let deadline = Instant::now() + timeout;
        let low = self.offset(topic, partition, EARLIEST, timeout)?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        Ok((low, self.offset(topic, partition, LATEST, remaining)?))
    }

    fn offset(
        &self,
        topic: &str,
        partition: i32,
        at: i64,
        timeout: Duration,
    ) -> Result<i64, KafkaError> {
        let mut list = PartitionList::with_capacity(1);
        list.push(topic, partition, at, None)?;
        // SAFETY: the handle and the list are live, and nothing borrows the list's elements.
        let code =
            unsafe { sys::rd_kafka_offsets_for_times(self.ptr(), list.ptr(), millis(timeout)) };
        if code == sys::RawCode::NO_ERROR {
            return match list.iter().next().map(|partition| (partition.error(), partition.offset()))
            {
                Some((Some(error), _)) => Err(error),
                Some((None, offset @ 0..)) => Ok(offset),
                _ => Err(KafkaError::no_offset()),
            };
        }

        let error = code_error(code);
        if error.code != Code::UnknownPartition {
            return Err(error);
        }

        // librdkafka 2.12 reports a partition without a leader as unknown, and repeats that from
        // its cache until the metadata is refreshed. Refresh all topics, because a request that
        // names the cached topics could create them.
        drop(self.topic_metadata(MetadataScope::All, timeout));
        Err(KafkaError {
            code: Code::LeaderNotAvailable,
            text: "no leader is available".to_owned(),
        })
    }
}

impl Drop for NativeClient {
    /// Purges queued and in-flight records so that the handle is destroyed immediately. Neither
    /// step waits for a broker.
    fn drop(&mut self) {
        let all = sys::RD_KAFKA_PURGE_F_QUEUE
            | sys::RD_KAFKA_PURGE_F_INFLIGHT
            | sys::RD_KAFKA_PURGE_F_NON_BLOCKING;
        // SAFETY: the handle is live. On a consumer, the call returns an error and has no effect.
        unsafe { sys::rd_kafka_purge(self.ptr(), all) };
        // SAFETY: topics, queues and messages keep the client alive, so nothing refers to the
        // handle any more.
        unsafe {
            sys::rd_kafka_destroy_flags(self.ptr(), sys::RD_KAFKA_DESTROY_F_NO_CONSUMER_CLOSE);
        };
    }
}

impl KafkaSettings {
    /// Creates a client from properties derived from these settings. It connects in the background,
    /// but this call blocks while it obtains a token or a ticket.
    pub(crate) fn client(
        &self,
        kind: ClientKind,
        properties: &ClientProperties,
    ) -> Result<Arc<NativeClient>, Fault> {
        security::log_in(self.sasl(), self.side(), |login| {
            NativeClient::new(kind, properties, login, self.throttling.clone())
                .map(Arc::new)
                .map_err(|error| error.fault_at(self.side(), self.side().key("properties")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_certificate_fails_without_crashing() {
        let mut properties = ClientProperties::default();
        properties.set("bootstrap.servers", "127.0.0.1:1");
        properties.set("security.protocol", "ssl");
        let cut = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n";
        properties.set("ssl.ca.pem", cut);
        for _ in 0..3 {
            let error = NativeClient::new(
                ClientKind::Producer,
                &properties,
                ClientLogin::Fixed,
                Throttling::default(),
            )
            .expect_err("no certificate");
            assert_eq!(error.code, Code::SSL, "{}", error.text);
            assert!(error.text.contains("ssl.ca.pem"), "{}", error.text);
        }
    }
}

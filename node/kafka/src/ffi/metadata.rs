//! Metadata requests, which all broker versions support: brokers, topics, partitions and replicas.

use std::ptr::{self, NonNull};
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka_sys::rd_kafka_resp_err_t as Resp;
use tidewire_delivery::facts::ClusterFacts;

use super::client::NativeClient;
use super::error::code_error;
use super::pointer::{array, text_of};
use super::{millis, sys};
use crate::fault::KafkaError;

/// Interval between checks for authentication errors while waiting for metadata.
const AUTH_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for checking whether the cluster has any topics.
const TOPIC_LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// A topic in a Metadata response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicMetadata {
    pub(crate) name: String,
    pub(crate) partitions: usize,
    pub(crate) replicas_of_first: usize,
    /// The topic-level error, if any.
    pub(crate) error: Option<Code>,
}

/// The topics that a Metadata request covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetadataScope {
    /// All topics visible to the user.
    All,
    /// Topics for which the client has a handle.
    Known,
}

/// An owned Metadata response.
struct NativeMetadata(NonNull<sys::rd_kafka_metadata>);

impl NativeMetadata {
    /// Returns `None` for null.
    ///
    /// # Safety
    ///
    /// `response` must be null, or come from `rd_kafka_metadata` and have no other owner.
    unsafe fn own(response: *const sys::rd_kafka_metadata) -> Option<Self> {
        NonNull::new(response.cast_mut()).map(Self)
    }

    fn raw(&self) -> &sys::rd_kafka_metadata {
        // SAFETY: `self` owns the response until it is dropped.
        unsafe { self.0.as_ref() }
    }

    fn brokers(&self) -> &[sys::rd_kafka_metadata_broker] {
        // SAFETY: the response owns its brokers.
        unsafe { array(self.raw().brokers, self.raw().broker_cnt) }
    }

    /// Returns each broker's advertised `host:port`.
    fn addresses(&self) -> Vec<String> {
        let addresses = self.brokers().iter().map(|broker| {
            // SAFETY: the response owns the host.
            let host = unsafe { text_of(broker.host) };
            format!("{host}:{}", broker.port)
        });
        addresses.collect()
    }

    fn topics(&self) -> Vec<TopicMetadata> {
        let start = self.raw().topics.cast::<sys::RawTopicMetadata>();
        let mut topics = Vec::new();
        // SAFETY: the response owns its topics, and `RawTopicMetadata` has their layout.
        for topic in unsafe { array(start, self.raw().topic_cnt) } {
            // SAFETY: the response owns the partitions.
            let partitions = unsafe { array(topic.partitions, topic.partition_cnt) };
            let replicas = partitions.first().map_or(0, |first| first.replica_cnt);
            topics.push(TopicMetadata {
                // SAFETY: the response owns the name.
                name: unsafe { text_of(topic.topic) },
                partitions: partitions.len(),
                replicas_of_first: usize::try_from(replicas).unwrap_or(0),
                error: (topic.err != sys::RawCode::NO_ERROR).then(|| Code::from(topic.err)),
            });
        }
        topics
    }
}

impl Drop for NativeMetadata {
    fn drop(&mut self) {
        // SAFETY: `self` owns the response, which is not used again.
        unsafe { sys::rd_kafka_metadata_destroy(self.0.as_ptr()) };
    }
}

impl NativeClient {
    /// Fetches topic metadata, which also refreshes the client's partition leaders.
    pub(crate) fn topic_metadata(
        &self,
        scope: MetadataScope,
        timeout: Duration,
    ) -> Result<Vec<TopicMetadata>, KafkaError> {
        Ok(self.metadata(scope, timeout)?.topics())
    }

    /// Returns whether a broker reports an empty topic list. Returns `false` if the request fails.
    pub(crate) fn reports_no_topics(&self) -> bool {
        self.topic_metadata(MetadataScope::All, TOPIC_LIST_TIMEOUT)
            .is_ok_and(|topics| topics.is_empty())
    }

    /// Returns the ID of the controller in the last Metadata response, after requesting one if
    /// there is none. Under KRaft, that is a random broker.
    pub(crate) fn controller(&self, timeout: Duration) -> Result<i32, KafkaError> {
        if self.known_controller().is_none() {
            self.metadata(MetadataScope::Known, timeout)?;
        }
        self.known_controller().ok_or_else(|| code_error(Resp::RD_KAFKA_RESP_ERR_NOT_CONTROLLER))
    }

    fn known_controller(&self) -> Option<i32> {
        // SAFETY: the handle is live.
        let id = unsafe { sys::rd_kafka_controllerid(self.ptr(), 0) };
        (id >= 0).then_some(id)
    }

    /// Returns the cluster ID and each broker's advertised `host:port`.
    ///
    /// This avoids DescribeCluster because librdkafka crashes on the response of a newly started
    /// broker that does not know the other brokers yet.
    pub(crate) fn cluster(&self, timeout: Duration) -> Result<ClusterFacts, KafkaError> {
        let addresses = self.metadata(MetadataScope::Known, timeout)?.addresses();
        if addresses.is_empty() {
            return Err(code_error(Resp::RD_KAFKA_RESP_ERR_BROKER_NOT_AVAILABLE));
        }
        Ok(ClusterFacts { id: self.cluster_id(), addresses, link: None })
    }

    /// Returns the ID of one running broker.
    pub(crate) fn any_broker(&self, timeout: Duration) -> Option<i32> {
        let response = self.metadata(MetadataScope::Known, timeout).ok()?;
        Some(response.brokers().first()?.id)
    }

    /// Returns the cluster ID from the latest metadata, or `None` if the brokers have none.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        // SAFETY: the handle is live, and the returned string is freed below. The call reads cached
        // metadata and does not block.
        let id = unsafe { sys::rd_kafka_clusterid(self.ptr(), 0) };
        if id.is_null() {
            return None;
        }
        // SAFETY: not null, and live until it is freed.
        let text = unsafe { text_of(id) };
        // SAFETY: librdkafka allocated the string for the caller, and it is not used again.
        unsafe { sys::rd_kafka_mem_free(self.ptr(), id.cast()) };
        Some(text).filter(|text| !text.is_empty())
    }

    /// Fetches metadata. Fails early on authentication errors, which librdkafka would retry until
    /// the timeout.
    fn metadata(
        &self,
        scope: MetadataScope,
        timeout: Duration,
    ) -> Result<NativeMetadata, KafkaError> {
        let deadline = Instant::now() + timeout;
        let mut attempt_timeout = AUTH_CHECK_INTERVAL;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let error = match self.metadata_within(scope, attempt_timeout.min(remaining)) {
                Ok(metadata) => return Ok(metadata),
                Err(error) => error,
            };
            self.poll(Duration::ZERO);
            self.check_authentication()?;
            if Instant::now() >= deadline {
                // The request's own transport error names neither a broker nor a cause.
                return Err(match self.state.unresolved_error() {
                    Some((_, cause)) if cause.code == error.code => cause,
                    _ => error,
                });
            }
            if error.code == Code::OperationTimedOut {
                // A broker is connected but slow, so give the next attempt all the remaining time.
                attempt_timeout = timeout;
            }
        }
    }

    fn metadata_within(
        &self,
        scope: MetadataScope,
        timeout: Duration,
    ) -> Result<NativeMetadata, KafkaError> {
        let all = i32::from(scope == MetadataScope::All);
        let mut response: *const sys::rd_kafka_metadata = ptr::null();
        // SAFETY: the handle is live, and the out-pointer refers to a local.
        let code = unsafe {
            sys::rd_kafka_metadata(
                self.ptr(),
                all,
                ptr::null_mut(),
                &raw mut response,
                millis(timeout),
            )
        };
        // SAFETY: the call stores a response only if it succeeds, and its caller then owns that.
        match unsafe { NativeMetadata::own(response) } {
            Some(response) if code == sys::RawCode::NO_ERROR => Ok(response),
            _ => Err(code_error(code)),
        }
    }
}

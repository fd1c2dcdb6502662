//! Metadata requests, which all broker versions support: brokers, topics, partitions and replicas.

use std::ptr::{self, NonNull};
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka_sys::rd_kafka_resp_err_t as Resp;
use tidewire_delivery::facts::ClusterFacts;

use super::client::NativeClient;
use super::{array, code_error, millis, sys, text_of};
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
struct Metadata(NonNull<sys::rd_kafka_metadata>);

impl Metadata {
    fn get(&self) -> &sys::rd_kafka_metadata {
        // SAFETY: `self` owns the response until it is dropped.
        unsafe { self.0.as_ref() }
    }
}

impl Drop for Metadata {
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
        let response = self.metadata(scope, timeout)?;
        let metadata = response.get();
        let count = usize::try_from(metadata.topic_cnt).unwrap_or(0);
        Ok(array(metadata.topics.cast_const().cast(), count).iter().map(convert_topic).collect())
    }

    /// Returns whether a broker reports an empty topic list. Returns `false` if the request fails.
    pub(crate) fn reports_no_topics(&self) -> bool {
        self.topic_metadata(MetadataScope::All, TOPIC_LIST_TIMEOUT)
            .is_ok_and(|topics| topics.is_empty())
    }

    /// Returns the cluster ID and each broker's advertised `host:port`.
    ///
    /// This avoids DescribeCluster because librdkafka crashes on the response of a newly started
    /// broker that does not know the other brokers yet.
    pub(crate) fn cluster(&self, timeout: Duration) -> Result<ClusterFacts, KafkaError> {
        let response = self.metadata(MetadataScope::Known, timeout)?;
        let metadata = response.get();
        let count = usize::try_from(metadata.broker_cnt).unwrap_or(0);
        if count == 0 {
            return Err(code_error(Resp::RD_KAFKA_RESP_ERR_BROKER_NOT_AVAILABLE));
        }
        let addresses = array(metadata.brokers.cast_const(), count).iter().map(address).collect();
        Ok(ClusterFacts { id: self.cluster_id(), addresses, link: None })
    }

    /// Returns the ID of one running broker.
    pub(crate) fn any_broker(&self, timeout: Duration) -> Option<i32> {
        let response = self.metadata(MetadataScope::Known, timeout).ok()?;
        let count = usize::try_from(response.get().broker_cnt).ok()?;
        Some(array(response.get().brokers.cast_const(), count).first()?.id)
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
    fn metadata(&self, scope: MetadataScope, timeout: Duration) -> Result<Metadata, KafkaError> {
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
                return Err(error);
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
    ) -> Result<Metadata, KafkaError> {
        let all = i32::from(scope == MetadataScope::All);
        let mut response: *const sys::rd_kafka_metadata = ptr::null();
        // SAFETY: the handle is live, and `Metadata` takes ownership of the response.
        let code = unsafe {
            sys::rd_kafka_metadata(
                self.ptr(),
                all,
                ptr::null_mut(),
                &raw mut response,
                millis(timeout),
            )
        };
        match NonNull::new(response.cast_mut()) {
            Some(response) if code == sys::RawCode::NO_ERROR => Ok(Metadata(response)),
            _ => Err(code_error(code)),
        }
    }
}

fn address(broker: &sys::rd_kafka_metadata_broker) -> String {
    // SAFETY: the host lives as long as the metadata.
    let host = unsafe { text_of(broker.host) };
    format!("{host}:{}", broker.port)
}

fn convert_topic(topic: &sys::RawTopicMetadata) -> TopicMetadata {
    let partitions =
        array(topic.partitions.cast_const(), usize::try_from(topic.partition_cnt).unwrap_or(0));
    let replicas = partitions.first().map_or(0, |first| first.replica_cnt);
    TopicMetadata {
        // SAFETY: the name lives as long as the metadata.
        name: unsafe { text_of(topic.topic) },
        partitions: partitions.len(),
        replicas_of_first: usize::try_from(replicas).unwrap_or(0),
        error: match topic.err {
            sys::RawCode::NO_ERROR => None,
            code => Some(Code::from(code)),
        },
    }
}

//! Wraps DescribeTopics, which `rdkafka`'s safe admin client does not provide.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_copy::facts::AclOperation;
use tidewire_delivery::facts::KafkaRelease;
use tidewire_shared::TopicId;

use super::acls::operation_of;
use super::client::NativeClient;
use super::metadata::MetadataScope;
use super::request::{RequestOptions, ResponseQueue, error_of};
use super::{array, c_string, sys, text_from};
use crate::fault::KafkaError;

/// A topic as one broker describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DescribedTopic {
    pub(crate) name: String,
    /// The topic ID; zero if the brokers do not support topic IDs.
    pub(crate) id: TopicId,
    pub(crate) partitions: usize,
    pub(crate) replicas_of_first: usize,
    /// Partitions without a leader.
    pub(crate) leaderless: Vec<u32>,
    /// Smallest in-sync replica count among the partitions.
    pub(crate) min_in_sync: Option<usize>,
    /// Operations that the user is authorized for; empty if the brokers do not report them.
    pub(crate) operations: Vec<AclOperation>,
}

/// One DescribeTopics result per topic.
pub(crate) type DescribedTopics = Vec<(String, Result<DescribedTopic, KafkaError>)>;

impl NativeClient {
    /// Describes topics. A missing topic yields `UnknownTopicOrPartition`.
    ///
    /// librdkafka sizes its buffer from the response size and rejects a response as malformed if it
    /// lists only missing topics without IDs (brokers before 2.8). Such a request is split in half
    /// and retried.
    pub(crate) fn describe_topics(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<DescribedTopics, KafkaError> {
        let deadline = Instant::now() + timeout;
        let (names, absent) = self.avoid_auto_creation(names, timeout)?;
        let mut described = self.describe_with_splitting(&names, deadline)?;
        described.extend(absent);
        Ok(described)
    }

    /// Splits `names` into topics that are safe to describe and errors for missing topics. Brokers
    /// before 0.11 by default create any topic named in a metadata request, so only the topics that
    /// they list are safe.
    fn avoid_auto_creation<'n>(
        &self,
        names: &[&'n str],
        timeout: Duration,
    ) -> Result<(Vec<&'n str>, DescribedTopics), KafkaError> {
        if self.release().is_none() && self.detects_release {
            // Any request reveals the broker version.
            self.cluster(timeout)?;
        }
        if self.release() != Some(KafkaRelease::V0_10) {
            return Ok((names.to_vec(), Vec::new()));
        }
        let listed = self.topic_metadata(MetadataScope::All, timeout)?;
        let existing: BTreeSet<&str> = listed.iter().map(|topic| topic.name.as_str()).collect();
        let (existing, absent): (Vec<&str>, Vec<&str>) =
            names.iter().partition(|name| existing.contains(**name));
        let unknown = |name: &str| {
            let text = "Broker: Unknown topic or partition".to_owned();
            (name.to_owned(), Err(KafkaError { code: Code::UnknownTopicOrPartition, text }))
        };
        Ok((existing, absent.into_iter().map(unknown).collect()))
    }

    fn describe_with_splitting(
        &self,
        names: &[&str],
        deadline: Instant,
    ) -> Result<DescribedTopics, KafkaError> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        match self.describe_batch(names, deadline.saturating_duration_since(Instant::now())) {
            Err(error) if error.code == Code::BadMessage && names.len() > 1 => {
                let (first, second) = names.split_at(names.len() / 2);
                let mut described = self.describe_with_splitting(first, deadline)?;
                described.extend(self.describe_with_splitting(second, deadline)?);
                Ok(described)
            }
            result => result,
        }
    }

    fn describe_batch(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<DescribedTopics, KafkaError> {
        let collection = Collection::new(names)?;
        let options = RequestOptions::new(
            self,
            sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS,
            timeout,
        );
        options.include_operations();
        let queue = ResponseQueue::new(self);
        // SAFETY: all four pointers are valid, and the request copies its arguments.
        unsafe {
            sys::rd_kafka_DescribeTopics(self.ptr(), collection.0, options.ptr(), queue.ptr());
        };
        let event = queue.wait(self, timeout)?;
        let result = sys::rd_kafka_event_DescribeTopics_result;
        // SAFETY: both accessors belong to this request.
        let topics = unsafe { event.items(result, sys::rd_kafka_DescribeTopics_result_topics) }?;
        Ok(topics.iter().map(|topic| describe(*topic)).collect())
    }
}

fn describe(
    topic: *const sys::rd_kafka_TopicDescription_t,
) -> (String, Result<DescribedTopic, KafkaError>) {
    // SAFETY: a live description, here and below.
    let name = unsafe { text_from(sys::rd_kafka_TopicDescription_name, topic) };
    // SAFETY: as above.
    let error = unsafe { sys::rd_kafka_TopicDescription_error(topic) };
    if let Some(error) = error_of(error) {
        return (name, Err(error));
    }
    // SAFETY: as above.
    let id = unsafe { sys::rd_kafka_TopicDescription_topic_id(topic) };
    let mut count = 0;
    // SAFETY: as above.
    let partitions = unsafe { sys::rd_kafka_TopicDescription_partitions(topic, &raw mut count) };
    let partitions = array(partitions, count);
    let described = DescribedTopic {
        name: name.clone(),
        id: uuid_bits(id),
        partitions: partitions.len(),
        replicas_of_first: partitions.first().map_or(0, |first| replicas(*first)),
        leaderless: partitions.iter().filter_map(|partition| leaderless(*partition)).collect(),
        min_in_sync: partitions.iter().map(|partition| in_sync(*partition)).min(),
        operations: operations(topic),
    };
    (name, Ok(described))
}

fn uuid_bits(id: *const sys::rd_kafka_Uuid_t) -> TopicId {
    if id.is_null() {
        return TopicId::UNKNOWN;
    }
    // SAFETY: not null, and it lives as long as the description.
    let high = unsafe { sys::rd_kafka_Uuid_most_significant_bits(id) };
    // SAFETY: as above.
    let low = unsafe { sys::rd_kafka_Uuid_least_significant_bits(id) };
    TopicId(high, low)
}

fn replicas(partition: *const sys::rd_kafka_TopicPartitionInfo_t) -> usize {
    let mut count = 0;
    // SAFETY: a live partition of a live description.
    unsafe { sys::rd_kafka_TopicPartitionInfo_replicas(partition, &raw mut count) };
    count
}

/// The number of a partition that no broker leads.
fn leaderless(partition: *const sys::rd_kafka_TopicPartitionInfo_t) -> Option<u32> {
    // SAFETY: a live partition of a live description.
    let leader = unsafe { sys::rd_kafka_TopicPartitionInfo_leader(partition) };
    let has_leader = !leader.is_null()
        // SAFETY: not null, and it lives as long as the description.
        && unsafe { sys::rd_kafka_Node_id(leader) } >= 0;
    // SAFETY: as above.
    let number = unsafe { sys::rd_kafka_TopicPartitionInfo_partition(partition) };
    (!has_leader).then(|| u32::try_from(number).unwrap_or_default())
}

fn in_sync(partition: *const sys::rd_kafka_TopicPartitionInfo_t) -> usize {
    let mut count = 0;
    // SAFETY: a live partition of a live description.
    unsafe { sys::rd_kafka_TopicPartitionInfo_isr(partition, &raw mut count) };
    count
}

fn operations(topic: *const sys::rd_kafka_TopicDescription_t) -> Vec<AclOperation> {
    let mut count = 0;
    // SAFETY: a live description.
    let list =
        unsafe { sys::rd_kafka_TopicDescription_authorized_operations(topic, &raw mut count) };
    array(list, count).iter().map(|operation| operation_of(*operation)).collect()
}

/// The topic names of a DescribeTopics request.
struct Collection(*mut sys::rd_kafka_TopicCollection_t);

impl Collection {
    fn new(names: &[&str]) -> Result<Self, KafkaError> {
        let names: Vec<CString> =
            names.iter().map(|name| c_string(name)).collect::<Result<_, _>>()?;
        let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
        // SAFETY: the names are copied, and the count matches the array.
        Ok(Self(unsafe {
            sys::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len())
        }))
    }
}

impl Drop for Collection {
    fn drop(&mut self) {
        // SAFETY: the pointer is owned here and is not used again.
        unsafe { sys::rd_kafka_TopicCollection_destroy(self.0) };
    }
}

//! Wraps DescribeTopics, which `rdkafka`'s safe admin client does not provide.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_copy::facts::AclOperation;
use tidewire_delivery::facts::KafkaRelease;
use tidewire_shared::TopicId;

use super::accessors::{self, PartitionInfoRef, TopicDescriptionRef, UuidRef};
use super::acls::operation_of;
use super::client::NativeClient;
use super::error::error_of;
use super::metadata::MetadataScope;
use super::pointer::{OwnedPointer, array};
use super::request::NativeRequest;
use super::{c_string, sys};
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
        let unknown = KafkaError {
            code: Code::UnknownTopicOrPartition,
            text: "Broker: Unknown topic or partition".to_owned(),
        };
        let absent = absent.into_iter().map(|name| (name.to_owned(), Err(unknown.clone())));
        Ok((existing, absent.collect()))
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
        let collection = topic_collection(names)?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
        let mut request = NativeRequest::new(self, operation, timeout);
        request.include_operations()?;
        // SAFETY: all four pointers are valid, and the request copies its arguments.
        unsafe {
            sys::rd_kafka_DescribeTopics(
                self.ptr(),
                collection.ptr(),
                request.options_ptr(),
                request.queue_ptr(),
            );
        };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_DescribeTopics_result;
        // SAFETY: both accessors belong to this request.
        let topics = unsafe { response.items(result, sys::rd_kafka_DescribeTopics_result_topics) }?;
        Ok(topics.into_iter().map(describe).collect())
    }
}

fn describe(topic: TopicDescriptionRef<'_>) -> (String, Result<DescribedTopic, KafkaError>) {
    let name = accessors::rd_kafka_TopicDescription_name(topic).to_text();
    if let Some(error) = accessors::rd_kafka_TopicDescription_error(topic).and_then(error_of) {
        return (name, Err(error));
    }
    // SAFETY: the accessor belongs to a description.
    let partitions = unsafe { topic.list(sys::rd_kafka_TopicDescription_partitions) };
    let described = DescribedTopic {
        name: name.clone(),
        id: accessors::rd_kafka_TopicDescription_topic_id(topic).map_or(TopicId::UNKNOWN, topic_id),
        partitions: partitions.clone().count(),
        replicas_of_first: partitions.clone().next().map_or(0, replicas),
        leaderless: partitions.clone().filter_map(leaderless).collect(),
        min_in_sync: partitions.map(in_sync_replicas).min(),
        operations: operations(topic),
    };
    (name, Ok(described))
}

fn topic_id(id: UuidRef<'_>) -> TopicId {
    TopicId(
        accessors::rd_kafka_Uuid_most_significant_bits(id),
        accessors::rd_kafka_Uuid_least_significant_bits(id),
    )
}

fn replicas(partition: PartitionInfoRef<'_>) -> usize {
    // SAFETY: the accessor belongs to a partition.
    unsafe { partition.list(sys::rd_kafka_TopicPartitionInfo_replicas) }.count()
}

fn in_sync_replicas(partition: PartitionInfoRef<'_>) -> usize {
    // SAFETY: the accessor belongs to a partition.
    unsafe { partition.list(sys::rd_kafka_TopicPartitionInfo_isr) }.count()
}

/// The number of a partition that no broker leads.
fn leaderless(partition: PartitionInfoRef<'_>) -> Option<u32> {
    let has_leader = accessors::rd_kafka_TopicPartitionInfo_leader(partition)
        .is_some_and(|leader| accessors::rd_kafka_Node_id(leader) >= 0);
    let number = accessors::rd_kafka_TopicPartitionInfo_partition(partition);
    (!has_leader).then(|| u32::try_from(number).unwrap_or_default())
}

fn operations(topic: TopicDescriptionRef<'_>) -> Vec<AclOperation> {
    let mut count = 0;
    // SAFETY: the description is valid.
    let start = unsafe {
        sys::rd_kafka_TopicDescription_authorized_operations(topic.ptr(), &raw mut count)
    };
    // SAFETY: the array lives as long as the description.
    unsafe { array(start, count) }.iter().copied().map(operation_of).collect()
}

/// Returns the topic names of a DescribeTopics request.
fn topic_collection(
    names: &[&str],
) -> Result<OwnedPointer<sys::rd_kafka_TopicCollection_t>, KafkaError> {
    let names: Vec<CString> = names.iter().map(|name| c_string(name)).collect::<Result<_, _>>()?;
    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    // SAFETY: the names are copied, and the count matches the array.
    let native = unsafe {
        sys::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len())
    };
    // SAFETY: the collection is new.
    Ok(unsafe { OwnedPointer::allocated(native, sys::rd_kafka_TopicCollection_destroy) })
}

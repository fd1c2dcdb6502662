//! Admin requests that create topics and partitions, delete records and list offsets.

use std::ptr;
use std::time::Duration;

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_delivery::new_topic::NewTopicConfigs;

use super::accessors::{self, TopicResultRef};
use super::client::NativeClient;
use super::configs::AlteredTopics;
use super::error::code_error;
use super::partitions::{PartitionList, PartitionListEntry, entries};
use super::pointer::{BorrowedPointer, OwnedPointer};
use super::request::NativeRequest;
use super::{c_string, main_thread, sys};
use crate::config::IsolationLevel;
use crate::fault::KafkaError;

/// A topic to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// The partition count, or 0 for the brokers' default.
    pub partitions: u32,
    /// The replication factor. `None` uses the broker default (Kafka 2.4 or later).
    pub replicas: Option<u32>,
    /// Topic-level configuration overrides.
    pub configs: NewTopicConfigs,
}

/// Whether an admin request is applied or only validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdminMode {
    /// Apply the change.
    Apply,
    /// Validate the change without applying it.
    ValidateOnly,
}

impl AdminMode {
    fn request(
        self,
        client: &NativeClient,
        operation: sys::rd_kafka_admin_op_t,
        timeout: Duration,
    ) -> NativeRequest<'_> {
        let mut request = NativeRequest::new(client, operation, timeout);
        if self == Self::ValidateOnly {
            request.set_validate_only();
        }
        request
    }
}

/// A topic, a partition, and its offset or error.
pub(crate) type Offset = (String, i32, Result<i64, KafkaError>);

impl NativeClient {
    /// Creates topics and waits for the controller to confirm them. Requires Kafka 0.10.1, or
    /// 0.10.2 for validation only.
    pub(crate) fn create_topics(
        &self,
        plans: &[NewTopic],
        mode: AdminMode,
        timeout: Duration,
    ) -> Result<AlteredTopics, KafkaError> {
        let plans = plans.iter().map(new_topic).collect::<Result<Vec<_>, _>>()?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_CREATETOPICS;
        let request = mode.request(self, operation, timeout);
        // SAFETY: the function matches the operation.
        unsafe { request.start(sys::rd_kafka_CreateTopics, &plans) };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_CreateTopics_result;
        // SAFETY: both accessors belong to this request.
        let topics = unsafe { response.items(result, sys::rd_kafka_CreateTopics_result_topics) }?;
        Ok(topics.into_iter().map(outcome).collect())
    }

    /// Increases partition counts to the given totals (Kafka 1.0 or later).
    pub(crate) fn create_partitions(
        &self,
        totals: &[(&str, u32)],
        mode: AdminMode,
        timeout: Duration,
    ) -> Result<AlteredTopics, KafkaError> {
        let totals = totals
            .iter()
            .map(|(name, total)| new_partitions(name, *total))
            .collect::<Result<Vec<_>, _>>()?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_CREATEPARTITIONS;
        let request = mode.request(self, operation, timeout);
        // SAFETY: the function matches the operation.
        unsafe { request.start(sys::rd_kafka_CreatePartitions, &totals) };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_CreatePartitions_result;
        // SAFETY: both accessors belong to this request.
        let topics =
            unsafe { response.items(result, sys::rd_kafka_CreatePartitions_result_topics) }?;
        Ok(topics.into_iter().map(outcome).collect())
    }

    /// Deletes the records below the given offsets and returns the new log start offsets (Kafka
    /// 0.11 or later).
    pub(crate) fn delete_records(
        &self,
        below: &PartitionList,
        timeout: Duration,
    ) -> Result<Vec<Offset>, KafkaError> {
        // SAFETY: the list is live; it is copied.
        let native = unsafe { sys::rd_kafka_DeleteRecords_new(below.ptr()) };
        let error_text = "an empty list of partitions";
        // SAFETY: the object was just created and has no other owner.
        let deletion = unsafe {
            OwnedPointer::or_invalid(native, sys::rd_kafka_DeleteRecords_destroy, error_text)
        }?;

        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DELETERECORDS;
        let request = NativeRequest::new(self, operation, timeout);
        // SAFETY: any thread may start a request, which does not wait.
        unsafe { main_thread::run(self, &mut || self.start_delete_records(&request, &deletion)) };
        let response = request.wait(timeout)?;

        // SAFETY: the accessor belongs to this request.
        let result = unsafe { response.result(sys::rd_kafka_event_DeleteRecords_result) }?;
        // SAFETY: the result is that of a DeleteRecords request.
        let list = unsafe { sys::rd_kafka_DeleteRecords_result_offsets(result.ptr()) };
        // SAFETY: the list lives as long as the response.
        let list = unsafe { BorrowedPointer::new(list) };
        Ok(list.into_iter().flat_map(entries).map(offset).collect())
    }

    /// Sends one ListOffsets request per leader. An offset of -2 requests the start, and -1 the
    /// end. A timestamp requests the first record at or after that time, and yields -1 if there is
    /// none.
    pub(crate) fn list_offsets(
        &self,
        requested: &PartitionList,
        isolation: IsolationLevel,
        timeout: Duration,
    ) -> Result<Vec<Offset>, KafkaError> {
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_LISTOFFSETS;
        let mut request = NativeRequest::new(self, operation, timeout);
        request.set_isolation(isolation)?;
        // SAFETY: any thread may start a request, which does not wait.
        unsafe { main_thread::run(self, &mut || self.start_list_offsets(&request, requested)) };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_ListOffsets_result;
        // SAFETY: both accessors belong to this request.
        let infos = unsafe { response.items(result, sys::rd_kafka_ListOffsets_result_infos) }?;
        let partitions = infos
            .into_iter()
            .filter_map(|info| accessors::rd_kafka_ListOffsetsResultInfo_topic_partition(info));
        Ok(partitions.map(PartitionListEntry::of).map(offset).collect())
    }

    fn start_list_offsets(&self, request: &NativeRequest<'_>, requested: &PartitionList) {
        // SAFETY: all four pointers are valid, and the request copies its arguments.
        unsafe {
            sys::rd_kafka_ListOffsets(
                self.ptr(),
                requested.ptr(),
                request.options_ptr(),
                request.queue_ptr(),
            );
        };
    }

    fn start_delete_records(
        &self,
        request: &NativeRequest<'_>,
        deletion: &OwnedPointer<sys::rd_kafka_DeleteRecords_t>,
    ) {
        // SAFETY: all four pointers are valid, and the request copies its one deletion.
        unsafe {
            sys::rd_kafka_DeleteRecords(
                self.ptr(),
                &mut deletion.ptr(),
                1,
                request.options_ptr(),
                request.queue_ptr(),
            );
        };
    }
}

fn offset(element: PartitionListEntry<'_>) -> Offset {
    let outcome = element.error().map_or_else(|| Ok(element.offset()), Err);
    (element.topic(), element.partition(), outcome)
}

fn outcome(topic: TopicResultRef<'_>) -> (String, Result<(), KafkaError>) {
    let name = accessors::rd_kafka_topic_result_name(topic).to_text();
    let native = accessors::rd_kafka_topic_result_error(topic);
    let code = Code::from(native);
    if code == Code::NoError {
        return (name, Ok(()));
    }
    let text = accessors::rd_kafka_topic_result_error_string(topic).to_text();
    let error = if text.is_empty() { code_error(native) } else { KafkaError { code, text } };
    (name, Err(error))
}

fn new_topic(plan: &NewTopic) -> Result<OwnedPointer<sys::rd_kafka_NewTopic_t>, KafkaError> {
    let name = c_string(&plan.name)?;
    let partitions = Some(plan.partitions).filter(|count| *count > 0);
    let partitions =
        partitions.map_or(Ok(-1), i32::try_from).map_err(|_| too_many("partitions"))?;
    let replicas = plan.replicas.map_or(Ok(-1), i32::try_from).map_err(|_| too_many("replicas"))?;
    // SAFETY: the name is copied; no error text is written to a null buffer.
    let native = unsafe {
        sys::rd_kafka_NewTopic_new(name.as_ptr(), partitions, replicas, ptr::null_mut(), 0)
    };
    let error_text = "invalid topic name, partition count or replication factor";
    // SAFETY: the object was just created and has no other owner.
    let topic =
        unsafe { OwnedPointer::or_invalid(native, sys::rd_kafka_NewTopic_destroy, error_text) }?;
    for (key, value) in plan.configs.iter() {
        let key = c_string(key)?;
        let value = c_string(value)?;
        // SAFETY: the topic is live; both strings are copied.
        let code =
            unsafe { sys::rd_kafka_NewTopic_set_config(topic.ptr(), key.as_ptr(), value.as_ptr()) };
        if code != sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
            return Err(code_error(code));
        }
    }
    Ok(topic)
}

fn new_partitions(
    name: &str,
    total: u32,
) -> Result<OwnedPointer<sys::rd_kafka_NewPartitions_t>, KafkaError> {
    let name = c_string(name)?;
    let total = usize::try_from(total).map_err(|_| too_many("partitions"))?;
    // SAFETY: the name is copied; no error text is written to a null buffer.
    let native =
        unsafe { sys::rd_kafka_NewPartitions_new(name.as_ptr(), total, ptr::null_mut(), 0) };
    let error_text = "invalid partition count";
    // SAFETY: the object was just created and has no other owner.
    unsafe { OwnedPointer::or_invalid(native, sys::rd_kafka_NewPartitions_destroy, error_text) }
}

fn too_many(what: &str) -> KafkaError {
    KafkaError { code: Code::InvalidArgument, text: format!("too many {what}") }
}

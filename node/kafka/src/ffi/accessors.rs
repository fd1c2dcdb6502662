//! librdkafka's functions that only read a field of an object, declared with lifetimes.
//!
//! Each is safe to call, because a [`BorrowedPointer`] is valid and the result cannot outlive it.
//! The signatures otherwise follow `rdkafka.h`. A value that comes from a broker is declared as an
//! integer, for the reason given in [`super::sys`].

use std::ffi::{c_int, c_uint};

use super::pointer::{BorrowedPointer, BorrowedText};
use super::sys::{self, RawCode};

pub(super) type AclBindingRef<'a> = BorrowedPointer<'a, sys::rd_kafka_AclBinding_t>;
pub(super) type ConfigEntryRef<'a> = BorrowedPointer<'a, sys::rd_kafka_ConfigEntry_t>;
pub(super) type ConfigResourceRef<'a> = BorrowedPointer<'a, sys::rd_kafka_ConfigResource_t>;
pub(super) type ErrorRef<'a> = BorrowedPointer<'a, sys::rd_kafka_error_t>;
pub(super) type EventRef<'a> = BorrowedPointer<'a, sys::rd_kafka_event_t>;
pub(super) type GroupListingRef<'a> = BorrowedPointer<'a, sys::rd_kafka_ConsumerGroupListing_t>;
pub(super) type GroupResultRef<'a> = BorrowedPointer<'a, sys::rd_kafka_group_result_t>;
pub(super) type NodeRef<'a> = BorrowedPointer<'a, sys::rd_kafka_Node_t>;
pub(super) type PartitionInfoRef<'a> = BorrowedPointer<'a, sys::rd_kafka_TopicPartitionInfo_t>;
pub(super) type PartitionListRef<'a> = BorrowedPointer<'a, sys::rd_kafka_topic_partition_list_t>;
pub(super) type TopicDescriptionRef<'a> = BorrowedPointer<'a, sys::rd_kafka_TopicDescription_t>;
pub(super) type TopicResultRef<'a> = BorrowedPointer<'a, sys::rd_kafka_topic_result_t>;
pub(super) type UuidRef<'a> = BorrowedPointer<'a, sys::rd_kafka_Uuid_t>;

unsafe extern "C" {
    pub(super) safe fn rd_kafka_last_error() -> RawCode;

    pub(super) safe fn rd_kafka_error_code(error: ErrorRef<'_>) -> RawCode;
    pub(super) safe fn rd_kafka_error_string(error: ErrorRef<'_>) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_error_is_retriable(error: ErrorRef<'_>) -> c_int;
    pub(super) safe fn rd_kafka_error_txn_requires_abort(error: ErrorRef<'_>) -> c_int;

    pub(super) safe fn rd_kafka_event_error(event: EventRef<'_>) -> RawCode;
    pub(super) safe fn rd_kafka_event_error_string(event: EventRef<'_>) -> BorrowedText<'_>;

    pub(super) safe fn rd_kafka_AclBinding_name(acl: AclBindingRef<'_>) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_AclBinding_principal(acl: AclBindingRef<'_>) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_AclBinding_host(acl: AclBindingRef<'_>) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_AclBinding_operation(acl: AclBindingRef<'_>) -> c_uint;
    pub(super) safe fn rd_kafka_AclBinding_permission_type(acl: AclBindingRef<'_>) -> c_uint;
    pub(super) safe fn rd_kafka_AclBinding_resource_pattern_type(acl: AclBindingRef<'_>) -> c_uint;
    pub(super) safe fn rd_kafka_acl_result_error(
        result: BorrowedPointer<'_, sys::rd_kafka_acl_result_t>,
    ) -> Option<ErrorRef<'_>>;

    pub(super) safe fn rd_kafka_ConfigResource_name(
        resource: ConfigResourceRef<'_>,
    ) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_ConfigResource_error(resource: ConfigResourceRef<'_>) -> RawCode;
    pub(super) safe fn rd_kafka_ConfigResource_error_string(
        resource: ConfigResourceRef<'_>,
    ) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_ConfigEntry_name(entry: ConfigEntryRef<'_>) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_ConfigEntry_value(entry: ConfigEntryRef<'_>) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_ConfigEntry_source(entry: ConfigEntryRef<'_>) -> c_uint;
    pub(super) safe fn rd_kafka_ConfigEntry_is_default(entry: ConfigEntryRef<'_>) -> c_int;

    pub(super) safe fn rd_kafka_topic_result_name(result: TopicResultRef<'_>) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_topic_result_error(result: TopicResultRef<'_>) -> RawCode;
    pub(super) safe fn rd_kafka_topic_result_error_string(
        result: TopicResultRef<'_>,
    ) -> BorrowedText<'_>;

    pub(super) safe fn rd_kafka_TopicDescription_name(
        topic: TopicDescriptionRef<'_>,
    ) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_TopicDescription_error(
        topic: TopicDescriptionRef<'_>,
    ) -> Option<ErrorRef<'_>>;
    pub(super) safe fn rd_kafka_TopicDescription_topic_id(
        topic: TopicDescriptionRef<'_>,
    ) -> Option<UuidRef<'_>>;
    pub(super) safe fn rd_kafka_Uuid_most_significant_bits(id: UuidRef<'_>) -> i64;
    pub(super) safe fn rd_kafka_Uuid_least_significant_bits(id: UuidRef<'_>) -> i64;
    pub(super) safe fn rd_kafka_TopicPartitionInfo_partition(
        partition: PartitionInfoRef<'_>,
    ) -> c_int;
    pub(super) safe fn rd_kafka_TopicPartitionInfo_leader(
        partition: PartitionInfoRef<'_>,
    ) -> Option<NodeRef<'_>>;
    pub(super) safe fn rd_kafka_Node_id(node: NodeRef<'_>) -> c_int;

    pub(super) safe fn rd_kafka_ConsumerGroupListing_group_id(
        group: GroupListingRef<'_>,
    ) -> BorrowedText<'_>;
    pub(super) safe fn rd_kafka_ConsumerGroupListing_is_simple_consumer_group(
        group: GroupListingRef<'_>,
    ) -> c_int;
    // librdkafka maps a state or type that it does not know to UNKNOWN.
    pub(super) safe fn rd_kafka_ConsumerGroupListing_state(
        group: GroupListingRef<'_>,
    ) -> sys::rd_kafka_consumer_group_state_t;
    pub(super) safe fn rd_kafka_ConsumerGroupListing_type(
        group: GroupListingRef<'_>,
    ) -> sys::rd_kafka_consumer_group_type_t;
    pub(super) safe fn rd_kafka_group_result_error(
        result: GroupResultRef<'_>,
    ) -> Option<ErrorRef<'_>>;
    pub(super) safe fn rd_kafka_group_result_partitions(
        result: GroupResultRef<'_>,
    ) -> Option<PartitionListRef<'_>>;

    pub(super) safe fn rd_kafka_ListOffsetsResultInfo_topic_partition(
        result: BorrowedPointer<'_, sys::rd_kafka_ListOffsetsResultInfo_t>,
    ) -> Option<BorrowedPointer<'_, sys::RawTopicPartition>>;
}

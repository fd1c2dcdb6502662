//! `rdkafka_sys`, with every C enum that can hold a broker's value redeclared as an integer.
//!
//! librdkafka passes error codes and configuration sources through unchecked, while `rdkafka_sys`
//! declares them as closed Rust enums, for which an unlisted value is undefined behaviour. The
//! items here shadow the upstream ones. Enums whose values librdkafka chooses itself are left as
//! they are.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::mem::offset_of;

pub(super) use rdkafka_sys::*;

/// An `rd_kafka_resp_err_t` with any value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(transparent)]
pub(super) struct RawCode(pub(super) c_int);

impl RawCode {
    pub(super) const NO_ERROR: Self = Self(0);

    /// Returns the named code, if librdkafka has a name for this value.
    pub(super) fn known(self) -> Option<RDKafkaErrorCode> {
        let code = rd_kafka_resp_err_t::try_from(self.0).ok()?;
        // Newer brokers use the value of librdkafka's end marker for a real error.
        (code != rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_END_ALL).then(|| code.into())
    }
}

impl From<rd_kafka_resp_err_t> for RawCode {
    fn from(code: rd_kafka_resp_err_t) -> Self {
        Self(code as c_int)
    }
}

impl From<RawCode> for RDKafkaErrorCode {
    fn from(code: RawCode) -> Self {
        code.known().unwrap_or(Self::Unknown)
    }
}

/// Declares a struct and checks at compile time that it has the layout of an upstream one.
macro_rules! same_layout {
    ($name:ident = $upstream:ty { $($field:ident: $type:ty,)* }) => {
        #[derive(Debug)]
        #[repr(C)]
        pub(super) struct $name {
            $(pub(super) $field: $type,)*
        }
        const _: () = {
            assert!(size_of::<$name>() == size_of::<$upstream>());
            $(assert!(offset_of!($name, $field) == offset_of!($upstream, $field));)*
        };
    };
}

same_layout!(RawMessage = rd_kafka_message_t {
    err: RawCode,
    rkt: *mut rd_kafka_topic_t,
    partition: i32,
    payload: *mut c_void,
    len: usize,
    key: *mut c_void,
    key_len: usize,
    offset: i64,
    _private: *mut c_void,
});

same_layout!(RawTopicPartition = rd_kafka_topic_partition_t {
    topic: *mut c_char,
    partition: i32,
    offset: i64,
    metadata: *mut c_void,
    metadata_size: usize,
    opaque: *mut c_void,
    err: RawCode,
    _private: *mut c_void,
});

same_layout!(RawTopicMetadata = rd_kafka_metadata_topic {
    topic: *mut c_char,
    partition_cnt: c_int,
    partitions: *mut RawPartitionMetadata,
    err: RawCode,
});

same_layout!(RawPartitionMetadata = rd_kafka_metadata_partition {
    id: i32,
    err: RawCode,
    leader: i32,
    replica_cnt: c_int,
    replicas: *mut i32,
    isr_cnt: c_int,
    isrs: *mut i32,
});

same_layout!(RawGroupInfo = rd_kafka_group_info {
    broker: rd_kafka_metadata_broker,
    group: *mut c_char,
    err: RawCode,
    state: *mut c_char,
    protocol_type: *mut c_char,
    protocol: *mut c_char,
    members: *mut rd_kafka_group_member_info,
    member_cnt: c_int,
});

type OnResponseReceived = unsafe extern "C" fn(
    rk: *mut rd_kafka_t,
    socket: c_int,
    broker: *const c_char,
    broker_id: i32,
    api_key: i16,
    api_version: i16,
    correlation: i32,
    size: usize,
    round_trip: i64,
    error: RawCode,
    opaque: *mut c_void,
) -> rd_kafka_resp_err_t;

unsafe extern "C" {
    pub(super) fn rd_kafka_fatal_error(
        rk: *mut rd_kafka_t,
        text: *mut c_char,
        size: usize,
    ) -> RawCode;
    pub(super) fn rd_kafka_offsets_for_times(
        rk: *mut rd_kafka_t,
        offsets: *mut rd_kafka_topic_partition_list_t,
        timeout_ms: c_int,
    ) -> RawCode;
    pub(super) fn rd_kafka_list_groups(
        rk: *mut rd_kafka_t,
        group: *const c_char,
        list: *mut *const rd_kafka_group_list,
        timeout_ms: c_int,
    ) -> RawCode;
    pub(super) fn rd_kafka_metadata(
        rk: *mut rd_kafka_t,
        all_topics: c_int,
        only_topic: *mut rd_kafka_topic_t,
        metadata: *mut *const rd_kafka_metadata,
        timeout_ms: c_int,
    ) -> RawCode;
    pub(super) fn rd_kafka_interceptor_add_on_response_received(
        rk: *mut rd_kafka_t,
        name: *const c_char,
        callback: Option<OnResponseReceived>,
        opaque: *mut c_void,
    ) -> rd_kafka_resp_err_t;
    pub(super) fn rd_kafka_TopicDescription_authorized_operations(
        topic: *const rd_kafka_TopicDescription_t,
        count: *mut usize,
    ) -> *const c_uint;
}

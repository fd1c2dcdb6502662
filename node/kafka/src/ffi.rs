//! Safe wrappers around librdkafka's C API. This is Tidewire's only `unsafe` code.
//!
//! The wrappers take and return owned or borrowed Rust values; no raw pointer leaves this module.
//! Within it, a function that trusts a raw pointer is `unsafe`, and all others take the types in
//! [`pointer`](mod@pointer). `SAFETY:` comments rely on the contracts in `rdkafka.h` of librdkafka
//! 2.12. docs/adr/0071-wrap-librdkafka-directly.md lists what the `rdkafka` crate lacks.
#![allow(unsafe_code)]

mod accessors;
mod acls;
mod allocator;
mod callbacks;
mod certificate;
mod client;
mod conf;
mod configs;
mod connections;
mod consumer;
mod describe;
mod error;
mod groups;
#[cfg(feature = "kerberos")]
pub(crate) mod krb5;
mod log_reader;
mod login;
mod main_thread;
mod manage;
mod message;
mod metadata;
mod partitions;
mod pointer;
mod record;
mod request;
mod request_tracker;
mod resolver;
mod socket;
mod sys;
mod topic;
mod transaction;

pub use allocator::limit_allocator_arenas;
pub(crate) use client::NativeClient;
pub(crate) use conf::ClientKind;
pub(crate) use configs::AlteredTopics;
pub use configs::{ConfigChanges, TopicConfig};
pub(crate) use consumer::ConsumerQueue;
pub(crate) use describe::{DescribedTopic, DescribedTopics};
pub(crate) use error::{CallError, broker_error};
pub(crate) use groups::ClassicGroupState;
pub(crate) use log_reader::LogReader;
pub(crate) use login::ClientLogin;
pub(crate) use manage::AdminMode;
pub use manage::NewTopic;
pub use message::HeaderList;
pub(crate) use message::NativeMessage;
pub(crate) use metadata::{MetadataScope, TopicMetadata};
pub(crate) use partitions::{EARLIEST, LATEST, PartitionList, PartitionListEntry};
pub use record::{ProducerHeaders, ProducerRecord, Timestamp};
pub use resolver::host_name;
pub(crate) use topic::{NativeTopic, TopicOptions};
pub(crate) use transaction::queued_size;

use std::ffi::CString;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rdkafka::types::RDKafkaErrorCode as Code;

use crate::fault::KafkaError;

/// Converts `text` to a C string. Fails if it contains a NUL byte.
fn c_string(text: &str) -> Result<CString, KafkaError> {
    CString::new(text).map_err(|_| KafkaError {
        code: Code::InvalidArgument,
        text: "name contains a NUL byte".to_owned(),
    })
}

/// Converts a timeout to milliseconds. Never returns -1, which librdkafka treats as infinite.
///
/// It rounds up. With a timeout of zero, librdkafka sends its request and returns at once, so a
/// loop that retries until a deadline would send hundreds of requests in the last millisecond.
fn millis(timeout: Duration) -> i32 {
    i32::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(i32::MAX)
}

/// Locks a mutex even if it is poisoned, because a callback must not unwind into C.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! Safe wrappers around librdkafka's C API. This is Tidewire's only `unsafe` code.
//!
//! The wrappers take and return owned or borrowed Rust values; no raw pointer leaves this module.
//! `SAFETY:` comments rely on the contracts in `rdkafka.h` of librdkafka 2.12.
#![allow(unsafe_code)]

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
pub(crate) use transaction::{CallError, queued_size};

use std::ffi::{CStr, CString, c_char};
use std::slice;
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

/// Creates an error from a code, with the code's default message.
fn code_error(code: impl Into<sys::RawCode>) -> KafkaError {
    let code = code.into();
    match code.known() {
        Some(code) => KafkaError { code, text: code.to_string() },
        None => KafkaError { code: Code::Unknown, text: format!("broker error code {}", code.0) },
    }
}

/// Describes an error code of the protocol.
pub(crate) fn broker_error(error_code: i16) -> KafkaError {
    code_error(sys::RawCode(error_code.into()))
}

/// Borrows a librdkafka array. The slice must not outlive the array's owner.
fn array<'a, T>(start: *const T, count: usize) -> &'a [T] {
    if start.is_null() || count == 0 {
        return &[];
    }
    // SAFETY: librdkafka provides the pointer and count, and all callers drop the slice before its
    // owner.
    unsafe { slice::from_raw_parts(start, count) }
}

/// Copies a C string. Returns an empty string for null.
///
/// # Safety
///
/// `text` must be null or point to a NUL-terminated string that outlives the call.
unsafe fn text_of(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: `text` is non-null, and the caller guarantees that it is valid.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}

/// Locks a mutex even if it is poisoned, because a callback must not unwind into C.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Copies the string that `accessor` returns for `object`.
///
/// # Safety
///
/// `object` must be live, and `accessor` must return null or a NUL-terminated string.
unsafe fn text_from<P>(accessor: unsafe extern "C" fn(P) -> *const c_char, object: P) -> String {
    // SAFETY: guaranteed by the caller.
    let text = unsafe { accessor(object) };
    // SAFETY: the string lives as long as the object.
    unsafe { text_of(text) }
}

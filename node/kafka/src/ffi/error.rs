//! Converts librdkafka's error codes and error objects.

use rdkafka::types::RDKafkaErrorCode as Code;

use super::accessors::{self, ErrorRef};
use super::pointer::OwnedPointer;
use super::sys;
use crate::fault::KafkaError;

/// The error of a call, with librdkafka's classification.
#[derive(Clone, Debug)]
pub(crate) struct CallError {
    pub(crate) error: KafkaError,
    /// The call can be retried.
    pub(crate) retriable: bool,
    /// The transaction can only be aborted.
    pub(crate) requires_abort: bool,
}

/// Creates an error from a code, with the code's default message.
pub(super) fn code_error(code: impl Into<sys::RawCode>) -> KafkaError {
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

/// Returns the error of the calling thread's last call to the simple consumer API.
pub(super) fn last_error() -> KafkaError {
    code_error(accessors::rd_kafka_last_error())
}

/// Returns the error in an error object of a response, which may also stand for success.
pub(super) fn error_of(error: ErrorRef<'_>) -> Option<KafkaError> {
    Some(convert(error)).filter(|error| error.code != Code::NoError)
}

/// Converts and frees the error object that a call has returned. Null means success.
///
/// # Safety
///
/// `error` must be null or have no other owner.
pub(super) unsafe fn take_error(error: *mut sys::rd_kafka_error_t) -> Result<(), CallError> {
    // SAFETY: guaranteed by the caller.
    let Some(error) = (unsafe { OwnedPointer::new(error, sys::rd_kafka_error_destroy) }) else {
        return Ok(());
    };
    Err(CallError {
        error: convert(error.borrow()),
        retriable: accessors::rd_kafka_error_is_retriable(error.borrow()) != 0,
        requires_abort: accessors::rd_kafka_error_txn_requires_abort(error.borrow()) != 0,
    })
}

fn convert(error: ErrorRef<'_>) -> KafkaError {
    KafkaError {
        code: accessors::rd_kafka_error_code(error).into(),
        text: accessors::rd_kafka_error_string(error).to_text(),
    }
}

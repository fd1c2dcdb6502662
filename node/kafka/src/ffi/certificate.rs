//! Records why a broker certificate failed verification, which librdkafka does not report.

use std::ffi::{c_char, c_int, c_void};

use super::callbacks::callback_state;
use super::{lock, sys};

/// Describes an OpenSSL verification error code (`x509_vfy.h`).
fn failure_reason(code: c_int) -> &'static str {
    match code {
        9 => "it is not valid yet",
        10 => "it has expired",
        18 | 19 => "it is self-signed, or its certificate authority is not trusted",
        20 | 21 => "its certificate authority is not trusted",
        23 => "it was revoked",
        26 => "it is not valid for server authentication",
        62 | 64 => "it was issued for another host",
        _ => "verification failed",
    }
}

/// Called on a broker thread for each certificate in the chain. Records the reason for a failure
/// without changing OpenSSL's result.
pub(super) unsafe extern "C" fn on_certificate(
    _rk: *mut sys::rd_kafka_t,
    _broker: *const c_char,
    _broker_id: i32,
    error: *mut c_int,
    _depth: c_int,
    _certificate: *const c_char,
    _size: usize,
    _message: *mut c_char,
    _message_size: usize,
    opaque: *mut c_void,
) -> c_int {
    // SAFETY: `error` points to a librdkafka variable that outlives the call.
    let code = unsafe { error.read() };
    if code == 0 {
        return 1;
    }
    // SAFETY: `opaque` is the address given at installation.
    let state = unsafe { callback_state(opaque) };
    *lock(&state.certificate) = Some(failure_reason(code));
    0
}

//! Creates a librdkafka handle from properties and installs its callbacks.

use std::collections::BTreeSet;
use std::ffi::c_void;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, MutexGuard};

use rdkafka::types::RDKafkaErrorCode as Code;

use super::callbacks::{CallbackState, on_error, on_log, on_new, on_throttle};
use super::certificate::on_certificate;
use super::connections::on_close_socket;
use super::pointer::{ErrorBuffer, OwnedPointer};
use super::transaction::on_delivery;
use super::{c_string, lock, sys};
use crate::config::ClientProperties;
use crate::fault::KafkaError;
use crate::text::creation_error_code;

/// The librdkafka client type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientKind {
    Producer,
    Consumer,
}

/// Creates a handle whose callbacks write to `state`.
///
/// # Safety
///
/// `state` must outlive the handle.
pub(super) unsafe fn create_handle(
    kind: ClientKind,
    properties: &ClientProperties,
    state: &Arc<CallbackState>,
) -> Result<NonNull<sys::rd_kafka_t>, KafkaError> {
    let conf = NativeConf::new(kind, properties, state)?;
    let tls = tls_fingerprint(properties);
    let failed_before = failed_tls_configs().contains(&tls);
    if failed_before {
        let trial = NativeConf::new(kind, properties, state)?;
        // SAFETY: the handle is destroyed below, while the state is borrowed.
        let native = unsafe { trial.start() }.map_err(|(conf, error)| {
            // Threads that failed to start in time may still use the configuration and the
            // state.
            if error.code == Code::CriticalSystemResource {
                std::mem::forget((conf, Arc::clone(state)));
            }
            error
        })?;
        // SAFETY: the handle was just created and has no other owner.
        unsafe { sys::rd_kafka_destroy(native.as_ptr()) };
    }

    conf.install_interceptors();
    // SAFETY: guaranteed by the caller.
    let native = unsafe { conf.start() }.map_err(|(conf, error)| {
        std::mem::forget((conf, Arc::clone(state)));
        failed_tls_configs().insert(tls);
        error
    })?;
    if failed_before {
        failed_tls_configs().remove(&tls);
    }
    Ok(native)
}

/// A configuration that no handle owns yet. Its callbacks write to `state`.
struct NativeConf<'s> {
    native: OwnedPointer<sys::rd_kafka_conf_t>,
    kind: ClientKind,
    state: &'s CallbackState,
}

impl<'s> NativeConf<'s> {
    fn new(
        kind: ClientKind,
        properties: &ClientProperties,
        state: &'s CallbackState,
    ) -> Result<Self, KafkaError> {
        // SAFETY: the call takes no arguments.
        let native = unsafe { sys::rd_kafka_conf_new() };
        // SAFETY: the configuration is new.
        let native = unsafe { OwnedPointer::allocated(native, sys::rd_kafka_conf_destroy) };
        let conf = Self { native, kind, state };
        for (key, value) in properties.iter() {
            conf.set(key, value)?;
        }
        conf.install();
        Ok(conf)
    }

    fn set(&self, key: &str, value: &str) -> Result<(), KafkaError> {
        let mut message = ErrorBuffer::new();
        let name = c_string(key)?;
        let value = c_string(value)?;
        // SAFETY: all strings are live, and the length matches the buffer.
        let outcome = unsafe {
            sys::rd_kafka_conf_set(
                self.native.ptr(),
                name.as_ptr(),
                value.as_ptr(),
                message.ptr(),
                ErrorBuffer::BYTES,
            )
        };
        if outcome == sys::rd_kafka_conf_res_t::RD_KAFKA_CONF_OK {
            return Ok(());
        }
        let text = format!("property {key}: {}", message.to_text());
        Err(KafkaError { code: Code::InvalidConfig, text })
    }

    /// Returns the pointer that librdkafka passes to each callback.
    fn opaque(&self) -> *mut c_void {
        std::ptr::from_ref(self.state).cast_mut().cast()
    }

    /// Installs the callbacks. None of them runs before [`Self::start`].
    fn install(&self) {
        let conf = self.native.ptr();
        // SAFETY: the configuration is live.
        unsafe { sys::rd_kafka_conf_set_opaque(conf, self.opaque()) };
        // SAFETY: the callback has the declared signature and never unwinds.
        unsafe { sys::rd_kafka_conf_set_log_cb(conf, Some(on_log)) };
        // SAFETY: as above.
        unsafe { sys::rd_kafka_conf_set_error_cb(conf, Some(on_error)) };
        // SAFETY: as above.
        unsafe { sys::rd_kafka_conf_set_throttle_cb(conf, Some(on_throttle)) };
        // SAFETY: as above.
        unsafe { sys::rd_kafka_conf_set_closesocket_cb(conf, Some(on_close_socket)) };
        // SAFETY: as above; it is called on TLS connections only.
        unsafe { sys::rd_kafka_conf_set_ssl_cert_verify_cb(conf, Some(on_certificate)) };
        if self.kind == ClientKind::Producer {
            // SAFETY: as above.
            unsafe { sys::rd_kafka_conf_set_dr_msg_cb(conf, Some(on_delivery)) };
        }
    }

    /// Installs the request and thread interceptors.
    fn install_interceptors(&self) {
        let name = c"tidewire".as_ptr();
        // SAFETY: the configuration is live, and the name is a NUL-terminated literal.
        unsafe {
            sys::rd_kafka_conf_interceptor_add_on_new(
                self.native.ptr(),
                name,
                Some(on_new),
                self.opaque(),
            )
        };
    }

    /// Creates a handle that takes ownership of the configuration. On failure, returns the
    /// configuration with the error.
    ///
    /// # Safety
    ///
    /// The state must outlive the handle.
    unsafe fn start(self) -> Result<NonNull<sys::rd_kafka_t>, (Self, KafkaError)> {
        let kind = match self.kind {
            ClientKind::Producer => sys::rd_kafka_type_t::RD_KAFKA_PRODUCER,
            ClientKind::Consumer => sys::rd_kafka_type_t::RD_KAFKA_CONSUMER,
        };
        let mut message = ErrorBuffer::new();
        // SAFETY: the configuration is live, and the length matches the buffer.
        let handle = unsafe {
            sys::rd_kafka_new(kind, self.native.ptr(), message.ptr(), ErrorBuffer::BYTES)
        };
        if let Some(handle) = NonNull::new(handle) {
            self.native.into_raw();
            return Ok(handle);
        }
        let text = message.to_text();
        Err((self, KafkaError { code: creation_error_code(&text), text }))
    }
}

/// Hashes the `ssl.*` properties to identify a set of certificates and keys.
fn tls_fingerprint(properties: &ClientProperties) -> u64 {
    let mut hasher = DefaultHasher::new();
    for property in properties.iter().filter(|(key, _)| key.starts_with("ssl.")) {
        property.hash(&mut hasher);
    }
    hasher.finish()
}

/// Fingerprints of the TLS configurations for which client creation failed.
///
/// On failure, librdkafka frees the interceptors and would free them again with the configuration,
/// so the configuration must be leaked. To avoid a leak per retry, these configurations are first
/// tried without interceptors.
fn failed_tls_configs() -> MutexGuard<'static, BTreeSet<u64>> {
    static FAILED: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());
    lock(&FAILED)
}

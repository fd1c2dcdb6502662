//! Creates a librdkafka handle from properties and installs its callbacks.

use std::collections::BTreeSet;
use std::ffi::{c_char, c_void};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, MutexGuard};

use rdkafka::types::RDKafkaErrorCode as Code;

use super::callbacks::{CallbackState, on_error, on_log, on_new, on_throttle};
use super::certificate::on_certificate;
use super::connections::on_close_socket;
use super::transaction::on_delivery;
use super::{c_string, lock, sys, text_of};
use crate::config::ClientProperties;
use crate::fault::KafkaError;
use crate::text::creation_error_code;

/// The librdkafka client type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientKind {
    Producer,
    Consumer,
}

/// Creates a handle whose callbacks write to `state`, which must outlive it.
pub(super) fn create_handle(
    kind: ClientKind,
    properties: &ClientProperties,
    state: &Arc<CallbackState>,
) -> Result<NonNull<sys::rd_kafka_t>, KafkaError> {
    let conf = Conf::new(properties)?;
    let opaque = Arc::as_ptr(state).cast_mut().cast::<c_void>();
    conf.install(kind, opaque);
    let native_kind = match kind {
        ClientKind::Producer => sys::rd_kafka_type_t::RD_KAFKA_PRODUCER,
        ClientKind::Consumer => sys::rd_kafka_type_t::RD_KAFKA_CONSUMER,
    };

    let tls = tls_fingerprint(properties);
    let failed_before = failed_tls_configs().contains(&tls);
    if failed_before {
        let trial = Conf::new(properties)?;
        trial.install(kind, opaque);
        let native = trial.start(native_kind).map_err(|(conf, error)| {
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

    conf.install_interceptors(opaque);
    let native = conf.start(native_kind).map_err(|(conf, error)| {
        std::mem::forget((conf, Arc::clone(state)));
        failed_tls_configs().insert(tls);
        error
    })?;
    if failed_before {
        failed_tls_configs().remove(&tls);
    }
    Ok(native)
}

/// A configuration that no handle owns yet.
struct Conf(*mut sys::rd_kafka_conf_t);

impl Conf {
    fn new(properties: &ClientProperties) -> Result<Self, KafkaError> {
        // SAFETY: no arguments; the result is never null.
        let conf = Self(unsafe { sys::rd_kafka_conf_new() });
        for (key, value) in properties.iter() {
            conf.set(key, value)?;
        }
        Ok(conf)
    }

    fn set(&self, key: &str, value: &str) -> Result<(), KafkaError> {
        let mut message = [0 as c_char; 512];
        let name = c_string(key)?;
        let value = c_string(value)?;
        // SAFETY: all strings are live, and the length matches the buffer.
        let outcome = unsafe {
            sys::rd_kafka_conf_set(
                self.0,
                name.as_ptr(),
                value.as_ptr(),
                message.as_mut_ptr(),
                message.len(),
            )
        };
        if outcome == sys::rd_kafka_conf_res_t::RD_KAFKA_CONF_OK {
            return Ok(());
        }
        // SAFETY: librdkafka NUL-terminates the text within the buffer.
        let text = unsafe { text_of(message.as_ptr()) };
        Err(KafkaError { code: Code::InvalidConfig, text: format!("property {key}: {text}") })
    }

    /// Installs the callbacks. `opaque` must point to a [`CallbackState`] that outlives the handle.
    fn install(&self, kind: ClientKind, opaque: *mut c_void) {
        // SAFETY: the configuration is live.
        unsafe { sys::rd_kafka_conf_set_opaque(self.0, opaque) };
        // SAFETY: the callback has the declared signature and never unwinds.
        unsafe { sys::rd_kafka_conf_set_log_cb(self.0, Some(on_log)) };
        // SAFETY: as above.
        unsafe { sys::rd_kafka_conf_set_error_cb(self.0, Some(on_error)) };
        // SAFETY: as above.
        unsafe { sys::rd_kafka_conf_set_throttle_cb(self.0, Some(on_throttle)) };
        // SAFETY: as above.
        unsafe { sys::rd_kafka_conf_set_closesocket_cb(self.0, Some(on_close_socket)) };
        // SAFETY: as above; it is called on TLS connections only.
        unsafe { sys::rd_kafka_conf_set_ssl_cert_verify_cb(self.0, Some(on_certificate)) };
        if kind == ClientKind::Producer {
            // SAFETY: as above.
            unsafe { sys::rd_kafka_conf_set_dr_msg_cb(self.0, Some(on_delivery)) };
        }
    }

    /// Installs the request and thread interceptors. `opaque` must point to a [`CallbackState`]
    /// that outlives the handle.
    fn install_interceptors(&self, opaque: *mut c_void) {
        let name = c"tidewire".as_ptr();
        // SAFETY: the configuration is live, and the name is a NUL-terminated literal.
        unsafe { sys::rd_kafka_conf_interceptor_add_on_new(self.0, name, Some(on_new), opaque) };
    }

    /// Creates a handle that takes ownership of the configuration. On failure, returns the
    /// configuration with the error.
    fn start(
        self,
        kind: sys::rd_kafka_type_t,
    ) -> Result<NonNull<sys::rd_kafka_t>, (Self, KafkaError)> {
        let mut message = [0 as c_char; 512];
        // SAFETY: the configuration is live, and the length matches the buffer.
        let native =
            unsafe { sys::rd_kafka_new(kind, self.0, message.as_mut_ptr(), message.len()) };
        if let Some(native) = NonNull::new(native) {
            std::mem::forget(self);
            return Ok(native);
        }
        // SAFETY: librdkafka NUL-terminates the text within the buffer.
        let text = unsafe { text_of(message.as_ptr()) };
        let code = creation_error_code(&text);
        Err((self, KafkaError { code, text }))
    }
}

impl Drop for Conf {
    fn drop(&mut self) {
        // SAFETY: no handle owns the configuration; `start` forgets it when one does.
        unsafe { sys::rd_kafka_conf_destroy(self.0) };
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

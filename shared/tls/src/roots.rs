//! The CAs that clients of other systems trust if a document sets no `ca`.
//!
//! The system's store is read on every call, so that adding a CA needs no restart.

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

/// Returns the system's CAs, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR` if either is set. Logs
/// a warning for each part of the store that cannot be read.
///
/// Kafka clients trust only these, because librdkafka reads the store itself.
#[must_use]
pub fn system() -> Vec<CertificateDer<'static>> {
    let store = rustls_native_certs::load_native_certs();
    for error in &store.errors {
        tracing::warn!(%error, "cannot read the system's CA certificates");
    }
    // Some clients refuse all roots if one is unusable.
    store.certs.into_iter().filter(|der| RootCertStore::empty().add(der.clone()).is_ok()).collect()
}

/// Returns the CAs of [`system`] and Mozilla's, which are built in for hosts without a store.
#[must_use]
pub fn system_and_public() -> Vec<CertificateDer<'static>> {
    let mut roots = system();
    roots.extend_from_slice(webpki_root_certs::TLS_SERVER_ROOT_CERTS);
    roots
}

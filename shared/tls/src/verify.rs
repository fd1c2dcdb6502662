//! Verifies that a server is a coordinator of this cluster, and explains verification errors.

use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use sha2::{Digest, Sha256};

use crate::{CertificateRole, PeerIdentity};

pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// The ALPN name of HTTP/2, which gRPC clients insist on.
pub(crate) const ALPN_H2: &[u8] = b"h2";

/// Returns the SHA-256 digest of a DER certificate.
#[must_use]
pub fn fingerprint(der: &[u8]) -> [u8; 32] {
    Sha256::digest(der).into()
}

/// What a server's certificate must satisfy besides having the coordinator role.
#[derive(Debug)]
pub(crate) enum ServerTrust {
    /// Issued by one of these CAs. The host name is not checked, so that a member can move.
    Ca(Arc<RootCertStore>),
    /// Issued by one of these CAs for the host that was dialed.
    CaAndHost(Arc<RootCertStore>),
    /// Issued by the CA with this fingerprint, which the server includes in its chain.
    Pinned([u8; 32]),
}

impl ServerTrust {
    /// Builds the configuration of a client that presents `certificate`.
    pub(crate) fn client_config(self, certificate: Option<CertifiedKey>) -> Arc<ClientConfig> {
        let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default TLS versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self));
        let mut config = match certificate {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![ALPN_H2.to_vec()];
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }
}

/// Checks the signatures, validity periods and key usage of a server's chain.
pub(crate) fn verify_server_chain(
    roots: &RootCertStore,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let leaf = leaf.try_into()?;
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms)
}

/// Returns a store that trusts only `ca`.
pub(crate) fn single_root(ca: &CertificateDer<'_>) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone())?;
    Ok(Arc::new(roots))
}

impl ServerCertVerifier for ServerTrust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let roots = match self {
            Self::Ca(roots) | Self::CaAndHost(roots) => Arc::clone(roots),
            Self::Pinned(pin) => {
                let ca = intermediates.iter().find(|certificate| fingerprint(certificate) == *pin);
                single_root(ca.ok_or(CertificateError::UnknownIssuer)?)?
            }
        };
        verify_server_chain(&roots, leaf, intermediates, now)?;
        if PeerIdentity::of_certificate(leaf)
            .is_none_or(|identity| identity.role != CertificateRole::Coordinator)
        {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        if let Self::CaAndHost(_) = self {
            verify_server_name(&ParsedCertificate::try_from(leaf)?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            leaf,
            signature,
            &PROVIDER.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            leaf,
            signature,
            &PROVIDER.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

/// Returns what is wrong with a certificate, as a predicate such as "expired at ...", and the
/// remedy.
pub(crate) fn explain(error: &Error) -> (String, &'static str) {
    const REISSUE: &str = "issue a certificate that meets the requirements in docs/guides/tls.md";
    let Error::InvalidCertificate(error) = error else {
        return (format!("cannot be used: {error}"), REISSUE);
    };

    match error {
        // A different CA with the same name causes a signature error.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => (
            "was not issued by a trusted CA".to_owned(),
            "use this cluster's CA file, and include any intermediate certificates in the \
             certificate file",
        ),
        CertificateError::ExpiredContext { not_after, .. } => (
            format!("expired at {}", format_unix_time(*not_after)),
            "renew the certificate, or correct this machine's clock",
        ),
        CertificateError::NotValidYetContext { not_before, .. } => (
            format!("is not valid until {}", format_unix_time(*not_before)),
            "check this machine's clock",
        ),
        CertificateError::NotValidForNameContext { expected, .. } => (
            format!("is not valid for the host {}", expected.to_str()),
            "connect by a name or address that the certificate lists, or reissue it with this one",
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => (
            "has the wrong extended key usage".to_owned(),
            "issue it with serverAuth and clientAuth for a coordinator, or clientAuth for a node",
        ),
        CertificateError::ApplicationVerificationFailure => (
            "does not have the coordinator role".to_owned(),
            "check the address; a coordinator's certificate has the URI tidewire://coordinator/NAME",
        ),
        other => (format!("is invalid: {other}"), REISSUE),
    }
}

fn format_unix_time(time: UnixTime) -> String {
    format_time(time.as_secs().cast_signed())
}

/// Formats a Unix time in seconds as RFC 3339.
pub(crate) fn format_time(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds)
        .map_or_else(|_| seconds.to_string(), |time| time.to_string())
}

//! TLS using rustls and ring, with libpq's `sslmode` semantics.
//!
//! `prefer` and `require` encrypt without verifying the server. As in libpq, `require` with a CA
//! behaves like `verify-ca`. `verify-ca` checks the chain and `verify-full` also checks the host
//! name. The trust roots are the configured CA, or by default the system's and Mozilla's.
//!
//! webpki parses only X.509 version 3, but `openssl x509 -req` produces version 1 before OpenSSL
//! 3.2. Such certificates work if no chain is verified, because only their public key is used.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use sha2::{Digest, Sha256, Sha384, Sha512};
use tidewire_login::ResolvedCertificates;
use tidewire_shared::documents::spec::{Tls, TlsMode};
use tidewire_shared::{Fault, FaultKind, Secret};
use webpki::RawPublicKeyEntity;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{Decode, Encode};

/// Whether and how connections are encrypted.
#[derive(Clone)]
pub struct TlsPolicy {
    /// The configured TLS mode.
    pub mode: TlsMode,
    /// The rustls configuration; unused if `mode` is `disable`.
    pub config: Arc<ClientConfig>,
}

impl fmt::Debug for TlsPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsPolicy").field("mode", &self.mode).finish_non_exhaustive()
    }
}

impl TlsPolicy {
    /// Loads the certificates and key that `tls` refers to.
    ///
    /// # Errors
    /// `NodeState` if one is missing, `SourceLogin` if one is not PEM or the certificate and key do
    /// not match, and `Configuration` if only one of `cert` and `key` is set.
    pub fn new(tls: &Tls) -> Result<Self, Fault> {
        let provider = Arc::new(ring::default_provider());
        let ResolvedCertificates { ca, cert, key } = ResolvedCertificates::of_postgres(tls, "tls")?;
        let verifier = verifier(tls, ca.as_ref(), &provider)?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| certificate_error("tls", error))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let config = match (&cert, &key) {
            (Some(cert), Some(key)) => {
                builder.with_client_cert_resolver(Arc::new(identity(cert, key)?))
            }
            (None, None) => builder.with_no_client_auth(),
            _ => {
                let what = "a client certificate needs both cert and key";
                return Err(Fault::new(FaultKind::Configuration, "tls", what)
                    .remedy("set both tls.cert and tls.key, or neither"));
            }
        };
        Ok(Self { mode: tls.mode, config: Arc::new(config) })
    }
}

/// Returns an error that running tasks retry, because files can be briefly truncated or mismatched
/// during rotation.
fn certificate_error(object: &str, message: impl fmt::Display) -> Fault {
    Fault::new(FaultKind::SourceLogin, object, message)
        .remedy("provide valid PEM files, with a key that matches the certificate")
}

fn verifier(
    tls: &Tls,
    ca: Option<&Secret>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, Fault> {
    let trusted = match ca {
        Some(ca) => certificates(ca, "tls.ca")?,
        None => Vec::new(),
    };
    let chain = match tls.mode {
        TlsMode::Disable | TlsMode::Prefer => None,
        TlsMode::Require if tls.ca.is_none() => None,
        TlsMode::Require | TlsMode::VerifyCa | TlsMode::VerifyFull => {
            let roots = Arc::new(roots(&trusted)?);
            let built =
                WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(provider)).build();
            Some(built.map_err(|error| certificate_error("tls.ca", error))?)
        }
    };
    let verify_name = tls.mode == TlsMode::VerifyFull;
    Ok(Arc::new(Verifier { chain, trusted, verify_name, provider: Arc::clone(provider) }))
}

/// Returns the configured CAs, or the default ones if there are none.
fn roots(trusted: &[CertificateDer<'static>]) -> Result<RootCertStore, Fault> {
    let mut roots = RootCertStore::empty();
    if trusted.is_empty() {
        roots.add_parsable_certificates(tidewire_tls::roots::system_and_public());
    }
    for certificate in trusted {
        roots.add(certificate.clone()).map_err(|error| certificate_error("tls.ca", error))?;
    }
    Ok(roots)
}

/// Replaces the PEM parser's errors, which quote lines that may hold a private key.
const INVALID_PEM: &str = "is not valid PEM; check its line breaks";

fn certificates(pem: &Secret, object: &str) -> Result<Vec<CertificateDer<'static>>, Fault> {
    let found = CertificateDer::pem_slice_iter(pem.expose().as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| certificate_error(object, INVALID_PEM))?;
    if found.is_empty() {
        Err(certificate_error(object, "contains no certificate"))
    } else {
        Ok(found)
    }
}

fn private_key(pem: &Secret) -> Result<PrivateKeyDer<'static>, Fault> {
    PrivateKeyDer::pem_slice_iter(pem.expose().as_bytes())
        .next()
        .transpose()
        .map_err(|_| certificate_error("tls.key", INVALID_PEM))?
        .ok_or_else(|| certificate_error("tls.key", "contains no private key"))
}

/// Loads the client certificate and checks that the key matches it.
fn identity(cert: &Secret, key: &Secret) -> Result<SingleCertAndKey, Fault> {
    let chain = certificates(cert, "tls.cert")?;
    let key = ring::sign::any_supported_type(&private_key(key)?);
    let client_key =
        CertifiedKey::new(chain, key.map_err(|error| certificate_error("tls.key", error))?);
    let certified = client_key.end_entity_cert().and_then(public_key);
    let certified = certified.map_err(|error| certificate_error("tls.cert", error))?;
    if client_key.key.public_key().is_some_and(|held| held != certified) {
        return Err(certificate_error("tls.cert", "does not match tls.key"));
    }
    Ok(client_key.into())
}

/// Extracts the public key regardless of X.509 version and extensions, which matter only for chain
/// verification.
fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let of_version_3 = ParsedCertificate::try_from(certificate);
    of_version_3.map(|parsed| parsed.subject_public_key_info()).or_else(|error| {
        let parsed = x509_cert::Certificate::from_der(certificate);
        let key = parsed.and_then(|parsed| parsed.tbs_certificate.subject_public_key_info.to_der());
        key.map(Into::into).map_err(|_| error)
    })
}

/// Verifies the server as the TLS mode requires. Always checks that the server has its
/// certificate's private key.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate.
    chain: Option<Arc<WebPkiServerVerifier>>,
    /// The certificates of `tls.ca`.
    trusted: Vec<CertificateDer<'static>>,
    /// Whether to verify the host name.
    verify_name: bool,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    /// Verifies a self-signed certificate that is also the configured CA, as in the PostgreSQL
    /// manual. webpki rejects a CA certificate as an end entity.
    fn verify_self_signed(
        &self,
        certificate: &CertificateDer<'_>,
        server_name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = x509_cert::Certificate::from_der(certificate)
            .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
        let validity = parsed.tbs_certificate.validity;
        if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            return Err(Error::InvalidCertificate(CertificateError::Expired));
        }
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            return Err(Error::InvalidCertificate(CertificateError::NotValidYet));
        }
        if self.verify_name {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };
        if self.trusted.iter().any(|trusted| trusted == end_entity) {
            return self.verify_self_signed(end_entity, server_name, now);
        }
        // The chain, its dates and its use are checked before the name is.
        match chain.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.verify_name => Ok(ServerCertVerified::assertion()),
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // rustls verifies signatures with a raw key only for TLS 1.3. A TLS 1.2 scheme can map to
        // several curves.
        let key = public_key(cert)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let schemes = self.provider.signature_verification_algorithms.mapping.iter();
        let mut algorithms =
            schemes.filter(|(scheme, _)| *scheme == dss.scheme).flat_map(|(_, its)| *its);
        if algorithms
            .any(|algorithm| key.verify_signature(*algorithm, message, dss.signature()).is_ok())
        {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &public_key(cert)?, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Returns the `tls-server-end-point` channel binding (RFC 5929 §4.1): the certificate hashed with
/// its signature's hash algorithm, using SHA-256 for MD5 and SHA-1. `None` if undefined for the
/// algorithm.
#[must_use]
pub(crate) fn server_end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1");
    const ECDSA_SHA1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.4.1");
    const ECDSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.4.3");
    let parsed = x509_cert::Certificate::from_der(certificate).ok()?;
    let algorithm = parsed.signature_algorithm.oid;
    let last = algorithm.arcs().last()?;
    let family = algorithm.parent()?;
    // The last arc of the OID names the hash. With RSA, 4 is MD5, 5 is SHA-1, and 11 to 13 are
    // SHA-256, SHA-384 and SHA-512. With ECDSA, those three are 2 to 4.
    match (family == RSA, family == ECDSA, last) {
        (true, _, 4 | 5 | 11) | (_, true, 2) => Some(Sha256::digest(certificate).to_vec()),
        (true, _, 12) | (_, true, 3) => Some(Sha384::digest(certificate).to_vec()),
        (true, _, 13) | (_, true, 4) => Some(Sha512::digest(certificate).to_vec()),
        _ if algorithm == ECDSA_SHA1 => Some(Sha256::digest(certificate).to_vec()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::SecretRef;
    use tidewire_testbed::authority::Authority;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    /// Self-signed, P-256, by ecdsa-with-SHA384.
    const PEM: &str = "\
-----BEGIN CERTIFICATE-----\n\
MIIBbzCCARWgAwIBAgIUWHobXN9lxiTzyU8xLM9/NxLoaxEwCgYIKoZIzj0EAwMw\n\
DDEKMAgGA1UEAwwBYTAgFw0yNjExMjEwODM4NTdaGA8yMTI2MTAyODA4Mzg1N1ow\n\
DDEKMAgGA1UEAwwBYTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABFdwmhy3/fO0\n\
nsYd3sYTsi7gIVLfsMeVhMWNz2yNcl2Ww0GBMuqXYj0gMhikWDmBSbfiRDnnt9kj\n\
Q7+ZmX1vHF2jUzBRMB0GA1UdDgQWBBRsmUQQuXDIQ4GAWxKm68ZG3Z0xLzAfBgNV\n\
HSMEGDAWgBRsmUQQuXDIQ4GAWxKm68ZG3Z0xLzAPBgNVHRMBAf8EBTADAQH/MAoG\n\
CCqGSM49BAMDA0gAMEUCICTsgTngEQb5RsWgCYurb6HfylCXkO5abPohtj6pxCS4\n\
AiEA0JqFMif2le9ie7BFOFoO8ICPScm2uxVf6u2BoFI43K4=\n\
-----END CERTIFICATE-----\n\
";

    #[test]
    fn channel_binding_uses_signature_hash() {
        let found = certificates(&Secret::new(PEM.into()), "cert").expect("certificate");
        let hash = server_end_point(&found[0]).expect("binding");
        assert_eq!(hash, Sha384::digest(&found[0]).to_vec());
        assert_eq!(server_end_point(b"no certificate"), None);
    }

    #[test]
    fn malformed_pem_is_not_quoted() {
        let one_line = Secret::new(r"-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n".into());
        assert_eq!(private_key(&one_line).expect_err("malformed").message, INVALID_PEM);
        assert_eq!(certificates(&one_line, "cert").expect_err("malformed").message, INVALID_PEM);
    }

    #[tokio::test]
    async fn certificate_requires_matching_key() {
        let authority = Authority::new("ours").unwrap();
        let issue = || authority.server(&["db"]).unwrap();
        let tls = Tls { mode: TlsMode::Require, ..Tls::default() };
        let connector = TlsConnector::from(TlsPolicy::new(&tls).unwrap().config);
        for shown in [issue(), authority.reissue_as_v1(issue()).unwrap()] {
            let cert = Secret::new(shown.cert);
            for (key, key_matches) in [(shown.key, true), (issue().key, false)] {
                let key = Secret::new(key);
                assert_eq!(identity(&cert, &key).is_ok(), key_matches);
                let key = ring::sign::any_supported_type(&private_key(&key).unwrap()).unwrap();
                let held = CertifiedKey::new(certificates(&cert, "cert").unwrap(), key);
                for version in rustls::ALL_VERSIONS {
                    let server = rustls::ServerConfig::builder_with_protocol_versions(&[version])
                        .with_no_client_auth()
                        .with_cert_resolver(Arc::new(SingleCertAndKey::from(held.clone())));
                    let (client_io, server_io) = tokio::io::duplex(1 << 16);
                    let (connected, _accepted) = tokio::join!(
                        connector.connect("db".try_into().unwrap(), client_io),
                        TlsAcceptor::from(Arc::new(server)).accept(server_io)
                    );
                    assert_eq!(connected.is_ok(), key_matches, "{version:?}");
                }
            }
        }
    }

    #[test]
    fn ca_replaces_the_default_roots() {
        let mut expected = RootCertStore::empty();
        expected.add_parsable_certificates(tidewire_tls::roots::system_and_public());
        assert_eq!(roots(&[]).expect("default roots").roots, expected.roots);
        let ca = certificates(&Secret::new(PEM.into()), "ca").expect("certificate");
        assert_eq!(roots(&ca).expect("one root").len(), 1);
    }

    #[test]
    fn client_certificate_without_key_is_rejected() {
        let cert = Some(SecretRef::Value(PEM.into()));
        let tls = Tls { mode: TlsMode::Require, cert, ..Tls::default() };
        assert_eq!(TlsPolicy::new(&tls).expect_err("no key").kind, FaultKind::Configuration);
    }
}

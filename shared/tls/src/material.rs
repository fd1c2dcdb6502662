//! Validates a member's certificate files as its peers will, and builds its rustls configurations.

use std::sync::Arc;

use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};
use tidewire_shared::Fault;

use crate::issue::MemberCertificate;
use crate::pem::PemFile;
use crate::verify::{self, ALPN_H2, PROVIDER, ServerTrust};
use crate::{CertificateRole, PeerIdentity, TlsConfig};

/// When a member's certificates expire, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// The earliest expiry in the certificate chain that the member would use after a restart.
    pub certificate: i64,
    /// The expiry of the trusted CA that the member's chain leads to.
    pub ca: i64,
}

/// The content of a member's files.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CertificateFiles {
    pub(crate) ca: PemFile,
    pub(crate) cert: PemFile,
    key: PemFile,
}

/// Everything that is derived from one valid set of [`CertificateFiles`].
pub(crate) struct TlsMaterial {
    pub(crate) files: CertificateFiles,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) certificate: Arc<MemberCertificate>,
    pub(crate) expiry: CertificateExpiry,
    pub(crate) ca_pem: String,
    pub(crate) ca_fingerprint: [u8; 32],
}

impl CertificateFiles {
    pub(crate) fn read(config: &TlsConfig) -> Result<Self, Fault> {
        Ok(Self {
            ca: PemFile::read("CA file", &config.ca)?,
            cert: PemFile::read("certificate", &config.cert)?,
            key: PemFile::read("key", &config.key)?,
        })
    }

    /// Returns these files with another certificate.
    pub(crate) fn with_cert(&self, cert: PemFile) -> Self {
        Self { cert, ..self.clone() }
    }

    /// Returns the earliest expiry in the certificate file.
    pub(crate) fn certificate_expiry(&self) -> i64 {
        self.cert.certificates().iter().flatten().map(not_after).min().unwrap_or_default()
    }

    /// Checks that the files identify the given member.
    pub(crate) fn validate(&self, role: CertificateRole, name: &str) -> Result<TlsMaterial, Fault> {
        let unusable = |error: Error| {
            let (problem, remedy) = verify::explain(&error);
            self.cert.fault(problem).remedy(remedy)
        };

        let authorities = self.ca.certificates()?;
        let roots = self.ca.roots()?;
        let member_key = self.cert.with_key(&self.key)?;
        let certificate = Arc::new(self.check_identity(&member_key.cert[0], role, name)?);
        verify_chain(&roots, &member_key.cert, role).map_err(unusable)?;
        let issuer = find_issuer(&authorities, &member_key.cert, role).map_err(unusable)?;

        let expiry =
            CertificateExpiry { certificate: self.certificate_expiry(), ca: not_after(issuer) };
        // rustls does not check the validity period of a trust anchor, but other clients do.
        if expiry.ca < jiff::Timestamp::now().as_second() {
            let problem = format!("expired at {}", verify::format_time(expiry.ca));
            return Err(self.ca.fault(problem).remedy("replace the CA: see docs/guides/tls.md"));
        }

        // An enrolling member knows only the CA's fingerprint, so the server sends the CA as well.
        let mut served = member_key.clone();
        if !served.cert.contains(issuer) {
            served.cert.push(issuer.clone());
        }
        Ok(TlsMaterial {
            files: self.clone(),
            server: server_config(&roots, served).map_err(unusable)?,
            client: ServerTrust::Ca(roots).client_config(Some(member_key)),
            certificate,
            expiry,
            // Encode the parsed certificates instead of copying the CA file, which could also hold
            // a private key.
            ca_pem: authorities.iter().map(to_pem).collect(),
            ca_fingerprint: verify::fingerprint(issuer),
        })
    }

    fn check_identity(
        &self,
        leaf: &[u8],
        role: CertificateRole,
        name: &str,
    ) -> Result<MemberCertificate, Fault> {
        let expected = PeerIdentity::new(role, name);
        let problem = match MemberCertificate::parse(leaf) {
            Some(own) if own.identity.role == role && own.identity.may_act_as(name) => {
                return Ok(own);
            }
            Some(other) => format!("was issued to {}, but this is {expected}", other.identity),
            None => "does not name exactly one Tidewire role".to_owned(),
        };
        Err(self.cert.fault(problem).remedy(format!(
            "use a certificate with the subject alternative name URI:{}",
            expected.uri()
        )))
    }
}

fn verify_chain(
    roots: &Arc<RootCertStore>,
    chain: &[CertificateDer<'_>],
    role: CertificateRole,
) -> Result<(), Error> {
    let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    client_verifier(roots)?.verify_client_cert(leaf, intermediates, UnixTime::now())?;
    match role {
        CertificateRole::Coordinator => {
            verify::verify_server_chain(roots, leaf, intermediates, UnixTime::now())
        }
        CertificateRole::Node => Ok(()),
    }
}

/// Returns the trusted CA at the root of `chain`. If a CA was renewed and both of its certificates
/// match, returns the certificate that expires later.
fn find_issuer<'a>(
    authorities: &'a [CertificateDer<'static>],
    chain: &[CertificateDer<'_>],
    role: CertificateRole,
) -> Result<&'a CertificateDer<'static>, Error> {
    authorities
        .iter()
        .filter(|ca| {
            verify::single_root(ca).and_then(|root| verify_chain(&root, chain, role)).is_ok()
        })
        .max_by_key(|ca| not_after(ca))
        .ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))
}

/// Builds the verifier of client certificates. It also accepts clients without a certificate,
/// because API clients authenticate with tokens.
fn client_verifier(roots: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(&PROVIDER))
        .allow_unauthenticated()
        .build()
        .map_err(|error| Error::General(error.to_string()))
}

fn server_config(
    roots: &Arc<RootCertStore>,
    key: CertifiedKey,
) -> Result<Arc<ServerConfig>, Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(client_verifier(roots)?)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = vec![ALPN_H2.to_vec()];
    // A resumed session would skip the check of a client certificate that has since expired.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn not_after(der: &CertificateDer<'_>) -> i64 {
    let parsed = x509_parser::parse_x509_certificate(der);
    parsed.map_or(0, |(_, certificate)| certificate.validity().not_after.timestamp())
}

fn to_pem(der: &CertificateDer<'_>) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new("CERTIFICATE", der.to_vec()), config)
}

//! The cluster's certificate authority: creates it, and issues and renews member certificates.
//!
//! The authority decides every field of a certificate. A signing request contributes only its
//! public key, and node certificates are never valid for a server.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
    SubjectPublicKeyInfo,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tidewire_shared::{Fault, FaultKind, Remedy};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::{CertificateRole, PeerIdentity};

/// Default lifetime of a member certificate.
pub const MEMBER_VALIDITY: Duration = Duration::from_hours(365 * 24);
const AUTHORITY_VALIDITY: Duration = Duration::from_hours(10 * 365 * 24);
/// Certificates are backdated by this much, for hosts whose clocks are behind.
const CLOCK_SKEW: Duration = Duration::from_hours(1);
/// Precedes [`MemberCertificate::first_issued_ms`] in the subject's organizational unit.
const FIRST_ISSUED_PREFIX: &str = "first issued ";
/// Part of every coordinator certificate, for local clients and forwarded ports.
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A CA certificate with its private key.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    cert: CertificateDer<'static>,
    expires: SystemTime,
}

/// A new certificate with its private key.
#[derive(Clone)]
pub struct IssuedCertificate {
    /// The certificate followed by its issuer, in PEM.
    pub cert: String,
    /// The private key, in PEM.
    pub key: String,
}

/// A new private key with a request to certify it.
pub struct SigningRequest {
    /// The PKCS #10 request, in PEM.
    pub request: String,
    /// The private key, in PEM.
    pub key: String,
}

/// The contents of a member's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberCertificate {
    /// The member's role and name.
    pub identity: PeerIdentity,
    /// The host names and IP addresses for which the certificate is valid.
    pub hosts: Vec<String>,
    /// The end of the validity period.
    pub expires: SystemTime,
    /// The time from its issue to its expiry.
    pub lifetime: Duration,
    /// When its key was first certified, in Unix milliseconds. A renewal keeps this time, so it
    /// does not escape a revocation. If the certificate does not state it, the start of its
    /// validity.
    pub first_issued_ms: i64,
    der: CertificateDer<'static>,
}

impl CertificateAuthority {
    /// Creates an authority that is valid for ten years.
    ///
    /// # Errors
    /// Fails if the system random number generator fails.
    pub fn generate() -> Result<Self, Fault> {
        // Distinct names let a CA file hold the old and the new authority during a rotation.
        let name = format!("Tidewire CA {:08x}", rand::random::<u32>());
        let mut params = params(&name, SystemTime::now() + AUTHORITY_VALIDITY);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(internal)?;
        Self::new(params.self_signed(&key).map_err(internal)?.into(), key)
    }

    /// Loads the key in `key_file`, and the certificate in `ca_file` that belongs to it.
    ///
    /// # Errors
    /// Fails if a file is unreadable, or the key belongs to no unexpired CA certificate.
    pub fn load(ca_file: &Path, key_file: &Path) -> Result<Self, Fault> {
        let key = std::fs::read_to_string(key_file)
            .map_err(|error| unusable_ca_file(key_file, &error))?;
        let key = KeyPair::from_pem(&key)
            .map_err(|_| unusable_ca_file(key_file, &"is not an unencrypted PKCS #8 key in PEM"))?;
        let certs = CertificateDer::pem_file_iter(ca_file)
            .map_err(|error| unusable_ca_file(ca_file, &error))?;
        let cert = certs
            .map_while(Result::ok)
            .find(|der| parse(der).is_ok_and(|cert| is_valid_ca_of(&cert, &key)));
        let reason = format!("is not the key of a valid CA certificate in {}", ca_file.display());
        Self::new(cert.ok_or_else(|| unusable_ca_file(key_file, &reason))?, key)
    }

    fn new(cert: CertificateDer<'static>, key: KeyPair) -> Result<Self, Fault> {
        let expires = parse(&cert)?.validity().not_after.to_datetime().into();
        Ok(Self { issuer: Issuer::from_ca_cert_der(&cert, key).map_err(internal)?, cert, expires })
    }

    /// Returns the CA certificate in PEM.
    #[must_use]
    pub fn cert_pem(&self) -> String {
        let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
        pem::encode_config(&pem::Pem::new("CERTIFICATE", self.cert.to_vec()), config)
    }

    /// Returns the CA's private key in PEM.
    #[must_use]
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Generates a key and certifies it. `hosts` applies only to coordinators, which also get the
    /// loopback names. No certificate outlives the authority.
    ///
    /// # Errors
    /// Fails if a host is neither a DNS name nor an IP address.
    pub fn issue(
        &self,
        identity: &PeerIdentity,
        hosts: &[String],
        valid_for: Duration,
    ) -> Result<IssuedCertificate, Fault> {
        self.issue_until(identity, hosts, SystemTime::now() + valid_for)
    }

    /// Like [`CertificateAuthority::issue`], with an expiry time that may be in the past.
    ///
    /// # Errors
    /// As [`CertificateAuthority::issue`].
    pub fn issue_until(
        &self,
        identity: &PeerIdentity,
        hosts: &[String],
        expires: SystemTime,
    ) -> Result<IssuedCertificate, Fault> {
        let key = KeyPair::generate().map_err(internal)?;
        let cert = self.certify(&key, identity, hosts, Timestamp::now(), expires)?;
        Ok(IssuedCertificate { cert, key: key.serialize_pem() })
    }

    /// Generates a key and certifies it for a web server on a loopback address. The certificate
    /// names no role, so neither members nor clients accept it as a member's.
    ///
    /// # Errors
    /// Fails if the system random number generator fails.
    pub fn issue_for_loopback(&self, name: &str) -> Result<IssuedCertificate, Fault> {
        let key = KeyPair::generate().map_err(internal)?;
        let mut params = self.leaf_params(name, SystemTime::now() + MEMBER_VALIDITY);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.subject_alt_names =
            LOOPBACK_HOSTS.into_iter().map(alternative_name).collect::<Result<_, _>>()?;
        let cert = params.signed_by(&key, &self.issuer).map_err(internal)?.pem() + &self.cert_pem();
        Ok(IssuedCertificate { cert, key: key.serialize_pem() })
    }

    /// Certifies the key of a signing request for [`MEMBER_VALIDITY`], and returns the chain in
    /// PEM.
    ///
    /// # Errors
    /// Fails if the request, its signature or a host is invalid.
    pub fn sign(
        &self,
        request: &str,
        identity: &PeerIdentity,
        hosts: &[String],
    ) -> Result<String, Fault> {
        let request = CertificateSigningRequestParams::from_pem(request).map_err(|error| {
            Fault::new(FaultKind::Configuration, "signing request", error)
                .remedy("send a PKCS #10 request in PEM")
        })?;
        let expires = SystemTime::now() + MEMBER_VALIDITY;
        self.certify(&request.public_key, identity, hosts, Timestamp::now(), expires)
    }

    /// Returns whether this authority issued `certificate` and outlives it.
    #[must_use]
    pub fn can_extend(&self, certificate: &MemberCertificate) -> bool {
        certificate.expires < self.expires && self.has_issued(certificate)
    }

    fn has_issued(&self, certificate: &MemberCertificate) -> bool {
        let (Ok(leaf), Ok(ca)) = (parse(&certificate.der), parse(&self.cert)) else { return false };
        leaf.verify_signature(Some(ca.public_key())).is_ok()
    }

    /// Certifies the key of `old` again, even if it has expired, and returns the chain in PEM.
    ///
    /// # Errors
    /// Fails if this authority did not issue `old`, or a host is invalid.
    pub fn renew(&self, old: &MemberCertificate, valid_for: Duration) -> Result<String, Fault> {
        if !self.has_issued(old) {
            let object = format!("certificate of {}", old.identity);
            return Err(Fault::new(FaultKind::Configuration, object, "was issued by another CA")
                .remedy(Remedy::from("use that CA").or(issue_remedy("replace the certificate"))));
        }
        let cert = parse(&old.der)?;
        let first_issued = Timestamp::from_millisecond(old.first_issued_ms).map_err(internal)?;
        let key = SubjectPublicKeyInfo::from_der(cert.public_key().raw).map_err(internal)?;
        self.certify(&key, &old.identity, &old.hosts, first_issued, SystemTime::now() + valid_for)
    }

    fn certify(
        &self,
        key: &impl PublicKeyData,
        identity: &PeerIdentity,
        hosts: &[String],
        first_issued: Timestamp,
        expires: SystemTime,
    ) -> Result<String, Fault> {
        let name = identity.name.clone().unwrap_or_else(|| identity.role.to_string());
        let mut params = self.leaf_params(&name, expires);
        let unit = format!("{FIRST_ISSUED_PREFIX}{first_issued:.3}");
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.subject_alt_names = vec![SanType::URI(identity.uri().try_into().map_err(internal)?)];
        if identity.role == CertificateRole::Coordinator {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            let hosts = hosts.iter().map(|host| host.trim_matches(['[', ']', ' ']));
            for host in hosts.chain(LOOPBACK_HOSTS).collect::<BTreeSet<_>>() {
                params.subject_alt_names.push(alternative_name(host)?);
            }
        }
        Ok(params.signed_by(key, &self.issuer).map_err(internal)?.pem() + &self.cert_pem())
    }

    fn leaf_params(&self, name: &str, expires: SystemTime) -> CertificateParams {
        let mut params = params(name, expires.min(self.expires));
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params
    }
}

/// Whether `cert` is a currently valid CA certificate that belongs to `key`.
fn is_valid_ca_of(cert: &X509Certificate<'_>, key: &KeyPair) -> bool {
    let public_key = &*cert.public_key().subject_public_key.data;
    cert.is_ca() && cert.validity().is_valid() && public_key == key.der_bytes()
}

fn unusable_ca_file(file: &Path, reason: &dyn Display) -> Fault {
    invalid_file(file, reason)
        .remedy("use the ca.crt and ca.key that `tidewire cluster init` created")
}

impl SigningRequest {
    /// Generates a key and a request for it.
    ///
    /// # Errors
    /// Fails if the system random number generator fails.
    pub fn generate() -> Result<Self, Fault> {
        let key = KeyPair::generate().map_err(internal)?;
        let request = CertificateParams::default().serialize_request(&key).map_err(internal)?;
        Ok(Self { request: request.pem().map_err(internal)?, key: key.serialize_pem() })
    }
}

impl MemberCertificate {
    /// Reads the first certificate in a PEM file, without verifying it.
    ///
    /// # Errors
    /// Fails if the file is unreadable or the certificate names no role.
    pub fn read(file: &Path) -> Result<Self, Fault> {
        let unusable = |reason: &dyn Display| {
            invalid_file(file, reason)
                .remedy(Remedy::from("check the path").or(issue_remedy("create a certificate")))
        };
        let der = CertificateDer::from_pem_file(file).map_err(|error| unusable(&error))?;
        parse(&der).map_err(|fault| unusable(&fault.message))?;
        Self::parse(&der).ok_or_else(|| unusable(&"names no member"))
    }

    /// Reads a certificate without verifying it. Returns `None` unless it names a member.
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let cert = parse(der).ok()?;
        let identity = PeerIdentity::of_certificate(der)?;
        let names = &cert.subject_alternative_name().ok()??.value.general_names;
        let validity = cert.validity();
        let start = validity.not_before.timestamp();
        let end = validity.not_after.timestamp();
        let first_issued = cert.subject().iter_organizational_unit().find_map(|unit| {
            unit.as_str().ok()?.strip_prefix(FIRST_ISSUED_PREFIX)?.parse::<Timestamp>().ok()
        });
        let span = Duration::from_secs(end.abs_diff(start));
        Some(Self {
            identity,
            hosts: names.iter().filter_map(host).collect(),
            expires: validity.not_after.to_datetime().into(),
            // Do not count the time by which the authority backdates a certificate.
            lifetime: if span > CLOCK_SKEW { span - CLOCK_SKEW } else { span },
            first_issued_ms: first_issued.map_or(start * 1_000, Timestamp::as_millisecond),
            der: der.to_vec().into(),
        })
    }
}

fn params(common_name: &str, expires: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    // Use a random serial number. rcgen would derive it from the key, so a renewed certificate
    // would repeat the old number.
    params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
    params.not_before = (SystemTime::now().min(expires) - CLOCK_SKEW).into();
    params.not_after = expires.into();
    params
}

fn alternative_name(host: &str) -> Result<SanType, Fault> {
    if let Ok(address) = host.parse() {
        return Ok(SanType::IpAddress(address));
    }
    if ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_err() {
        let reason = "is not a DNS name or an IP address";
        return Err(Fault::new(FaultKind::Configuration, format!("host `{host}`"), reason)
            .remedy("write it without a scheme or port, such as c1.example or 10.0.0.1"));
    }
    Ok(SanType::DnsName(host.trim_end_matches('.').try_into().map_err(internal)?))
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    }
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Fault> {
    X509Certificate::from_der(der).map(|(_, cert)| cert).map_err(internal)
}

fn issue_remedy(purpose: &str) -> Remedy {
    Remedy::run(
        format!("{purpose} (for a coordinator, replace --node with --coordinator)"),
        "tidewire cluster issue-cert --ca-dir CA_DIR --node NAME --out DIR",
    )
}

fn invalid_file(file: &Path, reason: &dyn Display) -> Fault {
    Fault::new(FaultKind::Configuration, format!("file {}", file.display()), reason)
}

fn internal(error: impl Display) -> Fault {
    Fault::new(FaultKind::Internal, "certificate", error)
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("expires", &self.expires).finish_non_exhaustive()
    }
}

impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("cert", &self.cert).finish_non_exhaustive()
    }
}

impl fmt::Debug for SigningRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningRequest").field("request", &self.request).finish_non_exhaustive()
    }
}

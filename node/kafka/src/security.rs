//! Converts TLS and SASL settings to librdkafka properties.
//!
//! Broker certificates are always verified, against the system trust store if `ca` is not set. Host
//! names are verified unless `skipHostnameVerification` is set. Keys and certificates are passed as
//! PEM text, never as paths.

mod kerberos;
mod renewal;
mod token;

pub(crate) use renewal::log_in;
use tidewire_login::ResolvedCertificates;
use tidewire_secret::resolve;
use tidewire_shared::documents::spec::{
    KafkaSecurity, Sasl, SaslMechanism, SaslPassword, SecurityProtocol,
};
use tidewire_shared::{Fault, FaultKind, Secret};
pub use token::obtain_token;

use crate::side::ClusterSide;

/// librdkafka properties whose values are redacted in output.
pub(crate) type SecretProperties = Vec<(&'static str, Secret)>;

/// The resolved TLS settings, as PEM.
#[derive(Debug)]
pub struct TlsSettings<'a> {
    /// The certificates to trust instead of the system's.
    pub ca: Option<&'a Secret>,
    /// The client's certificate chain.
    pub cert: Option<&'a Secret>,
    /// The client's private key.
    pub key: Option<&'a Secret>,
    /// Whether a broker's certificate must name its host.
    pub verifies_host_name: bool,
}

impl<'a> TlsSettings<'a> {
    /// Returns `None` unless the listener uses TLS. [`add_tls`] always sets the identification
    /// algorithm, so that property shows whether it does.
    pub(crate) fn of(properties: &'a SecretProperties) -> Option<Self> {
        let identification = value(properties, "ssl.endpoint.identification.algorithm")?;
        let [ca, cert, key] = ["ssl.ca.pem", "ssl.certificate.pem", "ssl.key.pem"]
            .map(|name| value(properties, name));
        Some(Self { ca, cert, key, verifies_host_name: identification.expose() != "none" })
    }
}

pub(crate) fn value<'a>(properties: &'a SecretProperties, key: &str) -> Option<&'a Secret> {
    properties.iter().find(|(name, _)| *name == key).map(|(_, value)| value)
}

/// Resolves the secrets in `security` and returns the librdkafka properties.
///
/// # Errors
///
/// `NodeState` if a secret is missing, a login error if it is empty or not PEM, and `Configuration`
/// for other invalid settings.
pub(crate) fn properties(
    security: &KafkaSecurity,
    side: ClusterSide,
) -> Result<SecretProperties, Fault> {
    let protocol: &str = security.protocol.into();
    let mut properties = vec![plain("security.protocol", protocol)];
    if matches!(security.protocol, SecurityProtocol::Ssl | SecurityProtocol::SaslSsl) {
        add_tls(security, side, &mut properties)?;
    }
    if matches!(security.protocol, SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl) {
        let Some(sasl) = &security.sasl else {
            let message = format!("protocol {protocol} requires SASL credentials");
            let object = side.key("security");
            return Err(Fault::new(FaultKind::Configuration, object, message)
                .remedy("add mechanism, user and password"));
        };
        match sasl {
            Sasl::Password(login) => add_password(login, side, &mut properties)?,
            Sasl::Token(_) => properties.push(plain("sasl.mechanism", "OAUTHBEARER")),
            Sasl::Kerberos(login) => properties.extend(kerberos::properties(login)),
        }
    }
    Ok(properties)
}

fn plain(name: &'static str, value: &str) -> (&'static str, Secret) {
    (name, Secret::new(value.to_owned()))
}

fn add_tls(
    security: &KafkaSecurity,
    side: ClusterSide,
    properties: &mut SecretProperties,
) -> Result<(), Fault> {
    properties.push(plain("enable.ssl.certificate.verification", "true"));
    let identification = if security.skip_hostname_verification { "none" } else { "https" };
    properties.push(plain("ssl.endpoint.identification.algorithm", identification));
    let ResolvedCertificates { ca, cert, key } =
        ResolvedCertificates::of_kafka(security, &side.key("security"))?;
    match ca {
        Some(ca) => properties.push(("ssl.ca.pem", pem(ca, side, "ca", "CERTIFICATE")?)),
        None => properties.push(plain("ssl.ca.location", "probe")),
    }
    match (cert, key) {
        (Some(cert), Some(key)) => {
            properties.push(("ssl.certificate.pem", pem(cert, side, "cert", "CERTIFICATE")?));
            properties.push(("ssl.key.pem", pem(key, side, "key", "PRIVATE KEY")?));
        }
        (None, None) => {}
        _ => {
            return Err(invalid_setting(
                side,
                "cert",
                "a client certificate needs both cert and key",
            ));
        }
    }
    Ok(())
}

fn add_password(
    login: &SaslPassword,
    side: ClusterSide,
    properties: &mut SecretProperties,
) -> Result<(), Fault> {
    let mechanism = match login.mechanism {
        SaslMechanism::ScramSha256 => "SCRAM-SHA-256",
        SaslMechanism::ScramSha512 => "SCRAM-SHA-512",
        _ => "PLAIN",
    };
    let password = resolve(&login.password)?;
    if password.expose().contains('\0') {
        return Err(invalid_setting(side, "password", "contains a NUL byte"));
    }
    if password.expose().is_empty() {
        return Err(incomplete_secret(side, "password", "is empty"));
    }
    properties.push(plain("sasl.mechanism", mechanism));
    properties.push(plain("sasl.username", &login.user));
    properties.push(("sasl.password", password));
    Ok(())
}

/// Checks that `text` contains a PEM block of type `kind`.
fn pem(text: Secret, side: ClusterSide, field: &str, kind: &str) -> Result<Secret, Fault> {
    let has_block =
        text.expose().lines().any(|line| is_pem_begin_line(line.trim_end()) && line.contains(kind));
    if has_block {
        Ok(text)
    } else {
        Err(incomplete_secret(side, field, format_args!("does not contain a PEM-encoded {kind}")))
    }
}

fn is_pem_begin_line(line: &str) -> bool {
    line.starts_with("-----BEGIN ") && line.ends_with("-----")
}

/// Returns a retryable error, because the secret file may be in the middle of a rotation.
fn incomplete_secret(side: ClusterSide, field: &str, message: impl std::fmt::Display) -> Fault {
    Fault { kind: side.login(), ..invalid_setting(side, field, message) }
}

fn invalid_setting(side: ClusterSide, field: &str, message: impl std::fmt::Display) -> Fault {
    let object = side.key(&format!("security.{field}"));
    Fault::new(FaultKind::Configuration, object, message)
        .remedy("provide matching PEM files and a single-line password")
}

#[cfg(test)]
mod tests {
    use tidewire_shared::SecretRef;

    use super::*;

    const CERT: &str = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";

    fn value(properties: &SecretProperties, key: &str) -> Option<String> {
        super::value(properties, key).map(|value| value.expose().to_owned())
    }

    fn sasl(mechanism: SaslMechanism) -> Option<Sasl> {
        Some(tidewire_samples::sasl(mechanism, "u", "p w"))
    }

    #[test]
    fn sets_credentials_for_each_sasl_mechanism() {
        for (mechanism, expected) in [
            (SaslMechanism::Plain, "PLAIN"),
            (SaslMechanism::ScramSha256, "SCRAM-SHA-256"),
            (SaslMechanism::ScramSha512, "SCRAM-SHA-512"),
        ] {
            let protocol = SecurityProtocol::SaslPlaintext;
            let security =
                KafkaSecurity { protocol, sasl: sasl(mechanism), ..KafkaSecurity::default() };
            let properties = properties(&security, ClusterSide::Target).expect("properties");
            assert_eq!(value(&properties, "sasl.mechanism").as_deref(), Some(expected));
            assert_eq!(value(&properties, "sasl.password").as_deref(), Some("p w"));
            assert!(!format!("{properties:?}").contains("p w"));
            assert_eq!(value(&properties, "ssl.ca.location"), None);
        }
    }

    #[test]
    fn verifies_brokers_with_ca_or_system_store() {
        let mut security =
            KafkaSecurity { protocol: SecurityProtocol::Ssl, ..KafkaSecurity::default() };
        let without = properties(&security, ClusterSide::Target).expect("properties");
        assert_eq!(value(&without, "ssl.ca.location").as_deref(), Some("probe"));
        security.ca = Some(SecretRef::Value(CERT.to_owned()));
        let with = properties(&security, ClusterSide::Target).expect("properties");
        assert_eq!(value(&with, "ssl.ca.location"), None);
        assert_eq!(value(&with, "ssl.ca.pem").as_deref(), Some(CERT));
        let checks = "enable.ssl.certificate.verification";
        assert_eq!(value(&with, checks).as_deref(), Some("true"));
    }

    #[test]
    fn rejects_invalid_pem_without_printing_it() {
        let mut security =
            KafkaSecurity { protocol: SecurityProtocol::Ssl, ..KafkaSecurity::default() };
        security.ca = Some(SecretRef::Value("hunter2".to_owned()));
        let fault = properties(&security, ClusterSide::Target).expect_err("no PEM");
        assert_eq!(
            fault.kind,
            FaultKind::TargetLogin,
            "retryable, because the file may be mid-rotation"
        );
        assert_eq!(fault.object, "target.security.ca");
        assert!(!fault.message.contains("hunter2"));
        security.ca = None;
        security.cert = Some(SecretRef::Value(CERT.to_owned()));
        assert_eq!(
            properties(&security, ClusterSide::Target).expect_err("cert without key").kind,
            FaultKind::Configuration
        );
    }
}

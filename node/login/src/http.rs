//! The HTTP client for token endpoints and schema registries.

use std::time::Duration;

use tidewire_shared::{Fault, FaultKind, Secret};
use ureq::Agent;
use ureq::config::ConfigBuilder;
use ureq::tls::{Certificate, ClientCert, PemItem, PrivateKey, RootCerts, TlsConfig, parse_pem};
use ureq::typestate::AgentScope;

use crate::ResolvedCertificates;

/// The time limit of one request.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// Configures a client that follows no redirects, and returns responses with any status. `section`
/// is the document key of the certificates.
///
/// # Errors
/// `Configuration` if a certificate or key is invalid.
pub fn client(
    certificates: &ResolvedCertificates,
    section: &str,
) -> Result<ConfigBuilder<AgentScope>, Fault> {
    let invalid = |key: &str| {
        Fault::new(FaultKind::Configuration, format!("{section}.{key}"), "is not valid PEM")
            .remedy("provide it in PEM format without a passphrase, or as a Java key store")
    };
    let roots = match &certificates.ca {
        Some(ca) => parse_certificates(ca).ok_or_else(|| invalid("ca"))?,
        None => default_roots(),
    };
    let mut tls = TlsConfig::builder().root_certs(RootCerts::from(roots));
    if let Some((cert, key)) = certificates.cert.as_ref().zip(certificates.key.as_ref()) {
        let key = PrivateKey::from_pem(key.expose().as_bytes()).map_err(|_| invalid("key"))?;
        let chain = parse_certificates(cert).ok_or_else(|| invalid("cert"))?;
        tls = tls.client_cert(Some(ClientCert::new_with_certs(&chain, key)));
    }
    Ok(Agent::config_builder()
        .tls_config(tls.build())
        .http_status_as_error(false)
        .max_redirects(0)
        .max_redirects_will_error(false)
        .timeout_global(Some(TIMEOUT))
        .user_agent(concat!("tidewire/", env!("CARGO_PKG_VERSION"))))
}

fn default_roots() -> Vec<Certificate<'static>> {
    let roots = tidewire_tls::roots::system_and_public();
    roots.iter().map(|der| Certificate::from_der(der).to_owned()).collect()
}

/// Returns the certificates in a PEM text, or `None` if it has no valid one.
fn parse_certificates(pem: &Secret) -> Option<Vec<Certificate<'static>>> {
    let certificates = parse_pem(pem.expose().as_bytes()).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    Some(certificates.collect::<Vec<_>>()).filter(|certificates| !certificates.is_empty())
}

//! A test certificate authority that issues server and client certificates.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Error, Result};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, SigningKey as _, date_time_ymd,
};
use x509_cert::der::asn1::BitString;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::{Certificate, Version};

use crate::process;

/// A self-signed certificate authority.
#[derive(Debug)]
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key, both PEM.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate.
    pub cert: String,
    /// The private key, in PKCS #8 format.
    pub key: String,
}

impl Authority {
    /// Creates an authority with a new key. Authorities with the same name are unrelated.
    pub fn new(name: &str) -> Result<Self> {
        let mut params = CertificateParams::new([])?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Ok(Self(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?))
    }

    /// Returns the CA certificate in PEM format.
    #[must_use]
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Issues a server certificate for the given host names and IP addresses.
    pub fn server(&self, names: &[&str]) -> Result<Identity> {
        self.sign(server(names)?)
    }

    /// Like [`Authority::server`], but the certificate has expired.
    pub fn expired_server(&self, names: &[&str]) -> Result<Identity> {
        let mut params = server(names)?;
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2021, 1, 1);
        self.sign(params)
    }

    /// Issues a client certificate with the given common name.
    pub fn client(&self, name: &str) -> Result<Identity> {
        let mut params = CertificateParams::new([])?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    /// Reissues a certificate as X.509 version 1, without extensions. `openssl x509 -req` produces
    /// these before OpenSSL 3.2.
    pub fn reissue_as_v1(&self, identity: Identity) -> Result<Identity> {
        let mut cert =
            Certificate::from_der(pem::parse(&identity.cert)?.contents()).map_err(Error::msg)?;
        cert.tbs_certificate.version = Version::V1;
        cert.tbs_certificate.extensions = None;
        let signature = self.0.key().sign(&cert.tbs_certificate.to_der().map_err(Error::msg)?)?;
        cert.signature = BitString::from_bytes(&signature).map_err(Error::msg)?;
        let cert = pem::Pem::new("CERTIFICATE", cert.to_der().map_err(Error::msg)?);
        Ok(Identity { cert: pem::encode(&cert), ..identity })
    }

    fn sign(&self, params: CertificateParams) -> Result<Identity> {
        let key = KeyPair::generate()?;
        Ok(Identity { cert: params.signed_by(&key, &self.0)?.pem(), key: key.serialize_pem() })
    }
}

fn server(names: &[&str]) -> Result<CertificateParams> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names)?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}

/// Writes a Java store of type `kind`, `JKS` or `PKCS12`, with the JDK's keytool. It has the key of
/// `identity` under `password`, or else the certificate of `authority`. The password of a JKS store
/// is another one.
pub fn write_store(
    path: &Path,
    kind: &str,
    password: &str,
    authority: &Authority,
    identity: Option<&Identity>,
) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let run = |program: &str, arguments: &str| {
        process::run(Command::new(program).current_dir(&folder).args(arguments.split(' ')))
            .map(drop)
    };
    let own = if kind == "JKS" { "another" } else { password };

    match identity {
        Some(Identity { cert, key }) => {
            fs::write(folder.path().join("pem"), format!("{key}{cert}{}", authority.pem()))?;
            run(
                "openssl",
                &format!("pkcs12 -export -in pem -out p12 -name client -passout pass:{password}"),
            )?;
            let target = format!(
                "-destkeystore store -deststoretype {kind} -deststorepass {own} -destkeypass {password}"
            );
            run(
                "keytool",
                &format!(
                    "-importkeystore -srckeystore p12 -srcstorepass {password} -srcalias client {target}"
                ),
            )?;
        }
        None => {
            fs::write(folder.path().join("pem"), authority.pem())?;
            run(
                "keytool",
                &format!(
                    "-importcert -noprompt -file pem -keystore store -storetype {kind} -storepass {own}"
                ),
            )?;
        }
    }

    Ok(fs::copy(folder.path().join("store"), path).map(drop)?)
}

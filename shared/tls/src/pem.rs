//! Reads certificates and keys from PEM files. Errors name the file and never quote its content.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use tidewire_shared::{Fault, FaultKind, Remedy};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The content of a PEM file at one point in time.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct PemFile {
    label: String,
    text: String,
}

impl PemFile {
    /// Wraps text that has no file. `kind` describes it in errors.
    pub(crate) fn new(kind: &str, text: String) -> Self {
        Self { label: kind.to_owned(), text }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Reads a file. `kind` describes it in errors.
    pub(crate) fn read(kind: &str, path: &Path) -> Result<Self, Fault> {
        let mut file = Self { label: format!("{kind} {}", path.display()), text: String::new() };
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| {
                file.fault(format_args!("cannot be read: {error}"))
                    .remedy("check the path, and that this user may read the file")
            })?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(file.fault("is larger than 1 MiB").remedy("check the path"));
        }
        // Editors add byte order marks, and text that is pasted from YAML is indented.
        for line in String::from_utf8_lossy(&bytes).lines() {
            file.text.extend([line.trim_start_matches('\u{feff}').trim(), "\n"]);
        }
        Ok(file)
    }

    pub(crate) fn fault(&self, message: impl fmt::Display) -> Fault {
        Fault::new(FaultKind::Configuration, &self.label, message)
    }

    /// Returns the file's certificates, of which there is at least one.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Fault> {
        let parsed: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(self.text.as_bytes()).collect();
        match parsed {
            Ok(all) if all.is_empty() => Err(self.fault("contains no PEM certificate").remedy(
                Remedy::from("use a file with a BEGIN CERTIFICATE line").or(Remedy::run(
                    "convert a DER file",
                    "openssl x509 -inform der -in FILE -out NEW_FILE",
                )),
            )),
            Ok(all)
                if all.iter().all(|certificate| {
                    x509_parser::parse_x509_certificate(certificate).is_ok()
                }) =>
            {
                Ok(all)
            }
            _ => Err(self.fault("is incomplete or damaged").remedy("copy the file again")),
        }
    }

    /// Returns the file's certificates as trust anchors.
    pub(crate) fn roots(&self) -> Result<Arc<RootCertStore>, Fault> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots.add(certificate).map_err(|error| {
                self.fault(error).remedy("remove the unusable certificate from the file")
            })?;
        }
        Ok(Arc::new(roots))
    }

    /// Pairs the file's certificate chain with its private key.
    pub(crate) fn with_key(&self, key: &Self) -> Result<CertifiedKey, Fault> {
        let certified = CertifiedKey::new(self.certificates()?, key.signing_key()?);
        match certified.keys_match() {
            Ok(()) => Ok(certified),
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err(key.fault(format_args!("does not match {}", self.label)).remedy(
                    "use the key that the certificate was issued for; in a chain, put that \
                     certificate first",
                ))
            }
            Err(error) => Err(self
                .fault(error)
                .remedy("use an X.509 version 3 certificate with subject alternative names")),
        }
    }

    fn signing_key(&self) -> Result<Arc<dyn SigningKey>, Fault> {
        if self.text.contains("BEGIN ENCRYPTED") || self.text.contains(",ENCRYPTED") {
            let remedy =
                Remedy::run("remove the passphrase", "openssl pkey -in FILE -out NEW_FILE");
            return Err(self.fault("is encrypted").remedy(remedy));
        }
        let der = PrivateKeyDer::from_pem_slice(self.text.as_bytes()).map_err(|_| {
            self.fault("contains no complete PEM private key")
                .remedy("use a PEM file with a PKCS#8, PKCS#1 or SEC1 key")
        })?;
        rustls::crypto::ring::sign::any_supported_type(&der).map_err(|_| {
            self.fault("has an unsupported type or size")
                .remedy("use ECDSA P-256 or P-384, Ed25519, or RSA with 2048, 3072 or 4096 bits")
        })
    }
}

//! Keeps a certificate that the cluster has renewed.
//!
//! The renewed certificate replaces the configured file if that file is writable. Service managers
//! and container engines usually mount the file read-only, so the renewal otherwise goes into the
//! state directory, and as a last resort stays in memory. A renewal that is kept there has the
//! fingerprint of the configured certificate, and is ignored once an operator replaces the
//! configured certificate.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;
use tidewire_shared::Fault;

use crate::material::{CertificateFiles, TlsMaterial};
use crate::pem::PemFile;
use crate::verify::fingerprint;
use crate::{CertificateRole, TlsConfig};

const KIND: &str = "renewed certificate";

/// The renewal that stands in for a member's configured certificate, if there is one.
pub(crate) struct CertificateRenewal {
    /// The file in the state directory.
    path: Option<PathBuf>,
    cert: Option<PemFile>,
    /// Whether `cert` survives a restart.
    is_stored: bool,
}

impl CertificateRenewal {
    /// Reads the stored renewal. Without `data_dir`, uses the state directory that systemd names.
    pub(crate) fn read(data_dir: Option<&Path>, role: CertificateRole, name: &str) -> Self {
        let dir = data_dir.map(Path::to_owned).or_else(systemd_state_directory);
        let path = dir.map(|dir| dir.join(format!("renewed-{role}-{name}.crt")));
        let cert = path.as_ref().and_then(|path| PemFile::read(KIND, path).ok());
        Self { path, cert, is_stored: true }
    }

    /// Validates the configured files, with this renewal as their certificate if it applies.
    pub(crate) fn apply(
        &self,
        files: &CertificateFiles,
        role: CertificateRole,
        name: &str,
    ) -> Result<TlsMaterial, Fault> {
        let heading = heading(files);
        let renewed = self.cert.clone().filter(|cert| cert.text().starts_with(&heading));
        let validated = renewed.and_then(|cert| files.with_cert(cert).validate(role, name).ok());
        let Some(mut material) = validated else {
            return files.validate(role, name);
        };
        // Report the expiry of the configured certificate if it is still needed: after a restart if
        // the renewal is not stored, or by new members if the certificate is shared.
        if !self.is_stored || material.certificate.identity.name.is_none() {
            material.expiry.certificate = files.certificate_expiry();
        }
        Ok(TlsMaterial { files: files.clone(), ..material })
    }

    /// Stores a valid renewal of the certificate in `files`.
    pub(crate) fn store(&mut self, config: &TlsConfig, files: &CertificateFiles, pem: &str) {
        let Err(error) = replace_configured(&config.cert, files, pem) else { return };
        let text = heading(files) + pem;
        let stored = self.path.as_ref().map_or(Err(error), |path| write(path, &text));
        if let Err(error) = &stored {
            tracing::warn!(
                %error,
                "cannot store the renewed certificate, so a restart will lose it; make {} writable, \
                 or set STATE_DIRECTORY to a writable directory",
                config.cert.display()
            );
        }
        self.cert = Some(PemFile::new(KIND, text));
        self.is_stored = stored.is_ok();
    }
}

fn systemd_state_directory() -> Option<PathBuf> {
    let directories = std::env::var_os("STATE_DIRECTORY")?;
    std::env::split_paths(&directories).next()
}

/// Returns the first line of a renewal that is kept apart from the configured file. It has the
/// fingerprint of the configured certificate, and so tells which certificate was renewed.
fn heading(files: &CertificateFiles) -> String {
    let digest = fingerprint(files.cert.text().as_bytes()).map(|byte| format!("{byte:02x}"));
    format!("Renews {}\n", digest.concat())
}

/// Overwrites the configured certificate file with `pem`. Fails if the file is read-only, or if it
/// also holds the key or the CAs, which would be lost.
fn replace_configured(path: &Path, files: &CertificateFiles, pem: &str) -> io::Result<()> {
    if files.cert.text().contains("PRIVATE KEY") || files.cert.text() == files.ca.text() {
        return Err(io::Error::other("the certificate's file also holds the key or the CAs"));
    }
    if fs::metadata(path)?.permissions().readonly() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    write(&path.canonicalize()?, pem)
}

/// Creates or replaces a file atomically, and keeps its permissions.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let dir = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let mut staged = NamedTempFile::new_in(dir)?;
    staged.write_all(text.as_bytes())?;
    if let Ok(old) = fs::metadata(path) {
        staged.as_file().set_permissions(old.permissions())?;
    }
    staged.as_file().sync_all()?;
    staged.persist(path)?;
    File::open(dir)?.sync_all()
}

//! The names of credential files, shared by `cluster init`, enrollment and `dev --secure`.

use std::path::Path;

use tidewire_client::CommandError;
use tidewire_tls::issue::{CertificateAuthority, IssuedCertificate};
use tidewire_tls::{ClusterTlsMode, TlsConfig};

use crate::private_file;

pub(crate) const CA_CERT: &str = "ca.crt";
pub(crate) const CA_KEY: &str = "ca.key";
pub(crate) const CERT: &str = "tls.crt";
pub(crate) const KEY: &str = "tls.key";
pub(crate) const SECRET_KEY: &str = "secret.key";
pub(crate) const ADMIN_TOKEN: &str = "admin.token";
/// The subdirectory with the administrator's files.
pub(crate) const ADMIN_DIR: &str = "admin";

/// Returns the TLS settings of the member whose credentials are in `dir`.
pub(crate) fn tls_config(dir: &Path) -> TlsConfig {
    let [ca, cert, key] = [CA_CERT, CERT, KEY].map(|name| dir.join(name));
    TlsConfig { ca, cert, key, mode: ClusterTlsMode::Require }
}

/// Stores a member's credentials. The certificate comes last, so it marks a complete directory.
pub(crate) fn store_member(
    dir: &Path,
    ca: &str,
    issued: &IssuedCertificate,
) -> Result<(), CommandError> {
    private_file::replace(&dir.join(CA_CERT), ca)?;
    private_file::replace(&dir.join(KEY), &issued.key)?;
    private_file::replace(&dir.join(CERT), &issued.cert)
}

pub(crate) fn store_authority(
    dir: &Path,
    authority: &CertificateAuthority,
) -> Result<(), CommandError> {
    private_file::create(&dir.join(CA_KEY), authority.key_pem())?;
    private_file::create(&dir.join(CA_CERT), authority.cert_pem())
}

pub(crate) fn load_authority(dir: &Path) -> Result<CertificateAuthority, CommandError> {
    Ok(CertificateAuthority::load(&dir.join(CA_CERT), &dir.join(CA_KEY))?)
}

/// Fails unless `dir` is missing or empty. The root of a new volume counts as empty.
pub(crate) fn require_empty(dir: &Path) -> Result<(), CommandError> {
    if dir.read_dir().into_iter().flatten().flatten().all(|entry| entry.file_name() == "lost+found")
    {
        return Ok(());
    }
    let reason = "is not empty, and existing credentials are never overwritten";
    Err(CommandError::refused(format!("directory {}", dir.display()), reason)
        .remedy("choose a new or empty directory"))
}

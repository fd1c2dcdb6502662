//! The server's side of HTTPS for browsers, with a certificate from any CA.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::ServerConfig;
use rustls::sign::SingleCertAndKey;
use tidewire_shared::Fault;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;

use crate::ServerStream;
use crate::pem::PemFile;
use crate::verify::PROVIDER;

/// The files are read again for the first connection after this time.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Accepts TLS connections with the current contents of a certificate file and a key file.
#[derive(Debug)]
pub struct HttpsAcceptor {
    cert: PathBuf,
    key: PathBuf,
    /// The configuration, and when the files were last read.
    current: Mutex<(Arc<ServerConfig>, Instant)>,
}

impl HttpsAcceptor {
    /// Loads a certificate chain and its private key.
    ///
    /// # Errors
    /// If a file is unusable, or the key does not belong to the certificate.
    pub fn load(cert: &Path, key: &Path) -> Result<Self, Fault> {
        let current = Mutex::new((read(cert, key)?, Instant::now()));
        Ok(Self { cert: cert.to_owned(), key: key.to_owned(), current })
    }

    /// Completes the handshake. The caller applies a timeout.
    ///
    /// # Errors
    /// If the connection breaks, or the client does not speak TLS or rejects the certificate.
    pub async fn accept(&self, tcp: TcpStream) -> io::Result<ServerStream> {
        let stream = TlsAcceptor::from(self.config_at(Instant::now())).accept(tcp).await?;
        Ok(Either::Right(Box::new(stream)))
    }

    fn config_at(&self, now: Instant) -> Arc<ServerConfig> {
        let (config, read_at) = &mut *self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if now >= *read_at + RELOAD_INTERVAL {
            *read_at = now;
            match read(&self.cert, &self.key) {
                Ok(new) => *config = new,
                Err(fault) => tracing::warn!("keeping the previous HTTPS certificate: {fault}"),
            }
        }
        Arc::clone(config)
    }
}

fn read(cert: &Path, key: &Path) -> Result<Arc<ServerConfig>, Fault> {
    let cert = PemFile::read("certificate", cert)?;
    let key = cert.with_key(&PemFile::read("private key", key)?)?;
    let config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_safe_default_protocol_versions()
        .map_err(|error| cert.fault(error))?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::issue::CertificateAuthority;

    #[test]
    fn renewed_files_take_effect_only_as_a_matching_pair() {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = (dir.path().join("cert"), dir.path().join("key"));
        let authority = CertificateAuthority::generate().unwrap();
        let [old, new] = ["old", "new"].map(|name| authority.issue_for_loopback(name).unwrap());
        fs::write(&cert, old.cert).unwrap();
        fs::write(&key, old.key).unwrap();
        let acceptor = HttpsAcceptor::load(&cert, &key).unwrap();
        let after = |intervals| acceptor.config_at(Instant::now() + RELOAD_INTERVAL * intervals);
        let first = after(0);

        fs::write(&cert, new.cert).unwrap();
        assert!(HttpsAcceptor::load(&cert, &key).unwrap_err().message.contains("does not match"));
        assert!(Arc::ptr_eq(&after(1), &first));
        fs::write(&key, new.key).unwrap();
        assert!(!Arc::ptr_eq(&after(2), &first));
    }
}

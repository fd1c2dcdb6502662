//! Keeps a member's certificate, key and trusted CAs current while it runs.
//!
//! The files are polled and compared by content, which also detects the symbolic link swap that
//! Kubernetes uses to update a mounted secret. The three files take effect together or not at all.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use tidewire_shared::{Fault, FaultKind};
use tokio::sync::watch::Sender;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::issue::MemberCertificate;
use crate::material::{CertificateFiles, TlsMaterial};
use crate::pem::PemFile;
use crate::renewal::CertificateRenewal;
use crate::verify::format_time;
use crate::{CertificateExpiry, CertificateRole, ClusterTlsMode, TlsConfig};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a warning is repeated while its cause persists.
const WARNING_INTERVAL: Duration = Duration::from_secs(3_600);
/// A certificate with less than this time left causes a warning.
pub const EXPIRY_WARNING: Duration = Duration::from_hours(30 * 24);
/// How often a member reports its certificate to the leader, and the time limit of a report.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failed report, which usually means that there is no leader.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

type RevocationRule = Box<dyn Fn(&MemberCertificate) -> bool + Send + Sync>;

/// A member's current certificate and trusted CAs. Clones share them.
#[derive(Clone)]
pub struct MemberCredentials(Arc<Shared>);

struct Shared {
    config: TlsConfig,
    role: CertificateRole,
    name: String,
    current: RwLock<Arc<TlsMaterial>>,
    /// Locked while `current` is being replaced.
    renewal: Mutex<CertificateRenewal>,
    is_revoked: Sender<RevocationRule>,
    reload_stopped: CancellationToken,
}

impl MemberCredentials {
    /// Loads a member's files, and reloads them on a thread that ends with the last clone.
    ///
    /// # Errors
    /// If a file is unusable, or peers would not accept the certificate as this member's.
    pub fn load(config: &TlsConfig, role: CertificateRole, name: &str) -> Result<Self, Fault> {
        Self::load_in(None, config, role, name)
    }

    /// Like [`MemberCredentials::load`]. Renewals of a read-only certificate are kept in
    /// `data_dir`, or without one in the directory that the variable `STATE_DIRECTORY` names.
    ///
    /// # Errors
    /// As [`MemberCredentials::load`].
    pub fn load_in(
        data_dir: Option<&Path>,
        config: &TlsConfig,
        role: CertificateRole,
        name: &str,
    ) -> Result<Self, Fault> {
        let renewal = CertificateRenewal::read(data_dir, role, name);
        let shared = Arc::new(Shared {
            config: config.clone(),
            role,
            name: name.to_owned(),
            current: RwLock::new(Arc::new(renewal.apply(
                &CertificateFiles::read(config)?,
                role,
                name,
            )?)),
            renewal: Mutex::new(renewal),
            is_revoked: Sender::new(Box::new(|_| false)),
            reload_stopped: CancellationToken::new(),
        });

        let running = shared.reload_stopped.clone().drop_guard();
        let weak = Arc::downgrade(&shared);
        std::thread::Builder::new()
            .name("tls-reload".to_owned())
            .spawn(move || {
                poll_files(&weak);
                drop(running);
            })
            .map_err(|error| Fault::new(FaultKind::Internal, "certificate reload thread", error))?;
        Ok(Self(shared))
    }

    /// Waits until the thread that reloads the files has stopped, which only a panic causes.
    pub async fn reload_stopped(self) {
        self.0.reload_stopped.cancelled().await;
    }

    /// Returns the configured mode.
    #[must_use]
    pub fn mode(&self) -> ClusterTlsMode {
        self.0.config.mode
    }

    /// Returns the certificate in use.
    #[must_use]
    pub fn certificate(&self) -> Arc<MemberCertificate> {
        Arc::clone(&self.current().certificate)
    }

    /// Returns when the member's certificates expire.
    #[must_use]
    pub fn expiry(&self) -> CertificateExpiry {
        self.current().expiry
    }

    /// Returns the certificates of all trusted CAs.
    #[must_use]
    pub fn ca_pem(&self) -> String {
        self.current().ca_pem.clone()
    }

    /// Returns the fingerprint with which [`crate::Dialer::pinned`] accepts this coordinator.
    #[must_use]
    pub fn ca_fingerprint(&self) -> [u8; 32] {
        self.current().ca_fingerprint
    }

    /// Sets the rule that tells which certificates of other members are revoked.
    pub fn set_revoked(&self, rule: impl Fn(&MemberCertificate) -> bool + Send + Sync + 'static) {
        drop(self.0.is_revoked.send_replace(Box::new(rule)));
    }

    /// Returns whether another member's certificate is revoked.
    #[must_use]
    pub fn is_revoked(&self, certificate: &MemberCertificate) -> bool {
        self.0.is_revoked.borrow()(certificate)
    }

    /// Waits until another member's certificate is revoked.
    pub async fn until_revoked(&self, certificate: &MemberCertificate) {
        let mut rules = self.0.is_revoked.subscribe();
        // `self` holds the sender, so the wait cannot fail.
        drop(rules.wait_for(|is_revoked| is_revoked(certificate)).await);
    }

    /// Calls `report` periodically, and installs each certificate that it returns. Never returns.
    pub async fn keep_renewed<F>(&self, report: impl Fn(CertificateExpiry) -> F)
    where
        F: Future<Output = Result<Option<String>, Status>>,
    {
        let mut rejected = Warning::default();
        loop {
            let answer = tokio::time::timeout(REPORT_INTERVAL, report(self.expiry())).await;
            let pause = match answer {
                Ok(Ok(renewed)) => {
                    let fault = renewed.and_then(|pem| self.install(&pem).err());
                    rejected.update(
                        fault.map(|fault| format!("cannot use the renewed certificate: {fault}")),
                    );
                    REPORT_INTERVAL
                }
                // Log only at debug level. If reports keep failing, the warning about the
                // certificate's expiry alerts the operator.
                failure => {
                    tracing::debug!(?failure, "could not report the certificate to the leader");
                    REPORT_RETRY_INTERVAL
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Stores a renewal of the certificate in use, and switches to it.
    pub(crate) fn install(&self, pem: &str) -> Result<(), Fault> {
        let Shared { config, role, name, .. } = &*self.0;
        let mut renewal = self.renewal();
        let files = CertificateFiles::read(config)?;
        if files != self.current().files {
            return Err(files.cert.fault("is being replaced"));
        }
        files.with_cert(PemFile::new("certificate", pem.to_owned())).validate(*role, name)?;
        renewal.store(config, &files, pem);
        self.switch_to(renewal.apply(&CertificateFiles::read(config)?, *role, name)?, "renewed");
        Ok(())
    }

    fn renewal(&self) -> MutexGuard<'_, CertificateRenewal> {
        self.0.renewal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn switch_to(&self, material: TlsMaterial, verb: &str) {
        let expires = format_time(material.expiry.certificate);
        *self.0.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(material);
        tracing::info!(expires, "{verb} the TLS certificates");
    }

    pub(crate) fn current(&self) -> Arc<TlsMaterial> {
        Arc::clone(&self.0.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Switches to `files` if they are new and valid.
    pub(crate) fn replace(&self, files: &CertificateFiles) -> Result<(), Fault> {
        let renewal = self.renewal();
        if *files != self.current().files {
            self.switch_to(renewal.apply(files, self.0.role, &self.0.name)?, "reloaded");
        }
        Ok(())
    }

    /// Returns a warning about the member's certificate or its CA, whichever expires first, if it
    /// expires within [`EXPIRY_WARNING`].
    fn expiry_warning(&self) -> Option<String> {
        let CertificateExpiry { certificate, ca } = self.expiry();
        let config = &self.0.config;
        let (expires, path) = (certificate, &config.cert).min((ca, &config.ca));
        let seconds_left = expires - jiff::Timestamp::now().as_second();
        if seconds_left >= EXPIRY_WARNING.as_secs().cast_signed() {
            return None;
        }
        let expires = format_time(expires);
        Some(format!("certificate {} is valid only until {expires}; renew it", path.display()))
    }
}

impl fmt::Debug for MemberCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.0.config).finish()
    }
}

/// Reloads the certificate files when they change, until the last [`MemberCredentials`] is dropped.
fn poll_files(shared: &Weak<Shared>) {
    let mut previous = None;
    let mut rejected = Warning::default();
    let mut expiring = Warning::default();
    while let Some(credentials) = shared.upgrade().map(MemberCredentials) {
        let files = CertificateFiles::read(&credentials.0.config);
        // Load the files only if they are unchanged since the previous poll. Otherwise they may
        // still be being written.
        if previous.as_ref() == Some(&files) {
            let error = files.and_then(|files| credentials.replace(&files)).err();
            rejected.update(error.map(|fault| {
                format!("keeping the previous TLS certificates: {fault}; {}", fault.remedy)
            }));
        } else {
            previous = Some(files);
        }
        expiring.update(credentials.expiry_warning());
        drop(credentials);
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Logs a condition when it appears or changes, and then every [`WARNING_INTERVAL`].
#[derive(Default)]
struct Warning(Option<(String, Instant)>);

impl Warning {
    /// Takes the text of the condition, or `None` if it has ended.
    fn update(&mut self, text: Option<String>) {
        let Some(text) = text else {
            self.0 = None;
            return;
        };
        let was_logged_recently = self.0.as_ref().is_some_and(|(logged, logged_at)| {
            *logged == text && logged_at.elapsed() < WARNING_INTERVAL
        });
        if !was_logged_recently {
            tracing::warn!("{text}");
            self.0 = Some((text, Instant::now()));
        }
    }
}

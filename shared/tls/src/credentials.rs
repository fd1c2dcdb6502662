//! Keeps a member's certificate, key and trusted CAs current while it runs.
//!
//! The files are polled and compared by content, which also detects the symbolic link swap that
//! Kubernetes uses to update a mounted secret. The three files take effect together or not at all.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use tidewire_shared::{Fault, FaultKind};

use crate::material::{Files, Material};
use crate::verify::format_time;
use crate::{Expiry, Role, TlsConfig, TlsMode};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a warning is repeated while its cause persists.
const WARNING_INTERVAL: Duration = Duration::from_secs(3_600);
/// A certificate with less than this many seconds left causes a warning.
const EXPIRY_MARGIN_SECONDS: i64 = 14 * 86_400;

/// A member's current certificate and trusted CAs. Clones share them.
#[derive(Clone)]
pub struct Credentials(Arc<Shared>);

struct Shared {
    config: TlsConfig,
    role: Role,
    name: String,
    current: RwLock<Arc<Material>>,
}

impl Credentials {
    /// Loads a member's files, and reloads them on a thread that ends with the last clone.
    ///
    /// # Errors
    /// If a file is unusable, or peers would not accept the certificate as this member's.
    pub fn load(config: &TlsConfig, role: Role, name: &str) -> Result<Self, Fault> {
        let current = RwLock::new(Arc::new(Files::read(config)?.validate(role, name)?));
        let shared =
            Arc::new(Shared { config: config.clone(), role, name: name.to_owned(), current });
        let weak = Arc::downgrade(&shared);
        std::thread::Builder::new()
            .name("tls-reload".to_owned())
            .spawn(move || watch(&weak))
            .map_err(|error| Fault::new(FaultKind::Internal, "certificate reload thread", error))?;
        Ok(Self(shared))
    }

    /// Returns the configured mode.
    #[must_use]
    pub fn mode(&self) -> TlsMode {
        self.0.config.mode
    }

    /// Returns when the certificates in use expire.
    #[must_use]
    pub fn expiry(&self) -> Expiry {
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

    pub(crate) fn current(&self) -> Arc<Material> {
        Arc::clone(&self.0.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Switches to `files` if they are new and valid.
    pub(crate) fn replace(&self, files: &Files) -> Result<(), Fault> {
        if *files != self.current().files {
            let material = Arc::new(files.validate(self.0.role, &self.0.name)?);
            let expires = format_time(material.expiry.certificate);
            *self.0.current.write().unwrap_or_else(PoisonError::into_inner) = material;
            tracing::info!(expires, "reloaded the TLS certificates");
        }
        Ok(())
    }

    fn expiry_warning(&self) -> Option<String> {
        let (Expiry { certificate, ca }, config) = (self.expiry(), &self.0.config);
        let (at, path) = (certificate, &config.cert).min((ca, &config.ca));
        (at - jiff::Timestamp::now().as_second() < EXPIRY_MARGIN_SECONDS).then(|| {
            format!(
                "certificate {} is valid only until {}; renew it",
                path.display(),
                format_time(at)
            )
        })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.0.config).finish()
    }
}

fn watch(shared: &Weak<Shared>) {
    let mut previous = None;
    let (mut rejected, mut expiring) = (Warning::default(), Warning::default());
    while let Some(credentials) = shared.upgrade().map(Credentials) {
        let files = Files::read(&credentials.0.config);
        // Files that changed since the previous poll may still be being written.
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
    fn update(&mut self, text: Option<String>) {
        self.0.take_if(|(logged, at)| {
            text.as_ref() != Some(logged) || at.elapsed() >= WARNING_INTERVAL
        });
        if let (None, Some(text)) = (&self.0, text) {
            tracing::warn!("{text}");
            self.0 = Some((text, Instant::now()));
        }
    }
}

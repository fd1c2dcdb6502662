//! The TLS settings of a coordinator or node.

use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A member's certificate files. They are reloaded when they change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TlsConfig {
    /// PEM file with the certificates of the trusted CAs.
    pub ca: PathBuf,
    /// PEM file with this member's certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// PEM file with the certificate's unencrypted private key.
    pub key: PathBuf,
    /// Whether plaintext is still in use.
    #[serde(default)]
    pub mode: ClusterTlsMode,
}

/// The steps from plaintext to TLS. Members that are at most one step apart can communicate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum ClusterTlsMode {
    /// Accepts TLS and plaintext, and dials in plaintext.
    Allow,
    /// Accepts TLS and plaintext, and dials with TLS. Never falls back to plaintext.
    Prefer,
    /// Uses only TLS.
    #[default]
    Require,
}

impl FromStr for ClusterTlsMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut modes = [Self::Allow, Self::Prefer, Self::Require].into_iter();
        modes
            .find(|mode| mode.to_string().eq_ignore_ascii_case(text))
            .ok_or("expected allow, prefer or require")
    }
}

/// Returns the warning for a member that does not require TLS. `None` stands for no TLS settings.
#[must_use]
pub fn insecure_warning(mode: Option<ClusterTlsMode>) -> Option<&'static str> {
    match mode {
        None => Some(
            "TLS is off: secrets travel in plaintext, and callers need no token; see \
             docs/guides/tls.md to secure the cluster",
        ),
        Some(ClusterTlsMode::Allow) => Some(
            "tls.mode is allow: members still connect in plaintext; once every member has a \
             certificate, restart each with tls.mode prefer",
        ),
        Some(ClusterTlsMode::Prefer) => Some(
            "tls.mode is prefer: coordinators still accept plaintext; once every member and client \
             uses TLS, restart each member with tls.mode require",
        ),
        Some(ClusterTlsMode::Require) => None,
    }
}

//! A member's role and name, from the URI `tidewire://ROLE/NAME` among its certificate's subject
//! alternative names.

use std::fmt;

use x509_parser::extensions::GeneralName;

const SCHEME: &str = "tidewire://";

/// The kind of member that a certificate was issued to.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display, strum::EnumString,
)]
#[strum(serialize_all = "lowercase")]
pub enum CertificateRole {
    /// Takes part in Raft and serves the APIs.
    Coordinator,
    /// Runs shards.
    Node,
}

/// The member that a certificate identifies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The member's role.
    pub role: CertificateRole,
    /// The member's name, or `None` for a certificate that all members of the role can share.
    pub name: Option<String>,
}

impl PeerIdentity {
    /// Creates the identity of one member.
    #[must_use]
    pub fn new(role: CertificateRole, name: &str) -> Self {
        Self { role, name: Some(name.to_owned()) }
    }

    /// Returns the URI that stands for this identity in a certificate.
    #[must_use]
    pub fn uri(&self) -> String {
        match &self.name {
            Some(name) => format!("{SCHEME}{}/{name}", self.role),
            None => format!("{SCHEME}{}", self.role),
        }
    }

    /// Whether the holder may use the member name `name`.
    #[must_use]
    pub fn may_act_as(&self, name: &str) -> bool {
        self.name.as_deref().is_none_or(|own| own == name)
    }

    /// Reads the identity without verifying the certificate. Returns `None` unless the certificate
    /// has exactly one `tidewire://` URI.
    #[must_use]
    pub fn of_certificate(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let names = &certificate.subject_alternative_name().ok()??.value.general_names;
        let mut paths = names.iter().filter_map(|name| match name {
            GeneralName::URI(uri) => uri.strip_prefix(SCHEME),
            _ => None,
        });
        let (Some(path), None) = (paths.next(), paths.next()) else { return None };
        match path.split_once('/') {
            None => Some(Self { role: path.parse().ok()?, name: None }),
            // An empty template variable must not produce a certificate that is valid for any name.
            Some((_, "")) => None,
            Some((role, name)) => Some(Self::new(role.parse().ok()?, name)),
        }
    }
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{} {name}", self.role),
            None => write!(f, "any {}", self.role),
        }
    }
}

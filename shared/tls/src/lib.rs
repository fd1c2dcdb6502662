//! TLS between cluster members and their clients: certificates, identities and connections.
//!
//! A member's certificate binds it to a [`CertificateRole`]. [`MemberCredentials`] keep the
//! certificate files loaded and current, a [`Dialer`] opens connections to coordinators, and
//! [`accept()`] is the coordinator's side of the handshake. This crate establishes who the peer is;
//! it does not authorize requests.
//!
//! [`roots`] has the default CAs for connections to other systems.

mod accept;
mod config;
mod credentials;
mod dialer;
mod https;
mod identity;
pub mod issue;
mod material;
mod pem;
mod renewal;
mod resolver;
pub mod roots;
#[cfg(test)]
mod tests;
mod verify;

pub use accept::{ConnectionInfo, ServerStream, accept};
pub use config::{ClusterTlsMode, TlsConfig, insecure_warning};
pub use credentials::{EXPIRY_WARNING, MemberCredentials};
pub use dialer::{Dialer, dns_problem, handshake_fault};
pub use https::HttpsAcceptor;
pub use identity::{CertificateRole, PeerIdentity};
pub use material::CertificateExpiry;
pub use verify::fingerprint;

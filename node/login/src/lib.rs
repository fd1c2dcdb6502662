//! Credentials for the sources, targets and schema registries of tasks. All calls block.
//!
//! * [`oauth`] and [`aws`] obtain tokens, which all connections of a process share through a
//!   [`CredentialCache`].
//! * [`ResolvedCertificates`] reads certificates and keys, as PEM or from Java key stores.
//! * [`http`] builds the client for token endpoints and registries.
//!
//! Errors have the kinds of a target; [`at_source`] converts them. No error quotes a secret or a
//! token, or a server's response, which can repeat either.

pub mod aws;
mod cache;
mod certificates;
pub mod http;
mod key_store;
pub mod oauth;

pub use cache::{CredentialCache, ExpiringCredential};
pub use certificates::ResolvedCertificates;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use tidewire_shared::{Fault, FaultKind, Secret};

/// A bearer token or a temporary password.
pub type LoginToken = ExpiringCredential<Secret>;

/// Reports that a server has rejected `token`, so that it is replaced early. Has no effect if the
/// token has already been replaced.
pub fn report_rejection(token: &Secret) {
    oauth::report_rejection(token);
    aws::report_rejection(token);
}

/// Converts a login error's kind from that of a task's target to that of a task's source.
#[must_use]
pub fn at_source(fault: Fault) -> Fault {
    let kind = match fault.kind {
        FaultKind::TargetUnreachable => FaultKind::SourceUnreachable,
        FaultKind::TargetLogin => FaultKind::SourceLogin,
        kind => kind,
    };
    Fault { kind, ..fault }
}

/// Escapes everything but the unreserved characters of RFC 3986.
fn escaped(text: &str) -> PercentEncode<'_> {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED)
}

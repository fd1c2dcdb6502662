//! Member certificates and revocations, as JSON and as tables.

use serde::Serialize;
use tidewire_proto::membership::v1 as pb;

use super::{TextTable, or_dash, time};

/// JSON view of `cluster certs`.
#[derive(Debug, Serialize)]
pub(crate) struct CertificatesView {
    certificates: Vec<CertificateView>,
    revocations: Vec<RevocationView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct CertificateView {
    role: String,
    name: String,
    expires_at: Option<String>,
    ca_expires_at: Option<String>,
    renewal: String,
    shared: bool,
}

impl From<pb::Certificate> for CertificateView {
    fn from(certificate: pb::Certificate) -> Self {
        Self {
            role: certificate.role,
            name: certificate.name,
            expires_at: time(certificate.expires_at_ms),
            ca_expires_at: time(certificate.ca_expires_at_ms),
            renewal: certificate.renewal,
            shared: certificate.shared,
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct RevocationView {
    role: String,
    name: String,
    revoked_at: Option<String>,
    by: String,
}

impl From<pb::Revocation> for RevocationView {
    fn from(revocation: pb::Revocation) -> Self {
        Self {
            role: revocation.role,
            name: revocation.name,
            revoked_at: time(revocation.revoked_at_ms),
            by: revocation.by,
        }
    }
}

impl From<pb::ListCertificatesResponse> for CertificatesView {
    fn from(response: pb::ListCertificatesResponse) -> Self {
        Self {
            certificates: response.certificates.into_iter().map(CertificateView::from).collect(),
            revocations: response.revocations.into_iter().map(RevocationView::from).collect(),
        }
    }
}

impl CertificatesView {
    /// Returns the time until which the member's certificates are revoked. The API does not say
    /// when `certificate` was issued, so it may be a later one that is valid.
    fn revoked_until(&self, certificate: &CertificateView) -> Option<&str> {
        if certificate.shared {
            return None;
        }
        let revocation = self.revocations.iter().find(|revocation| {
            revocation.role == certificate.role && revocation.name == certificate.name
        })?;
        revocation.revoked_at.as_deref()
    }
}

pub(crate) fn certificate_tables(view: &CertificatesView) -> String {
    let has_revoked_member =
        view.certificates.iter().any(|certificate| view.revoked_until(certificate).is_some());
    let certificates = TextTable::of(&view.certificates)
        .column("MEMBER", |certificate| format!("{} {}", certificate.role, certificate.name))
        .column("EXPIRES", |certificate| certificate.expires_at.as_deref().unwrap_or_default())
        .column("CA EXPIRES", |certificate| {
            certificate.ca_expires_at.as_deref().unwrap_or_default()
        })
        .column("RENEWAL", |certificate| &certificate.renewal)
        .column("SHARED", |certificate| if certificate.shared { "yes" } else { "no" })
        .column_if(has_revoked_member, "REVOKED", |certificate| {
            or_dash(view.revoked_until(certificate).map(|at| format!("if issued by {at}")))
        })
        .render_or("no member has reported a certificate");
    let revocations = TextTable::of(&view.revocations)
        .column("REVOKED MEMBER", |revocation| format!("{} {}", revocation.role, revocation.name))
        .column("AT", |revocation| revocation.revoked_at.as_deref().unwrap_or_default())
        .column("BY", |revocation| &revocation.by)
        .render_or("no revocations");
    format!("{certificates}\n\n{revocations}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_only_the_named_certificate_of_a_revoked_member() {
        let is_marked = |role: &str, name: &str, shared: bool| {
            let (role, name) = (role.to_owned(), name.to_owned());
            let certificate = pb::Certificate { role, name, shared, ..pb::Certificate::default() };
            let revocation = pb::Revocation {
                role: "node".to_owned(),
                name: "n1".to_owned(),
                revoked_at_ms: 1_767_225_600_000,
                by: "admin".to_owned(),
            };
            let view = CertificatesView::from(pb::ListCertificatesResponse {
                certificates: vec![certificate],
                revocations: vec![revocation],
            });
            // A narrow terminal wraps the cell, so look for one word of it.
            certificate_tables(&view).contains("issued")
        };
        assert!(is_marked("node", "n1", false));
        assert!(!is_marked("node", "n1", true));
        assert!(!is_marked("node", "n2", false));
        assert!(!is_marked("coordinator", "n1", false));
    }
}

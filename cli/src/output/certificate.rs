//! Member certificates and revocations, as JSON and as tables.

use serde::Serialize;
use tidewire_proto::membership::v1 as pb;

use super::{TextTable, time};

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

pub(crate) fn certificate_tables(view: &CertificatesView) -> String {
    let certificates = TextTable::of(&view.certificates)
        .column("MEMBER", |certificate| format!("{} {}", certificate.role, certificate.name))
        .column("EXPIRES", |certificate| certificate.expires_at.as_deref().unwrap_or_default())
        .column("CA EXPIRES", |certificate| {
            certificate.ca_expires_at.as_deref().unwrap_or_default()
        })
        .column("RENEWAL", |certificate| &certificate.renewal)
        .column("SHARED", |certificate| if certificate.shared { "yes" } else { "no" })
        .render_or("no member has reported a certificate");
    let revocations = TextTable::of(&view.revocations)
        .column("REVOKED MEMBER", |revocation| format!("{} {}", revocation.role, revocation.name))
        .column("AT", |revocation| revocation.revoked_at.as_deref().unwrap_or_default())
        .column("BY", |revocation| &revocation.by)
        .render_or("no revocations");
    format!("{certificates}\n\n{revocations}")
}

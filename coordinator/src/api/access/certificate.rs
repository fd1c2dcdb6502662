//! Lists member certificates and revocations, and decides what a revocation covers.

use std::mem::discriminant;

use tidewire_coordinator_core::state::revocation::MemberName;
use tidewire_proto::membership::v1 as pb;
use tidewire_shared::WallTime;
use tidewire_tls::CertificateRole;
use tonic::Status;

use crate::auth::is_enforced;
use crate::leader::LeaderHandle;
use crate::{clock, error};

pub(crate) async fn list(
    leader: LeaderHandle,
    _: pb::ListCertificatesRequest,
) -> Result<pb::ListCertificatesResponse, Status> {
    let state = leader.handle().state();
    let certificates = leader.certificate_reports().into_iter().map(|(member, report)| {
        let (role, name) = role_and_name(&member);
        pb::Certificate {
            role,
            name,
            expires_at_ms: report.expiry.certificate.saturating_mul(1_000),
            ca_expires_at_ms: report.expiry.ca.saturating_mul(1_000),
            renewal: report.renewal.to_string(),
            shared: report.certificate.identity.name.is_none(),
        }
    });
    let revocations = state.revocations().iter().map(|(member, revocation)| {
        let (role, name) = role_and_name(member);
        let revoked_at_ms = revocation.issued_until_ms;
        let by = revocation.by.clone();
        pb::Revocation { role, name, revoked_at_ms, by }
    });
    Ok(pb::ListCertificatesResponse {
        certificates: certificates.collect(),
        revocations: revocations.collect(),
    })
}

fn role_and_name(member: &MemberName) -> (String, String) {
    match member {
        MemberName::Coordinator(name) => {
            (CertificateRole::Coordinator.to_string(), name.to_string())
        }
        MemberName::Node(name) => (CertificateRole::Node.to_string(), name.to_string()),
    }
}

pub(crate) fn member_role(text: &str) -> Result<CertificateRole, Status> {
    text.parse()
        .map_err(|_| error::invalid("role", "is not a member's role", "use node or coordinator"))
}

/// Returns the issue time up to which a member's certificates must be revoked. Fails if a
/// revocation would have no effect.
pub(crate) fn newest_issue_time(
    leader: &LeaderHandle,
    member: &MemberName,
) -> Result<WallTime, Status> {
    let raft = leader.handle();
    let own = if is_enforced(raft) { raft.dialer().credentials() } else { None };
    let Some(own) = own else {
        return Err(error::refused(
            "cluster",
            "certificates can be revoked only if the coordinators require TLS",
            "secure the cluster first: see docs/guides/tls.md",
        ));
    };
    let mut reports = leader.certificate_reports();
    let reported = reports.remove(member).map(|report| report.certificate);
    // If the member has not reported its certificate, infer whether that certificate is shared from
    // this coordinator's certificate and from those of members with the same role.
    let peers =
        reports.into_iter().filter(|(other, _)| discriminant(other) == discriminant(member));
    let mut samples = peers.map(|(_, report)| report.certificate).chain([own.certificate()]);
    let is_shared = match &reported {
        Some(certificate) => certificate.identity.name.is_none(),
        None => samples.any(|certificate| certificate.identity.name.is_none()),
    };
    if is_shared {
        return Err(error::refused(
            &member.to_string(),
            "the members of its role share a certificate, which is valid for any name",
            "replace the CA instead: see docs/guides/tls.md",
        ));
    }
    // Use the certificate's issue time if it is in the future, because the issuer's clock may have
    // been ahead of this coordinator's.
    let first_issued_at =
        reported.map(|certificate| WallTime::from_millis(certificate.first_issued_ms));
    Ok(clock::wall_now().max(first_issued_at.unwrap_or_default()))
}

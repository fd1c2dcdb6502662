//! Enforces the revocation of member certificates.
//!
//! The authorization layer checks each call against the applied state. The TLS credentials get the
//! same rule, with which the listener closes open connections and the dialer refuses new ones.

use std::sync::Arc;

use jiff::Timestamp;
use tidewire_coordinator_core::state::revocation::{Revocation, Revocations};
use tidewire_shared::Remedy;
use tidewire_tls::CertificateRole;
use tidewire_tls::issue::MemberCertificate;
use tonic::Status;

use crate::error;
use crate::leader::certificates::member_name;
use crate::raft::RaftHandle;

fn revocation_of<'a>(
    revocations: &'a Revocations,
    certificate: &MemberCertificate,
) -> Option<&'a Revocation> {
    let name = certificate.identity.name.as_ref()?.parse().ok()?;
    let revocation = revocations.get(&member_name(certificate.identity.role, name))?;
    (certificate.first_issued_ms <= revocation.issued_until_ms).then_some(revocation)
}

/// Refuses a revoked certificate. `is_relayed` is set if the certificate belongs to a follower that
/// forwards a client's call.
pub(super) fn check(
    raft: &RaftHandle,
    certificate: &MemberCertificate,
    is_relayed: bool,
) -> Result<(), Status> {
    let state = raft.state();
    let Some(revocation) = revocation_of(state.revocations(), certificate) else { return Ok(()) };
    let at = Timestamp::from_millisecond(revocation.issued_until_ms).unwrap_or_default();
    let object = certificate.identity.to_string();
    let message = format!("its certificate was revoked at {at:.0}");
    if is_relayed {
        // Return `UNAVAILABLE`, so that the client, which is not at fault, tries its next endpoint.
        return Err(error::unavailable(&object, &message, "remove it from the endpoints"));
    }
    let data = match certificate.identity.role {
        CertificateRole::Coordinator => " and data directory",
        CertificateRole::Node => "",
    };
    let remedy = Remedy::from("disable its service").or(format!(
        "to admit it again, replace its certificate{data}, as \
         docs/guides/tls.md#revoke-a-member describes"
    ));
    Err(error::revoked(&object, &message, remedy))
}

/// Keeps this coordinator's TLS credentials informed of the revocations.
pub(crate) async fn publish_revocations(raft: RaftHandle) {
    let Some(credentials) = raft.dialer().credentials() else { return };
    let mut states = raft.watch_state();
    loop {
        let published = Arc::clone(states.borrow_and_update().revocations());
        let revocations = Arc::clone(&published);
        credentials
            .set_revoked(move |certificate| revocation_of(&revocations, certificate).is_some());
        if states.wait_for(|state| *state.revocations() != published).await.is_err() {
            return;
        }
    }
}

//! Reports the node's certificate to the leader, which renews it when it is due.

use tidewire_proto::enroll::v1::RenewCertificateRequest;
use tidewire_proto::enroll::v1::enrollment_service_client::EnrollmentServiceClient;
use tidewire_shared::NodeName;
use tidewire_tls::CertificateExpiry;
use tonic::Status;

use crate::leader::LeaderClient;

/// Keeps the certificate renewed. Returns at once if the node does not use TLS.
pub(super) async fn keep_renewed(leader: LeaderClient, name: NodeName) {
    if let Some(credentials) = leader.credentials() {
        credentials.keep_renewed(|expiry| report(&leader, &name, expiry)).await;
    }
}

async fn report(
    leader: &LeaderClient,
    name: &NodeName,
    expiry: CertificateExpiry,
) -> Result<Option<String>, Status> {
    let endpoint = leader.endpoint().ok_or_else(|| Status::unavailable("no leader is known"))?;
    // Open a new connection, because the control stream's connection may have been opened with an
    // earlier certificate.
    let channel = leader.connect(&endpoint).await.map_err(Status::unavailable)?;
    let CertificateExpiry { certificate: expires_at_s, ca: ca_expires_at_s } = expiry;
    let request = RenewCertificateRequest { name: name.to_string(), expires_at_s, ca_expires_at_s };
    let response = EnrollmentServiceClient::new(channel).renew_certificate(request).await?;
    Ok(response.into_inner().certificate)
}

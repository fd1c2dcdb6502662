//! Which peers each kind of dialer accepts, and what the server learns about them.

use std::time::{Duration, SystemTime};

use super::fixture::{Pki, Server};
use crate::{CertificateRole, ClusterTlsMode, Dialer, MemberCredentials, PeerIdentity};

#[tokio::test]
async fn only_clients_check_the_host_name_and_only_members_have_an_identity() {
    let pki = Pki::new();
    let config = pki.issue_foreign("subjectAltName=URI:tidewire://coordinator/c1,DNS:localhost");
    let coordinator = MemberCredentials::load(&config, CertificateRole::Coordinator, "c1").unwrap();
    let server = Server::start(Some(coordinator)).await;
    let node = server.accepts(&pki.node(ClusterTlsMode::Require), "127.0.0.1").await;
    assert_eq!(node.peer, Some(PeerIdentity::new(CertificateRole::Node, "n1")));
    let client = server.accepts(&pki.client(), "https://localhost").await;
    assert_eq!((client.tls, client.peer), (true, None));
    server.assert_fails(&pki.client(), "127.0.0.1", "not valid for the host 127.0.0.1").await;
}

#[tokio::test]
async fn no_dialer_accepts_a_node_as_a_coordinator() {
    let pki = Pki::new();
    // Without an extended key usage, only the role distinguishes this from a server's certificate.
    let config = pki.issue_foreign("subjectAltName=URI:tidewire://node/n2,DNS:localhost");
    let node = MemberCredentials::load(&config, CertificateRole::Node, "n2").unwrap();
    let pinned = Dialer::pinned(node.ca_fingerprint());
    let server = Server::start(Some(node)).await;
    for dialer in [pki.node(ClusterTlsMode::Require), pki.client(), pinned] {
        server.assert_fails(&dialer, "localhost", "does not have the coordinator role").await;
    }
}

#[tokio::test]
async fn no_dialer_accepts_a_coordinator_of_another_ca() {
    let (pki, other) = (Pki::new(), Pki::new());
    let pinned = Dialer::pinned(pki.coordinator().ca_fingerprint());
    // The pinned CA is in the chain, but did not sign it.
    let config = other.issue(CertificateRole::Coordinator, "c1");
    let chain = std::fs::read_to_string(&config.cert).unwrap();
    std::fs::write(&config.cert, format!("{chain}{}", pki.authority.cert_pem())).unwrap();
    let credentials = MemberCredentials::load(&config, CertificateRole::Coordinator, "c1").unwrap();
    let server = Server::start(Some(credentials.clone())).await;
    for dialer in [pki.node(ClusterTlsMode::Require), pki.client(), pinned] {
        server.assert_fails(&dialer, "localhost", "not issued by a trusted CA").await;
    }
    assert!(server.accepts(&Dialer::pinned(credentials.ca_fingerprint()), "127.0.0.1").await.tls);
}

#[tokio::test]
async fn a_rejected_client_certificate_is_a_handshake_error() {
    let (pki, other) = (Pki::new(), Pki::new());
    let server = Server::start(Some(pki.coordinator())).await;
    let expired =
        pki.issue_until(CertificateRole::Node, "n1", SystemTime::now() - Duration::from_secs(5));
    for (files, cause) in
        [(expired, "Expired"), (other.issue(CertificateRole::Node, "n1"), "rejected")]
    {
        let dialer = Dialer::client(&pki.path("ca.crt"), Some((&files.cert, &files.key))).unwrap();
        server.assert_fails(&dialer, "localhost", cause).await;
    }
}

#[tokio::test]
async fn tls_is_never_downgraded() {
    let pki = Pki::new();
    let (secure, plain) = (Server::start(Some(pki.coordinator())).await, Server::start(None).await);
    assert!(!secure.accepts(&pki.node(ClusterTlsMode::Allow), "http://localhost").await.tls);
    assert!(secure.accepts(&pki.node(ClusterTlsMode::Allow), "https://localhost").await.tls);
    for dialer in
        [pki.node(ClusterTlsMode::Prefer), pki.node(ClusterTlsMode::Require), pki.client()]
    {
        assert!(secure.accepts(&dialer, "http://localhost").await.tls);
        plain.assert_fails(&dialer, "http://localhost", "does not use TLS").await;
    }
    let fault = Dialer::plaintext().channel(&format!("HTTPS://localhost:{}", plain.port));
    assert!(fault.unwrap_err().remedy.text().contains("--ca"));
}

//! Replacement of certificate files while they are in use.

use std::fs;
use std::time::{Duration, Instant};

use super::fixture::{Pki, Server, WAIT_TIMEOUT};
use crate::issue::CertificateAuthority;
use crate::material::CertificateFiles;
use crate::{CertificateRole, ClusterTlsMode};

async fn until(holds: impl AsyncFn() -> bool) {
    let start = Instant::now();
    while !holds().await {
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn an_existing_channel_reconnects_after_the_ca_is_rotated() {
    let mut pki = Pki::new();
    let (coordinator, node, old_client) =
        (pki.coordinator(), pki.node(ClusterTlsMode::Require), pki.client());
    let server = Server::start(Some(coordinator.clone())).await;
    let channel = server.channel(&node, "localhost");
    let first = server.call(channel.clone()).await.unwrap();
    let members = [&coordinator, node.credentials().unwrap()];

    let old = std::mem::replace(&mut pki.authority, CertificateAuthority::generate().unwrap());
    let old_fingerprint = coordinator.ca_fingerprint();
    let bundle = format!("{}{}", old.cert_pem(), pki.authority.cert_pem());
    fs::write(pki.path("ca.crt"), &bundle).unwrap();
    pki.issue(CertificateRole::Coordinator, "c1");
    until(async || members.iter().all(|it| it.ca_pem() == bundle)).await;
    until(async || coordinator.ca_fingerprint() != old_fingerprint).await;
    assert_eq!(server.call(channel.clone()).await.unwrap(), first, "the connection stays open");
    server.accepts(&node, "localhost").await;
    server.assert_fails(&old_client, "localhost", "not issued by a trusted CA").await;

    pki.issue(CertificateRole::Node, "n1");
    fs::write(pki.path("ca.crt"), pki.authority.cert_pem()).unwrap();
    until(async || members.iter().all(|it| it.ca_pem() != bundle)).await;
    server.disconnect_all();
    until(async || server.call(channel.clone()).await.is_ok_and(|it| it.peer == first.peer)).await;
}

#[tokio::test]
async fn an_invalid_replacement_keeps_the_previous_certificate() {
    let pki = Pki::new();
    let (coordinator, config) = (pki.coordinator(), pki.config("c1"));
    let server = Server::start(Some(coordinator.clone())).await;
    let valid = fs::read(&config.cert).unwrap();
    let other_key = fs::read(pki.issue(CertificateRole::Coordinator, "c2").cert).unwrap();
    for (content, cause) in
        [(&valid[..200], "incomplete"), (&[], "no PEM"), (&other_key, "does not match")]
    {
        fs::write(&config.cert, content).unwrap();
        let fault = coordinator.replace(&CertificateFiles::read(&config).unwrap()).unwrap_err();
        assert!(fault.message.contains(cause), "{fault}");
        assert!(server.accepts(&pki.client(), "localhost").await.tls);
    }
}

//! Logs in to a mock registry that requires TLS and a client certificate.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use tidewire_registry::RegistryClient;
use tidewire_shared::{Fault, FaultKind};
use tidewire_testbed::authority::Authority;
use tidewire_testbed::servers::identity_provider::{
    Answer, CLIENT_ID, CLIENT_SECRET, IdentityProvider,
};
use tidewire_testbed::wait;

/// Accepts the password `secret` of `user`, and the token `token`. Returns the URL.
fn serve(authority: &Authority) -> String {
    let identity = authority.server(&["127.0.0.1"]).unwrap();
    let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate(&authority.pem())).unwrap();
    let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).unwrap();
    let config = ServerConfig::builder()
        .with_client_cert_verifier(WebPkiClientVerifier::builder(roots.into()).build().unwrap());
    let config = Arc::new(config.with_single_cert(vec![certificate(&identity.cert)], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for socket in listener.incoming() {
            let mut stream = StreamOwned::new(
                ServerConnection::new(Arc::clone(&config)).unwrap(),
                socket.unwrap(),
            );
            let head: Vec<_> = BufReader::new(&mut stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|it| !it.is_empty())
                .collect();
            let accepted = ["authorization: Basic dXNlcjpzZWNyZXQ=", "authorization: Bearer token"];
            let status =
                if head.iter().any(|it| accepted.contains(&it.as_str())) { 200 } else { 401 };
            drop(write!(
                stream,
                "HTTP/1.1 {status} \r\ncontent-length: 2\r\nconnection: close\r\n\r\n[]"
            ));
        }
    });
    url
}

#[test]
fn password_token_and_certificates_are_used() {
    let authority = Authority::new("registry").unwrap();
    let (url, client) = (serve(&authority), authority.client("tidewire").unwrap());
    let check = |changes: Value| -> Result<(), Fault> {
        let mut settings = json!({"url": url, "ca": {"value": authority.pem()}, "cert": {"value": client.cert}, "key": {"value": client.key}});
        settings.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        RegistryClient::new(&serde_json::from_value(settings).unwrap())?.check()
    };
    let token = json!({"value": "token"});
    assert_eq!(check(json!({"user": "user", "password": {"value": "secret"}})), Ok(()));
    assert_eq!(check(json!({"token": token})), Ok(()));

    let provider = IdentityProvider::start(Duration::from_secs(3_600)).unwrap();
    provider.state().answer = Answer::Opaque("revoked".to_owned());
    let oauth = json!({"tokenUrl": provider.url, "clientId": CLIENT_ID, "clientSecret": {"value": CLIENT_SECRET}});
    assert_eq!(check(json!({"oauth": oauth})).unwrap_err().kind, FaultKind::TargetLogin);
    provider.state().answer = Answer::Opaque("token".to_owned());
    wait::until("the next token is used", || check(json!({"oauth": oauth})).is_ok()).unwrap();
    assert_eq!(provider.state().issued.last().unwrap(), "token");

    let rejected = check(json!({"token": {"value": "swordfish"}})).unwrap_err();
    assert!(rejected.kind == FaultKind::TargetLogin && !rejected.to_string().contains("swordfish"));
    assert!(check(json!({"token": token, "ca": null})).is_err());
    assert!(check(json!({"token": token, "cert": null, "key": null})).is_err());
}

/// Each check runs in a child process, because the environment names the system's store.
#[test]
fn without_ca_the_system_store_is_trusted_and_its_errors_are_logged() {
    const SETTINGS: &str = "TIDEWIRE_TEST_REGISTRY";
    if let Ok(settings) = std::env::var(SETTINGS) {
        tracing_subscriber::fmt().with_writer(std::io::stderr).init();
        assert!(tidewire_tls::roots::system_and_public().len() > 100, "Mozilla's are missing");
        let registry = RegistryClient::new(&serde_json::from_str(&settings).unwrap()).unwrap();
        return eprintln!("trusted: {}", registry.check().is_ok());
    }
    let authority = Authority::new("registry").unwrap();
    let client = authority.client("tidewire").unwrap();
    let settings = json!({
        "url": serve(&authority),
        "token": {"value": "token"},
        "cert": {"value": client.cert},
        "key": {"value": client.key},
    });
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("ca.pem"), authority.pem()).unwrap();
    for (store, exists) in [("ca.pem", true), ("missing.pem", false)] {
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["without_ca_the_system_store_is_trusted", "--nocapture"])
            .env(SETTINGS, settings.to_string())
            .env("SSL_CERT_FILE", directory.path().join(store))
            .env_remove("SSL_CERT_DIR")
            .output()
            .unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(log.contains(&format!("trusted: {exists}")), "{log}");
        assert_eq!(log.contains(store), !exists, "{log}");
    }
}

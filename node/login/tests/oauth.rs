//! Obtains tokens from a mock endpoint and from files.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::time::Duration;

use serde_json::{Value, json};
use tidewire_login::{LoginToken, oauth};
use tidewire_shared::{Fault, FaultKind};
use tidewire_testbed::servers::free_port;
use tidewire_testbed::servers::identity_provider::{
    Answer, CLIENT_ID, CLIENT_SECRET, IdentityProvider,
};

const HOUR: Duration = Duration::from_secs(3_600);

fn token(settings: Value) -> Result<LoginToken, Fault> {
    oauth::token(&serde_json::from_value(settings).unwrap())
}

fn client(url: &str, secret: &str, scope: &str) -> Result<LoginToken, Fault> {
    token(
        json!({"tokenUrl": url, "clientId": CLIENT_ID, "clientSecret": {"value": secret}, "scope": scope}),
    )
}

#[test]
fn a_token_is_shared_only_by_equal_credentials() {
    let provider = IdentityProvider::start(HOUR).unwrap();
    let first = client(&provider.url, CLIENT_SECRET, "read write").unwrap();
    assert_eq!(client(&provider.url, CLIENT_SECRET, "read write").unwrap(), first);
    assert_eq!(provider.state().issued, [first.value.expose()]);
    assert_eq!(provider.state().requests, ["grant_type=client_credentials&scope=read+write"]);

    let rejected = client(&provider.url, "hunter2", "read write").unwrap_err();
    assert_eq!(
        (rejected.kind, &rejected.object),
        (FaultKind::TargetLogin, &format!("token endpoint {}", provider.url))
    );
    assert!(
        rejected.remedy.text().contains("clientSecret")
            && !format!("{rejected:?}").contains("hunter2")
    );
}

#[test]
fn an_unavailable_endpoint_is_a_connection_error() {
    let provider = IdentityProvider::start(HOUR).unwrap();
    provider.state().answer = Answer::Unavailable;
    for url in [provider.url, format!("http://127.0.0.1:{}/", free_port().unwrap())] {
        assert_eq!(
            client(&url, CLIENT_SECRET, "a").unwrap_err().kind,
            FaultKind::TargetUnreachable
        );
    }
}

#[test]
fn a_file_is_read_again_and_its_token_is_checked() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |text: &str| {
        std::fs::write(&file, text).unwrap();
        token(json!({"token": {"file": file.path()}}))
    };
    for text in ["one", "two"] {
        assert_eq!(read(&format!("{text}\r\n")).unwrap().value.expose(), text);
    }
    let expired = IdentityProvider::start(Duration::ZERO).unwrap().jwt().unwrap();
    for text in ["", "two words", &expired] {
        assert_eq!(read(text).unwrap_err().kind, FaultKind::TargetLogin);
    }
}

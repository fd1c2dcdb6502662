//! Reads stores that the JDK's keytool has written.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tidewire_login::ResolvedCertificates;
use tidewire_shared::{Fault, Secret};
use tidewire_testbed::authority::{Authority, write_store};

fn read(settings: Value) -> Result<ResolvedCertificates, Fault> {
    ResolvedCertificates::of_postgres(&serde_json::from_value(settings).unwrap(), "tls")
}

fn der(text: &str) -> Vec<Vec<u8>> {
    pem::parse_many(text).unwrap().into_iter().map(pem::Pem::into_contents).collect()
}

fn blocks(secret: Option<Secret>) -> Vec<Vec<u8>> {
    der(secret.unwrap().expose())
}

#[test]
#[ignore = "needs a JDK"]
fn stores_yield_their_certificates_and_key() {
    let (folder, authority) = (tempfile::tempdir().unwrap(), Authority::new("stores").unwrap());
    let client = authority.client("carrier").unwrap();
    for kind in ["JKS", "PKCS12"] {
        let [trust, keys] = [("trust", None), ("keys", Some(&client))].map(|(name, identity)| {
            let path = folder.path().join(name);
            write_store(&path, kind, "swordfish", &authority, identity).unwrap();
            path
        });
        let (bytes, password) = (std::fs::read(&keys).unwrap(), json!({"value": "swordfish"}));
        let in_base64 = json!({"value": format!("{}\n", STANDARD.encode(&bytes))});
        let ResolvedCertificates { ca, cert, key } = read(json!({
            "ca": {"file": trust}, "caPassword": password, "cert": {"file": keys}, "key": in_base64, "keyPassword": password,
        }))
        .unwrap();
        assert_eq!(blocks(ca), der(&authority.pem()), "{kind}");
        assert_eq!(blocks(cert), der(&format!("{}{}", client.cert, authority.pem())), "{kind}");
        assert_eq!(blocks(key), der(&client.key), "{kind}");

        let wrong =
            read(json!({"key": {"file": keys}, "keyPassword": {"value": "wrong"}})).unwrap_err();
        assert!(
            wrong.object == "tls.key" && wrong.remedy.text().contains("tls.keyPassword"),
            "{wrong:?}"
        );
        let no_key = read(json!({"key": {"file": trust}, "keyPassword": password})).unwrap_err();
        assert!(no_key.message.contains("0 private keys"), "{no_key:?}");
        let truncated = json!({"value": STANDARD.encode(&bytes[..bytes.len() / 2])});
        assert!(read(json!({"key": truncated, "keyPassword": password})).is_err());
    }
}

#[test]
#[ignore = "needs a JDK"]
fn a_damaged_jks_store_is_an_error() {
    let header =
        [&[0xFE, 0xED, 0xFE, 0xED, 0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 1][..], &[0; 10]].concat();
    for key_and_chain in
        [&[0, 0, 0, 0, 0xFF, 0xFF, 0xFF, 0xFF][..], &[0, 0, 0, 2, 0x30, 0, 0, 0, 0, 0]]
    {
        let store = STANDARD.encode([&header, key_and_chain].concat());
        assert_eq!(read(json!({"key": {"value": store}})).unwrap_err().object, "tls.key");
    }
}

#[test]
#[ignore = "needs a JDK"]
fn unsupported_pkcs12_store_is_not_reported_as_a_wrong_password() {
    const SHA_256: [u8; 9] = [0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x02, 0x01];
    const PBMAC1: [u8; 9] = [0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 0x01, 0x05, 0x0E];
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("trust");
    write_store(&path, "PKCS12", "swordfish", &Authority::new("stores").unwrap(), None).unwrap();
    let mut store = std::fs::read(path).unwrap();
    let indefinite_length = [&[0x30, 0x80], &store[4..], &[0, 0]].concat();
    let mac = store.windows(SHA_256.len()).rposition(|it| it == SHA_256).unwrap();
    store[mac..][..PBMAC1.len()].copy_from_slice(&PBMAC1);
    for (store, cause) in [(indefinite_length, "BER"), (store, "PBMAC1")] {
        let ca = json!({"value": STANDARD.encode(store)});
        let fault = read(json!({"ca": ca, "caPassword": {"value": "swordfish"}})).unwrap_err();
        assert!(fault.message.contains(cause) && !fault.message.contains("password"), "{fault}");
    }
}

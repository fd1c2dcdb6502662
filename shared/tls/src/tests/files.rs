//! The certificate files that a member accepts at startup, and the errors for the others.

use std::fs;
use std::time::{Duration, SystemTime};

use super::fixture::{Pki, Server};
use crate::{CertificateRole, Dialer, MemberCredentials, TlsConfig};

#[track_caller]
fn assert_rejected(config: &TlsConfig, cause: &str) {
    let fault = MemberCredentials::load(config, CertificateRole::Coordinator, "c1").unwrap_err();
    assert!(fault.to_string().contains(cause) && !fault.remedy.is_empty(), "{fault:?}");
}

#[test]
fn errors_name_the_file_and_the_cause() {
    let (pki, other) = (Pki::new(), Pki::new());
    assert_rejected(
        &pki.issue(CertificateRole::Node, "c1"),
        "issued to node c1, but this is coordinator c1",
    );
    assert_rejected(
        &pki.issue(CertificateRole::Coordinator, "c2"),
        "c2.crt: was issued to coordinator c2",
    );
    let past = SystemTime::now() - Duration::from_secs(5);
    assert_rejected(
        &pki.issue_until(CertificateRole::Coordinator, "c1", past),
        "c1.crt: expired at 2",
    );

    let valid = pki.issue(CertificateRole::Coordinator, "c1");
    pki.openssl("pkey -in c1.key -aes128 -passout pass:secret -out locked.key");
    for (key, cause) in [
        ("c2.key", "c2.key: does not match certificate"),
        ("missing.key", "missing.key: cannot be read"),
        ("c1.crt", "c1.crt: contains no complete PEM private key"),
        ("locked.key", "locked.key: is encrypted"),
    ] {
        assert_rejected(&TlsConfig { key: pki.path(key), ..valid.clone() }, cause);
    }
    assert_rejected(&TlsConfig { ca: pki.path("c1.key"), ..valid.clone() }, "no PEM certificate");
    assert_rejected(&TlsConfig { ca: other.path("ca.crt"), ..valid }, "not issued by a trusted CA");
}

#[test]
fn a_coordinator_needs_one_role_and_both_key_usages() {
    let pki = Pki::new();
    for (names, cause) in [
        ("DNS:c1", "exactly one"),
        ("URI:tidewire://coordinator/", "exactly one"),
        ("URI:tidewire://coordinator/c1,URI:tidewire://node/c1", "exactly one"),
        ("URI:tidewire://coordinator/c1 -addext extendedKeyUsage=serverAuth", "key usage"),
        ("URI:tidewire://coordinator/c1 -addext extendedKeyUsage=clientAuth", "key usage"),
    ] {
        assert_rejected(&pki.issue_foreign(&format!("subjectAltName={names}")), cause);
    }
}

#[tokio::test]
async fn shared_certificates_from_an_intermediate_ca_work_with_every_key_format() {
    let pki = Pki::new();
    let new_ca = "req -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 \
                  -addext basicConstraints=critical,CA:TRUE";
    pki.openssl(&format!("{new_ca} -subj /CN=root -keyout ca.key -out ca.crt"));
    pki.openssl(&format!(
        "{new_ca} -subj /CN=sub -keyout sub.key -out sub.crt -CA ca.crt -CAkey ca.key"
    ));
    for (generate, label) in [
        ("genrsa -traditional -out own.key 2048", "BEGIN RSA PRIVATE KEY"),
        ("pkey -in own.pem -out own.key", "BEGIN PRIVATE KEY"),
        ("ecparam -name secp384r1 -genkey -out own.key", "BEGIN EC PRIVATE KEY"),
    ] {
        pki.openssl(generate);
        pki.openssl(
            "req -x509 -key own.key -out own.crt -text -subj /CN=own -CA sub.crt -CAkey sub.key \
             -addext basicConstraints=CA:FALSE -addext subjectAltName=URI:tidewire://coordinator",
        );
        let parts =
            ["own.key", "own.crt", "sub.crt"].map(|it| fs::read_to_string(pki.path(it)).unwrap());
        assert!(parts[0].contains(label));
        let both = pki.path("own.pem");
        fs::write(&both, parts.concat()).unwrap();
        let config = TlsConfig { cert: both.clone(), key: both, ..pki.config("own") };
        let dialer =
            Dialer::for_member(Some(&config), CertificateRole::Coordinator, "pod-7").unwrap();
        let server = Server::start(dialer.credentials().cloned()).await;
        let peer = server.accepts(&dialer, "127.0.0.1").await.peer.unwrap();
        assert_eq!((peer.role, peer.name), (CertificateRole::Coordinator, None));
    }
}

#[test]
fn an_edited_ca_file_is_accepted_and_a_key_in_it_is_not_passed_on() {
    let pki = Pki::new();
    let text = format!("\u{feff}{}{}", pki.authority.cert_pem(), pki.authority.key_pem());
    fs::write(pki.path("ca.crt"), text.replace('\n', " \r\n  ")).unwrap();
    assert_eq!(pki.coordinator().ca_pem(), pki.authority.cert_pem());
}

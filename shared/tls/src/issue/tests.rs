//! Tests the contents of issued, signed and renewed certificates.

use tempfile::NamedTempFile;

use super::*;

fn file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    file
}

fn read(pem: &str) -> MemberCertificate {
    MemberCertificate::read(file(pem).path()).unwrap()
}

fn coordinator() -> PeerIdentity {
    PeerIdentity::new(CertificateRole::Coordinator, "c1")
}

#[test]
fn signing_request_contributes_only_its_key() {
    let mut wanted = CertificateParams::new(["c1.example".to_owned()]).unwrap();
    wanted.subject_alt_names.push(SanType::URI(coordinator().uri().try_into().unwrap()));
    wanted.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate().unwrap();
    let request = wanted.serialize_request(&key).unwrap().pem().unwrap();
    let (authority, node) =
        (CertificateAuthority::generate().unwrap(), PeerIdentity::new(CertificateRole::Node, "n1"));

    let signed = read(&authority.sign(&request, &node, &["c1.example".to_owned()]).unwrap());
    assert_eq!((&signed.identity, signed.hosts.len()), (&node, 0));
    let cert = parse(&signed.der).unwrap();
    assert_eq!(cert.public_key().raw, key.subject_public_key_info());
    assert!(!cert.is_ca() && !cert.extended_key_usage().unwrap().unwrap().value.server_auth);
    assert_eq!(authority.sign("text", &node, &[]).unwrap_err().object, "signing request");
}

#[test]
fn renewal_keeps_key_and_names_and_requires_the_same_authority() {
    let authority = CertificateAuthority::generate().unwrap();
    let hosts = ["c1.example", "[fd00::1]"].map(str::to_owned);
    let past = SystemTime::now() - CLOCK_SKEW;
    let old = read(&authority.issue_until(&coordinator(), &hosts, past).unwrap().cert);

    let new = read(&authority.renew(&old, 2 * AUTHORITY_VALIDITY).unwrap());
    assert_eq!((&new.identity, new.expires), (&coordinator(), authority.expires));
    assert_eq!(new.hosts, ["127.0.0.1", "::1", "c1.example", "fd00::1", "localhost"]);
    let (before, after) = (parse(&old.der).unwrap(), parse(&new.der).unwrap());
    assert_eq!(before.public_key(), after.public_key());
    assert_ne!(before.serial, after.serial);
    assert_eq!(new.first_issued_ms, old.first_issued_ms, "a renewal must not escape a revocation");
    assert!(authority.can_extend(&old) && !authority.can_extend(&new));
    let refused =
        CertificateAuthority::generate().unwrap().renew(&old, MEMBER_VALIDITY).unwrap_err();
    assert_eq!(refused.message, "was issued by another CA");
}

#[test]
fn load_selects_the_certificate_of_the_key() {
    let (old, new) =
        (CertificateAuthority::generate().unwrap(), CertificateAuthority::generate().unwrap());
    let (both, key) = (file(&(old.cert_pem() + &new.cert_pem())), file(&new.key_pem()));
    assert_eq!(
        CertificateAuthority::load(both.path(), key.path()).unwrap().cert_pem(),
        new.cert_pem()
    );
    let fault = CertificateAuthority::load(file(&old.cert_pem()).path(), key.path()).unwrap_err();
    assert!(fault.message.contains("is not the key of"), "{fault}");
}

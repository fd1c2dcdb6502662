//! Where a renewed certificate is kept, and which expiry the member then reports.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::fixture::{Pki, Server};
use crate::issue::{MEMBER_VALIDITY, MemberCertificate};
use crate::{CertificateRole, ClusterTlsMode, Dialer, MemberCredentials, PeerIdentity, TlsConfig};

fn expiring(pki: &Pki, mode: u32) -> TlsConfig {
    let config =
        pki.issue_until(CertificateRole::Node, "n1", SystemTime::now() + Duration::from_hours(1));
    fs::set_permissions(&config.cert, Permissions::from_mode(mode)).unwrap();
    config
}

fn load(config: &TlsConfig, data_dir: &Path) -> MemberCredentials {
    MemberCredentials::load_in(Some(data_dir), config, CertificateRole::Node, "n1").unwrap()
}

fn renew(pki: &Pki, member: &MemberCredentials) {
    member.install(&pki.authority.renew(&member.certificate(), MEMBER_VALIDITY).unwrap()).unwrap();
}

/// Returns whether the certificate in use is a renewed one, and whether the reported expiry is.
fn is_renewed(member: &MemberCredentials) -> [bool; 2] {
    let later = SystemTime::now() + MEMBER_VALIDITY / 2;
    let reported = jiff::Timestamp::from_second(member.expiry().certificate).unwrap();
    [member.certificate().expires > later, SystemTime::from(reported) > later]
}

#[test]
fn a_writable_file_is_replaced_and_keeps_its_mode() {
    let pki = Pki::new();
    let (config, nowhere) = (expiring(&pki, 0o640), pki.path("missing"));
    renew(&pki, &load(&config, &nowhere));
    assert_eq!(is_renewed(&load(&config, &nowhere)), [true, true]);
    assert_eq!(fs::metadata(&config.cert).unwrap().permissions().mode() & 0o777, 0o640);
}

#[test]
fn a_read_only_file_is_stood_in_for_until_the_operator_replaces_it() {
    let pki = Pki::new();
    let (config, dir) = (expiring(&pki, 0o400), pki.path(""));
    let (member, original) = (load(&config, &dir), fs::read(&config.cert).unwrap());
    renew(&pki, &member);
    assert_eq!(fs::read(&config.cert).unwrap(), original);
    assert_eq!([is_renewed(&member), is_renewed(&load(&config, &dir))], [[true, true]; 2]);

    let by_operator = pki.authority.renew(&member.certificate(), Duration::from_hours(2)).unwrap();
    fs::remove_file(&config.cert).unwrap();
    fs::write(&config.cert, by_operator).unwrap();
    assert_eq!(is_renewed(&load(&config, &dir)), [false, false]);
}

#[test]
fn a_renewal_that_others_cannot_start_from_reports_the_expiry_of_the_file() {
    let pki = Pki::new();
    let in_memory = load(&expiring(&pki, 0o400), &pki.path("missing"));
    renew(&pki, &in_memory);
    assert_eq!(is_renewed(&in_memory), [true, false]);

    // This file also holds the key, so it must not be replaced either.
    let any_node = PeerIdentity { role: CertificateRole::Node, name: None };
    let issued = pki.authority.issue(&any_node, &[], Duration::from_hours(1)).unwrap();
    fs::write(pki.path("both"), issued.cert + &issued.key).unwrap();
    let config = TlsConfig { cert: pki.path("both"), key: pki.path("both"), ..pki.config("n1") };
    renew(&pki, &load(&config, &pki.path("")));
    assert_eq!(is_renewed(&load(&config, &pki.path(""))), [true, false]);
}

#[test]
fn a_certificate_for_another_key_is_not_installed() {
    let pki = Pki::new();
    let config = expiring(&pki, 0o600);
    let (member, original) = (load(&config, &pki.path("")), fs::read(&config.cert).unwrap());
    let other = pki.authority.issue(&member.certificate().identity, &[], MEMBER_VALIDITY).unwrap();
    member.install(&other.cert).unwrap_err();
    assert_eq!(fs::read(&config.cert).unwrap(), original);
}

#[tokio::test]
async fn a_member_does_not_connect_to_a_revoked_coordinator() {
    let pki = Pki::new();
    let server = Server::start(Some(pki.coordinator())).await;
    let member: Dialer = pki.node(ClusterTlsMode::Require);
    server.accepts(&member, "localhost").await;
    let revoked = MemberCertificate::read(&pki.config("c1").cert).unwrap();
    member.credentials().unwrap().set_revoked(move |it| *it == revoked);
    server.assert_fails(&member, "localhost", "was revoked").await;
}

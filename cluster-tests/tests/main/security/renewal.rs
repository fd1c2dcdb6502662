//! Members renew their certificates, and the status warns when the cluster cannot.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use jiff::Timestamp;
use tidewire_cluster_tests::prelude::*;

/// Waits until `cluster certs` lists a certificate of the member that satisfies `condition`.
fn wait_for_certificate(
    cluster: &TestCluster,
    name: &str,
    condition: impl Fn(&Value) -> bool,
) -> Result<Value> {
    cluster.poll("cluster certs", |listed| {
        items(&listed["certificates"]).any(|it| it["name"] == name && condition(it))
    })
}

fn expiry(certificate: &Value) -> Option<Timestamp> {
    certificate["expiresAt"].as_str()?.parse().ok()
}

/// Gives a member a certificate with this lifetime, and returns its expiry.
fn shorten(cluster: &TestCluster, name: &str, lifetime: &str) -> Timestamp {
    let data = cluster.folder().join("data").display().to_string();
    let renew = format!("cluster renew-cert --ca-dir {data}/admin {data}/tls/{name}");
    expiry(&cluster.query(&format!("{renew} --valid-for {lifetime}"))).unwrap()
}

#[test]
fn status_warns_about_a_certificate_that_the_cluster_cannot_renew() -> Result<()> {
    let cluster = TestCluster::secure(1, 1);
    wait_for_certificate(&cluster, "c1", |it| it["renewal"] == "automatic")?;
    assert_eq!(cluster.query("cluster status")["warnings"], json!([]));
    shorten(&cluster, "c1", "29d");
    fs::remove_file(cluster.folder().join("data/admin/ca.key"))?;
    cluster.poll("cluster status", |status| {
        status["warnings"].to_string().contains("coordinator c1: the certificate")
    })?;
    wait_for_certificate(&cluster, "c1", |it| it["renewal"] == "manual").map(drop)
}

#[test(guarantee = "Members renew their certificates automatically")]
fn members_renew_their_certificates_and_restart_after_the_first_ones_expired() -> Result<()> {
    let state = tempfile::tempdir()?;
    let env = vec![("STATE_DIRECTORY".to_owned(), state.path().display().to_string())];
    let mut cluster =
        TestCluster::with(ClusterOptions { secure: true, env, ..ClusterOptions::of(2, 1) })?;
    let (names, tls) = (["c1", "c2", "node-1"], cluster.folder().join("data/tls"));
    let file = |name| tls.join(name).join("tls.crt");
    for name in ["c2", "node-1"] {
        fs::set_permissions(file(name), Permissions::from_mode(0o400))?;
    }
    let first_expiries = names.map(|name| shorten(&cluster, name, "60s"));
    let contents = || names.map(|name| fs::read(file(name)).unwrap());
    let before = contents();
    until("the first certificates expire", || Timestamp::now() > first_expiries[2]);
    let after = contents();
    assert!(after[0] != before[0] && after[1..] == before[1..], "only c1 can write its file");

    for name in names {
        cluster.kill(name)?;
        cluster.restart(name)?;
    }
    cluster.wait_for_members()?;
    for (name, first) in names.into_iter().zip(first_expiries) {
        wait_for_certificate(&cluster, name, |it| expiry(it) > Some(first))?;
    }
    assert_mentions(&cluster.run("audit node node-1"), &["renew certificate"]);
    Ok(())
}

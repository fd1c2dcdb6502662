//! Tests `dev --secure`, the CLI's credentials, enrollment with join tokens, and the renewal and
//! revocation of certificates.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use jiff::Timestamp;
use serde_json::Value;
use tidewire_cluster_tests::deployment::{guide_block, items, repository_path};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::process::{self, Process, Signal};

use crate::cluster_identity::wait_for;

fn start(secure: bool) -> Cluster {
    let options = ClusterOptions { coordinators: 1, nodes: 1, secure, ..Default::default() };
    Cluster::start(options).unwrap()
}

/// Runs a command line in the cluster's folder, and checks its exit code and standard error.
fn assert_exits(cluster: &Cluster, line: &str, code: i32, message: &str) {
    let mut command = cluster.command();
    command.args(line.split(' ')).current_dir(cluster.folder());
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    wait_for(line, || child.try_wait().unwrap().is_some());
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && text.contains(message), "{line}: {output:?}");
}

/// Returns the name and the text of a new join token.
fn join_token(cluster: &Cluster, role: &str, ttl: &str) -> [String; 2] {
    let created = cluster.json(&["cluster", "join-token", "--role", role, "--ttl", ttl]).unwrap();
    ["name", "token"].map(|key| created[key].as_str().unwrap().to_owned())
}

fn wait_for_node(cluster: &Cluster, name: &str) {
    let pid = cluster.member(name).unwrap().pid;
    wait_for(name, || {
        let nodes = cluster.json(&["nodes", "list"]).unwrap();
        nodes.as_array().unwrap().iter().any(|it| it["pid"] == pid && it["state"] == "ready")
    });
}

fn wait_for_coordinator(cluster: &Cluster, name: &str) {
    let endpoint = cluster.flag(name, "--listen").unwrap();
    wait_for(name, || cluster.cli_ok(&["nodes", "list", "--endpoint", &endpoint]).is_ok());
}

fn read(dir: &Path, file: &str) -> String {
    fs::read_to_string(dir.join(file)).unwrap()
}

#[test]
fn invalid_credentials_and_enrollments_are_refused() {
    let mut cluster = start(true);
    let at = cluster.flag("c1", "--listen").unwrap();
    let [_, expired] = join_token(&cluster, "node", "1ms");
    let [token_name, for_node] = join_token(&cluster, "node", "1h");
    let [_, for_coordinator] = join_token(&cluster, "coordinator", "1h");
    let other_ca = format!("twjoin_{}.{}", "A".repeat(43), for_node.split_once('.').unwrap().1);
    let node = format!("node --cert-dir new/tls --coordinators {at}");
    let coordinator = format!("coordinator --listen 127.0.0.1:0 --data-dir new --join {at}");
    let refused = |server: &str, name, token: &str, code, message| {
        let line = format!("{server} --exit-with-parent --name {name} --join-token {token}");
        assert_exits(&cluster, &line, code, message);
    };
    refused(&coordinator, "c2", &for_node, 7, "not valid for a coordinator");
    refused(&node, "n2", &for_coordinator, 7, "not valid for a node");
    refused(&node, "node-1", &for_node, 4, "a running member has this name");
    refused(&coordinator, "c1", &for_coordinator, 4, "a running member has this name");
    refused(&node, "n2", &other_ca, 7, "tls failed");
    refused(&node, "n2", &expired, 7, "expired");
    refused(&node, "n2", cluster.token.as_ref().unwrap(), 2, "twjoin_");
    cluster.cli_ok(&["token", "revoke", &token_name]).unwrap();
    refused(&node, "n2", &for_node, 7, "revoked");
    assert_eq!(cluster.folder().join("new/tls").read_dir().unwrap().count(), 0);

    assert_exits(&cluster, &format!("cluster init --dir other --coordinators c1={at}"), 0, "");
    assert_exits(&cluster, "cluster status --ca other/admin/ca.crt", 7, "tls failed");
    assert_exits(&cluster, "cluster status --token-file other/admin/admin.token", 7, "token");
    assert_exits(&cluster, "nodes list --cert other/c1/tls.crt --key other/c1/tls.key", 7, "TLS");
    cluster.token = None;
    assert_exits(&cluster, "cluster status", 7, "token");
}

#[test]
fn members_enroll_once_and_restart_without_the_token() {
    let mut cluster = start(true);
    let data = cluster.folder().join("data");
    cluster.add_coordinator("c2", &[]).unwrap();
    wait_for_coordinator(&cluster, "c2");
    assert_eq!(read(&data, "c2/tls/secret.key"), read(&data, "secret.key"));
    assert_eq!(read(&data, "c2/tls/ca.key"), read(&data, "admin/ca.key"));

    // The node asks c2 first, which relays to the leader.
    cluster.endpoints.reverse();
    let node = cluster.add_node("n2", &[]).unwrap();
    wait_for_node(&cluster, "n2");
    assert_eq!(data.join("tls/n2").read_dir().unwrap().count(), 3, "a node gets no cluster keys");
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.pid)).unwrap();
    assert!(limits.replace(' ', "").contains("Maxcorefilesize00bytes"), "{limits}");

    for name in ["c2", "n2"] {
        let token = cluster.flag(name, "--join-token").unwrap();
        assert!(!read(&data, &format!("{name}.log")).contains(token.split_once('.').unwrap().1));
        process::signal(cluster.member(name).unwrap().pid, Signal::KILL).unwrap();
        cluster.remove_flag(name, "--join-token").unwrap();
        cluster.restart(name).unwrap();
    }
    wait_for_coordinator(&cluster, "c2");
    wait_for_node(&cluster, "n2");
}

#[test]
fn expired_certificate_is_replaced_with_a_join_token() {
    let mut cluster = start(true);
    let issue =
        "cluster issue-cert --ca-dir data/admin --node n2 --out data/tls/n2 --valid-for 1ms";
    assert_exits(&cluster, issue, 0, "");
    let node = "node --exit-with-parent --name n2 --cert-dir data/tls/n2 --coordinators";
    assert_exits(&cluster, &format!("{node} {}", cluster.endpoints[0]), 2, "has expired");
    cluster.add_node("n2", &[]).unwrap();
    wait_for_node(&cluster, "n2");
}

#[test]
fn plaintext_cluster_has_no_join_tokens() {
    let cluster = start(false);
    assert_eq!((&cluster.ca, &cluster.token), (&None, &None));
    assert_exits(&cluster, "cluster join-token", 4, "require TLS");
    assert_exits(&cluster, "cluster revoke-cert --node node-1", 4, "require TLS");
}

/// Returns the exit code after which the shipped unit does not restart a server.
fn final_exit_code(role: &str) -> i32 {
    let unit = read(&repository_path("docker/systemd"), &format!("tidewire-{role}.service"));
    assert!(unit.contains("\nEnvironment=TIDEWIRE_DISTINCT_REMOVAL_CODE=true\n"), "{unit}");
    let code = unit.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
    code.expect("RestartPreventExitStatus").parse().unwrap()
}

/// Runs a command that must make a running member stop.
fn assert_stops(cluster: &Cluster, name: &str, line: &str) {
    assert_exits(cluster, line, 0, "");
    let pid = cluster.member(name).unwrap().pid;
    wait_for("the member to stop", || !process::alive(pid));
}

fn wait_for_voters(cluster: &Cluster, count: usize) {
    wait_for("the voters", || {
        let members = cluster.json(&["cluster", "members"]).unwrap_or_default();
        let is_voter = |it: &Value| it["healthy"] == true && it["role"] != "learner";
        items(&members).count() == count && items(&members).all(is_voter)
    });
}

#[test]
fn revoked_node_stays_down_until_it_enrolls_with_a_new_token() {
    let mut cluster = start(true);
    cluster.add_node("n2", &[]).unwrap();
    wait_for_node(&cluster, "n2");
    assert_stops(&cluster, "n2", "cluster revoke-cert --node n2");
    let (at, token) = (&cluster.endpoints[0], cluster.flag("n2", "--join-token").unwrap());
    let node = format!(
        "node --exit-with-parent --name n2 --cert-dir data/tls/n2 --coordinators {at} --join-token {token}"
    );
    let supervised = format!("{node} --distinct-removal-code");
    assert_exits(&cluster, &supervised, final_exit_code("node"), "its certificate was revoked");
    assert_exits(&cluster, "cluster renew-cert --ca-dir data/admin data/tls/n2", 0, "");
    assert_exits(&cluster, &node, 2, "its certificate was revoked");
    let [dir, old] = ["data/tls/n2", "old"].map(|it| cluster.folder().join(it));
    fs::rename(dir, old).unwrap();
    wait_for("the removal", || cluster.cli_ok(&["nodes", "remove", "n2"]).is_ok());
    assert_exits(&cluster, &node, 7, "revoked after this join token");

    cluster.remove("n2").unwrap();
    cluster.add_node("n2", &[]).unwrap();
    wait_for_node(&cluster, "n2");
    assert_exits(&cluster, &node.replace("data/tls/n2", "old"), 2, "its certificate was revoked");
    let revocation = &cluster.json(&["cluster", "certs"]).unwrap()["revocations"][0];
    assert_eq!([&revocation["name"], &revocation["by"]], ["n2", "token:initial-admin"]);
    let audit = cluster.cli_ok(&["audit", "node", "n2"]).unwrap();
    assert!(audit.contains("revoke certificates"), "{audit}");
}

#[test]
fn removed_coordinator_stays_down_and_cannot_join_again_once_revoked() {
    let mut cluster = start(true);
    cluster.add_coordinator("c2", &[]).unwrap();
    wait_for_voters(&cluster, 2);
    let [listen, data, join] =
        ["--listen", "--data-dir", "--join"].map(|flag| cluster.flag("c2", flag).unwrap());
    let line = format!(
        "coordinator --exit-with-parent --name c2 --listen {listen} --data-dir {data} --join {join}"
    );
    let forget_cluster = || {
        for file in ["log.redb", "state.redb"] {
            fs::remove_file(Path::new(&data).join(file)).unwrap();
        }
    };
    let code = final_exit_code("coordinator");
    assert_exits(&cluster, &format!("{line} --distinct-removal-code"), 2, "port is in use");
    assert_stops(&cluster, "c2", "cluster remove-member c2");
    assert_exits(&cluster, &line, 2, "was removed from cluster");
    let line = format!("{line} --distinct-removal-code");
    assert_exits(&cluster, &line, code, "was removed from cluster");

    // Its certificate is still valid. As the leader, it then has to hand over before its revocation.
    forget_cluster();
    cluster.restart("c2").unwrap();
    wait_for_voters(&cluster, 2);
    wait_for("the transfer", || cluster.cli_ok(&["cluster", "transfer-leader", "c2"]).is_ok());
    assert_stops(&cluster, "c2", "cluster revoke-cert --coordinator c2");
    assert_exits(&cluster, &line, code, "its certificate was revoked");
    forget_cluster();
    assert_exits(&cluster, &line, code, "its certificate was revoked");

    cluster.remove("c2").unwrap();
    fs::remove_dir_all(&data).unwrap();
    cluster.add_coordinator("c2", &[]).unwrap();
    wait_for_voters(&cluster, 2);
}

#[test]
fn guide_adds_a_coordinator_and_replaces_its_lost_disk() {
    let options = ClusterOptions { coordinators: 2, nodes: 1, secure: true, ..Default::default() };
    let cluster = Cluster::start(options).unwrap();
    let (address, folder) = (crate::cluster_identity::free_address(), cluster.folder());
    let follow = |heading| {
        let script = guide_block("membership.md", heading).unwrap();
        let script = script
            .replace("c4.example:7400", &address)
            .replace("0.0.0.0:7400", &address)
            .replace("c1.example:7400", &cluster.flag("c1", "--listen").unwrap())
            .replace("/var/lib/tidewire/", "")
            .replace("tidewire coordinator", "exec tidewire coordinator");
        let cli = cluster.command();
        let mut shell = std::process::Command::new("/bin/sh");
        shell.env_clear().envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell.env("PATH", Path::new(cli.get_program()).parent().unwrap());
        shell.args(["-ec", &format!("umask 022\n{script}")]).current_dir(folder);
        let server = Process::spawn("c4", &mut shell, &folder.join("c4.log")).unwrap();
        let endpoint = format!("https://{address}");
        wait_for(heading, || cluster.cli_ok(&["nodes", "list", "--endpoint", &endpoint]).is_ok());
        wait_for_voters(&cluster, 3);
        let token = folder.join("join.token");
        assert_eq!(fs::metadata(&token).unwrap().permissions().mode() & 0o777, 0o600);
        fs::remove_file(token).unwrap();
        server
    };
    let lost = follow("Add a coordinator");
    process::signal(lost.pid(), Signal::KILL).unwrap();
    drop(lost);
    fs::remove_dir_all(folder.join("c4")).unwrap();
    let _replacement = follow("After the loss of a disk");
    assert_eq!(read(folder, "c4/tls/secret.key"), read(folder, "data/secret.key"));
}

fn certificate(cluster: &Cluster, name: &str) -> Value {
    let listed = cluster.json(&["cluster", "certs"]).unwrap_or_default();
    items(&listed["certificates"]).find(|it| it["name"] == name).cloned().unwrap_or_default()
}

fn expiry(certificate: &Value) -> Option<Timestamp> {
    certificate["expiresAt"].as_str()?.parse().ok()
}

/// Gives a member of `tidewire dev` a certificate with this lifetime, and returns its expiry.
fn shorten(cluster: &Cluster, name: &str, lifetime: &str) -> Timestamp {
    let [ca, dir] =
        ["admin", &format!("tls/{name}")].map(|it| cluster.folder().join("data").join(it));
    let [ca, dir] = [&ca, &dir].map(|it| it.to_str().unwrap());
    let line = ["cluster", "renew-cert", "--ca-dir", ca, dir, "--valid-for", lifetime];
    expiry(&cluster.json(&line).unwrap()).unwrap()
}

/// Leaves a member with 29 days, and the cluster without the means to renew its certificate.
pub(crate) fn expire_without_ca_key(cluster: &Cluster, name: &str) {
    shorten(cluster, name, "29d");
    fs::remove_file(cluster.folder().join("data/admin/ca.key")).unwrap();
}

fn warnings(cluster: &Cluster) -> String {
    cluster.json(&["cluster", "status"]).unwrap()["warnings"].to_string()
}

#[test]
fn status_warns_about_a_certificate_that_the_cluster_cannot_renew() {
    let cluster = start(true);
    wait_for("a report", || certificate(&cluster, "c1")["renewal"] == "automatic");
    assert_eq!(warnings(&cluster), "[]");
    expire_without_ca_key(&cluster, "c1");
    wait_for("the warning", || warnings(&cluster).contains("coordinator c1: the certificate"));
    assert_eq!(certificate(&cluster, "c1")["renewal"], "manual");
}

#[test]
fn members_renew_their_certificates_and_restart_after_the_first_ones_expired() {
    let state = tempfile::tempdir().unwrap();
    let env = vec![("STATE_DIRECTORY".to_owned(), state.path().display().to_string())];
    let options =
        ClusterOptions { coordinators: 2, nodes: 1, secure: true, env, ..Default::default() };
    let mut cluster = Cluster::start(options).unwrap();
    let (names, tls) = (["c1", "c2", "node-1"], cluster.folder().join("data/tls"));
    let file = |name| tls.join(name).join("tls.crt");
    for name in ["c2", "node-1"] {
        fs::set_permissions(file(name), Permissions::from_mode(0o400)).unwrap();
    }
    let first_expiries = names.map(|name| shorten(&cluster, name, "30s"));
    let contents = || names.map(|name| fs::read(file(name)).unwrap());
    let before = contents();
    wait_for("the first certificates to expire", || Timestamp::now() > first_expiries[2]);
    let after = contents();
    assert!(after[0] != before[0] && after[1..] == before[1..], "only c1 can write its file");

    for name in names {
        process::signal(cluster.member(name).unwrap().pid, Signal::KILL).unwrap();
        cluster.restart(name).unwrap();
    }
    wait_for_node(&cluster, "node-1");
    for (name, first) in names.into_iter().zip(first_expiries) {
        wait_for(name, || expiry(&certificate(&cluster, name)) > Some(first));
    }
    let audit = cluster.cli_ok(&["audit", "node", "node-1"]).unwrap();
    assert!(audit.contains("renew certificate"), "{audit}");
}

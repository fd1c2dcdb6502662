//! Tests `dev --secure`, the CLI's credentials, and enrollment with join tokens.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::process::{self, Signal};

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
}

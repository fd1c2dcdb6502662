//! `dev --secure`, the CLI's credentials, and enrollment with join tokens.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use tidewire_cluster_tests::deployment::guide_block;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::process::Process;
use tidewire_testbed::servers::free_port;

/// Returns the name and the text of a new join token.
fn join_token(cluster: &TestCluster, role: &str, ttl: &str) -> [String; 2] {
    let created = cluster.query(&format!("cluster join-token --role {role} --ttl {ttl}"));
    ["name", "token"].map(|key| created[key].as_str().unwrap().to_owned())
}

fn read(cluster: &TestCluster, file: &str) -> String {
    fs::read_to_string(cluster.folder().join(file)).unwrap()
}

#[test(main_path, guarantee = "Only a valid join token enrolls a member")]
fn invalid_credentials_and_enrollments_are_refused() -> Result<()> {
    let mut cluster = TestCluster::secure(1, 1);
    let at = cluster.flag("c1", "--listen")?;
    let [_, expired] = join_token(&cluster, "node", "1ms");
    let [token_name, for_node] = join_token(&cluster, "node", "1h");
    let [_, for_coordinator] = join_token(&cluster, "coordinator", "1h");
    let other_ca = format!("twjoin_{}.{}", "A".repeat(43), for_node.split_once('.').unwrap().1);
    let node = format!("node --cert-dir new/tls --coordinators {at}");
    let coordinator = format!("coordinator --listen 127.0.0.1:0 --data-dir new --join {at}");
    let refused = |server: &str, name, token: &str, code, message| {
        let line = format!("{server} --exit-with-parent --name {name} --join-token {token}");
        cluster.process_exits(&line, code, &[message]);
    };
    refused(&coordinator, "c2", &for_node, 7, "not valid for a coordinator");
    refused(&node, "n2", &for_coordinator, 7, "not valid for a node");
    refused(&node, "node-1", &for_node, 4, "a running member has this name");
    refused(&coordinator, "c1", &for_coordinator, 4, "a running member has this name");
    refused(&node, "n2", &other_ca, 7, "tls failed");
    refused(&node, "n2", &expired, 7, "expired");
    refused(&node, "n2", cluster.token.as_ref().unwrap(), 2, "twjoin_");
    cluster.run(&format!("token revoke {token_name}"));
    refused(&node, "n2", &for_node, 7, "revoked");
    assert_eq!(cluster.folder().join("new/tls").read_dir()?.count(), 0);

    cluster.process_exits(&format!("cluster init --dir other --coordinators c1={at}"), 0, &[]);
    let status = "cluster status --timeout 1m";
    cluster.process_exits(&format!("{status} --ca other/admin/ca.crt"), 7, &["tls failed"]);
    cluster.process_exits(&format!("{status} --token-file other/admin/admin.token"), 7, &["token"]);
    cluster.process_exits("nodes list --cert other/c1/tls.crt --key other/c1/tls.key", 7, &["TLS"]);
    cluster.token = None;
    cluster.exits(status, 7, &["token"]);
    Ok(())
}

#[test(guarantee = "A member enrolls once, and restarts without its token")]
fn members_enroll_once_and_restart_without_the_token() -> Result<()> {
    let mut cluster = TestCluster::secure(1, 1);
    cluster.add_coordinator("c2", &[])?;
    let ask_c2 = format!("nodes list --endpoint {}", cluster.endpoints[1]);
    cluster.run_when_accepted(&ask_c2);
    assert_eq!(read(&cluster, "data/c2/tls/secret.key"), read(&cluster, "data/secret.key"));
    assert_eq!(read(&cluster, "data/c2/tls/ca.key"), read(&cluster, "data/admin/ca.key"));

    // The node asks c2 first, which relays to the leader.
    cluster.endpoints.reverse();
    let node = cluster.add_node("n2", &[])?;
    cluster.wait_for_members()?;
    let files = cluster.folder().join("data/tls/n2").read_dir()?;
    assert_eq!(files.count(), 3, "a node gets no cluster keys");
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.pid))?;
    assert_mentions(&limits.replace(' ', ""), &["Maxcorefilesize00bytes"]);

    for name in ["c2", "n2"] {
        let token = cluster.flag(name, "--join-token")?;
        let (_fingerprint, secret) = token.split_once('.').unwrap();
        assert!(!read(&cluster, &format!("data/{name}.log")).contains(secret));
        cluster.kill(name)?;
        cluster.remove_flag(name, "--join-token")?;
        cluster.restart(name)?;
    }
    cluster.run_when_accepted(&ask_c2);
    cluster.wait_for_members().map(drop)
}

#[test]
fn expired_certificate_is_replaced_with_a_join_token() -> Result<()> {
    let mut cluster = TestCluster::secure(1, 1);
    let issue =
        "cluster issue-cert --ca-dir data/admin --node n2 --out data/tls/n2 --valid-for 1ms";
    cluster.process_exits(issue, 0, &[]);
    let node = "node --exit-with-parent --name n2 --cert-dir data/tls/n2 --coordinators";
    cluster.process_exits(&format!("{node} {}", cluster.endpoints[0]), 2, &["has expired"]);
    cluster.add_node("n2", &[])?;
    cluster.wait_for_members().map(drop)
}

#[test]
fn plaintext_cluster_has_no_join_tokens() {
    assert_eq!((&cluster().ca, &cluster().token), (&None, &None));
    cluster().exits("cluster join-token", 4, &["require TLS"]);
    cluster().exits("cluster revoke-cert --node node-1", 4, &["require TLS"]);
}

#[test]
fn guide_adds_a_coordinator_and_replaces_its_lost_disk() -> Result<()> {
    let cluster = TestCluster::secure(2, 1);
    let (address, folder) = (format!("127.0.0.1:{}", free_port()?), cluster.folder());
    let follow = |heading| {
        let script = guide_block("membership.md", heading)?
            .replace("c4.example:7400", &address)
            .replace("0.0.0.0:7400", &address)
            .replace("c1.example:7400", &cluster.flag("c1", "--listen")?)
            .replace("/var/lib/tidewire/", "")
            .replace("tidewire coordinator", "exec tidewire coordinator");
        let (cli, mut shell) = (cluster.command(), Command::new("/bin/sh"));
        shell.env_clear().envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell.env("PATH", Path::new(cli.get_program()).parent().unwrap());
        shell.args(["-ec", &format!("umask 022\n{script}")]).current_dir(folder);
        let server = Process::spawn("c4", &mut shell, &folder.join("c4.log"))?;
        cluster.poll(&format!("cluster members --endpoint https://{address}"), |members| {
            items(members).map(|it| it["healthy"] == true && it["role"] != "learner").eq([true; 3])
        })?;
        let token = folder.join("join.token");
        assert_eq!(fs::metadata(&token)?.permissions().mode() & 0o777, 0o600);
        fs::remove_file(token)?;
        anyhow::Ok(server)
    };
    follow("Add a coordinator")?.stop(Signal::KILL, Duration::ZERO);
    fs::remove_dir_all(folder.join("c4"))?;
    let _replacement = follow("After the loss of a disk")?;
    assert_eq!(read(&cluster, "c4/tls/secret.key"), read(&cluster, "data/secret.key"));
    Ok(())
}

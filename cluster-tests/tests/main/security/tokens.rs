//! `tidewire token` and the exit codes of refused commands, on a secure cluster.

use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::process::{Signal, signal};

use crate::cluster_identity::wait_for;

#[test]
fn token_grants_its_role_until_it_is_revoked() {
    let options = ClusterOptions { coordinators: 1, nodes: 1, secure: true, ..Default::default() };
    let cluster = Cluster::start(options).unwrap();
    let run = |line: &str, code: i32, message: &str| {
        let output = cluster.cli(&line.split_whitespace().collect::<Vec<_>>()).unwrap();
        assert!(output.code == code && output.stderr.contains(message), "{line}: {output:?}");
        output.stdout
    };
    let token = run("token create ann --role Viewer --ttl 30d", 0, "cannot be shown again");
    run("token create ann --role admin", 4, "already exists");
    for ttl in ["0s", "soon", "9999d"] {
        run(&format!("token create bob --role admin --ttl {ttl}"), 2, "ttl");
    }
    let listed = cluster.json(&["token", "list"]).unwrap();
    assert_eq!((&listed[0]["name"], &listed[0]["role"]), (&"ann".into(), &"viewer".into()));
    assert_eq!(listed[0]["createdBy"], "token:initial-admin");

    run(&format!("--token {token} cluster status"), 0, "");
    run(&format!("--token {token} task tail orders"), 7, "needs an operator or admin token");
    run("token revoke ann", 0, "");
    run(&format!("--token {token} cluster status"), 7, "revoked");
    run("token revoke ann", 3, "no such token");
    run("token revoke initial-admin", 4, "last admin token");
}

#[test]
fn restarted_leader_does_not_accept_a_revoked_token() {
    let options = ClusterOptions { nodes: 1, secure: true, ..Default::default() };
    let mut cluster = Cluster::start(options).unwrap();
    let revoked = cluster.cli_ok(&["token", "create", "old", "--role", "admin"]).unwrap();
    let leader = cluster.leader().unwrap();
    let followers = cluster.coordinators().iter().filter(|it| it.name != leader.name);
    let followers: Vec<_> = followers.map(|it| it.pid).collect();
    let address = cluster.flag(&leader.name, "--listen").unwrap();
    cluster.cli_ok(&["token", "revoke", "old"]).unwrap();
    signal(leader.pid, Signal::KILL).unwrap();
    followers.iter().for_each(|pid| signal(*pid, Signal::STOP).unwrap());
    cluster.restart(&leader.name).unwrap();

    let create = |endpoint: &str, timeout: &str| {
        let line = format!(
            "--token {revoked} --endpoint {endpoint} --timeout {timeout} token create new --role admin"
        );
        cluster.cli(&line.split_whitespace().collect::<Vec<_>>()).unwrap()
    };
    wait_for("the restarted leader reports that it has no quorum", || {
        create(&address, "3s").stderr.contains("1 of 3 coordinators answer")
    });
    followers.iter().for_each(|pid| signal(*pid, Signal::CONT).unwrap());
    let refused = create(&cluster.endpoints.join(","), "1m");
    assert!(refused.code == 7 && refused.stderr.contains("revoked"), "{refused:?}");
    let tokens = cluster.json(&["token", "list"]).unwrap();
    assert_eq!(tokens.as_array().unwrap().len(), 1, "{tokens}");
}

//! `tidewire token` and the exit codes of refused commands, on a secure cluster.

use tidewire_testbed::cluster::{Cluster, ClusterOptions};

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

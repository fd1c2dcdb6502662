//! `tidewire token` and the exit codes of refused commands, on a secure cluster.

use tidewire_cluster_tests::prelude::*;

#[test(main_path, guarantee = "A token grants only its role")]
fn token_grants_its_role_until_it_is_revoked() {
    let cluster = TestCluster::secure(1, 1);
    let create = "token create ann --role Viewer --ttl 30d";
    let token = cluster.exits(create, 0, &["cannot be shown again"]).stdout;
    cluster.exits("token create ann --role admin", 4, &["already exists"]);
    for ttl in ["0s", "soon", "9999d"] {
        cluster.exits(&format!("token create bob --role admin --ttl {ttl}"), 2, &["ttl"]);
    }
    let listed = &cluster.query("token list")[0];
    let facts = [&listed["name"], &listed["role"], &listed["createdBy"]];
    assert_eq!(facts, ["ann", "viewer", "token:initial-admin"]);

    let status = format!("cluster status --timeout 1m --token {token}");
    cluster.run(&status);
    let tail = format!("task tail orders --token {token}");
    cluster.exits(&tail, 7, &["needs an operator or admin token"]);
    cluster.run("token revoke ann");
    cluster.exits(&status, 7, &["revoked"]);
    cluster.exits("token revoke ann", 3, &["no such token"]);
    cluster.exits("token revoke initial-admin", 4, &["last admin token"]);
}

#[test(guarantee = "A revoked token stays revoked after a restart")]
fn restarted_leader_does_not_accept_a_revoked_token() -> Result<()> {
    let mut cluster = TestCluster::secure(3, 1);
    let revoked = cluster.run("token create old --role admin");
    let leader = cluster.leader()?.name;
    cluster.run("token revoke old");
    cluster.kill(&leader)?;
    let followers = cluster.coordinators().iter().filter(|member| member.name != leader);
    let frozen: Vec<_> = followers.map(|member| Frozen::new(member.pid)).collect::<Result<_>>()?;
    cluster.restart(&leader)?;

    let create = format!("token create new --role admin --token {revoked}");
    let at_leader =
        format!("{create} --timeout 3s --endpoint {}", cluster.flag(&leader, "--listen")?);
    until("the restarted leader reports that it has no quorum", || {
        cluster.output(&at_leader).stderr.contains("1 of 3 coordinators answer")
    });
    drop(frozen);
    cluster.exits(&format!("{create} --timeout 2m"), 7, &["revoked"]);
    let tokens = cluster.query("token list");
    assert_eq!(items(&tokens).count(), 1, "{tokens}");
    Ok(())
}

//! A member that was removed, or whose certificate was revoked, stops and stays down.

use std::fs;
use std::path::Path;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;

const REVOKED: &[&str] = &["its certificate was revoked"];

/// Returns the exit code after which the shipped unit does not restart a server.
fn final_exit_code(role: &str) -> Result<i32> {
    let unit =
        fs::read_to_string(repository_path(&format!("docker/systemd/tidewire-{role}.service")))?;
    assert_mentions(&unit, &["\nEnvironment=TIDEWIRE_DISTINCT_REMOVAL_CODE=true\n"]);
    let code = unit.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
    Ok(code.expect("RestartPreventExitStatus").parse()?)
}

#[test(guarantee = "A revoked member stays out")]
fn revoked_node_stays_down_until_it_enrolls_with_a_new_token() -> Result<()> {
    let mut cluster = TestCluster::secure(1, 1);
    cluster.add_node("n2", &[])?;
    cluster.wait_for_members()?;
    cluster.run("cluster revoke-cert --node n2");
    cluster.wait_for_exit("n2")?;
    let (at, token) = (&cluster.endpoints[0], cluster.flag("n2", "--join-token")?);
    let node =
        format!("node --exit-with-parent --name n2 --coordinators {at} --join-token {token}");
    let [line, with_old_files] = ["data/tls/n2", "old"].map(|it| format!("{node} --cert-dir {it}"));
    let supervised = format!("{line} --distinct-removal-code");
    cluster.process_exits(&supervised, final_exit_code("node")?, REVOKED);
    cluster.process_exits("cluster renew-cert --ca-dir data/admin data/tls/n2", 0, &[]);
    cluster.process_exits(&line, 2, REVOKED);
    fs::rename(cluster.folder().join("data/tls/n2"), cluster.folder().join("old"))?;
    cluster.run_when_accepted("nodes remove n2");
    cluster.process_exits(&line, 7, &["revoked after this join token"]);

    cluster.remove("n2")?;
    cluster.add_node("n2", &[])?;
    cluster.wait_for_members()?;
    cluster.process_exits(&with_old_files, 2, REVOKED);
    let revocation = &cluster.query("cluster certs")["revocations"][0];
    assert_eq!([&revocation["name"], &revocation["by"]], ["n2", "token:initial-admin"]);
    assert_mentions(&cluster.run("audit node n2"), &["revoke certificates"]);
    Ok(())
}

#[test]
fn removed_coordinator_stays_down_and_cannot_join_again_once_revoked() -> Result<()> {
    let mut cluster = TestCluster::secure(1, 1);
    cluster.add_coordinator("c2", &[])?;
    cluster.wait_for_members()?;
    let [listen, data, join] =
        ["--listen", "--data-dir", "--join"].map(|flag| cluster.flag("c2", flag).unwrap());
    let line = format!(
        "coordinator --exit-with-parent --name c2 --listen {listen} --data-dir {data} --join {join}"
    );
    let (supervised, code) =
        (format!("{line} --distinct-removal-code"), final_exit_code("coordinator")?);
    let forget_cluster = || {
        let files = ["log.redb", "state.redb"].map(|file| Path::new(&data).join(file));
        files.iter().try_for_each(fs::remove_file)
    };
    cluster.process_exits(&supervised, 2, &["port is in use"]);
    cluster.run_when_accepted("cluster remove-member c2");
    cluster.wait_for_exit("c2")?;
    cluster.process_exits(&line, 2, &["was removed from cluster"]);
    cluster.process_exits(&supervised, code, &["was removed from cluster"]);

    // Its certificate is still valid. As the leader, it then has to hand over before its
    // revocation.
    forget_cluster()?;
    cluster.restart("c2")?;
    cluster.wait_for_members()?;
    cluster.run_when_accepted("cluster transfer-leader c2");
    cluster.run_when_accepted("cluster revoke-cert --coordinator c2");
    cluster.wait_for_exit("c2")?;
    cluster.process_exits(&supervised, code, REVOKED);
    forget_cluster()?;
    cluster.process_exits(&supervised, code, REVOKED);

    cluster.remove("c2")?;
    fs::remove_dir_all(&data)?;
    cluster.add_coordinator("c2", &[])?;
    cluster.wait_for_members().map(drop)
}

//! A cluster on IPv6 addresses.

use tidewire_cluster_tests::deployment::Cli;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::{binary, isolated_command};
use tidewire_testbed::process::Process;
use tidewire_testbed::servers::free_port;
use tidewire_testbed::wait;

use super::http;

#[test(guarantee = "A secure cluster works over IPv6")]
#[ignore = "needs IPv6"]
fn secure_cluster_listens_and_advertises_on_ipv6() -> Result<()> {
    let (folder, binary) = (tempfile::tempdir()?, binary()?.canonicalize()?);
    let (address, probes) = (format!("[::1]:{}", free_port()?), format!("[::1]:{}", free_port()?));
    let command = |arguments: &str| {
        let mut command = isolated_command(&binary);
        command.current_dir(&folder).args(arguments.split_whitespace());
        command
    };
    let init = format!("cluster init --dir=c --data-dir=d --nodes=n1 --coordinators=c1={address}");
    process::run(&mut command(&init))?;
    let log = folder.path().join("log");
    let start = |arguments: &str| Process::spawn("server", &mut command(arguments), &log);
    let _coordinator = start("coordinator --config=c/c1/coordinator.yaml --bootstrap-wait=0s")?;
    let _node = start(&format!("node --config=c/n1/node.yaml --http-listen={probes}"))?;

    let client =
        format!("--endpoint={address} --ca=c/admin/ca.crt --token-file=c/admin/admin.token");
    let status = Cli(&|| command(&client))
        .wait_for("cluster status", |status| status["nodes"][0]["state"] == "ready")?;
    ensure!(status["members"][0]["address"] == *address, "{status}");
    let url = format!("http://{probes}/readyz");
    wait::until("the node is ready", || http().get(&url).call().is_ok_and(|it| it.status() == 200))
}

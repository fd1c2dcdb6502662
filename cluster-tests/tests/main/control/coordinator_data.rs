//! Coordinators stay one cluster when one of them loses its data or cannot write it.

use std::fs;
use std::process::Command;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::binary;
use tidewire_testbed::process::Process;

use super::support::{coordinator, spawn, spawned_log, wait_until_rejoined};

/// Starts three coordinators, and returns the cluster's ID and the address of `c1`, which leads.
fn start() -> Result<(TestCluster, Value, String)> {
    let cluster = TestCluster::start(3, 1);
    cluster.run_when_accepted("cluster transfer-leader c1");
    let id = cluster.query("cluster status")["clusterId"].take();
    let address = cluster.flag("c1", "--listen")?;
    Ok((cluster, id, address))
}

fn wipe_c1(cluster: &TestCluster) -> Result<()> {
    cluster.kill("c1")?;
    Ok(fs::remove_dir_all(cluster.flag("c1", "--data-dir")?)?)
}

fn rejoin_c1(cluster: &TestCluster, address: &str, id: &Value) -> Result<()> {
    let join = format!("{} --join {}", coordinator("c1", address), cluster.flag("c2", "--listen")?);
    let _c1 = spawn(cluster, "c1", &join);
    wait_until_rejoined(cluster, address, id)
}

/// The peers redirect the former leader to itself.
#[test]
fn wiped_leader_rejoins_with_the_same_peers() -> Result<()> {
    let (mut cluster, id, address) = start()?;
    wipe_c1(&cluster)?;
    cluster.restart("c1")?;
    wait_until_rejoined(&cluster, &address, &id)
}

#[test(guarantee = "A coordinator that lost its data never creates a second cluster")]
fn wiped_coordinator_refuses_to_bootstrap_a_second_cluster() -> Result<()> {
    let (cluster, id, address) = start()?;
    wipe_c1(&cluster)?;
    // The first attempt meets followers without a leader, the second a new leader.
    for flag in ["--bootstrap", &format!("--peers=c1={address}")] {
        let line = format!("{} --name c1 --bootstrap-wait 1m {flag}", coordinator("c1", &address));
        cluster.process_exits(&line, 2, &["second cluster", id.as_str().unwrap(), "--join"]);
    }
    rejoin_c1(&cluster, &address, &id)
}

#[test(guarantee = "A coordinator rejects a damaged log, and can rejoin")]
fn coordinator_rejects_corrupt_log_and_can_rejoin() -> Result<()> {
    let (mut cluster, id, address) = start()?;
    cluster.kill("c1")?;
    cluster.restart("c1")?;
    wait_until_rejoined(&cluster, &address, &id)?;

    cluster.kill("c1")?;
    let data = cluster.folder().join("data/c1");
    let log = fs::File::options().write(true).open(data.join("log.redb"))?;
    log.set_len(log.metadata()?.len() / 2)?;
    let line = format!("{} --name c1", coordinator("c1", &address));
    cluster.process_exits(&line, 1, &["log.redb", "damaged", "--join", "new member ID"]);
    fs::rename(&data, data.with_extension("damaged"))?;
    rejoin_c1(&cluster, &address, &id)
}

#[test(guarantee = "A leader that cannot write its log stops with the cause, and loses no \
                 acknowledged command")]
fn leader_that_cannot_write_stops_with_the_cause_and_restarts_intact() -> Result<()> {
    let cluster = TestCluster::start(3, 1);
    let id = &cluster.query("cluster status")["clusterId"];
    let address = cluster.flag("c2", "--listen")?;
    let line = coordinator("c2", &address);
    cluster.kill("c2")?;
    // With SIGXFSZ ignored, the kernel fails every write beyond the file size limit.
    let mut command = Command::new("sh");
    command.args(["-c", &format!("trap '' XFSZ; exec \"$0\" {line} --name c2")]);
    command.arg(binary()?.canonicalize()?).current_dir(cluster.folder());
    let mut c2 = Process::spawn("c2", &mut command, &cluster.folder().join("c2.log"))?;
    cluster.run_when_accepted("cluster transfer-leader c2");
    let limit = format!("--fsize={}", spawned_log(&cluster, "c2").len() + 16_384);
    process::run(Command::new("prlimit").arg(limit).arg(format!("--pid={}", c2.pid())))?;

    let mut acknowledged = 0;
    until("c2 stops", || {
        cluster.run("nodes drain node-1 --timeout 2m");
        acknowledged += 1;
        !c2.is_running()
    });
    let cause = ["stepping down", "log.redb", "File too large", "free space on the disk"];
    assert_mentions(&spawned_log(&cluster, "c2"), &cause);
    cluster.wait_for_leader(Some("c2"))?;

    let _c2 = spawn(&cluster, "c2", &line);
    wait_until_rejoined(&cluster, &address, id)?;
    cluster.run_when_accepted("cluster transfer-leader c2");
    let audit = cluster.run("audit node node-1 --last 1000");
    assert_eq!(audit.matches("drain").count(), acknowledged, "{audit}");
    Ok(())
}

//! Follows docs/guides/tls.md under load: secures a plaintext cluster by rolling restarts, then
//! replaces its CA without a restart.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tidewire_cluster_tests::{Fixture, FixtureOptions, FixtureSource, TASK, kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::oracle::Format;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::workload::{self, TABLES};

use crate::rolling_upgrade::until;

const TOPIC: &str = "tls_migration";
const MEMBERS: [&str; 5] = ["c1", "c2", "c3", "node-1", "node-2"];

#[test]
#[ignore = "long"]
fn securing_a_running_cluster_and_replacing_its_ca_preserve_exactly_once() -> Result<()> {
    let cluster = ClusterOptions { coordinators: 3, nodes: 2, ..Default::default() };
    let options = FixtureOptions { cluster, kafka: kafka(), format: Format::DtsAvro };
    let source = FixtureSource::create(postgres(), TOPIC, &TABLES, workload::create_tables)?;
    Fixture::with_options(options, source, |yaml| yaml)?.prove_under_load(|fixture| {
        let files = init(&fixture.cluster, "tls")?;
        secure(&mut fixture.cluster, &files)?;
        replace_ca(&mut fixture.cluster, &files)
    })?;
    Ok(())
}

/// Creates a CA and the members' certificates, and returns their directory.
fn init(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let directory = cluster.folder().join(name);
    let coordinators = MEMBERS.iter().zip(&cluster.endpoints);
    let coordinators: Vec<_> =
        coordinators.map(|(name, url)| format!("{name}={}", url.replace("http://", ""))).collect();
    let coordinators = format!("--coordinators={}", coordinators.join(","));
    let output = format!("--dir={}", directory.display());
    cluster.cli_ok(&["cluster", "init", &output, &coordinators, "--nodes=node-1,node-2"])?;
    Ok(directory)
}

fn secure(cluster: &mut Cluster, files: &Path) -> Result<()> {
    ensure!(warnings(cluster)?.contains("TLS is off") && cluster.logged("TLS is off")? == 2);
    let generated = cluster.json(&["token", "generate"])?;
    for name in MEMBERS {
        for (flag, file) in [("--ca", "ca.crt"), ("--cert", "tls.crt"), ("--key", "tls.key")] {
            cluster.set_flag(name, flag, &files.join(name).join(file).to_string_lossy())?;
        }
    }
    for name in &MEMBERS[..3] {
        let hash = generated["adminTokenHash"].as_str().context("no hash")?;
        cluster.set_flag(name, "--admin-token-hash", hash)?;
    }
    for mode in ["allow", "prefer"] {
        roll(cluster, mode)?;
        let warning = format!("tls.mode is {mode}");
        ensure!(warnings(cluster)?.contains(&warning));
        ensure!(MEMBERS.iter().all(|name| logged(cluster, name, &warning) == 1));
    }
    let mut plaintext = cluster.command();
    cluster.endpoints.iter_mut().for_each(|url| *url = url.replace("http:", "https:"));
    cluster.ca = Some(files.join("admin/ca.crt"));
    cluster.token = generated["token"].as_str().map(str::to_owned);
    settle(cluster)?;
    roll(cluster, "require")?;
    ensure!(warnings(cluster)? == "[]");

    let refused = plaintext.args(["task", "list"]).output()?;
    ensure!(String::from_utf8_lossy(&refused.stderr).contains("requires TLS"), "{refused:?}");
    Ok(())
}

fn replace_ca(cluster: &mut Cluster, live: &Path) -> Result<()> {
    let new = init(cluster, "tls-new")?;
    let new_ca = fs::read_to_string(new.join("admin/ca.crt"))?;
    let both = fs::read_to_string(live.join("admin/ca.crt"))? + &new_ca;
    let trust = |name: &str, pem: &str| fs::write(live.join(name).join("ca.crt"), pem);
    let copy = |name: &str, file| fs::copy(new.join(name).join(file), live.join(name).join(file));
    let reloaded = "reloaded the TLS certificates";

    trust("admin", &both)?;
    change_files(cluster, reloaded, |name| trust(name, &both))?;
    change_files(cluster, "keeping the previous TLS certificates", |name| copy(name, "tls.key"))?;
    settle(cluster)?;
    change_files(cluster, reloaded, |name| copy(name, "tls.crt"))?;
    trust("admin", &new_ca)?;
    change_files(cluster, reloaded, |name| trust(name, &new_ca))?;
    // Every member has to reconnect, with certificates that it did not start with.
    restart(cluster, &cluster.leader()?.name)
}

/// Changes every member's files, and waits until each has logged `message`.
fn change_files<T>(
    cluster: &Cluster,
    message: &str,
    change: impl Fn(&str) -> std::io::Result<T>,
) -> Result<()> {
    let counts = || MEMBERS.map(|name| logged(cluster, name, message));
    let before = counts();
    for name in MEMBERS {
        change(name)?;
    }
    until(message, || Ok(counts().into_iter().zip(before).all(|(now, before)| now > before)))
}

fn roll(cluster: &mut Cluster, mode: &str) -> Result<()> {
    for name in MEMBERS {
        cluster.set_flag(name, "--tls-mode", mode)?;
        restart(cluster, name).with_context(|| format!("restarting {name} in mode {mode}"))?;
    }
    Ok(())
}

fn restart(cluster: &mut Cluster, name: &str) -> Result<()> {
    let pid = cluster.member(name)?.pid;
    process::signal(pid, Signal::TERM)?;
    until("the process exits", || Ok(!process::alive(pid)))?;
    cluster.restart(name)?;
    settle(cluster)
}

/// Waits until every coordinator reports all members as back, and the task delivers new records.
fn settle(cluster: &Cluster) -> Result<()> {
    for endpoint in &cluster.endpoints {
        until("all members are healthy", || {
            let status = cluster.json(&["cluster", "status", "--endpoint", endpoint])?;
            let all = |key: &str| status[key].as_array().into_iter().flatten();
            let is_ready = |pid| all("nodes").any(|it| it["pid"] == pid && it["state"] == "ready");
            Ok(all("members").all(|it| it["healthy"] == true)
                && cluster.nodes().iter().map(|node| node.pid).all(is_ready))
        })?;
    }
    until("the task runs", || Ok(cluster.task(TASK)?["phase"] == "Synchronizing"))?;
    let delivered = || anyhow::Ok(kafka().end_offsets(TOPIC)?.stable.values().sum::<u64>());
    let before = delivered()?;
    until("records arrive", || Ok(delivered()? > before))
}

fn warnings(cluster: &Cluster) -> Result<String> {
    Ok(cluster.json(&["cluster", "status"])?["warnings"].to_string())
}

fn logged(cluster: &Cluster, name: &str, text: &str) -> usize {
    let log = fs::read_to_string(cluster.folder().join(format!("{name}.restarted.log")));
    log.unwrap_or_default().matches(text).count()
}

//! Follows docs/guides/tls.md under load: secures a plaintext cluster by rolling restarts, then
//! replaces its CA without a restart.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context as _;
use tidewire_cluster_tests::prelude::*;

const MEMBERS: [&str; 4] = ["c1", "c2", "c3", "node-1"];

#[test(guarantee = "A running cluster can be secured, and its CA replaced, without losing or \
                 repeating a record")]
fn securing_a_running_cluster_and_replacing_its_ca_preserve_exactly_once() -> Result<()> {
    CdcTask::for_faults("tls-migration", TestCluster::start(3, 1)).prove_under_load(|task| {
        let files = init(&task.cluster, "tls");
        secure(task, &files)?;
        replace_ca(task, &files)
    })?;
    Ok(())
}

/// Creates a CA and the members' certificates, and returns their directory.
fn init(cluster: &TestCluster, name: &str) -> PathBuf {
    let peer = |name| format!("{name}={}", cluster.flag(name, "--listen").unwrap());
    let coordinators = ["c1", "c2", "c3"].map(peer).join(",");
    let line = format!("cluster init --dir {name} --coordinators {coordinators} --nodes node-1");
    cluster.process_exits(&line, 0, &[]);
    cluster.folder().join(name)
}

fn secure(task: &mut CdcTask, files: &Path) -> Result<()> {
    assert_mentions(&warnings(task), &["TLS is off"]);
    assert_eq!(task.cluster.logged("TLS is off")?, 1);
    let generated = task.cluster.query("token generate");
    for name in MEMBERS {
        for (flag, file) in [("--ca", "ca.crt"), ("--cert", "tls.crt"), ("--key", "tls.key")] {
            task.cluster.set_flag(name, flag, &files.join(name).join(file).to_string_lossy())?;
        }
    }
    let hash = generated["adminTokenHash"].as_str().unwrap();
    for name in &MEMBERS[..3] {
        task.cluster.set_flag(name, "--admin-token-hash", hash)?;
    }
    for mode in ["allow", "prefer"] {
        roll(task, mode)?;
        let warning = format!("tls.mode is {mode}");
        assert_mentions(&warnings(task), &[&warning]);
        assert_eq!(logged(task, &warning), [1; 4]);
    }
    let mut plaintext = task.cluster.command();
    task.cluster.endpoints.iter_mut().for_each(|url| *url = url.replace("http:", "https:"));
    task.cluster.ca = Some(files.join("admin/ca.crt"));
    task.cluster.token = generated["token"].as_str().map(str::to_owned);
    settle(task)?;
    roll(task, "require")?;
    assert_eq!(warnings(task), "[]");

    let refused = plaintext.args(["task", "list"]).output()?;
    assert_mentions(&String::from_utf8_lossy(&refused.stderr), &["requires TLS"]);
    Ok(())
}

fn replace_ca(task: &mut CdcTask, live: &Path) -> Result<()> {
    let new = init(&task.cluster, "tls-new");
    let new_ca = fs::read_to_string(new.join("admin/ca.crt"))?;
    let both = fs::read_to_string(live.join("admin/ca.crt"))? + &new_ca;
    let trust = |name: &str, pem: &str| fs::write(live.join(name).join("ca.crt"), pem);
    let copy = |name: &str, file| fs::copy(new.join(name).join(file), live.join(name).join(file));
    let reloaded = "reloaded the TLS certificates";

    trust("admin", &both)?;
    change_files(task, reloaded, |name| trust(name, &both))?;
    change_files(task, "keeping the previous TLS certificates", |name| copy(name, "tls.key"))?;
    settle(task)?;
    change_files(task, reloaded, |name| copy(name, "tls.crt"))?;
    trust("admin", &new_ca)?;
    change_files(task, reloaded, |name| trust(name, &new_ca))?;
    // Every member has to reconnect, with certificates that it did not start with.
    restart(task, &task.cluster.leader()?.name)
}

/// Changes every member's files, and waits until each has logged `message`.
fn change_files<T>(
    task: &CdcTask,
    message: &str,
    change: impl Fn(&str) -> io::Result<T>,
) -> Result<()> {
    let before = logged(task, message);
    MEMBERS.iter().try_for_each(|name| change(name).map(drop))?;
    until(message, || logged(task, message).into_iter().zip(before).all(|(now, then)| now > then));
    Ok(())
}

fn roll(task: &mut CdcTask, mode: &str) -> Result<()> {
    for name in MEMBERS {
        task.cluster.set_flag(name, "--tls-mode", mode)?;
        restart(task, name).with_context(|| format!("restarting {name} in mode {mode}"))?;
    }
    Ok(())
}

fn restart(task: &mut CdcTask, name: &str) -> Result<()> {
    task.cluster.stop(name)?;
    task.cluster.restart(name)?;
    settle(task)
}

/// Waits until every coordinator reports all members as back, and the task delivers new records.
fn settle(task: &CdcTask) -> Result<()> {
    for endpoint in &task.cluster.endpoints {
        task.cluster.poll(&format!("cluster status --endpoint {endpoint}"), |status| {
            let node = &status["nodes"][0];
            let is_ready = node["pid"] == task.cluster.nodes()[0].pid && node["state"] == "ready";
            is_ready && items(&status["members"]).all(|member| member["healthy"] == true)
        })?;
    }
    task.wait_for_more_records()
}

fn warnings(task: &CdcTask) -> String {
    task.cluster.query("cluster status")["warnings"].to_string()
}

/// How often each member has logged `text` since its first restart.
fn logged(task: &CdcTask, text: &str) -> [usize; 4] {
    MEMBERS.map(|name| {
        let log = fs::read_to_string(task.cluster.folder().join(format!("{name}.restarted.log")));
        log.unwrap_or_default().matches(text).count()
    })
}

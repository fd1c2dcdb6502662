//! Replaces every member of a secure cluster while a task replicates a workload.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tidewire_cluster_tests::fault_target::{FaultTarget, SETTLE_TIMEOUT};
use tidewire_cluster_tests::{Fixture, FixtureOptions, FixtureSource, kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::oracle::Format;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::workload::{self, TABLES};

use crate::cluster_identity::{free_address, wait_for};

#[test]
#[ignore = "long"]
fn replacing_every_member_under_load_preserves_exactly_once() -> Result<()> {
    let cluster = ClusterOptions { coordinators: 3, nodes: 2, secure: true, ..Default::default() };
    let options = FixtureOptions { cluster, kafka: kafka(), format: Format::DtsAvro };
    let source = FixtureSource::create(postgres(), "membership", &TABLES, workload::create_tables)?;
    let mut fixture = Fixture::with_options(options, source, |yaml| yaml)?;
    fixture.prove_under_load(|fixture| {
        for step in [move_leader, remove_dead, add_coordinators, replace_nodes, remove_running] {
            step(&mut fixture.cluster)?;
            fixture.wait_settled(None, SETTLE_TIMEOUT)?;
            let before = fixture.stable_records()?;
            wait_for("new records", || fixture.stable_records().unwrap() > before);
        }
        Ok(())
    })?;

    let status = fixture.cluster.json(&["cluster", "status"])?;
    let names = |key: &str| Value::from_iter(items(&status[key]).map(|it| it["id"].clone()));
    ensure!(names("members") == json!(["c4", "c5", "c6"]), "{status}");
    ensure!(names("nodes") == json!(["node-3", "node-4"]), "{status}");
    let audit = fixture.cluster.cli_ok(&["audit", "coordinator", "c1"])?;
    ensure!(audit.lines().any(|it| it.contains("token:") && it.contains("remove")), "{audit}");
    Ok(())
}

fn move_leader(cluster: &mut Cluster) -> Result<()> {
    lead(cluster, "c2")?;
    process::signal(cluster.member("c2")?.pid, Signal::TERM)?;
    let address = free_address();
    cluster.set_flag("c2", "--listen", &address)?;
    cluster.restart("c2")?;
    wait_for("the new address", || {
        let members = cluster.json(&["cluster", "members"]).unwrap_or_default();
        items(&members).any(|it| it["address"] == address && it["healthy"] == true)
    });
    Ok(())
}

fn remove_dead(cluster: &mut Cluster) -> Result<()> {
    cluster.remove("c3")?;
    let refused = cluster.cli(&["cluster", "remove-member", "c2"])?;
    ensure!(refused.code == 4 && refused.stderr.contains("unreachable: c3"), "{refused:?}");
    ensure!(cluster.json(&["cluster", "remove-member", "c3"])?["voters"] == json!(["c1", "c2"]));
    Ok(())
}

fn add_coordinators(cluster: &mut Cluster) -> Result<()> {
    for name in ["c4", "c5", "c6"] {
        cluster.add_coordinator(name, &[])?;
        let address = cluster.flag(name, "--listen")?;
        cluster.cli_ok(&["cluster", "add-member", name, &address, "--wait", "--timeout", "60s"])?;
    }
    Ok(())
}

fn replace_nodes(cluster: &mut Cluster) -> Result<()> {
    for (old, new) in [("node-1", "node-3"), ("node-2", "node-4")] {
        cluster.add_node(new, &[])?;
        wait_for_node(cluster, new, |node| node["state"] == "ready");
        cluster.cli_ok(&["nodes", "drain", old])?;
        wait_for_node(cluster, old, |node| node["tasks"] == 0);
        cluster.remove(old)?;
        wait_for("the node's removal", || cluster.cli_ok(&["nodes", "remove", old]).is_ok());
    }
    Ok(())
}

/// Removes a follower and then the leader.
fn remove_running(cluster: &mut Cluster) -> Result<()> {
    lead(cluster, "c1")?;
    for name in ["c2", "c1"] {
        let pid = cluster.member(name)?.pid;
        cluster.cli_ok(&["cluster", "remove-member", name])?;
        wait_for("the removed coordinator to stop", || !process::alive(pid));
    }
    Ok(())
}

fn lead(cluster: &Cluster, name: &str) -> Result<()> {
    wait_for("the transfer", || cluster.cli_ok(&["cluster", "transfer-leader", name]).is_ok());
    ensure!(cluster.leader()?.name == name);
    Ok(())
}

fn wait_for_node(cluster: &Cluster, name: &str, condition: impl Fn(&Value) -> bool) {
    wait_for(name, || {
        let nodes = cluster.json(&["nodes", "list"]).unwrap_or_default();
        items(&nodes).any(|node| node["id"] == name && condition(node))
    });
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

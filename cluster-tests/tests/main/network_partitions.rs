//! Network partitions in a secure cluster whose members run on separate hosts.

use serde_json::Value;
use tidewire_cluster_tests::deployment::{Cli, forward_kafka, install_binary, items, retry};
use tidewire_cluster_tests::{FixtureSource, TASK, kafka, postgres, seed};
use tidewire_testbed::network::Network;
use tidewire_testbed::oracle::expected::keys;
use tidewire_testbed::oracle::{Format, prove};
use tidewire_testbed::process::Process;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::task::TaskDocument;
use tidewire_testbed::workload::{TABLES, Workload, WorkloadOptions, create_tables};

const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];
const NODES: [&str; 2] = ["n1", "n2"];
const ADMIN: &str = "admin";
const TOPIC: &str = "network_partitions";
const TOPIC_PARTITIONS: u32 = 4;

#[test]
#[ignore = "long"]
fn partitioned_leader_and_owner_preserve_exactly_once() {
    let network = Network::new(&[&COORDINATORS[..], &NODES, &[ADMIN]].concat()).unwrap();
    let mut members = start_members(&network);
    let mut source = FixtureSource::create(postgres(), TOPIC, &TABLES, create_tables).unwrap();
    let cli = Cli(&|| network[ADMIN].command("tidewire"));
    start_task(&network, &cli, &source);
    let options = WorkloadOptions { seed: seed(), ..WorkloadOptions::default() };
    let load = Workload::start(&source.address, &options).unwrap();
    wait_for_more_records();

    partition_leader(&network, &cli);
    partition_owner(&network, &cli);
    cli.wait_for_secure_cluster(NODES.len()).unwrap();
    wait_for_more_records();

    load.stop().unwrap();
    cli.run("task wait orders --for caught-up --timeout 2m").unwrap();
    let changes = source.oracle_slot.take(&mut source.client).unwrap();
    let keys = keys(&mut source.client, &TABLES).unwrap();
    let records = Reader::until_end(kafka(), &[TOPIC]).unwrap();
    let proof = prove(&changes, &keys, Format::DtsAvro, TOPIC_PARTITIONS, records).unwrap();
    assert!(proof.holds() && proof.records > 100, "seed {}\n{proof}", seed());
    assert!(members.iter_mut().all(Process::is_running));
}

fn start_members(network: &Network) -> Vec<Process> {
    install_binary(network).unwrap();
    let init = "tidewire cluster init --dir cluster --nodes n1,n2 \
                    --coordinators c1=c1:7400,c2=c2:7400,c3=c3:7400
                tidewire profile set test --from cluster/admin/profile.yaml";
    network[ADMIN].shell(init).unwrap();
    let start = |role: &str, name: &str| {
        let host = &network[name];
        network[ADMIN].copy_to(&format!("cluster/{name}"), host).unwrap();
        let config = format!("--config={name}/{role}.yaml");
        host.spawn(host.command("tidewire").args([role, &config, "--http-listen=127.0.0.1:7480"]))
            .unwrap()
    };
    let coordinators = COORDINATORS.map(|name| start("coordinator", name));
    coordinators.into_iter().chain(NODES.map(|name| start("node", name))).collect()
}

fn start_task(network: &Network, cli: &Cli<'_>, source: &FixtureSource) {
    forward_kafka(network).unwrap();
    for node in NODES {
        network[node].forward(source.address.port, source.address.port).unwrap();
    }
    kafka().create_topic(TOPIC, TOPIC_PARTITIONS, &[]).unwrap();
    let task = TaskDocument {
        name: TASK,
        postgres: &source.address,
        bootstrap: &kafka().bootstrap(),
        objects: &TABLES.map(|table| (table, TOPIC)),
        format: Format::DtsAvro.document(),
        partition: "by_primary_key",
    };
    network[ADMIN].write("/run/task.yaml", &task.yaml()).unwrap();
    cli.wait_for_secure_cluster(NODES.len()).unwrap();
    cli.run("apply -f /run/task.yaml --start --wait --timeout 2m").unwrap();
}

/// Separates the leader from the other coordinators. Nodes and the CLI still reach it, and must
/// find the new leader anyway.
fn partition_leader(network: &Network, cli: &Cli<'_>) {
    let before = cli.wait_for_secure_cluster(NODES.len()).unwrap();
    let leader = before["leader"].as_str().unwrap();
    let others = COORDINATORS.into_iter().filter(|name| *name != leader);
    let partition = network[leader].partition(others.map(|name| &network[name])).unwrap();

    let is_replaced = |status: &Value| {
        let is_connected =
            |node: &Value| node["state"] == "ready" && !node["lastHeartbeatMs"].is_null();
        status["leader"].as_str().is_some_and(|name| name != leader)
            && items(&status["nodes"]).all(is_connected)
    };
    let during = cli.wait_for("cluster status", is_replaced).unwrap();
    assert!(during["term"].as_u64() > before["term"].as_u64(), "{during}");
    wait_until_not_ready(network, leader);
    wait_for_more_records();
    assert!(partition.heal().unwrap() > 0, "no packet was dropped");
}

/// Separates the owner from the coordinators. It still reaches PostgreSQL and Kafka, so only
/// fencing stops it from writing.
fn partition_owner(network: &Network, cli: &Cli<'_>) {
    let streaming_shard = |excluded: Option<&str>| {
        let task = cli.wait_for("task get orders", |task| {
            let shard = &task["shards"][0];
            shard["phase"] == "Synchronizing" && shard["node"].as_str() != excluded
        });
        task.unwrap()["shards"][0].take()
    };
    cli.wait_for_secure_cluster(NODES.len()).unwrap();
    let before = streaming_shard(None);
    let owner = before["node"].as_str().unwrap();
    let partition = network[owner].partition(COORDINATORS.map(|name| &network[name])).unwrap();

    let during = streaming_shard(Some(owner));
    assert!(during["epoch"].as_u64() > before["epoch"].as_u64(), "{during}");
    wait_until_not_ready(network, owner);
    wait_for_more_records();
    assert!(partition.heal().unwrap() > 0, "no packet was dropped");
}

fn wait_until_not_ready(network: &Network, member: &str) {
    let check = "curl --silent --include http://127.0.0.1:7480/readyz | grep '^HTTP/1.1 503'";
    retry(|| network[member].shell(check)).unwrap();
}

fn wait_for_more_records() {
    let committed = || kafka().end_offsets(TOPIC).unwrap().stable.values().sum::<u64>();
    let before = committed();
    let check = || {
        anyhow::ensure!(committed() > before + 200, "delivery stalled near offset {before}");
        Ok(())
    };
    retry(check).unwrap();
}

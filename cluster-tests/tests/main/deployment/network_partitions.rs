//! Network partitions in a secure cluster whose members run on separate hosts.

use std::collections::BTreeSet;
use std::net::UdpSocket;

use tidewire_cluster_tests::deployment::{Cli, forward_kafka, install_binary};
use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::seed;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::network::{Network, Partition};
use tidewire_testbed::oracle::expected::keys;
use tidewire_testbed::process::Process;
use tidewire_testbed::workload::{TABLES, Workload, WorkloadOptions};

const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];
const NODES: [&str; 2] = ["n1", "n2"];
const ADMIN: &str = "admin";
const DROP: &str = "drop";
const REFUSE: &str = "reject with tcp reset";

#[test(guarantee = "Delivery stays exactly once across network partitions")]
#[ignore = "needs root"]
fn partitioned_leader_and_owner_preserve_exactly_once() {
    const NAME: &str = "network-partitions";
    let (network, mut members) = start_members();
    let cli = Cli(&|| network[ADMIN].command("tidewire"));
    let mut task = start_task(&network, &cli, NAME);
    let load = start_load(&task);
    wait_for_more_records(NAME);

    partition_leader(&network, &cli, NAME);
    partition_owner(&network, &cli, NAME);
    cli.wait_for_secure_cluster(NODES.len()).unwrap();
    wait_for_more_records(NAME);

    load.stop().unwrap();
    assert_exactly_once(&cli, &mut task);
    assert!(members.iter_mut().all(Process::is_running));
}

#[test]
#[ignore = "needs root"]
fn owner_without_a_route_to_postgres_or_kafka_is_replaced() {
    const NAME: &str = "isolated-owner";
    let (network, _members) = start_members();
    let cli = Cli(&|| network[ADMIN].command("tidewire"));
    let mut task = start_task(&network, &cli, NAME);
    let (postgres_port, kafka_port) = (task.address.port, kafka().broker_ports()[0]);
    for port in [postgres_port, kafka_port] {
        isolate_owner(&network, &cli, NAME, port, DROP).heal().unwrap();
    }

    let load = start_load(&task);
    for verdict in [DROP, REFUSE] {
        for port in [postgres_port, kafka_port] {
            wait_for_more_records(NAME);
            let partition = isolate_owner(&network, &cli, NAME, port, verdict);
            wait_for_more_records(NAME);
            assert!(partition.heal().unwrap() > 0, "no packet was dropped");
        }
    }
    load.stop().unwrap();
    assert_exactly_once(&cli, &mut task);
}

#[test]
#[ignore = "needs root"]
fn copy_owner_without_a_route_to_source_or_target_is_replaced() {
    let origin = Broker::lease();
    let (network, _members) = start_members();
    let cli = Cli(&|| network[ADMIN].command("tidewire"));
    let ports = [&origin, kafka()].map(|cluster| cluster.broker_ports()[0]);
    for node in NODES {
        ports.iter().for_each(|port| network[node].forward(*port, *port).unwrap());
    }
    for delivery in ["exactly_once", "at_least_once"] {
        let name = &format!("isolated-{}", delivery.replace('_', "-"));
        origin.create_topic(name, 1, &[]).unwrap();
        let load = CopyLoad::start(&origin, name, 1, 200).unwrap();
        let lines = &format!("topics: [{{match: [{name}]}}]\nshards: 1\ndelivery: {delivery}");
        apply(
            &network,
            &cli,
            &Document::copy(name, &origin.bootstrap(), &kafka().bootstrap()).with(lines),
        );
        for port in ports {
            wait_for_more_records(name);
            let partition = isolate_owner(&network, &cli, name, port, DROP);
            wait_for_more_records(name);
            assert!(partition.heal().unwrap() > 0, "no packet was dropped");
        }
        load.finish().unwrap();
        cli.run(&format!("task wait {name} --for caught-up --timeout 2m")).unwrap();
        cli.run(&format!("task pause {name}")).unwrap();
        let [originals, mut copies] = [&origin, kafka()].map(|cluster| {
            let records = cluster.records(name).into_iter();
            records.map(|record| (record.key, record.value)).collect::<Vec<_>>()
        });
        if delivery == "at_least_once" {
            let mut seen = BTreeSet::new();
            copies.retain(|record| seen.insert(record.clone()));
        }
        assert!(originals == copies, "{} originals, {} copies", originals.len(), copies.len());
    }
}

#[test]
#[ignore = "needs root"]
fn leader_is_replaced_although_every_lookup_is_slow() {
    let (network, mut members) = start_members();
    let cli = Cli(&|| network[ADMIN].command("tidewire"));
    let before = cli.wait_for_secure_cluster(NODES.len()).unwrap();

    // Each lookup waits 5 s for a silent name server, and then finds the name in /etc/hosts.
    let address = network[ADMIN].address();
    let name_server = network[ADMIN].enter_network(|| Ok(UdpSocket::bind((address, 53))?)).unwrap();
    for name in COORDINATORS.into_iter().chain(NODES) {
        let settings = format!("nameserver {address}\noptions timeout:5 attempts:1\n");
        network[name].shell("rm -f /etc/resolv.conf").unwrap();
        network[name].write("/etc/resolv.conf", &settings).unwrap();
        network[name].write("/etc/nsswitch.conf", "hosts: dns files\n").unwrap();
    }

    let leader = COORDINATORS.iter().position(|name| before["leader"] == *name).unwrap();
    drop(members.remove(leader));
    wait_for_other_leader(&cli, COORDINATORS[leader]);
    name_server.set_nonblocking(true).unwrap();
    name_server.recv(&mut [0; 512]).expect("a member has asked the name server");
}

#[test]
#[ignore = "needs root"]
fn leader_that_reaches_one_of_four_voters_is_replaced() {
    let mut names = ["c1", "c2", "c3", "c4", "c5"];
    let (network, _members) = start_members_with(&names);
    let cli = Cli(&|| network[ADMIN].command("tidewire"));
    let is_voter = |it: &Value| it["healthy"] == true && it["role"] != "learner";
    let is_formed = |status: &Value| items(&status["members"]).map(is_voter).eq([true; 5]);
    let before = cli.wait_for("cluster status", is_formed).unwrap();

    names.sort_by_key(|name| before["leader"] != *name);
    let [leader, follower, third, fourth, down] = names.map(|name| &network[name]);
    let _down = down.partition([leader, follower, third, fourth]).unwrap();
    let partition = leader.partition([third, fourth]).unwrap();

    wait_for_other_leader(&cli, leader.name());
    assert!(partition.heal().unwrap() > 0, "no packet was dropped");
}

#[test]
#[ignore = "needs root"]
fn owner_is_replaced_although_no_node_reaches_the_leader() {
    const NAME: &str = "unreached-leader";
    let (network, mut members) = start_members();
    let cli = Cli(&|| network[ADMIN].command("tidewire"));
    let mut task = start_task(&network, &cli, NAME);
    let load = start_load(&task);
    let shard = streaming_shard(&cli, NAME, None);
    let status = cli.wait_for_secure_cluster(NODES.len()).unwrap();

    let leader = &network[status["leader"].as_str().unwrap()];
    let partition = leader.partition(NODES.map(|name| &network[name])).unwrap();
    let owner = NODES.iter().position(|name| shard["node"] == *name).unwrap();
    drop(members.remove(COORDINATORS.len() + owner));

    streaming_shard(&cli, NAME, Some(NODES[owner]));
    wait_for_more_records(NAME);
    assert!(partition.heal().unwrap() > 0, "no packet was dropped");
    load.stop().unwrap();
    assert_exactly_once(&cli, &mut task);
}

/// Waits until all nodes are connected to a leader other than `former`, and returns the cluster's
/// status.
fn wait_for_other_leader(cli: &Cli<'_>, former: &str) -> Value {
    let is_connected =
        |node: &Value| node["state"] == "ready" && !node["lastHeartbeatMs"].is_null();
    let is_replaced = |status: &Value| {
        status["leader"].as_str().is_some_and(|name| name != former)
            && items(&status["nodes"]).all(is_connected)
    };
    cli.wait_for("cluster status", is_replaced).unwrap()
}

/// Blocks a port on the task's owner, and waits until another node streams.
fn isolate_owner<'n>(
    network: &'n Network,
    cli: &Cli<'_>,
    task: &str,
    port: u16,
    verdict: &str,
) -> Partition<'n> {
    let before = streaming_shard(cli, task, None);
    let owner = before["node"].as_str().unwrap();
    let partition = network[owner].block_port(port, verdict).unwrap();
    let after = streaming_shard(cli, task, Some(owner));
    assert_eq!(after["epoch"].as_u64(), before["epoch"].as_u64().map(|epoch| epoch + 1));
    partition
}

/// Waits until the task's first shard streams on a node other than `excluded`, and returns it.
fn streaming_shard(cli: &Cli<'_>, task: &str, excluded: Option<&str>) -> Value {
    let task = cli.wait_for(&format!("task get {task}"), |task| {
        let shard = &task["shards"][0];
        shard["phase"] == "Synchronizing" && shard["node"].as_str() != excluded
    });
    task.unwrap()["shards"][0].take()
}

fn assert_exactly_once(cli: &Cli<'_>, task: &mut CdcTask) {
    cli.run(&format!("task wait {} --for caught-up --timeout 2m", task.name)).unwrap();
    let changes = task.oracle.as_mut().unwrap().take(&mut task.client).unwrap();
    let expected = (changes, keys(&mut task.client, &TABLES).unwrap());
    let proof = task.compare(&expected, &task.name, Format::DtsAvro).unwrap();
    assert!(proof.holds() && proof.records > 100, "seed {}\n{proof}", seed());
}

fn start_members() -> (Network, Vec<Process>) {
    start_members_with(&COORDINATORS)
}

fn start_members_with(coordinators: &[&str]) -> (Network, Vec<Process>) {
    let network = Network::new(&[coordinators, &NODES, &[ADMIN]].concat()).unwrap();
    install_binary(&network).unwrap();
    let addresses = Vec::from_iter(coordinators.iter().map(|name| format!("{name}={name}:7400")));
    let init = format!(
        "tidewire cluster init --dir cluster --nodes n1,n2 --coordinators {}
         tidewire profile set test --from cluster/admin/profile.yaml",
        addresses.join(",")
    );
    network[ADMIN].shell(&init).unwrap();

    let start = |role: &str, name: &str| {
        let host = &network[name];
        network[ADMIN].copy_to(&format!("cluster/{name}"), host).unwrap();
        let config = format!("--config={name}/{role}.yaml");
        host.spawn(host.command("tidewire").args([role, &config, "--http-listen=127.0.0.1:7480"]))
            .unwrap()
    };
    let mut members = Vec::from_iter(coordinators.iter().map(|name| start("coordinator", name)));
    members.extend(NODES.map(|name| start("node", name)));
    (network, members)
}

fn apply(network: &Network, cli: &Cli<'_>, document: &Document) {
    network[ADMIN].write("/run/task.yaml", &document.to_string()).unwrap();
    cli.wait_for_secure_cluster(NODES.len()).unwrap();
    cli.run("apply -f /run/task.yaml --start --wait --timeout 2m").unwrap();
}

/// Starts a task on the network's cluster. Only `cli` reaches it; the methods of [`Task`] do not.
fn start_task(network: &Network, cli: &Cli<'_>, name: &str) -> CdcTask {
    let task = CdcTask::named(name).workload().create();
    forward_kafka(network).unwrap();
    for node in NODES {
        network[node].forward(task.address.port, task.address.port).unwrap();
    }
    apply(network, cli, &task.document);
    task
}

fn start_load(task: &CdcTask) -> Workload {
    let options = WorkloadOptions { seed: seed(), rows_per_second: 300, ..Default::default() };
    Workload::start(&task.address, &options).unwrap()
}

/// Separates the leader from the other coordinators. Nodes and the CLI still reach it, and must
/// find the new leader anyway.
fn partition_leader(network: &Network, cli: &Cli<'_>, task: &str) {
    let before = cli.wait_for_secure_cluster(NODES.len()).unwrap();
    let leader = before["leader"].as_str().unwrap();
    let others = COORDINATORS.into_iter().filter(|name| *name != leader);
    let partition = network[leader].partition(others.map(|name| &network[name])).unwrap();

    let during = wait_for_other_leader(cli, leader);
    assert!(during["term"].as_u64() > before["term"].as_u64(), "{during}");
    wait_until_not_ready(network, leader);
    wait_for_more_records(task);
    assert!(partition.heal().unwrap() > 0, "no packet was dropped");
}

/// Separates the owner from the coordinators. It still reaches PostgreSQL and Kafka, so only
/// fencing stops it from writing.
fn partition_owner(network: &Network, cli: &Cli<'_>, task: &str) {
    cli.wait_for_secure_cluster(NODES.len()).unwrap();
    let before = streaming_shard(cli, task, None);
    let owner = before["node"].as_str().unwrap();
    let partition = network[owner].partition(COORDINATORS.map(|name| &network[name])).unwrap();

    let during = streaming_shard(cli, task, Some(owner));
    assert!(during["epoch"].as_u64() > before["epoch"].as_u64(), "{during}");
    wait_until_not_ready(network, owner);
    wait_for_more_records(task);
    assert!(partition.heal().unwrap() > 0, "no packet was dropped");
}

fn wait_until_not_ready(network: &Network, member: &str) {
    let check = "curl --silent --include http://127.0.0.1:7480/readyz | grep '^HTTP/1.1 503'";
    until(&format!("{member} is not ready"), || network[member].shell(check).map(Some));
}

fn wait_for_more_records(topic: &str) {
    let before = kafka().stable_offsets(topic).unwrap();
    until("records are delivered", || kafka().stable_offsets(topic).map(|now| now > before + 200));
}

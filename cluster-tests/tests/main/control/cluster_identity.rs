//! Coordinators stay one cluster through lost data, disk failures, address changes and quorum loss.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use tidewire_testbed::cluster::{Cluster, ClusterOptions, binary};
use tidewire_testbed::process::{self, Process, Signal};
use tidewire_testbed::servers::free_port;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

fn start(coordinators: usize) -> Cluster {
    Cluster::start(ClusterOptions { coordinators, nodes: 1, ..Default::default() }).unwrap()
}

pub(crate) fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn address(cluster: &Cluster, name: &str) -> String {
    let index = cluster.coordinators().iter().position(|member| member.name == name).unwrap();
    cluster.endpoints[index].trim_start_matches("http://").to_owned()
}

pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port().unwrap())
}

fn kill(cluster: &Cluster, name: &str) {
    let pid = cluster.member(name).unwrap().pid;
    process::signal(pid, Signal::KILL).unwrap();
    wait_for("the process to exit", || !process::alive(pid));
}

fn wipe(cluster: &Cluster, name: &str) {
    fs::remove_dir_all(cluster.folder().join("data").join(name)).unwrap();
}

fn spawn(cluster: &Cluster, kind: &str, name: &str, flags: &[&str]) -> Process {
    let mut command = Command::new(binary().unwrap());
    command.args([kind, "--name", name]).args(flags);
    let log = cluster.folder().join(format!("{name}.log"));
    fs::write(&log, "").unwrap();
    Process::spawn(name, &mut command, &log).unwrap()
}

fn spawn_coordinator(cluster: &Cluster, name: &str, listen: &str, flags: &[&str]) -> Process {
    let data = cluster.folder().join("data").join(name);
    let common = ["--listen", listen, "--data-dir", data.to_str().unwrap()];
    spawn(cluster, "coordinator", name, &[&common[..], flags].concat())
}

/// Returns the output of the last process that [`spawn`] started under this name.
fn log(cluster: &Cluster, name: &str) -> String {
    fs::read_to_string(cluster.folder().join(format!("{name}.log"))).unwrap()
}

fn status_at(cluster: &Cluster, endpoint: &str) -> Value {
    let mut status = None;
    wait_for("a status", || {
        status = cluster.json(&["cluster", "status", "--endpoint", endpoint]).ok();
        status.is_some()
    });
    status.unwrap()
}

fn cluster_id(cluster: &Cluster) -> String {
    status_at(cluster, &cluster.endpoints[0])["clusterId"].as_str().unwrap().to_owned()
}

fn wait_until_rejoined(cluster: &Cluster, endpoint: &str, id: &str) {
    wait_for("three healthy voters", || {
        let status = status_at(cluster, endpoint);
        assert_eq!(status["clusterId"], id, "a second cluster was created");
        let members = status["members"].as_array().unwrap();
        members.len() == 3
            && members.iter().all(|it| it["healthy"] == true && it["role"] != "learner")
    });
}

#[track_caller]
fn assert_mentions(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
}

#[test]
fn wiped_leader_rejoins_with_the_same_peers() {
    let mut cluster = start(3);
    let id = cluster_id(&cluster);
    assert_eq!(cluster.leader().unwrap().name, "c1", "the peers must redirect c1 to itself");
    kill(&cluster, "c1");
    wipe(&cluster, "c1");
    cluster.restart("c1").unwrap();
    wait_until_rejoined(&cluster, &cluster.endpoints[0], &id);
}

#[test]
fn wiped_coordinator_refuses_to_bootstrap_a_second_cluster() {
    let cluster = start(3);
    let (id, listen) = (cluster_id(&cluster), address(&cluster, "c1"));
    kill(&cluster, "c1");
    wipe(&cluster, "c1");
    // The first attempt meets followers without a leader, the second a new leader.
    for flag in ["--bootstrap", &format!("--peers=c1={listen}")] {
        let mut c1 = spawn_coordinator(&cluster, "c1", &listen, &[flag]);
        wait_for("the refusal", || !c1.is_running());
        assert_mentions(&log(&cluster, "c1"), &["second cluster", &id, "--join"]);
    }
    let _c1 = spawn_coordinator(&cluster, "c1", &listen, &["--join", &address(&cluster, "c2")]);
    wait_until_rejoined(&cluster, &listen, &id);
}

#[test]
fn leader_moves_to_a_new_address_with_its_data() {
    let cluster = start(3);
    let (id, new) = (cluster_id(&cluster), free_address());
    kill(&cluster, "c1");
    let _c1 = spawn_coordinator(&cluster, "c1", &new, &[]);
    wait_for("the new address", || status_at(&cluster, &new)["members"][0]["address"] == new);
    wait_until_rejoined(&cluster, &new, &id);
}

#[test]
#[ignore = "long"]
fn leader_that_cannot_write_stops_with_the_cause_and_restarts_intact() {
    let cluster = start(3);
    let (id, listen) = (cluster_id(&cluster), address(&cluster, "c2"));
    kill(&cluster, "c2");
    // With SIGXFSZ ignored, the kernel fails every write beyond the file size limit.
    let mut command = Command::new("sh");
    command.args(["-c", "trap \"\" XFSZ; exec \"$@\"", "sh"]).arg(binary().unwrap());
    command.args(["coordinator", "--name", "c2", "--listen", &listen, "--data-dir"]);
    command.arg(cluster.folder().join("data/c2"));
    let mut c2 = Process::spawn("c2", &mut command, &cluster.folder().join("c2.log")).unwrap();
    let lead = || cluster.cli_ok(&["cluster", "transfer-leader", "c2"]).is_ok();
    wait_for("c2 to lead", lead);
    let limit = format!("--fsize={}", log(&cluster, "c2").len() + 16_384);
    process::run(Command::new("prlimit").arg(limit).arg(format!("--pid={}", c2.pid()))).unwrap();

    let mut acknowledged = 0;
    wait_for("c2 to stop", || {
        cluster.cli_ok(&["nodes", "drain", "node-1"]).unwrap();
        acknowledged += 1;
        !c2.is_running()
    });
    let expected = ["stepping down", "log.redb", "File too large", "free space on the disk"];
    assert_mentions(&log(&cluster, "c2"), &expected);
    assert_ne!(cluster.leader().unwrap().name, "c2");

    let _c2 = spawn_coordinator(&cluster, "c2", &listen, &[]);
    wait_until_rejoined(&cluster, &listen, &id);
    wait_for("c2 to lead again", lead);
    let audit = cluster.cli_ok(&["audit", "node", "node-1", "--last", "1000"]).unwrap();
    assert_eq!(audit.matches("drain").count(), acknowledged, "{audit}");
}

#[test]
fn sole_coordinator_moves_to_a_new_address() {
    let cluster = start(1);
    let (id, new) = (cluster_id(&cluster), free_address());
    kill(&cluster, "c1");
    let _c1 = spawn_coordinator(&cluster, "c1", &new, &[]);
    wait_for("the new address", || status_at(&cluster, &new)["members"][0]["address"] == new);
    assert_eq!(status_at(&cluster, &new)["clusterId"], id);
}

#[test]
fn cli_and_nodes_report_endpoints_of_different_clusters() {
    let cluster = start(2);
    let listen = free_address();
    let _other = spawn_coordinator(&cluster, "other", &listen, &["--bootstrap"]);
    let (first, second, other) =
        (&cluster.endpoints[0], &cluster.endpoints[1], format!("http://{listen}"));
    let other_id = status_at(&cluster, &other)["clusterId"].as_str().unwrap().to_owned();
    let ours = format!("{first} is in cluster {}", cluster_id(&cluster));
    let theirs = format!("{other} is in cluster {other_id}");
    let tied = format!("{other},{first}");
    for [noun, verb] in [["task", "list"], ["cluster", "status"]] {
        let output = cluster.cli(&[noun, verb, "--endpoint", &tied]).unwrap();
        assert_eq!(output.code, 4, "{output:?}");
        assert_mentions(&output.stderr, &[&ours, &theirs, "--join"]);
    }

    let _tied = spawn(&cluster, "node", "tied", &["--coordinators", &tied]);
    // A node tries its second endpoint first.
    let majority = format!("{first},{other},{second}");
    let _majority = spawn(&cluster, "node", "majority", &["--coordinators", &majority]);
    for node in ["tied", "majority"] {
        wait_for("the node's report", || log(&cluster, node).contains(&theirs));
    }
    let nodes = |endpoint: &str| status_at(&cluster, endpoint)["nodes"].to_string();
    wait_for("the registration", || nodes(first).contains("majority"));
    let refusal = "the connection to the coordinator failed";
    wait_for("the refusal to register", || log(&cluster, "tied").contains(refusal));
    assert!(!nodes(first).contains("tied"));
    assert_eq!(nodes(&other), "[]");
}

#[test]
fn status_names_dead_and_frozen_coordinators() {
    let cluster = start(3);
    let leader = cluster.leader().unwrap();
    let mut followers = cluster.coordinators().iter().filter(|member| **member != leader);
    let (frozen, dead) = (followers.next().unwrap(), followers.next().unwrap());
    let [frozen_at, dead_at, leader_at] =
        [frozen, dead, &leader].map(|member| address(&cluster, &member.name));
    let endpoints = format!("{frozen_at},{dead_at},{leader_at}");

    process::signal(frozen.pid, Signal::STOP).unwrap();
    for endpoints in [&leader_at, &endpoints] {
        // The timeout is too short for keepalives to detect the frozen endpoint.
        let status = ["cluster", "status", "--endpoint", endpoints, "--timeout", "3500ms"];
        for member in cluster.json(&status).unwrap()["members"].as_array().unwrap() {
            assert_eq!(member["healthy"], member["id"] != frozen.name, "{member}");
        }
    }

    let assert_fails = |code: &str, parts: &[&str]| {
        let output =
            cluster.cli(&["cluster", "status", "-o", "json", "--endpoint", &endpoints]).unwrap();
        assert_eq!(output.code, 6, "{output:?}");
        let error = &serde_json::from_str::<Value>(&output.stderr).unwrap()["error"];
        assert_eq!(error["code"], code);
        assert_mentions(error["message"].as_str().unwrap(), parts);
        // Only a command that gave up before its timeout has this remedy.
        assert_mentions(error["remedy"].as_str().unwrap(), &["use --timeout to wait"]);
    };
    kill(&cluster, &dead.name);
    let timed_out = format!("{} at {frozen_at} (timed out)", frozen.name);
    let unreachable = format!("{} at {dead_at} (unreachable)", dead.name);
    assert_fails("unavailable", &["1 of 3", &timed_out, &unreachable]);
    process::signal(leader.pid, Signal::STOP).unwrap();
    assert_fails("unreachable", &[&frozen_at, &dead_at, &leader_at]);
}

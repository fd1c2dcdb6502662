//! Coordinator failures: tasks keep running, and a new leader can manage them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_cluster_tests::faults::{coordinator_outage, kill_leader, kill_owner};
use tidewire_cluster_tests::{Fixture, kafka};
use tidewire_testbed::cluster::{Cluster, ClusterOptions, Member};
use tidewire_testbed::process::{Signal, signal};
use tidewire_testbed::workload::{TABLES, create_tables};

fn with_three_coordinators(name: &str) -> Fixture<'static> {
    Fixture::with_cluster(name, ClusterOptions::default(), kafka(), &TABLES, create_tables).unwrap()
}

#[test]
fn task_survives_leader_failover() {
    let mut fixture = with_three_coordinators("leader");
    let proof = fixture.prove_under_load(|fixture| {
        kill_leader(fixture)?;
        // The new leader knows the owner and can replace it.
        kill_owner(fixture)
    });
    proof.unwrap();
}

#[test]
#[ignore = "long"]
fn task_keeps_running_without_coordinators() {
    let mut fixture = with_three_coordinators("headless");
    let outage = Duration::from_secs(15);
    fixture.prove_under_load(|fixture| coordinator_outage(fixture, outage)).unwrap();
}

/// Kills `victim` and checks that `observer` logs the outage without flooding its log.
fn assert_outage_is_logged_briefly(cluster: &Cluster, victim: &str, observer: &str) {
    let path = cluster.folder().join(format!("data/{observer}.log"));
    let before = std::fs::read(&path).unwrap().len();
    let log = || String::from_utf8_lossy(&std::fs::read(&path).unwrap()[before..]).into_owned();
    signal(cluster.member(victim).unwrap().pid, Signal::KILL).unwrap();
    let warning = format!("coordinator {victim} is unreachable");
    // Long enough for the next report, if a slow start already used up this minute's.
    let deadline = Instant::now() + Duration::from_secs(70);
    while !log().contains(&warning) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(100));
    }
    // Let more requests fail.
    std::thread::sleep(Duration::from_secs(2));

    let log = log();
    let mut repeats = BTreeMap::<String, usize>::new();
    for line in log.lines() {
        *repeats.entry(line.replace(char::is_numeric, "")).or_default() += 1;
    }
    for (line, count) in repeats {
        assert!(count <= 4, "{count} times in {} bytes: {line}", log.len());
    }
    assert!(log.contains(&warning), "{log}");
}

#[test]
fn log_stays_short_with_a_dead_follower_and_without_quorum() {
    let cluster = Cluster::start(ClusterOptions { nodes: 1, ..Default::default() }).unwrap();
    let leader = cluster.leader().unwrap().name;
    let names = cluster.coordinators().iter().map(|member| &member.name);
    let followers: Vec<_> = names.filter(|name| **name != leader).collect();
    assert_outage_is_logged_briefly(&cluster, followers[0], &leader);
    assert_outage_is_logged_briefly(&cluster, &leader, followers[1]);
    for Member { name, .. } in cluster.coordinators() {
        let log = std::fs::read_to_string(cluster.folder().join(format!("data/{name}.log")));
        let log = log.unwrap();
        assert!(log.contains("the cluster has a leader"), "{log}");
        assert!(!log.contains("openraft") && !log.contains("ERROR"), "{log}");
    }
}

//! Coordinator failures: tasks keep running, a new leader can manage them, and commands and logs
//! say what is down.

use std::collections::BTreeMap;
use std::{fs, thread};

use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::servers::allow_connections;

use super::support::wait_for_failure;

/// The names of the leader and the followers of three coordinators.
fn leader_first(cluster: &TestCluster) -> Result<[&'static str; 3]> {
    let (leader, mut names) = (cluster.leader()?.name, ["c1", "c2", "c3"]);
    names.sort_by_key(|name| *name != leader);
    Ok(names)
}

#[test(
    main_path,
    guarantee = "A task keeps delivering exactly once when the leader dies, and the new leader \
                 can replace its node"
)]
fn task_survives_leader_failover() -> Result<()> {
    CdcTask::for_faults("leader", TestCluster::start(3, 2)).prove_under_load(|task| {
        faults::kill_leader(task)?;
        // The new leader knows the owner and can replace it.
        faults::kill_owner(task)
    })?;
    Ok(())
}

#[test]
fn leader_and_owner_are_replaced_on_slow_disks() -> Result<()> {
    let mut task = super::support::disruptable("slow-disks", 3, 2).start();
    let [leader, follower, _] = leader_first(&task.cluster)?;
    let owner = task.settled_owner()?.name;

    // A commit has two fsyncs.
    task.cluster.points.delay("fsync", "800ms")?;
    let log = task.cluster.folder().join(format!("data/{follower}.log"));
    until("the disk is reported", || {
        anyhow::Ok(fs::read_to_string(&log)?.contains("the disk is slow"))
    });
    task.cluster.kill(leader)?;
    task.cluster.wait_for_leader(Some(leader))?;

    task.cluster.poll("cluster status", |status| {
        items(&status["nodes"]).all(|node| !node["lastHeartbeatMs"].is_null())
    })?;
    task.cluster.kill(&owner)?;
    task.insert(1..=3);
    task.wait_settled(Some(&owner))?;
    assert_eq!(task.ids(), [1, 2, 3]);
    Ok(())
}

#[test(main_path, guarantee = "A task keeps delivering while all coordinators are down")]
fn task_keeps_running_without_coordinators() -> Result<()> {
    let two_leases = Duration::from_secs(9);
    let mut task = CdcTask::for_faults("headless", TestCluster::start(1, 1));
    task.prove_under_load(|task| faults::coordinator_outage(task, two_leases))?;
    Ok(())
}

#[test(guarantee = "A task reconnects to its source while all coordinators are down")]
fn task_reconnects_to_its_source_without_coordinators() -> Result<()> {
    let mut task = CdcTask::for_faults("reconnecting", TestCluster::start(1, 1));
    task.prove_under_load(|task| {
        task.cluster.kill("c1")?;

        // The first restart fails, so the producer must also outlast a startup.
        let first = task.walsender();
        allow_connections(&task.name, false)?;
        until("a connection is refused", || {
            task.cluster.logged("retrying the shard").map(|count| count >= 2)
        });
        allow_connections(&task.name, true)?;

        until("the task has reconnected", || task.walsender() != first);
        let before = task.stable_records()?;
        until("records arrive", || task.stable_records().map(|now| now > before));
        task.cluster.restart("c1")
    })?;
    Ok(())
}

#[test(guarantee = "Commands say which coordinators are down, and the cluster recovers when they \
                 return")]
fn coordinator_outage_is_reported_and_recoverable() -> Result<()> {
    let mut task = CdcTask::named("away").cluster(TestCluster::start(3, 1)).start();
    task.cluster.kill("c1")?;
    let leader = task.cluster.wait_for_leader(Some("c1"))?.name;
    task.run("get");
    // A surviving leader could log the pause, and commit it after the outage.
    task.cluster.kill(&leader)?;
    task.insert(1..=1);
    task.exits("pause --timeout 3s", 6, &["do: "]);
    let get = "task get away --timeout 5s";
    wait_for_failure(&task.cluster, get, 6, &["no leader", "1 of 3", "more than half"]);
    task.cluster.kill(if leader == "c2" { "c3" } else { "c2" })?;
    wait_for_failure(&task.cluster, get, 6, &["no coordinator is listening", "--endpoint"]);
    task.insert(2..=2);
    ["c1", "c2", "c3"].iter().try_for_each(|name| task.cluster.restart(name))?;
    task.insert(3..=3);
    assert_eq!(task.ids(), [1, 2, 3]);
    Ok(())
}

#[test]
fn status_names_dead_and_frozen_coordinators() -> Result<()> {
    let cluster = TestCluster::start(3, 1);
    let names @ [leader, frozen, dead] = leader_first(&cluster)?;
    let [leader_at, frozen_at, dead_at] = names.map(|name| cluster.flag(name, "--listen").unwrap());
    let all = format!("{frozen_at},{dead_at},{leader_at}");
    let _frozen = Frozen::new(cluster.member(frozen)?.pid)?;
    for endpoints in [&leader_at, &all] {
        // The timeout is too short for keepalives to detect the frozen endpoint.
        cluster
            .poll(&format!("cluster status --endpoint {endpoints} --timeout 3500ms"), |status| {
                items(&status["members"]).all(|it| it["healthy"] == (it["id"] != frozen))
            })?;
    }

    let wait_for_error = |code: &str, fragments: &[&str]| {
        let code = format!(r#""code":"{code}""#);
        // Only a command that gave up before its timeout has this remedy.
        let fragments = [fragments, &[&code, "use --timeout to wait"]].concat();
        wait_for_failure(
            &cluster,
            &format!("cluster status -o json --endpoint {all}"),
            6,
            &fragments,
        );
    };
    cluster.kill(dead)?;
    let timed_out = format!("{frozen} at {frozen_at} (timed out)");
    let unreachable = format!("{dead} at {dead_at} (unreachable)");
    wait_for_error("unavailable", &["1 of 3", &timed_out, &unreachable]);
    let _leader = Frozen::new(cluster.member(leader)?.pid)?;
    wait_for_error("unreachable", &[&frozen_at, &dead_at, &leader_at]);
    Ok(())
}

#[test]
fn log_stays_short_with_a_dead_follower_and_without_quorum() -> Result<()> {
    let cluster = TestCluster::start(3, 1);
    let log = |name| fs::read_to_string(cluster.folder().join(format!("data/{name}.log"))).unwrap();
    let names @ [leader, first, second] = leader_first(&cluster)?;
    for (victim, observer) in [(first, leader), (leader, second)] {
        let before = log(observer).len();
        let new_lines = || log(observer).split_off(before);
        cluster.kill(victim)?;
        let warning = format!("coordinator {victim} is unreachable");
        until(&warning, || new_lines().contains(&warning));
        // Let more requests fail.
        thread::sleep(Duration::from_secs(2));
        let mut repeats = BTreeMap::<String, usize>::new();
        for line in new_lines().lines() {
            *repeats.entry(line.replace(char::is_numeric, "")).or_default() += 1;
        }
        assert!(repeats.values().all(|count| *count <= 4), "{repeats:#?}");
    }
    for log in names.map(log) {
        assert!(log.contains("the cluster has a leader"), "{log}");
        assert!(!log.contains("openraft") && !log.contains("ERROR"), "{log}");
    }
    Ok(())
}

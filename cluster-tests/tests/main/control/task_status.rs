//! Task status stays accurate when nodes die and while a source is busy.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::process::{self, Frozen, Signal};
use tidewire_testbed::task::{CopyDocument, TaskDocument};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::copy_topic_changes::{values, write};
use crate::prometheus::wait_for_sample;
use crate::source_options::{start, until};
use crate::target_failures::acl_broker;
use crate::task_fixture::{TABLE, TIMEOUT, Task, cluster, wait_degraded, wait_healthy};

/// Starts a cluster of one coordinator and one node, with a task that has caught up.
fn single_node_cluster(name: &str) -> Cluster {
    let options = ClusterOptions { coordinators: 1, nodes: 1, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).unwrap();
    let address = postgres().create_database(name).unwrap();
    address.connect().unwrap().batch_execute(TABLE).unwrap();
    kafka().create_topic(name, 1, &[]).unwrap();
    let document = TaskDocument {
        name,
        postgres: &address,
        bootstrap: &kafka().bootstrap(),
        objects: &[("public.t", name)],
        format: "canal_json",
        partition: "by_table",
    };
    cluster.apply_and_start(&document.yaml()).unwrap();
    cluster.wait(name, "caught-up", TIMEOUT).unwrap();
    cluster
}

/// Waits until `task get` and `task list` report the outage of the only node, and returns the task.
fn await_outage(cluster: &Cluster, name: &str) -> Value {
    cluster.wait(name, "Retrying", TIMEOUT).unwrap();
    let task = cluster.task(name).unwrap();
    for status in [&task, &cluster.json(&["task", "list"]).unwrap()[0]] {
        assert_eq!(status["error"]["object"], "node node-1", "{status}");
        assert_eq!(status["health"], "degraded", "{status}");
        assert_eq!(status["wal"]["state"], "stale", "{status}");
        assert_eq!(status["caughtUp"], false, "{status}");
        assert!(status["delayMs"].as_u64() > Some(3_000), "{status}");
    }
    task
}

#[test]
fn task_is_retrying_while_its_only_node_is_frozen() {
    let name = "node-frozen";
    let cluster = single_node_cluster(name);
    let frozen = Frozen::new(cluster.nodes()[0].pid).unwrap();
    assert_eq!(await_outage(&cluster, name)["shards"][0]["phase"], "Retrying");
    drop(frozen);
    until("the task has recovered", || {
        let task = cluster.task(name).unwrap();
        task["caughtUp"] == true && task["wal"]["state"] == "ok" && task["error"].is_null()
    });
}

#[test]
#[ignore = "waits for a minute of indicators"]
fn new_leader_reports_dead_nodes_in_status_and_indicators() {
    let name = "node-dead";
    let mut cluster = single_node_cluster(name);
    process::signal(cluster.nodes()[0].pid, Signal::KILL).unwrap();
    let before = await_outage(&cluster, name)["delayMs"].as_u64().unwrap();
    let leader = cluster.leader().unwrap();
    process::stop_pid(leader.pid, Duration::from_secs(5));
    cluster.restart(&leader.name).unwrap();
    until("the coordinator has restarted", || cluster.task(name).is_ok());
    assert!(await_outage(&cluster, name)["delayMs"].as_u64() > Some(before));
    until("the delay exceeds 30 s", || {
        cluster.task(name).unwrap()["delayMs"].as_u64() > Some(30_000)
    });
    until("the indicators record the outage", || {
        let indicators = cluster.json(&["task", "indicators", name]).unwrap();
        indicators["minutes"].as_array().unwrap().last().is_some_and(|minute| {
            minute["phase"] == "Retrying" && minute["delayMs"].as_u64() > Some(60_000)
        })
    });
}

/// Waits for `caught-up` and returns how many records were durable when the command returned.
fn records_when_caught_up(name: &str) -> anyhow::Result<u64> {
    let task = cluster().json(&["task", "wait", name, "--for", "caught-up", "--timeout", "60s"])?;
    Ok(task["shards"].as_array().unwrap().iter().map(|it| it["records"].as_u64().unwrap()).sum())
}

/// The task is throttled below the write rate, so it is never idle.
#[test]
fn wait_for_caught_up_returns_while_postgres_is_written_to() {
    let throttled = |yaml| format!("{yaml}limits: {{rowsPerSecond: 100}}\n");
    let mut task = Task::with("busy-table", postgres(), TABLE, throttled);
    task.sql("SET synchronous_commit = off");
    task.insert(1..=1);
    assert_eq!(records_when_caught_up(task.name).unwrap(), 1);
    task.insert(2..=300);
    let done = AtomicBool::new(false);
    let records = std::thread::scope(|scope| {
        scope.spawn(|| {
            for id in (301..).step_by(3).take_while(|_| !done.load(Ordering::Relaxed)) {
                task.insert(id..=id + 2);
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let records = records_when_caught_up("busy-table");
        done.store(true, Ordering::Relaxed);
        records
    });
    assert!(records.unwrap() >= 300);
}

#[test]
fn wait_for_caught_up_returns_while_kafka_is_written_to_and_covers_new_topics() {
    let name = "busy-copy";
    kafka().create_topic("busy-copy-a", 2, &[]).unwrap();
    let (source, target) = (&kafka().bootstrap(), &acl_broker().bootstrap());
    let lines = "shards: 2\ntopics: [{match: ['busy-copy-*']}]";
    let mut writer = Writer::start(kafka(), "none", Some(name)).unwrap();
    let load = CopyLoad::start(kafka(), "busy-copy-a", 2, 200).unwrap();
    start(name, &CopyDocument { name, source, target, lines }.yaml(), &[]);
    until("100 records are written", || load.written() >= 100);
    let written = load.written();
    assert!(records_when_caught_up(name).unwrap() >= written);
    let written_in_total = load.finish().unwrap();
    assert!(written_in_total > written);

    // The shards look for new topics only every few seconds, and report `caughtUp` until then.
    kafka().create_topic("busy-copy-b", 1, &[]).unwrap();
    writer.begin().unwrap();
    writer.send("busy-copy-b", &[ProducerRecord::value("late")]).unwrap();
    writer.commit().unwrap();
    assert_eq!(records_when_caught_up(name).unwrap(), written_in_total + 1);
    cluster().cli_ok(&["task", "delete", name]).unwrap();
}

/// Starts a copy of the topics `NAME-a` and `NAME-b` that has delivered five records of each.
fn two_topic_copy(name: &str) -> [String; 2] {
    let topics = ["a", "b"].map(|suffix| format!("{name}-{suffix}"));
    for topic in &topics {
        kafka().create_topic(topic, 1, &[]).unwrap();
        write(kafka(), topic, "early", 0..5);
    }
    let (source, target) = (&kafka().bootstrap(), &acl_broker().bootstrap());
    let lines = &format!("shards: 1\ntopics: [{{match: ['{name}-*']}}]");
    start(name, &CopyDocument { name, source, target, lines }.yaml(), &[]);
    assert_eq!(records_when_caught_up(name).unwrap(), 10);
    topics
}

fn lag<'a>(task: &'a Value, topic: &str) -> &'a Value {
    &task["shards"][0]["position"]["partitions"][topic]["0"]["lag"]
}

fn exit_code_of_wait(name: &str, timeout: &str) -> i32 {
    cluster().cli(&["task", "wait", name, "--for", "caught-up", "--timeout", timeout]).unwrap().code
}

#[test]
fn open_transaction_degrades_a_copy_while_its_other_topic_flows() {
    let name = "hung-copy";
    let [hung, flowing] = two_topic_copy(name);
    let load = CopyLoad::start(kafka(), &flowing, 1, 20).unwrap();
    let mut writer = Writer::start(kafka(), "none", Some(name)).unwrap();
    let mut plain = Writer::start(kafka(), "none", None).unwrap();
    writer.begin().unwrap();
    writer.send(&hung, &[ProducerRecord::value("undecided")]).unwrap();
    plain.send(&hung, &vec![ProducerRecord::value("behind"); 50]).unwrap();
    assert_eq!(exit_code_of_wait(name, "5s"), 6);
    assert_eq!(
        cluster().task(name).unwrap()["health"],
        "healthy",
        "the transaction is still short"
    );

    let task = wait_degraded(name, "open transaction at offset 5");
    assert_eq!(lag(&task, &hung), 51, "{task}");
    assert!(task["delayMs"].as_u64() >= Some(20_000), "{task}");
    writer.commit().unwrap();
    let written = load.finish().unwrap();
    assert_eq!(records_when_caught_up(name).unwrap(), 61 + written);
    wait_healthy(name);
    cluster().cli_ok(&["task", "delete", name]).unwrap();
}

#[test]
fn records_in_paused_or_cut_over_topics_degrade_a_copy() {
    let name = "held-copy";
    let [first, second] = two_topic_copy(name);
    let run = |verb, options: &[&str]| {
        cluster().cli_ok(&[&["task", verb, name], options].concat()).unwrap()
    };
    run("pause", &["--topic", &first, "--wait"]);
    assert_eq!(exit_code_of_wait(name, "60s"), 0, "nothing waits in the paused topic");
    wait_healthy(name);
    write(kafka(), &first, "paused", 0..3);
    assert_eq!(exit_code_of_wait(name, "3s"), 6);
    assert_eq!(lag(&wait_degraded(name, "is paused"), &first), 3);
    run("resume", &["--topic", &first]);
    assert_eq!(records_when_caught_up(name).unwrap(), 13);

    run("cutover", &[]);
    cluster().wait(name, "Paused", TIMEOUT).unwrap();
    run("resume", &["--wait"]);
    assert_eq!(exit_code_of_wait(name, "60s"), 0);
    write(kafka(), &second, "late", 0..50);
    assert_eq!(exit_code_of_wait(name, "60s"), 4);
    assert_eq!(lag(&wait_degraded(name, "is cut over"), &second), 50);
    until("the delay grows", || cluster().task(name).unwrap()["delayMs"].as_u64() > Some(0));
    assert!(run("get", &[]).contains("is cut over, and partition 0 has a lag of 50"));
    wait_for_sample(cluster(), r#"tidewire_task_error{task="held-copy",kind="SourceState"} 1"#);
    assert_eq!(values(acl_broker(), &second).len(), 5);

    kafka().delete_topic(&second).unwrap();
    wait_healthy(name);
    assert_eq!(exit_code_of_wait(name, "60s"), 0);
    run("delete", &[]);
}

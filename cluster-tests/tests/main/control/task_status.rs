//! Task status stays accurate when nodes die and while a source is busy.

use std::thread;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::copy_load::CopyLoad;

use super::support::wait_for_failure;

/// Starts a task that has caught up on the only node of its cluster.
fn on_single_node(name: &str) -> CdcTask {
    let task = CdcTask::named(name)
        .cluster(TestCluster::for_freezes(1, 1))
        .kafka(&Broker::lease())
        .start();
    task.catch_up();
    task
}

fn delay_ms(status: &Value) -> u64 {
    status["delayMs"].as_u64().unwrap_or_default()
}

/// Waits until `task get` and `task list` report the outage of the only node, and returns the task.
fn wait_for_outage(task: &CdcTask) -> Value {
    let status = task.wait_for(|status| status["phase"] == "Retrying" && delay_ms(status) > 3_000);
    for status in [&status, &task.cluster.query("task list")[0]] {
        assert_eq!(status["error"]["object"], "node node-1", "{status}");
        assert_eq!(status["health"], "degraded", "{status}");
        assert_eq!(status["wal"]["state"], "stale", "{status}");
        assert!(status["caughtUp"] == false && delay_ms(status) > 3_000, "{status}");
    }
    status
}

#[test]
fn task_is_retrying_while_its_only_node_is_frozen() -> Result<()> {
    let task = on_single_node("node-frozen");
    let frozen = Frozen::new(task.cluster.nodes()[0].pid)?;
    assert_eq!(wait_for_outage(&task)["shards"][0]["phase"], "Retrying");
    drop(frozen);
    task.wait_for(|it| {
        it["caughtUp"] == true && it["wal"]["state"] == "ok" && it["error"].is_null()
    });
    Ok(())
}

#[test(guarantee = "A task is never shown as caught up while its node is dead")]
fn stale_report_from_dead_node_is_not_caught_up_under_any_leader() -> Result<()> {
    let mut task = on_single_node("unheard");
    task.cluster.kill("node-1")?;
    task.insert(1..=1);
    let wait = "task wait unheard --for caught-up --timeout 3s";
    wait_for_failure(&task.cluster, wait, 6, &["node node-1 has sent no heartbeat"]);
    let before = delay_ms(&wait_for_outage(&task));
    task.cluster.stop("c1")?;
    task.cluster.restart("c1")?;
    assert!(delay_ms(&wait_for_outage(&task)) > before);
    Ok(())
}

/// A leader records its first indicators after a minute.
#[test]
fn new_leader_reports_dead_nodes_in_indicators() -> Result<()> {
    let mut task = on_single_node("node-dead");
    task.cluster.kill("node-1")?;
    wait_for_outage(&task);
    task.cluster.stop("c1")?;
    task.cluster.restart("c1")?;
    task.wait_for(|status| delay_ms(status) > 30_000);
    task.cluster.poll("task indicators node-dead", |indicators| {
        let last = items(&indicators["minutes"]).last();
        last.is_some_and(|minute| minute["phase"] == "Retrying" && delay_ms(minute) > 60_000)
    })?;
    Ok(())
}

/// Waits for `caught-up` and returns how many records were durable when the command returned.
fn records_when_caught_up(name: &str) -> u64 {
    let status = (cluster(), name).query("wait --for caught-up --timeout 2m");
    items(&status["shards"]).map(|shard| shard["records"].as_u64().unwrap()).sum()
}

/// The task is throttled below the write rate, so it is never idle.
#[test(guarantee = "`task wait --for caught-up` returns under continuous writes, once the writes \
                 that preceded the command are delivered")]
fn wait_for_caught_up_returns_while_postgres_is_written_to() {
    let name = "busy-table";
    let mut task = CdcTask::named(name).with("limits: {rowsPerSecond: 100}").start();
    task.sql("SET synchronous_commit = off");
    task.insert(1..=1);
    assert_eq!(records_when_caught_up(name), 1);
    task.insert(2..=300);
    let wait = thread::spawn(|| records_when_caught_up(name));
    for id in (301..).step_by(3).take_while(|_| !wait.is_finished()) {
        task.insert(id..=id + 2);
        thread::sleep(Duration::from_millis(20));
    }
    assert!(wait.join().unwrap() >= 300);
}

/// Starts a copy of the topics `NAME-*` on the shared cluster.
fn start_copy(name: &str, shards: u32) -> (&'static TestCluster, &str) {
    let document = Document::copy(name, &kafka().bootstrap(), &acl_broker().bootstrap());
    let lines = format!("shards: {shards}\ntopics: [{{match: ['{name}-*']}}]");
    cluster().apply(document.with(&lines), "--start --wait");
    (cluster(), name)
}

#[test]
fn wait_for_caught_up_returns_while_kafka_is_written_to_and_covers_new_topics() -> Result<()> {
    let name = "busy-copy";
    kafka().create_topic("busy-copy-a", 2, &[])?;
    let mut writer = Writer::start(kafka(), "none", Some(name))?;
    let load = CopyLoad::start(kafka(), "busy-copy-a", 2, 100)?;
    let task = start_copy(name, 2);
    let written = until("100 records are written", || Some(load.written()).filter(|it| *it >= 100));
    assert!(records_when_caught_up(name) >= written);
    until("the load continues", || load.written() > written);
    let written = load.finish()?;

    // The shards look for new topics only periodically, and report `caughtUp` until then.
    kafka().create_topic("busy-copy-b", 1, &[])?;
    writer.begin()?;
    writer.send("busy-copy-b", &[ProducerRecord::value("late")])?;
    writer.commit()?;
    assert_eq!(records_when_caught_up(name), written + 1);
    task.run("delete");
    Ok(())
}

/// Starts a copy of the topics `NAME-a` and `NAME-b` that has delivered five records of each.
fn two_topic_copy(name: &str) -> (impl Task, [String; 2]) {
    let topics = ["a", "b"].map(|suffix| format!("{name}-{suffix}"));
    for topic in &topics {
        kafka().create_topic(topic, 1, &[]).unwrap();
        kafka().write(topic, "early", 0..5);
    }
    let task = start_copy(name, 1);
    assert_eq!(records_when_caught_up(name), 10);
    (task, topics)
}

/// Waits until a copy is degraded by `cause` and reports this lag for a topic.
#[track_caller]
fn wait_for_lag(task: &impl Task, cause: &str, topic: &str, lag: u64) {
    task.wait_for(|it| it["shards"][0]["position"]["partitions"][topic]["0"]["lag"] == lag);
    task.wait_degraded(cause);
}

#[test(guarantee = "A copy is never shown as caught up while records are held back")]
fn open_transaction_degrades_a_copy_while_its_other_topic_flows() -> Result<()> {
    const PATIENCE: Duration = Duration::from_secs(20);
    let name = "hung-copy";
    let (task, [hung, flowing]) = two_topic_copy(name);
    let load = CopyLoad::start(kafka(), &flowing, 1, 10)?;
    let mut writer = Writer::start(kafka(), "none", Some(name))?;
    let opened = Instant::now();
    writer.begin()?;
    writer.send(&hung, &[ProducerRecord::value("undecided")])?;
    kafka().write(&hung, "behind", 0..50);
    task.exits("wait --for caught-up --timeout 5s", 6, &[]);
    let status = task.status();
    assert!(status["health"] == "healthy" || opened.elapsed() >= PATIENCE, "{status}");

    wait_for_lag(&task, "open transaction at offset 5", &hung, 51);
    let status = task.status();
    assert!(Duration::from_millis(delay_ms(&status)) >= PATIENCE, "{status}");
    writer.commit()?;
    let written = load.finish()?;
    assert_eq!(records_when_caught_up(name), 61 + written);
    task.wait_healthy();
    task.run("delete");
    Ok(())
}

#[test]
fn records_in_paused_or_cut_over_topics_degrade_a_copy() -> Result<()> {
    let name = "held-copy";
    let (task, [first, second]) = two_topic_copy(name);
    task.run(&format!("pause --topic {first} --wait"));
    // Nothing waits in the paused topic yet.
    task.wait_healthy();
    task.exits("wait --for caught-up --timeout 3s", 6, &[&format!("topic {first} is paused")]);
    kafka().write(&first, "paused", 0..3);
    wait_for_lag(&task, "is paused", &first, 3);
    task.run(&format!("resume --topic {first}"));
    assert_eq!(records_when_caught_up(name), 13);

    task.run(&format!("cutover --topic {second}"));
    task.catch_up();
    kafka().write(&second, "late", 0..50);
    task.exits("wait --for caught-up --timeout 2m", 4, &[]);
    wait_for_lag(&task, "is cut over, and partition 0 has a lag of 50", &second, 50);
    task.wait_for(|status| delay_ms(status) > 0);
    assert_mentions(&task.run("get"), &["is cut over, and partition 0 has a lag of 50"]);
    cluster().wait_for_sample(r#"tidewire_task_error{task="held-copy",kind="SourceState"} 1"#);
    assert_eq!(acl_broker().records(&second).len(), 5);

    kafka().delete_topic(&second)?;
    task.wait_healthy();
    task.catch_up();
    task.run("delete");
    Ok(())
}

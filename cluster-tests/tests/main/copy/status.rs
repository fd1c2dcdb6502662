//! The lag, delay and throughput that a copy task reports, also while a broker is unavailable.

use jiff::Timestamp;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::copy_load::CopyLoad;

use super::{fill, with_three_coordinators};

/// Starts a task with one shard, and waits until it has copied ten records.
fn start(task: CopyTask, lines: &str) -> CopyTask {
    fill(&task.source, "orders", 1, 10);
    task.start(&format!("shards: 1\n{lines}"));
    assert_eq!(task.prove(&["orders"]), 10);
    task
}

fn lag(status: &Value) -> &Value {
    &status["shards"][0]["position"]["partitions"]["orders"]["0"]["lag"]
}

/// Returns the length of the retry window in minutes, if the task is retrying.
fn retry_window_minutes(status: &Value) -> Option<i64> {
    let at = |name: &str| status["shards"][0]["retry"][name].as_str()?.parse::<Timestamp>().ok();
    Some(at("until")?.duration_since(at("since")?).as_mins())
}

/// Records behind an open transaction count as lag. Neither with them nor with a frozen source
/// broker is the task caught up.
#[test]
fn status_reflects_open_transaction_and_frozen_source() {
    let task = start(CopyTask::new(1), "");
    let mut open = Writer::start(&task.source, "none", Some("open")).unwrap();
    open.begin().unwrap();
    open.send("orders", &[ProducerRecord::value("undecided")]).unwrap();
    task.source.write("orders", "behind", 0..10);
    assert_eq!(task.wait_for(|status| lag(status) == 11)["caughtUp"], false);
    open.commit().unwrap();
    assert_eq!(task.prove(&["orders"]), 21);

    task.wait_for(|status| status["caughtUp"] == true);
    let frozen = Frozen::new(task.source.broker_pid(0).unwrap()).unwrap();
    task.wait_for(|status| status["caughtUp"] == false && status["delayMs"].as_u64() > Some(0));
    drop(frozen);
    task.wait_for(|status| status["caughtUp"] == true);
}

/// The task stops consuming while the target is down, but must keep polling the source's end
/// offsets.
#[test(guarantee = "A copy continues after a broker outage, and reports its lag meanwhile")]
fn reports_lag_while_target_is_down() {
    let task = start(CopyTask::new(1), "retry.connection: 20m");
    task.target.kill_broker(0);
    task.source.write("orders", "orders", 10..20);
    task.wait_for(|status| status["error"].to_string().contains("target broker"));
    task.wait_for(|status| lag(status) == 10);
    task.wait_for(|status| retry_window_minutes(status) == Some(20));
    task.source.write("orders", "orders", 20..30);
    task.wait_for(|status| lag(status) == 20);
    task.target.restart_broker(0).unwrap();
    assert_eq!(task.prove(&["orders"]), 30);
    task.wait_for(|status| lag(status) == 0 && status["error"].is_null());
}

#[test]
fn reports_throughput_and_keeps_indicators_across_leader_change() {
    let mut task = start(with_three_coordinators(1), "");
    let load = CopyLoad::start(&task.source, "orders", 1, 5).unwrap();
    let has_throughput = |list: &Value, bytes: &str| {
        items(list)
            .any(|it| ["recordsPerSecond", bytes].iter().all(|key| it[key].as_f64() > Some(0.0)))
    };
    task.wait_for(|status| has_throughput(&status["shards"], "bytes"));
    let is_measured = |it: &Value| has_throughput(&it["minutes"], "bytesPerSecond");
    let before = task.cluster.poll("task indicators mirror", is_measured).unwrap();
    load.finish().unwrap();
    let minutes = before["minutes"].as_array().unwrap();
    assert!(minutes[0]["at"].is_string() && minutes[0]["delayMs"].is_u64(), "{before}");

    faults::kill_leader(&mut task).unwrap();
    let after = task.query("indicators");
    assert_eq!(after["minutes"].as_array().unwrap()[..minutes.len()], minutes[..]);
}

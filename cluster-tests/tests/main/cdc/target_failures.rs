//! Kafka target failures: added partitions, deleted topics, revoked ACLs, quotas and outages.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use serde_json::Value;
use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::oracle::Operation;
use tidewire_testbed::servers::{Kafka, KafkaOptions};

use crate::error_reporting::assert_cli_fails;
use crate::slot_reuse;
use crate::task_fixture::{TIMEOUT, Task, cluster};

/// Returns a shared broker with ACL authorization enabled.
pub(crate) fn acl_broker() -> &'static Kafka {
    static SHARED: OnceLock<Kafka> = OnceLock::new();
    SHARED.get_or_init(|| {
        Kafka::start(KafkaOptions::authorizing()).expect("the broker with ACLs starts")
    })
}

fn start(name: &'static str) -> Task {
    Task::on_broker(acl_broker(), name, postgres(), |yaml| yaml)
}

#[test]
fn added_partitions_fail_task_before_keys_move() {
    let mut task = start("grown");
    task.insert(1..=5);
    assert_eq!(task.verify_inserts(), 5);
    acl_broker().set_partitions("grown", 3).unwrap();
    task.wait_for_error(
        "Failed",
        &["TargetState", "topic grown", "has 3 partitions", "began with 1"],
    );
    task.insert(6..=9);
    let remedy = "target.onTopicChange: accept_growth";
    task.assert_resume_fails(&["topic grown", "3 partitions", "lose their order", remedy]);
    let end_offsets = acl_broker().end_offsets("grown").unwrap().stable;
    assert_eq!((end_offsets[&1], end_offsets[&2]), (0, 0), "nothing went to the new partitions");
    assert_eq!(
        ids(&task, "grown"),
        ["1", "2", "3", "4", "5"],
        "later changes must stay in the slot"
    );

    task.apply(|yaml| with_topic_change_policy(yaml, "accept_growth"));
    task.resume();
    task.insert(10..=60);
    assert_eq!(task.verify_inserts(), 60);
    let end_offsets = acl_broker().end_offsets("grown").unwrap().stable;
    assert!(
        end_offsets[&1] > 0 && end_offsets[&2] > 0,
        "keys are spread over all partitions: {end_offsets:?}"
    );
    // Further growth is now accepted automatically.
    acl_broker().set_partitions("grown", 5).unwrap();
    let log_line = "topic grown has 5 partitions, but the task began with 3";
    let deadline = Instant::now() + TIMEOUT;
    while !cluster().cli_ok(&["task", "logs", "grown"]).unwrap().contains(log_line) {
        assert!(Instant::now() < deadline, "timed out waiting for the log line: {log_line}");
        std::thread::sleep(Duration::from_millis(300));
    }
    task.insert(61..=200);
    assert_eq!(task.verify_inserts(), 200);
    let end_offsets = acl_broker().end_offsets("grown").unwrap().stable;
    assert!(end_offsets[&3] > 0 && end_offsets[&4] > 0, "{end_offsets:?}");
    assert_eq!(cluster().task("grown").unwrap()["error"], Value::Null);
    let history = cluster().cli_ok(&["task", "history", "grown"]).unwrap();
    assert!(history.contains("onTopicChange"), "{history}");
}

/// Returns the document with `onTopicChange` set to `policy`.
fn with_topic_change_policy(yaml: &str, policy: &str) -> String {
    let rest = yaml.lines().filter(|line| !line.starts_with("  onTopicChange"));
    let rest: String = rest.map(|line| format!("{line}\n")).collect();
    rest.replace("target:\n", &format!("target:\n  onTopicChange: {policy}\n"))
}

fn ids(task: &Task, topic: &str) -> Vec<String> {
    task.read_from(topic).into_iter().map(|(_, id)| id).collect()
}

#[test]
fn recreated_topic_receives_backlog_once_accepted() {
    let mut task = start("made-again");
    task.insert(1..=5);
    assert_eq!(task.verify_inserts(), 5);
    acl_broker().delete_topic("made-again").unwrap();
    let remedy = "onTopicChange: accept;";
    task.wait_for_error(
        "Failed",
        &["TargetState", "topic made-again", "does not exist any more", remedy],
    );
    task.insert(6..=9);
    acl_broker().create_topic("made-again", 1, &[]).unwrap();
    task.assert_resume_fails(&["topic made-again", "deleted and recreated", remedy]);
    task.apply(|yaml| with_topic_change_policy(yaml, "accept_growth"));
    task.assert_resume_fails(&["topic made-again", "deleted and recreated", remedy]);
    assert_eq!(ids(&task, "made-again"), [""; 0]);
    task.apply(|yaml| with_topic_change_policy(yaml, "accept"));
    task.resume();
    task.insert(10..=12);
    cluster().wait("made-again", "caught-up", TIMEOUT).unwrap();
    assert_eq!(ids(&task, "made-again"), ["6", "7", "8", "9", "10", "11", "12"]);
    let log = cluster().cli_ok(&["task", "logs", "made-again"]).unwrap();
    assert!(log.contains("topic made-again was deleted and recreated"), "{log}");
}

#[test]
fn replacement_topic_receives_backlog() {
    let mut task = start("outgrown");
    task.insert(1..=5);
    assert_eq!(task.verify_inserts(), 5);
    acl_broker().set_partitions("outgrown", 3).unwrap();
    task.wait_for_error("Failed", &["TargetState", "topic outgrown", "another topic in `objects`"]);
    task.insert(6..=9);
    acl_broker().create_topic("outgrown-now", 1, &[]).unwrap();
    task.apply(|yaml| yaml.replace("topic: outgrown\n", "topic: outgrown-now\n"));
    task.resume();
    task.insert(10..=12);
    cluster().wait("outgrown", "caught-up", TIMEOUT).unwrap();
    assert_eq!(ids(&task, "outgrown"), ["1", "2", "3", "4", "5"]);
    assert_eq!(ids(&task, "outgrown-now"), ["6", "7", "8", "9", "10", "11", "12"]);
}

/// The topic operations that a task and its consumers need, except for `Write`.
const READ_OPERATIONS: [&str; 3] = ["Describe", "DescribeConfigs", "Read"];

/// Returns a dedicated broker with ACLs. Denying writes to the positions topic would break other
/// tests on a shared one.
fn dedicated_acl_broker() -> &'static Kafka {
    static BROKER: OnceLock<Kafka> = OnceLock::new();
    BROKER.get_or_init(|| {
        Kafka::start(KafkaOptions::authorizing()).expect("the broker with ACLs starts")
    })
}

#[test]
#[ignore = "long"]
fn revoked_acl_fails_task_until_restored() {
    let mut task = Task::on_broker(dedicated_acl_broker(), "denied", postgres(), |yaml| yaml);
    task.insert(1..=5);
    assert_eq!(task.verify_inserts(), 5);
    dedicated_acl_broker().allow_only("denied", &READ_OPERATIONS).unwrap();
    task.insert(6..=9);
    task.wait_for_error("Failed", &["TargetDenied", "denied"]);
    // The task starts streaming before the broker rejects its first transaction.
    task.resume_without_waiting();
    task.wait_for_error("Failed", &["TargetDenied", "denied"]);
    assert_eq!(task.read().len(), 5, "the rejected transaction must not be visible");
    dedicated_acl_broker().allow_only("denied", &[]).unwrap();
    task.resume();
    assert_eq!(task.verify_inserts(), 9);

    let positions = "__tidewire_positions";
    dedicated_acl_broker().allow_only(positions, &READ_OPERATIONS).unwrap();
    task.insert(10..=12);
    task.wait_for_error("Failed", &["TargetDenied", positions]);
    assert_eq!(task.read().len(), 9, "records must not be visible without their position record");
    dedicated_acl_broker().allow_only(positions, &[]).unwrap();
    task.resume();
    assert_eq!(task.verify_inserts(), 12);
}

/// Returns a dedicated broker whose positions topic the test can delete.
fn dedicated_broker() -> &'static Kafka {
    static BROKER: OnceLock<Kafka> = OnceLock::new();
    BROKER.get_or_init(|| Kafka::start(KafkaOptions::default()).expect("the broker starts"))
}

#[test]
fn deleted_positions_topic_fails_task_and_remedy_loses_nothing() {
    let positions = "__tidewire_positions";
    let mut task = Task::on_broker(dedicated_broker(), "unplaced", postgres(), |yaml| yaml);
    task.insert(1..=5);
    assert_eq!(task.verify_inserts(), 5);
    dedicated_broker().delete_topic(positions).unwrap();
    task.insert(6..=9);
    let remedy = ["tidewire task terminate", "mode: existing"];
    task.wait_for_error("Failed", &["TargetHistory", positions, remedy[0], remedy[1]]);
    task.assert_resume_fails(&[positions, remedy[0], remedy[1]]);

    cluster().cli_ok(&["task", "terminate", "unplaced", "--wait"]).unwrap();
    let applied = slot_reuse::apply(&task, "placed-anew", "now");
    assert_eq!(applied.code, 0, "{}", applied.stderr);
    task.insert(10..=12);
    cluster().wait("placed-anew", "caught-up", TIMEOUT).unwrap();
    let mut delivered: Vec<i32> =
        ids(&task, "unplaced").iter().map(|id| id.parse().expect("a number")).collect();
    delivered.sort_unstable();
    delivered.dedup();
    assert_eq!(delivered, (1..=12).collect::<Vec<_>>(), "nothing is lost");
}

/// Inserts `megabytes` of rows in one transaction and returns the time taken to deliver them.
fn time_delivery(task: &mut Task, megabytes: u32, from: u32) -> Duration {
    let rows = format!(
        "INSERT INTO t SELECT g, repeat('x', 1000) FROM generate_series({from}, {}) g",
        from + megabytes * 1_000 - 1
    );
    task.sql(&rows);
    let started = Instant::now();
    cluster().wait(task.name, "caught-up", 2 * TIMEOUT).unwrap();
    started.elapsed()
}

/// Under the quota, the backlog takes longer than the Kafka transaction timeout, so it must be
/// split across transactions.
#[test]
#[ignore = "long"]
fn quota_throttles_task_without_failing_it() {
    let lines = "target:\n  compression: none\n  properties: {client.id: throttled}\n";
    let mut task = Task::on_broker(acl_broker(), "slowed", postgres(), |yaml| {
        yaml.replace("target:\n", lines)
    });
    let unthrottled = time_delivery(&mut task, 1, 0);
    acl_broker().set_quota("throttled", Some(200_000)).unwrap();
    let throttled = time_delivery(&mut task, 7, 1_000);
    eprintln!("1 MB took {unthrottled:?}, 7 MB under the quota {throttled:?}");
    // The quota allows a ten-second burst. The rest of the 7 MB takes at least 25 s.
    assert!(
        throttled > unthrottled + Duration::from_secs(20),
        "took {throttled:?}: the broker did not throttle the task"
    );
    let status = cluster().task("slowed").unwrap();
    assert_eq!(
        (&status["phase"], &status["error"]),
        (&"Synchronizing".into(), &().into()),
        "{status}"
    );
    // A transaction in flight when the quota takes effect may time out and be retried in smaller
    // parts.
    assert!(status["shards"][0]["restarts"].as_u64() < Some(3), "{status}");
    acl_broker().set_quota("throttled", None).unwrap();
    assert_eq!(task.verify_inserts(), 8_000);
    assert!(task.read().iter().all(|(operation, _)| *operation == Operation::Insert));
}

const CHANNEL: &str = "apiVersion: tidewire/v1\nkind: webhook_channel\nname: nobody\n\
    url: {value: 'http://127.0.0.1:9/'}\n";

/// Retained WAL grows while the target is down, so it must be monitored even when the task is not
/// streaming.
#[test]
#[ignore = "long"]
fn wal_alert_fires_while_target_is_down() {
    static BROKER: OnceLock<Kafka> = OnceLock::new();
    let kafka =
        BROKER.get_or_init(|| Kafka::start(KafkaOptions::default()).expect("the broker starts"));
    let channel = cluster().document("nobody", CHANNEL).unwrap();
    cluster().cli_ok(&["alert", "apply", "-f", channel.to_str().unwrap()]).unwrap();
    let mut task = Task::on_broker(kafka, "waiting", postgres(), |yaml| {
        let alert = "alerts: [{name: heavy, when: {walAbove: 40MiB}, to: [nobody]}]\n";
        let budget = "  walBudget: {warn: 40MiB, limit: 50GiB}\ntarget:\n";
        yaml.replace("target:\n", budget) + alert
    });
    task.insert(1..=1);
    assert_eq!(task.verify_inserts(), 1);
    kafka.stop_broker(0);
    task.insert(2..=2);
    let deadline = Instant::now() + TIMEOUT * 2;
    let status = loop {
        task.sql("SELECT pg_logical_emit_message(false, 'x', 'x'); SELECT pg_switch_wal()");
        let status = cluster().task("waiting").unwrap();
        let fires = status.pointer("/alerts/0/state").is_some_and(|state| state == "firing");
        if status["phase"] == "Retrying" && fires {
            break status;
        }
        assert!(Instant::now() < deadline, "timed out waiting for the alert to fire: {status}");
        std::thread::sleep(Duration::from_secs(2));
    };
    assert_eq!(status.pointer("/wal/state"), Some(&"warn".into()), "{status}");
    assert!(status["walRetainedBytes"].as_u64() > Some(40 << 20), "{status}");
    kafka.restart_broker(0).unwrap();
    assert_eq!(task.verify_inserts(), 2);
}

/// An at-least-once task has no position record on the target, so the cluster ID must reveal the
/// change.
#[test]
fn at_least_once_task_rejects_target_cluster_change() {
    let mut task = Task::on_broker(kafka(), "settled-alo", postgres(), |yaml| {
        yaml.replace("delivery: exactly_once", "delivery: at_least_once")
    });
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    acl_broker().create_topic("settled-alo", 1, &[]).unwrap();
    let retargeted = task.document.replace(&kafka().bootstrap(), &acl_broker().bootstrap());
    let file = cluster().document("settled-alo", &retargeted).unwrap();
    let file = file.to_str().unwrap();
    let expected = ["target_connect", "points to a different cluster"];
    assert_cli_fails(cluster(), &["task", "apply", "-f", file, "--timeout", "60s"], 5, &expected);
    assert_cli_fails(cluster(), &["task", "precheck", "-f", file], 5, &["target_connect"]);
    task.insert(4..=5);
    assert_eq!(task.verify_inserts(), 5, "the previous revision must keep running");
}

/// An exactly-once task stores its position on the target, so the target cluster cannot change.
#[test]
fn exactly_once_task_rejects_target_cluster_change() {
    let mut task = Task::start("settled", postgres());
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    acl_broker().create_topic("settled", 1, &[]).unwrap();
    let retargeted = task.document.replace(&kafka().bootstrap(), &acl_broker().bootstrap());
    let file = cluster().document("settled", &retargeted).unwrap();
    let apply = ["task", "apply", "-f", file.to_str().unwrap(), "--timeout", "60s"];
    assert_cli_fails(
        cluster(),
        &apply,
        5,
        &["target_transactions", "positions topic is missing or has a different topic ID"],
    );
    task.insert(4..=5);
    assert_eq!(task.verify_inserts(), 5, "the previous revision must keep running");
}

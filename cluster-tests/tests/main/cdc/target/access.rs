//! ACLs and quotas on the target.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::KafkaOptions;

use crate::cdc::support::{deliver, restarts};

#[test]
fn revoked_acl_fails_task_until_restored() {
    /// The topic operations that a task and its consumers need, except for `Write`.
    const READ_ONLY: &[&str] = &["Describe", "DescribeConfigs", "Read"];
    // Denying writes to the positions topic would break other tests on a shared broker.
    let kafka = Broker::start(KafkaOptions::authorizing());
    let mut task = CdcTask::named("denied").kafka(&kafka).start();
    deliver(&mut task, 1..=5);
    kafka.allow_only("denied", READ_ONLY).unwrap();
    task.insert(6..=9);
    task.wait_for_error("Failed", &["TargetDenied", "denied"]);
    // The task starts streaming before the broker rejects its first transaction.
    task.run("resume");
    task.wait_for_error("Failed", &["TargetDenied", "denied"]);
    assert_eq!(task.ids_in("denied").len(), 5, "the rejected transaction must not be visible");
    kafka.allow_only("denied", &[]).unwrap();
    task.resume();
    assert_eq!(task.verify_inserts(), 9);

    let positions = "__tidewire_positions";
    kafka.allow_only(positions, READ_ONLY).unwrap();
    task.insert(10..=12);
    task.wait_for_error("Failed", &["TargetDenied", positions]);
    assert_eq!(task.ids_in("denied").len(), 9, "no record is visible without its position");
    kafka.allow_only(positions, &[]).unwrap();
    task.resume();
    assert_eq!(task.verify_inserts(), 12);
}

/// Under the quota, the backlog takes longer than the Kafka transaction timeout, so it must be
/// split across transactions.
#[test]
fn quota_throttles_task_without_failing_it() {
    let lines = "target.compression: none\ntarget.properties: {client.id: throttled}";
    let mut task = CdcTask::named("slowed").kafka(&Broker::lease()).with(lines).start();
    task.sql("INSERT INTO t SELECT g, repeat('x', 10000) FROM generate_series(1, 100) g");
    task.catch_up();
    task.kafka.set_quota("throttled", Some(200_000)).unwrap();
    let started = Instant::now();
    task.sql("INSERT INTO t SELECT g, repeat('x', 10000) FROM generate_series(101, 900) g");
    task.catch_up();
    // The quota allows a ten-second burst. The rest of the 8 MB takes about 30 s.
    assert!(started.elapsed() > Duration::from_secs(20), "the broker did not throttle the task");
    let status = task.status();
    assert!(status["phase"] == "Synchronizing" && status["error"].is_null(), "{status}");
    // A transaction in flight when the quota takes effect may time out and be retried in smaller
    // parts.
    assert!(restarts(&status) < 3, "{status}");
    task.kafka.set_quota("throttled", None).unwrap();
    assert_eq!(task.verify_inserts(), 900);
}

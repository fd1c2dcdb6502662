//! Target topics that grow, are deleted or are recreated, and a target cluster that is exchanged.

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{AT_LEAST_ONCE, assert_apply_fails, deliver, successor};

#[test(guarantee = "A target topic that grows stops the task before keys move")]
fn added_partitions_fail_task_before_keys_move() {
    let mut task = CdcTask::start("grown");
    let has_records = |partitions: [u32; 2]| {
        let end_offsets = kafka().end_offsets("grown").unwrap().stable;
        partitions.map(|partition| end_offsets[&partition] > 0)
    };
    deliver(&mut task, 1..=5);
    kafka().set_partitions("grown", 3).unwrap();
    task.wait_for_error(
        "Failed",
        &["TargetState", "topic grown", "has 3 partitions", "began with 1"],
    );
    task.insert(6..=9);
    let remedy = "target.onTopicChange: accept_growth";
    task.assert_resume_fails(&["topic grown", "3 partitions", "lose their order", remedy]);
    assert_eq!(has_records([1, 2]), [false; 2]);
    assert_eq!(task.ids_in("grown"), [1, 2, 3, 4, 5], "later changes must stay in the slot");

    task.update(remedy);
    task.resume();
    deliver(&mut task, 10..=60);
    assert_eq!(has_records([1, 2]), [true; 2]);
    // Further growth is now accepted automatically.
    let walsender = task.walsender();
    kafka().set_partitions("grown", 5).unwrap();
    task.wait_for_log(&["topic grown has 5 partitions, but the task began with 3"]);
    deliver(&mut task, 61..=200);
    assert_eq!(has_records([3, 4]), [true; 2]);
    assert_eq!(task.walsender(), walsender, "the stream must continue");
    assert_eq!(task.status()["error"], Value::Null);
    assert_mentions(&task.run("history"), &["onTopicChange"]);
}

#[test(guarantee = "A recreated target topic stops the task until the change is accepted")]
fn recreated_topic_receives_backlog_once_accepted() {
    let mut task = CdcTask::start("made-again");
    deliver(&mut task, 1..=5);
    kafka().delete_topic("made-again").unwrap();
    let (topic, remedy) = ("topic made-again", "onTopicChange: accept,");
    let status =
        task.wait_for_error("Failed", &["TargetState", topic, "does not exist any more", remedy]);
    let brokers = kafka().bootstrap();
    assert_eq!(
        commands(&status["error"])[0],
        format!(
            "kafka-topics.sh --bootstrap-server {brokers} --create --topic made-again --partitions 1 \
             --config cleanup.policy=delete"
        )
    );
    task.insert(6..=9);
    kafka().create_topic("made-again", 1, &[]).unwrap();
    task.assert_resume_fails(&[topic, "deleted and recreated", remedy]);
    task.update("target.onTopicChange: accept_growth");
    task.assert_resume_fails(&[topic, "deleted and recreated", remedy]);
    assert_eq!(kafka().records("made-again"), []);
    task.update("target.onTopicChange: accept");
    task.resume();
    task.insert(10..=12);
    assert_eq!(task.ids(), [6, 7, 8, 9, 10, 11, 12]);
    task.wait_for_log(&["topic made-again was deleted and recreated"]);
    task.wait_for(|status| status["tables"][0]["drift"][0]["cause"] == "records_lost");
}

#[test(guarantee = "A deleted topic stops only its own tables")]
fn other_tables_continue_without_a_deleted_topic() {
    kafka().create_topic("outlived-u", 1, &[]).unwrap();
    let schema = format!("{TABLE}; CREATE TABLE u (LIKE t INCLUDING ALL)");
    let task = CdcTask::named("outlived").schema(&schema);
    let mut task = task.with("objects.1: {tables: [public.u], topic: outlived-u}").start();
    task.sql("INSERT INTO u VALUES (1)");
    task.catch_up();
    let has_error = |status: &Value, message| status["tables"][1]["error"]["message"] == message;
    kafka().delete_topic("outlived-u").unwrap();
    task.sql("INSERT INTO u VALUES (2); INSERT INTO t VALUES (3)");
    task.wait_for(|it| it["health"] == "degraded" && has_error(it, "was deleted"));
    until("the other table is delivered", || task.ids_in("outlived") == [3]);

    kafka().create_topic("outlived-u", 1, &[]).unwrap();
    task.wait_for(|it| has_error(it, "was deleted and recreated"));
    task.update("target.onTopicChange: accept");
    task.wait_for(|status| status["tables"][1]["warning"].is_string());
    task.run("verify --repair --yes");
    assert_eq!(task.ids_in("outlived-u"), [1, 2]);
}

#[test]
fn replacement_topic_receives_backlog() {
    let mut task = CdcTask::start("outgrown");
    deliver(&mut task, 1..=5);
    kafka().set_partitions("outgrown", 3).unwrap();
    task.wait_for_error("Failed", &["TargetState", "topic outgrown", "another topic in `objects`"]);
    task.insert(6..=9);
    kafka().create_topic("outgrown-now", 1, &[]).unwrap();
    task.update("objects.0.topic: outgrown-now");
    task.resume();
    task.insert(10..=12);
    assert_eq!(task.ids(), [1, 2, 3, 4, 5]);
    assert_eq!(task.ids_in("outgrown-now"), [6, 7, 8, 9, 10, 11, 12]);
}

#[test(guarantee = "A deleted positions topic stops the task, and its remedy loses nothing")]
fn deleted_positions_topic_fails_task_and_remedy_loses_nothing() {
    let mut task = CdcTask::named("unplaced").kafka(&Broker::lease()).start();
    deliver(&mut task, 1..=5);
    let error = ["__tidewire_positions", "tidewire task terminate", "mode: existing"];
    task.kafka.delete_topic(error[0]).unwrap();
    task.insert(6..=9);
    assert_eq!(task.wait_for_error("Failed", &error)["error"]["kind"], "TargetHistory");
    task.assert_resume_fails(&error);

    task.run("terminate --wait --timeout 2m");
    let next = (cluster(), "placed-anew");
    cluster().apply(successor(&task, next.name()), "--start --wait");
    task.insert(10..=12);
    next.catch_up();
    let mut delivered = task.ids_in("unplaced");
    delivered.sort_unstable();
    delivered.dedup();
    assert_eq!(delivered, Vec::from_iter(1..=12), "nothing is lost");
    next.run("delete --yes");
}

/// Asserts that another target cluster fails the precheck `item` with `message`, and that the
/// previous revision keeps running.
fn assert_rejects_other_cluster(name: &str, lines: &str, item: &str, message: &str) {
    let mut task = CdcTask::named(name).with(lines).start();
    deliver(&mut task, 1..=3);
    acl_broker().create_topic(name, 1, &[]).unwrap();
    let retargeted = task.document.clone().brokers("target", &acl_broker().bootstrap());
    assert_apply_fails(&task, &retargeted, "", &[item, message]);
    cluster().assert_precheck(&retargeted, item, "fail", &[]);
    deliver(&mut task, 4..=5);
}

/// An at-least-once task has no position record on the target, so the cluster ID must reveal the
/// change.
#[test]
fn at_least_once_task_rejects_target_cluster_change() {
    let message = "points to a different cluster";
    assert_rejects_other_cluster("settled-alo", AT_LEAST_ONCE, "target_connect", message);
}

/// An exactly-once task stores its position on the target, so the target cluster cannot change.
#[test(guarantee = "A task does not continue on another Kafka cluster")]
fn exactly_once_task_rejects_target_cluster_change() {
    let message = "positions topic is missing or has a different topic ID";
    assert_rejects_other_cluster("settled", "", "target_transactions", message);
}

//! Changes to a running copy task: newly discovered topics, whose target may already hold data, and
//! renamed target topics.

use tidewire_cluster_tests::prelude::*;

use super::{consume, fill, pipelines_started, record_in, wait_for_partitions, wait_for_unread};

const TOPICS: &str = "topics: [{match: [orders, 'clicks-*']}]";

/// Starts a task, and waits until it has copied the topic `orders`.
fn start(nodes: usize, lines: &str) -> CopyTask {
    let task = CopyTask::new(nodes);
    fill(&task.source, "orders", 2, 10);
    task.start(lines);
    assert_eq!(task.prove(&["orders"]), 10);
    task
}

/// Asserts that the precheck rejects an update with `text`, and returns the output.
#[track_caller]
fn assert_update_fails(task: &CopyTask, lines: &str, text: &str) -> String {
    let file = task.cluster.file(task.document(lines));
    let output = task.cluster.exits(&format!("task apply -f {file}"), 5, &[text]);
    output.stdout + &output.stderr
}

fn check_joins_without_restart(options: &str) {
    let mut task =
        start(2, &format!("shards: 1\n{TOPICS}\nsyncGroups: {{match: [app]}}\n{options}"));
    task.source.set_partitions("orders", 3).unwrap();
    task.source.send("orders", &[record_in(2, "added"), record_in(0, "old")]);
    // This topic sorts before the one that the pipeline began with.
    fill(&task.source, "clicks-a", 1, 10);
    consume(&task.source, "app", "clicks-a", 4);
    wait_for_partitions(&task.target, "orders", 3);
    wait_for_partitions(&task.target, "clicks-a", 1);
    assert_eq!(task.prove(&["orders", "clicks-a"]), 22);
    wait_for_unread(&task.target, "app", "clicks-a", 6);

    // A topic that is blocked when it joins does not interrupt the others either.
    fill(&task.target, "clicks-b", 1, 3);
    fill(&task.source, "clicks-b", 1, 3);
    assert_eq!(task.wait_for_problem("is not empty")["topic"], "clicks-b");
    assert_eq!(pipelines_started(&task), 1, "{}", task.run("logs"));

    // The next owner finds the offsets and the pins of what has joined.
    task.source.delete_topic("clicks-b").unwrap();
    task.pause();
    task.source.write("clicks-a", "later", 0..5);
    task.resume();
    assert_eq!(task.prove(&["orders", "clicks-a"]), 27);
    task.target.delete_topic("clicks-a").unwrap();
    faults::kill_owner(&mut task).unwrap();
    assert_eq!(task.wait_for_problem("does not exist any more")["topic"], "clicks-a");
}

#[test(guarantee = "New topics and partitions join a copy without a restart")]
fn new_topics_and_partitions_join_without_restart() {
    check_joins_without_restart("onBadRecord: {deadLetterTopic: rejected}");
}

#[test]
fn new_topics_and_partitions_join_without_restart_with_librdkafka() {
    check_joins_without_restart("dataPath: librdkafka");
}

#[test]
fn at_least_once_new_topics_and_partitions_join_without_restart() {
    check_joins_without_restart("delivery: at_least_once");
}

/// Each topic's join is interrupted one step later than that of the previous topic.
#[test(guarantee = "A crash while a topic joins a copy loses and repeats nothing")]
fn join_survives_a_crash_between_any_two_steps() {
    let steps = ["before_join_record", "before_end_txn", "after_join_record", "before_join_open"];
    let mut task = start(2, &format!("shards: 1\nexistingData: rewrite\n{TOPICS}"));
    for (number, step) in steps.into_iter().enumerate() {
        let topic = format!("clicks-{number}");
        task.target.create_topic(&topic, 1, &[]).unwrap();
        task.target.write(&topic, "of the past", 0..3);
        task.cluster.points.arm(step).unwrap();
        let written = fill(&task.source, &topic, 1, 10);
        let blocked = faults::wait_blocked_at(&task, step).unwrap();
        faults::kill_node(&mut task, &blocked).unwrap();
        task.catch_up();
        assert_eq!(task.target.values(&topic), written, "killed at {step}");
    }
}

#[test]
fn topic_that_needs_smaller_batches_gets_a_new_producer() {
    let task = start(1, &format!("shards: 1\n{TOPICS}"));
    task.source.create_topic("clicks-a", 1, &[("max.message.bytes", "20000")]).unwrap();
    task.source.write("clicks-a", "click", 0..10);
    task.wait_for_log(&["restarting, because a new topic needs other producer settings"]);
    assert_eq!(task.prove(&["orders", "clicks-a"]), 20);
}

fn check_existing_data_for_new_topics(delivery: &str) {
    let lines = format!("shards: 2\ndelivery: {delivery}\n{TOPICS}");
    let task = start(1, &lines);
    task.target.create_topic("clicks-a", 1, &[]).unwrap();
    let existing = task.target.write("clicks-a", "of the past", 0..3);
    fill(&task.source, "clicks-a", 1, 10);
    assert_mentions(&task.pause_when_blocked(), &["topic clicks-a", "up to 3 records"]);
    assert_eq!(task.target.values("clicks-a"), existing, "the task must not append");
    let unrelated = format!("{lines}\nlimits.recordBytes: 1200KiB");
    let output = assert_update_fails(&task, &unrelated, "clicks-a holds up to 3 records");
    assert!(!output.contains("orders holds"), "{output}");

    task.update(&format!("{lines}\nexistingData: rewrite"));
    task.resume();
    task.prove(&["clicks-a"]);
    // A target topic that the task creates is empty, and `rewrite` never deletes copied records.
    fill(&task.source, "clicks-b", 3, 10);
    task.prove(&["clicks-b"]);
    task.source.set_partitions("clicks-a", 3).unwrap();
    wait_for_partitions(&task.target, "clicks-a", 3);
    assert_eq!(task.prove(&["orders", "clicks-a", "clicks-b"]), 30);
}

#[test(guarantee = "New topics are found and copied")]
fn existing_data_policy_applies_to_new_topics() {
    check_existing_data_for_new_topics("exactly_once");
}

#[test]
fn at_least_once_existing_data_policy_applies_to_new_topics() {
    check_existing_data_for_new_topics("at_least_once");
}

/// Kills the owner after it writes a new topic's first records but before it checkpoints them. The
/// next owner must not mistake them for pre-existing data.
fn kill_owner_before_first_checkpoint(delivery: &str, point: &str) {
    let mut task = start(2, &format!("shards: 1\ndelivery: {delivery}\n{TOPICS}"));
    task.cluster.points.arm("before_join_open").unwrap();
    let clicks = fill(&task.source, "clicks-a", 1, 10);
    faults::wait_blocked_at(&task, "before_join_open").unwrap();
    task.cluster.points.arm(point).unwrap();
    task.cluster.points.release("before_join_open").unwrap();
    let blocked = faults::wait_blocked_at(&task, point).unwrap();
    assert!(task.target.end_offsets("clicks-a").is_ok());
    faults::kill_node(&mut task, &blocked).unwrap();
    task.catch_up();
    let mut copied = task.target.values("clicks-a");
    if delivery == "at_least_once" {
        copied.drain(..copied.len() - clicks.len());
    }
    assert_eq!(copied, clicks);
}

#[test]
fn new_topic_survives_crash_before_first_checkpoint() {
    kill_owner_before_first_checkpoint("exactly_once", "before_end_txn");
}

#[test]
fn at_least_once_new_topic_survives_crash_before_first_checkpoint() {
    kill_owner_before_first_checkpoint("at_least_once", "after_flush");
}

#[test]
fn renaming_target_topic_requires_rewind() {
    let original = format!("shards: 2\n{TOPICS}");
    let renamed = "shards: 2\ntopics: [{match: [orders, 'clicks-*'], rename: 'dr.{topic}'}]";
    let task = start(1, &original);
    assert_update_fails(&task, renamed, "copied orders to orders so far, now to dr.orders");
    task.cluster.apply(task.document(renamed), "--override topics_match");
    let fragments = ["was copied to orders so far", "rewind mirror --to orders=earliest --yes"];
    task.wait_for_error("Failed", &fragments);
    assert!(!task.target.topics().unwrap().contains(&"dr.orders".to_owned()));
    task.update(&original);
    task.resume();
    task.prove(&["orders"]);

    task.update(renamed);
    task.wait("Failed");
    task.run("rewind --to orders=earliest --yes");
    task.resume();
    task.prove_renamed(&["orders"], |topic| format!("dr.{topic}"));
    assert_eq!(task.prove(&["orders"]), 10, "the previous target topic must not change");
}

#[test(
    guarantee = "A shard without partitions uses no capacity, and copies the partitions that it \
                 gets later"
)]
fn empty_shards_use_no_capacity_until_they_get_partitions() -> Result<()> {
    let node_args = vec!["--capacity=1".to_owned()];
    let cluster = TestCluster::with(ClusterOptions { node_args, ..ClusterOptions::of(1, 1) })?;
    let task = CopyTask::between(Broker::lease(), Broker::lease(), cluster);
    let wait_for_empty_shards = |count: u32| {
        task.cluster.poll("cluster status", |status| status["nodes"][0]["emptyShards"] == count)
    };
    fill(&task.source, "orders", 1, 5);
    task.start("shards: 4");
    wait_for_empty_shards(3)?;

    let node = task.cluster.member("node-1")?.pid;
    until("only one shard has a produce actor", || {
        let threads = std::fs::read_dir(format!("/proc/{node}/task"))?.flatten();
        let names = threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("comm")));
        anyhow::Ok(names.filter(|name| name.trim() == "produce").count() == 1)
    });

    task.source.create_topic("clicks", 4, &[])?;
    task.source.send("clicks", &[0, 1, 2, 3].map(|partition| record_in(partition, "click")));
    wait_for_empty_shards(0)?;
    assert_eq!(task.prove(&["orders", "clicks"]), 9);
    Ok(())
}

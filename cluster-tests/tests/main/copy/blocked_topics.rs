//! Problems of single topics in a copy task: they block only that topic, or cause a warning.

use std::{fs, thread};

use tidewire_cluster_tests::prelude::*;

use super::{fill, pipelines_started, record_in, wait_for_partitions};

#[test(guarantee = "A deleted topic or lost records block only that topic or partition")]
fn deleted_topics_and_lost_records_block_nothing_else() {
    let mut task = CopyTask::new(2);
    for (topic, partitions) in [("gone", 1), ("lost", 1), ("orders", 2)] {
        fill(&task.source, topic, partitions, 5);
    }
    task.start("shards: 1");
    task.prove(&["gone", "lost", "orders"]);
    task.source.delete_topic("gone").unwrap();
    task.target.delete_topic("lost").unwrap();
    assert_eq!(task.wait_for_problem("does not exist any more")["topic"], "lost");
    let blocked = task.pause_when_blocked();
    assert!(blocked.contains("gone") || blocked.contains("lost"), "{blocked}");
    task.source.write("orders", "orders", 5..10);
    task.source.delete_records("orders", 0, 8).unwrap();
    task.resume();

    let check_blocks = |task: &CopyTask, copied: usize| {
        assert_eq!(task.wait_for_problem("5 to 7 were not copied")["partition"], 0);
        assert_eq!(task.wait_for_problem("source topic gone")["blocked"], true);
        task.source.send("orders", &[record_in(1, "new")]);
        until("the other partition is copied", || task.target.values("orders").len() == copied);
        // Blocked partitions fall behind.
        let status = task.wait_for(|status| status["delayMs"].as_u64() > Some(2_000));
        assert!(status["health"] == "degraded" && status["caughtUp"] == false, "{status}");
    };
    check_blocks(&task, 6);
    faults::kill_owner(&mut task).unwrap();
    check_blocks(&task, 7);
    assert_ne!(task.output("wait --for caught-up --timeout 2s").code, 0);
    until("the table names the block", || {
        let text = task.run("get");
        text.contains("partly blocked") && text.contains("5 to 7 were not copied")
    });
    let sample = r#"tidewire_task_topic_problems{task="mirror",problem="blocked"} 3"#;
    task.cluster.wait_for_sample(sample);
}

#[test(main_path, guarantee = "New partitions are copied, and a recreated source topic is blocked")]
fn copies_added_partitions_and_blocks_recreated_source_topic() {
    let task = CopyTask::new(1);
    fill(&task.source, "orders", 2, 5);
    task.start("shards: 2");
    task.prove(&["orders"]);
    task.source.set_partitions("orders", 5).unwrap();
    task.source.send("orders", &[record_in(4, "new")]);
    wait_for_partitions(&task.target, "orders", 5);
    assert_eq!(task.prove(&["orders"]), 6);

    task.source.delete_topic("orders").unwrap();
    task.source.create_topic("orders", 5, &[]).unwrap();
    assert_mentions(&task.pause_when_blocked(), &["source topic orders", "deleted"]);
}

#[test]
fn detects_source_or_target_topic_deleted_while_paused() {
    let task = CopyTask::new(1);
    fill(&task.source, "orders", 2, 10);
    fill(&task.source, "clicks", 2, 10);
    task.start("shards: 2");
    assert_eq!(task.prove(&["orders"]), 10);
    task.pause();
    task.source.delete_topic("clicks").unwrap();
    task.resume();
    assert_mentions(&task.pause_when_blocked(), &["source topic clicks", "was deleted"]);
    let topics = "topics: [{all: true, exclude: [clicks]}]";
    task.update(&format!("shards: 2\n{topics}"));
    task.resume();
    task.source.write("orders", "orders", 10..15);
    assert_eq!(task.prove(&["orders"]), 15);

    task.pause();
    task.target.delete_topic("orders").unwrap();
    task.resume();
    let rewind = "tidewire task rewind mirror --to orders=earliest --yes";
    assert_mentions(
        &task.pause_when_blocked(),
        &["topic orders", "does not exist any more", rewind],
    );
    // Resharding must not clear the error.
    task.update(&format!("shards: 3\n{topics}"));
    task.resume();
    assert_mentions(&task.pause_when_blocked(), &["topic orders", "does not exist any more"]);
    task.run("rewind --to orders=earliest --yes");
    task.resume();
    assert_eq!(task.prove(&["orders"]), 15);
}

#[test]
fn detects_source_log_truncation_after_log_regrows() {
    let task = CopyTask::new(1);
    fill(&task.source, "orders", 1, 10);
    let log = task.source.log_file("orders", 0);
    let truncated_len = fs::metadata(&log).unwrap().len();
    task.source.write("orders", "lost", 0..10);
    task.start("shards: 1");
    assert_eq!(task.prove(&["orders"]), 20);
    task.pause();
    task.source.kill_broker(0);
    fs::File::options().write(true).open(&log).unwrap().set_len(truncated_len).unwrap();
    task.source.restart_broker(0).unwrap();
    // The broker has lost the last sequence numbers of the earlier producer.
    let mut writer = Writer::start(&task.source, "none", None).unwrap();
    writer.send("orders", &vec![ProducerRecord::value("new"); 20]).unwrap();
    assert_eq!(task.source.stable_offsets("orders").unwrap(), 30);
    task.resume();
    assert_mentions(&task.pause_when_blocked(), &["log truncation removed"]);
}

#[test]
fn shorter_retention_and_expired_tombstones_cause_lasting_warnings() {
    let mut task = CopyTask::new(2);
    let compacted = [("cleanup.policy", "compact"), ("delete.retention.ms", "15000")];
    task.source.create_topic("keys", 1, &compacted).unwrap();
    let tombstone = ProducerRecord { key: Some(b"k".to_vec()), ..ProducerRecord::default() };
    task.source.send("keys", &[ProducerRecord { value: Some(b"v".to_vec()), ..tombstone.clone() }]);
    task.start("shards: 1");

    // Topics that appear later get the checks of the precheck.
    task.target.create_topic("later", 1, &[("retention.ms", "604800000")]).unwrap();
    task.source.create_topic("later", 1, &[("retention.ms", "7776000000")]).unwrap();
    task.wait_for_problem("shorter retention (7d) than the source (90d)");
    task.prove(&["keys"]);
    assert_eq!(items(&task.status()["topicProblems"]).count(), 1);

    task.pause();
    task.source.send("keys", &[tombstone]);
    // The cause of the warning is that `delete.retention.ms` passes.
    thread::sleep(Duration::from_secs(15));
    task.resume();
    task.catch_up();
    faults::kill_owner(&mut task).unwrap();
    task.catch_up();
    let warning = task.wait_for_problem("longer than its delete.retention.ms");
    assert!(warning["topic"] == "keys" && warning["blocked"] == false, "{warning}");
}

#[test]
fn revoked_rights_are_named_and_a_quiet_topic_keeps_its_delay() {
    let source = acl_broker().clone();
    let task = CopyTask::between(source, Broker::lease(), TestCluster::start(1, 1));
    for topic in ["revoked.orders", "revoked.other"] {
        fill(&task.source, topic, 1, 5);
    }
    task.start("shards: 1\ntopics: [{match: ['revoked.*']}]");
    task.catch_up();

    // A synchronization shows that the task has been caught up for a while without a commit.
    let copied = std::time::Instant::now();
    for value in ["7000", "8000", "9000"] {
        task.source.alter_topic_config("revoked.other", &[("flush.ms", Some(value))]).unwrap();
        until("the setting arrives", || {
            let settings = task.target.config_overrides("revoked.other").unwrap();
            settings.get("flush.ms").is_some_and(|copied| copied == value)
        });
    }

    task.source.allow_only("revoked.orders", &["Describe"]).unwrap();
    let problem =
        task.wait_for_problem("lacks Read, DescribeConfigs on this topic, in the cluster");
    assert_mentions(&problem.to_string(), &["--operation Read --operation DescribeConfigs"]);
    let status = task.wait_for(|status| status["phase"] == "Synchronizing");
    let delay = std::time::Duration::from_millis(status["delayMs"].as_u64().unwrap());
    assert!(delay + std::time::Duration::from_secs(2) < copied.elapsed(), "{status}");

    let pipelines = pipelines_started(&task);
    task.source.allow_only("revoked.orders", &[]).unwrap();
    task.wait_for(|status| status["problemCount"] == 0);
    task.wait_for_log(&["topic revoked.orders is no longer blocked"]);
    task.source.write("revoked.orders", "allowed", 0..5);
    until("the topic is copied again", || task.target.values("revoked.orders").len() == 10);
    assert_eq!(pipelines_started(&task), pipelines, "{}", task.run("logs"));
}

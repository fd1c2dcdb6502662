//! Problems of single topics in a copy task: they block only that topic, or cause a warning.

use std::thread;
use std::time::Duration;

use serde_json::Value;
use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_cluster_tests::faults::kill_owner;
use tidewire_testbed::cluster::Cluster;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::copy_options::until;
use crate::copy_topic_changes::{values, write};
use crate::prometheus::wait_for_sample;
use crate::task_fixture::TIMEOUT;

/// Waits for a topic problem that contains `text`, and returns it.
pub(crate) fn problem(cluster: &Cluster, task: &str, text: &str) -> Value {
    let mut found = None;
    until(&format!("a topic problem has {text:?}"), || {
        let status = cluster.task(task).unwrap();
        assert_ne!(status["phase"], "Failed", "{status}");
        let mut problems = status["topicProblems"].as_array().unwrap().iter();
        found = problems.find(|it| it.to_string().contains(text)).cloned();
        found.is_some() && status["phase"] == "Synchronizing"
    });
    found.unwrap()
}

/// Waits until a topic is blocked, pauses the task for the repair, and returns the problem.
pub(crate) fn pause_when_blocked(fixture: &CopyFixture) -> String {
    let blocked = problem(&fixture.cluster, COPY, "\"blocked\":true");
    fixture.cluster.cli_ok(&["task", "pause", COPY]).unwrap();
    fixture.cluster.wait(COPY, "Paused", TIMEOUT).unwrap();
    blocked.to_string()
}

#[test]
#[ignore = "long"]
fn deleted_topics_and_lost_records_block_nothing_else() {
    let mut fixture = CopyFixture::start(1, 2).unwrap();
    for (topic, partitions) in [("gone", 1), ("lost", 1), ("orders", 2)] {
        fixture.source.create_topic(topic, partitions, &[]).unwrap();
        write(&fixture.source, topic, topic, 0..5);
    }
    fixture.copy("shards: 1").unwrap();
    fixture.prove(&["gone", "lost", "orders"], str::to_owned).unwrap();
    fixture.source.delete_topic("gone").unwrap();
    fixture.target.delete_topic("lost").unwrap();
    assert_eq!(problem(&fixture.cluster, COPY, "does not exist any more")["topic"], "lost");
    let blocked = pause_when_blocked(&fixture);
    assert!(blocked.contains("gone") || blocked.contains("lost"), "{blocked}");
    write(&fixture.source, "orders", "orders", 5..10);
    fixture.source.delete_records("orders", 0, 8).unwrap();
    fixture.cluster.cli_ok(&["task", "resume", COPY]).unwrap();

    let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
    for round in 0..2 {
        assert_eq!(problem(&fixture.cluster, COPY, "5 to 7 were not copied")["partition"], 0);
        assert_eq!(problem(&fixture.cluster, COPY, "source topic gone")["blocked"], true);
        writer
            .send("orders", &[ProducerRecord { partition: 1, ..ProducerRecord::value("new") }])
            .unwrap();
        until("the other partition is copied", || {
            values(&fixture.target, "orders").len() == 6 + round
        });
        let task = fixture.cluster.task(COPY).unwrap();
        assert_eq!((&task["health"], &task["caughtUp"]), (&"degraded".into(), &false.into()));
        assert!(task["delayMs"].as_u64() > Some(2_000), "blocked partitions fall behind: {task}");
        if round == 0 {
            kill_owner(&mut fixture).unwrap();
        }
    }
    assert!(fixture.cluster.wait(COPY, "caught-up", Duration::from_secs(2)).is_err());
    let text = fixture.cluster.cli_ok(&["task", "get", COPY]).unwrap();
    assert!(text.contains("partition 0 of topic orders is blocked"), "{text}");
    wait_for_sample(
        &fixture.cluster,
        r#"tidewire_task_topic_problems{task="mirror",problem="blocked"} 3"#,
    );
}

#[test]
#[ignore = "long"]
fn shorter_retention_and_expired_tombstones_cause_lasting_warnings() {
    let mut fixture = CopyFixture::start(1, 2).unwrap();
    let compacted = [("cleanup.policy", "compact"), ("delete.retention.ms", "15000")];
    fixture.source.create_topic("keys", 1, &compacted).unwrap();
    let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
    let record = ProducerRecord { key: Some(b"k".to_vec()), ..ProducerRecord::value("v") };
    writer.send("keys", std::slice::from_ref(&record)).unwrap();
    fixture.copy("shards: 1").unwrap();

    // Topics that appear later get the checks of the precheck.
    fixture.target.create_topic("later", 1, &[("retention.ms", "604800000")]).unwrap();
    fixture.source.create_topic("later", 1, &[("retention.ms", "7776000000")]).unwrap();
    problem(&fixture.cluster, COPY, "shorter retention (7d) than the source (90d)");
    fixture.prove(&["keys"], str::to_owned).unwrap();
    assert_eq!(fixture.cluster.task(COPY).unwrap()["topicProblems"].as_array().unwrap().len(), 1);

    fixture.cluster.cli_ok(&["task", "pause", COPY]).unwrap();
    fixture.cluster.wait(COPY, "Paused", TIMEOUT).unwrap();
    writer.send("keys", &[ProducerRecord { value: None, ..record }]).unwrap();
    thread::sleep(Duration::from_secs(15));
    fixture.cluster.cli_ok(&["task", "resume", COPY]).unwrap();
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    kill_owner(&mut fixture).unwrap();
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    let warning = problem(&fixture.cluster, COPY, "longer than its delete.retention.ms");
    assert_eq!((&warning["topic"], &warning["blocked"]), (&"keys".into(), &false.into()));
}

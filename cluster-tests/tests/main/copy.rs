//! Kafka to Kafka.

mod bad_records;
mod blocked_topics;
mod conflicts;
mod cutover;
mod cutover_findings;
mod cutover_guide;
mod damaged_logs;
mod data_path;
mod delivery;
mod failback;
mod failing_jobs;
mod failover;
mod first_start;
mod groups;
mod kafka_versions;
mod late_records;
mod lifecycle;
mod managed_kafka;
mod metadata_sync;
mod offset_map;
mod old_brokers;
mod options;
mod quotas;
mod racks;
mod reshard;
mod rewind;
mod schemas;
mod slow_links;
mod status;
mod streams;
mod topic_changes;
mod translate;
mod verdicts;
mod verify;
mod views;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::oracle::CopyProof;

/// Longer than a lease, and than the timeout after which a frozen owner is replaced.
const FREEZE: Duration = Duration::from_secs(5);

/// Like [`CopyTask::new`], with three coordinators, so that the leader can fail.
fn with_three_coordinators(nodes: usize) -> CopyTask {
    CopyTask::between(Broker::lease(), Broker::lease(), TestCluster::start(3, nodes))
}

/// Like [`CopyTask::new`], on [`TestCluster::for_freezes`].
fn for_freezes(nodes: usize) -> CopyTask {
    CopyTask::between(Broker::lease(), Broker::lease(), TestCluster::for_freezes(1, nodes))
}

/// Creates a topic whose first partition has the values `TOPIC 0` and so on, and returns them.
fn fill(kafka: &Broker, topic: &str, partitions: u32, records: u32) -> Vec<String> {
    kafka.create_topic(topic, partitions, &[]).unwrap();
    kafka.write(topic, topic, 0..records)
}

/// Starts `task` on the topics `orders` and `clicks`, which have five records each.
fn copy_two_topics(task: CopyTask, lines: &str) -> CopyTask {
    fill(&task.source, "orders", 1, 5);
    fill(&task.source, "clicks", 1, 5);
    task.start(lines);
    task.prove(&["orders", "clicks"]);
    task
}

/// A document that copies the topic of the task's name from the shared broker.
fn shared_document(name: &str, target: &Broker) -> Document {
    Document::copy(name, &kafka().bootstrap(), &target.bootstrap())
        .with(&format!("shards: 1\ntopics: [{{match: [{name}]}}]"))
}

/// Starts a task on the shared cluster. The test must delete it.
#[track_caller]
fn start_shared(name: &str, document: Document) -> (&'static TestCluster, &str) {
    cluster().apply(document, "--start --wait");
    (cluster(), name)
}

/// A document that registers a Kafka cluster.
fn connection(name: &str, brokers: &str) -> Document {
    Document::new("kafka_connection", name).with(&format!("brokers: ['{brokers}']"))
}

/// A record without a key.
fn record_in(partition: u32, value: impl Into<Vec<u8>>) -> ProducerRecord {
    ProducerRecord { partition, ..ProducerRecord::value(value) }
}

/// Reads as a group, which starts at the earliest record if it has no offsets, and returns the
/// values.
fn consume(kafka: &Broker, group: &str, topic: &str, count: usize) -> Vec<String> {
    Reader::as_group(kafka, (group, true), topic, count).unwrap().iter().map(Record::text).collect()
}

/// Returns the values that a group has yet to read in a topic with one partition, if it has an
/// offset.
fn unread(kafka: &Broker, group: &str, topic: &str) -> Option<Vec<String>> {
    let next = *kafka.group_offsets(group, topic).unwrap().get(&0)?;
    Some(kafka.records(topic).iter().filter(|it| it.offset >= next).map(Record::text).collect())
}

/// Waits until a group has `count` records left to read in a topic with one partition.
#[track_caller]
fn wait_for_unread(kafka: &Broker, group: &str, topic: &str, count: usize) {
    until(&format!("{group} has {count} unread records in {topic}"), || {
        unread(kafka, group, topic).is_some_and(|values| values.len() == count)
    });
}

/// Runs a cutover that must be blocked, and returns its findings with their numbers of records.
#[track_caller]
fn blocking_findings(task: &impl Task, flags: &str) -> (Value, Value) {
    let report: Value =
        serde_json::from_str(&task.exits(format!("cutover -o json {flags}").trim(), 4, &[]).stdout)
            .unwrap();
    let open = items(&report["findings"]).filter(|it| it["accepted"] == false);
    (open.map(|it| (it["name"].as_str().unwrap(), it["records"].clone())).collect(), report)
}

/// Asserts that there are `count` originals, and that the copies match them.
#[track_caller]
fn assert_identical(originals: &[Record], copies: &[Record], count: usize) {
    assert_eq!(originals.len(), count);
    let mut proof = CopyProof::default();
    proof.compare(&originals[0].topic, originals, copies);
    assert!(proof.holds(), "{proof}");
}

/// Returns how many pipelines the task's shards have started, according to the task log.
fn pipelines_started(task: &CopyTask) -> usize {
    let log = task.run("logs");
    log.lines().filter(|line| line.contains("copying ") && !line.contains("also copying")).count()
}

/// Waits until a topic has `count` partitions. A task catches up without its empty ones.
#[track_caller]
fn wait_for_partitions(kafka: &Broker, topic: &str, count: usize) {
    until(&format!("{topic} has {count} partitions"), || {
        kafka.end_offsets(topic).map(|ends| ends.stable.len() == count)
    });
}

//! Changes to a running copy task: newly discovered topics, whose target may already hold data, and
//! renamed target topics. Also covers the rate limit that shards share.

use std::time::{Duration, Instant};

use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_cluster_tests::faults::{kill_node, wait_blocked_at};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::Kafka;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::copy_problems::pause_when_blocked;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Writes a record with the value `<prefix> <number>` for each number, and returns the values.
pub(crate) fn write(
    kafka: &Kafka,
    topic: &str,
    prefix: &str,
    numbers: std::ops::Range<u32>,
) -> Vec<String> {
    let values: Vec<_> = numbers.map(|number| format!("{prefix} {number}")).collect();
    let records: Vec<_> = values.iter().map(|value| ProducerRecord::value(value.clone())).collect();
    Writer::start(kafka, "none", None).unwrap().send(topic, &records).unwrap();
    values
}

pub(crate) fn values(kafka: &Kafka, topic: &str) -> Vec<String> {
    let records = Reader::all(kafka, &[topic]).unwrap();
    records.into_iter().map(|it| String::from_utf8(it.value.unwrap()).unwrap()).collect()
}

/// Waits until the target topic contains exactly these values.
fn wait_for_values(fixture: &CopyFixture, topic: &str, expected: &[String]) {
    let deadline = Instant::now() + TIMEOUT;
    while fixture.target.end_offsets(topic).is_err() || values(&fixture.target, topic) != expected {
        let status = || fixture.cluster.task(COPY).unwrap_or_default().to_string();
        assert!(Instant::now() < deadline, "{topic}: {}", status());
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Waits for the task to fail and returns its error.
fn wait_for_failure(fixture: &CopyFixture) -> String {
    fixture.cluster.wait(COPY, "Failed", TIMEOUT).unwrap();
    fixture.cluster.task(COPY).unwrap()["error"].to_string()
}

/// Applies an updated document and returns the exit code and the combined output.
fn try_apply(fixture: &CopyFixture, lines: &str) -> (i32, String) {
    let file = fixture.cluster.document("again", &fixture.document(lines)).unwrap();
    let output = fixture.cluster.cli(&["task", "apply", "-f", file.to_str().unwrap()]).unwrap();
    (output.code, output.stdout + &output.stderr)
}

fn apply(fixture: &CopyFixture, lines: &str) -> i32 {
    try_apply(fixture, lines).0
}

fn resume(fixture: &CopyFixture) {
    fixture.cluster.cli_ok(&["task", "resume", COPY]).unwrap();
}

fn topics_yaml(rest: &str) -> String {
    format!("topics: [{{match: [orders, \"clicks-*\"]{rest}}}]")
}

fn check_existing_data_for_new_topics(delivery: &str) {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 2, &[]).unwrap();
    let orders = write(&fixture.source, "orders", "order", 0..10);
    let lines = format!("shards: 2\ndelivery: {delivery}\n{}", topics_yaml(""));
    fixture.copy(&lines).unwrap();
    wait_for_values(&fixture, "orders", &orders);

    fixture.target.create_topic("clicks-a", 1, &[]).unwrap();
    write(&fixture.target, "clicks-a", "of the past", 0..3);
    fixture.source.create_topic("clicks-a", 1, &[]).unwrap();
    let clicks = write(&fixture.source, "clicks-a", "click", 0..10);
    let error = pause_when_blocked(&fixture);
    assert!(error.contains("topic clicks-a") && error.contains("up to 3 records"), "{error}");
    assert_eq!(
        values(&fixture.target, "clicks-a").len(),
        3,
        "the task must not append to the existing records"
    );
    let (code, output) = try_apply(&fixture, &format!("{lines}\nlimits: {{recordBytes: 1200KiB}}"));
    assert!(code == 5 && output.contains("clicks-a holds up to 3 records"), "{output}");
    assert!(!output.contains("orders holds"), "{output}");

    assert_eq!(apply(&fixture, &format!("{lines}\nexistingData: rewrite")), 0);
    resume(&fixture);
    wait_for_values(&fixture, "clicks-a", &clicks);
    // A target topic that the task creates is empty, and `rewrite` never deletes copied records.
    fixture.source.create_topic("clicks-b", 3, &[]).unwrap();
    let more = write(&fixture.source, "clicks-b", "click", 0..10);
    wait_for_values(&fixture, "clicks-b", &more);
    fixture.source.set_partitions("clicks-a", 3).unwrap();
    fixture.prove(&["orders", "clicks-a", "clicks-b"], str::to_owned).unwrap();
}

#[test]
#[ignore = "long"]
fn existing_data_policy_applies_to_new_topics() {
    check_existing_data_for_new_topics("exactly_once");
}

#[test]
#[ignore = "long"]
fn at_least_once_existing_data_policy_applies_to_new_topics() {
    check_existing_data_for_new_topics("at_least_once");
}

/// Kills the owner after it writes a new topic's first records but before it checkpoints them. The
/// next owner must not mistake them for pre-existing data.
fn kill_owner_before_first_checkpoint(delivery: &str, point: &str) {
    let mut fixture = CopyFixture::start(1, 2).unwrap();
    fixture.source.create_topic("orders", 1, &[]).unwrap();
    let orders = write(&fixture.source, "orders", "order", 0..10);
    fixture.copy(&format!("shards: 1\ndelivery: {delivery}\n{}", topics_yaml(""))).unwrap();
    wait_for_values(&fixture, "orders", &orders);
    fixture.points.arm(point).unwrap();
    fixture.source.create_topic("clicks-a", 1, &[]).unwrap();
    let clicks = write(&fixture.source, "clicks-a", "click", 0..10);
    let blocked = wait_blocked_at(&fixture, point).unwrap();
    assert!(fixture.target.end_offsets("clicks-a").is_ok());
    kill_node(&mut fixture, &blocked).unwrap();
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    let mut copied = values(&fixture.target, "clicks-a");
    if delivery == "at_least_once" {
        copied.drain(..copied.len() - clicks.len());
    }
    assert_eq!(copied, clicks);
}

#[test]
#[ignore = "long"]
fn new_topic_survives_crash_before_first_checkpoint() {
    kill_owner_before_first_checkpoint("exactly_once", "before_end_txn");
}

#[test]
#[ignore = "long"]
fn at_least_once_new_topic_survives_crash_before_first_checkpoint() {
    kill_owner_before_first_checkpoint("at_least_once", "after_flush");
}

#[test]
#[ignore = "long"]
fn renaming_target_topic_requires_rewind() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 2, &[]).unwrap();
    let orders = write(&fixture.source, "orders", "order", 0..10);
    let lines = |rest: &str| format!("shards: 2\n{}", topics_yaml(rest));
    fixture.copy(&lines("")).unwrap();
    wait_for_values(&fixture, "orders", &orders);
    let renamed = lines(", rename: \"dr.{topic}\"");
    let (code, output) = try_apply(&fixture, &renamed);
    assert!(
        code == 5 && output.contains("copied orders to orders so far, now to dr.orders"),
        "{output}"
    );
    let file = fixture.cluster.document("again", &fixture.document(&renamed)).unwrap();
    let with_override =
        ["task", "apply", "-f", file.to_str().unwrap(), "--override", "topics_match"];
    fixture.cluster.cli_ok(&with_override).unwrap();
    let error = wait_for_failure(&fixture);
    assert!(error.contains("was copied to orders so far"), "{error}");
    assert!(error.contains("rewind mirror --to orders=earliest --yes"), "{error}");
    assert!(!fixture.target.topics().unwrap().contains(&"dr.orders".to_owned()));
    assert_eq!(apply(&fixture, &lines("")), 0);
    resume(&fixture);
    fixture.prove(&["orders"], str::to_owned).unwrap();

    assert_eq!(apply(&fixture, &renamed), 0);
    wait_for_failure(&fixture);
    fixture.cluster.cli_ok(&["task", "rewind", COPY, "--to", "orders=earliest", "--yes"]).unwrap();
    resume(&fixture);
    fixture.prove(&["orders"], |topic| format!("dr.{topic}")).unwrap();
    assert_eq!(
        values(&fixture.target, "orders"),
        orders,
        "the previous target topic must not change"
    );
}

#[test]
#[ignore = "long"]
fn shards_share_the_rate_limit() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 6, &[]).unwrap();
    let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
    let value = "x".repeat(1 << 10);
    for partition in 0..6 {
        let record = ProducerRecord { partition, ..ProducerRecord::value(value.clone()) };
        for _ in 0..4 {
            writer.send("orders", &vec![record.clone(); 1_000]).unwrap();
        }
    }
    // The backlog is 24 MiB. If each of the six shards had the full limit, it would take about two
    // seconds.
    fixture.copy("shards: 6\nlimits: {bytesPerSecond: 1536KiB}").unwrap();
    let started = Instant::now();
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    assert!(started.elapsed() > Duration::from_secs(8), "took {:?}", started.elapsed());
}

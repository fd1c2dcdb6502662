//! Rewinding copy tasks: skipping deleted records, replaying records, and restarting on a recreated
//! topic.

use std::fs;
use std::thread;
use std::time::Duration;

use serde_json::Value;
use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_testbed::cluster::CliOutput;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::copy_options::until;
use crate::copy_problems::pause_when_blocked;

const TIMEOUT: Duration = Duration::from_secs(60);

fn numbered(partition: u32, numbers: std::ops::Range<u32>) -> Vec<ProducerRecord> {
    let record =
        |number: u32| ProducerRecord { partition, ..ProducerRecord::value(number.to_string()) };
    numbers.map(record).collect()
}

/// Waits until the task has caught up and returns a target partition's values in order.
fn copied(fixture: &CopyFixture, partition: u32) -> Vec<u32> {
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    let records = Reader::all(&fixture.target, &["orders"]).unwrap();
    let records = records.into_iter().filter(|record| record.partition == partition);
    let number =
        |value: Option<Vec<u8>>| String::from_utf8(value.unwrap()).unwrap().parse().unwrap();
    records.map(|record| number(record.value)).collect()
}

fn rewind(fixture: &CopyFixture, to: &str) -> CliOutput {
    fixture.cluster.cli(&["task", "rewind", COPY, "--to", to, "--yes"]).unwrap()
}

fn pause(fixture: &CopyFixture) {
    fixture.cluster.cli_ok(&["task", "pause", COPY]).unwrap();
    fixture.cluster.wait(COPY, "Paused", TIMEOUT).unwrap();
}

fn resume(fixture: &CopyFixture) {
    fixture.cluster.cli_ok(&["task", "resume", COPY]).unwrap();
}

fn check_rewinds(delivery: &str) -> CopyFixture {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 2, &[]).unwrap();
    let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
    writer.send("orders", &numbered(0, 0..10)).unwrap();
    writer.send("orders", &numbered(1, 0..10)).unwrap();
    fixture.copy(&format!("shards: 2\ndelivery: {delivery}")).unwrap();
    assert_eq!(copied(&fixture, 0), (0..10).collect::<Vec<_>>());

    let running = rewind(&fixture, "orders/0=0");
    assert_eq!(running.code, 4, "{}", running.stderr);
    pause(&fixture);
    writer.send("orders", &numbered(0, 10..30)).unwrap();
    fixture.source.delete_records("orders", 0, 20).unwrap();
    resume(&fixture);
    let error = pause_when_blocked(&fixture);
    assert!(error.contains("10 to 19 were not copied yet"), "{error}");
    assert!(error.contains("tidewire task rewind mirror --to orders/0=earliest --yes"), "{error}");
    assert_eq!(
        fixture.cluster.cli(&["task", "rewind", COPY, "--to", "orders/0=earliest"]).unwrap().code,
        2
    );
    let out_of_range = rewind(&fixture, "orders/0=5");
    assert!(
        out_of_range.stderr.contains("offset 5 is outside the available range 20 to 30"),
        "{}",
        out_of_range.stderr
    );
    let moved = rewind(&fixture, "orders/0=earliest,orders/1=7");
    assert_eq!(moved.code, 0, "{}", moved.stderr);
    assert!(
        moved.stderr.contains("orders/0: 10 → 20, 10 offsets will be skipped"),
        "{}",
        moved.stderr
    );
    assert!(
        moved.stderr.contains("orders/1: 10 → 7, 3 offsets will be copied again"),
        "{}",
        moved.stderr
    );
    resume(&fixture);
    assert_eq!(copied(&fixture, 0), (0..10).chain(20..30).collect::<Vec<_>>());
    assert_eq!(copied(&fixture, 1), (0..10).chain(7..10).collect::<Vec<_>>());
    let history = fixture.cluster.cli_ok(&["task", "history", COPY]).unwrap();
    assert!(history.contains("10 offsets will be skipped"), "{history}");

    fixture.source.delete_topic("orders").unwrap();
    fixture.source.create_topic("orders", 2, &[]).unwrap();
    writer.send("orders", &numbered(0, 50..55)).unwrap();
    let error = pause_when_blocked(&fixture);
    assert!(error.contains("source topic orders"), "{error}");
    let part = rewind(&fixture, "orders/0=earliest");
    assert!(part.stderr.contains("--to orders=earliest"), "{}", part.stderr);
    let moved = rewind(&fixture, "orders=earliest");
    assert_eq!(moved.code, 0, "{}", moved.stderr);
    resume(&fixture);
    assert_eq!(copied(&fixture, 0), (0..10).chain(20..30).chain(50..55).collect::<Vec<_>>());
    fixture
}

/// Applies an updated document to a paused or failed task.
fn apply(fixture: &CopyFixture, lines: &str) {
    let file = fixture.cluster.document("again", &fixture.document(lines)).unwrap();
    fixture.cluster.cli_ok(&["task", "apply", "-f", file.to_str().unwrap()]).unwrap();
}

#[test]
#[ignore = "long"]
fn detects_source_or_target_topic_deleted_while_paused() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
    for topic in ["orders", "clicks"] {
        fixture.source.create_topic(topic, 2, &[]).unwrap();
        writer.send(topic, &numbered(0, 0..10)).unwrap();
    }
    let lines = "shards: 2";
    fixture.copy(lines).unwrap();
    assert_eq!(copied(&fixture, 0), (0..10).collect::<Vec<_>>());
    pause(&fixture);
    fixture.source.delete_topic("clicks").unwrap();
    resume(&fixture);
    let error = pause_when_blocked(&fixture);
    assert!(error.contains("source topic clicks") && error.contains("was deleted"), "{error}");
    apply(&fixture, &format!("{lines}\ntopics: [{{all: true, exclude: [clicks]}}]"));
    resume(&fixture);
    writer.send("orders", &numbered(0, 10..15)).unwrap();
    assert_eq!(copied(&fixture, 0), (0..15).collect::<Vec<_>>());

    pause(&fixture);
    fixture.target.delete_topic("orders").unwrap();
    resume(&fixture);
    let error = pause_when_blocked(&fixture);
    assert!(error.contains("topic orders") && error.contains("does not exist any more"), "{error}");
    assert!(error.contains("tidewire task rewind mirror --to TOPIC=earliest --yes"), "{error}");
    // Resharding must not clear the error.
    apply(&fixture, "shards: 3\ntopics: [{all: true, exclude: [clicks]}]");
    resume(&fixture);
    let error = pause_when_blocked(&fixture);
    assert!(error.contains("topic orders") && error.contains("does not exist any more"), "{error}");
    let moved = rewind(&fixture, "orders=earliest");
    assert_eq!(moved.code, 0, "{}", moved.stderr);
    resume(&fixture);
    assert_eq!(copied(&fixture, 0), (0..15).collect::<Vec<_>>());
}

#[test]
#[ignore = "long"]
fn exactly_once_copy_rewinds_and_reports_throughput() {
    let fixture = check_rewinds("exactly_once");
    // The task reports its current and per-minute throughput.
    let load = CopyLoad::start(&fixture.source, "orders", 2, 500).unwrap();
    let all_positive = |status: &Value, metrics: [&str; 2]| {
        metrics.into_iter().all(|name| status[name].as_f64() > Some(0.0))
    };
    until("the status shows throughput", || {
        let task = fixture.cluster.task(COPY).unwrap();
        let mut shards = task["shards"].as_array().unwrap().iter();
        shards.any(|shard| all_positive(shard, ["recordsPerSecond", "bytes"]))
    });
    let mut minutes: Vec<Value> = Vec::new();
    until("the per-minute indicators show throughput", || {
        let status = fixture.cluster.json(&["task", "indicators", COPY]).unwrap();
        minutes.clone_from(status["minutes"].as_array().unwrap());
        minutes.iter().any(|minute| all_positive(minute, ["recordsPerSecond", "bytesPerSecond"]))
    });
    load.finish().unwrap();
    assert!(minutes[0]["at"].is_string() && minutes[0]["delayMs"].is_u64(), "{minutes:?}");
    // The per-minute indicators survive a leader change.
    let leader = fixture.cluster.leader().unwrap();
    process::signal(leader.pid, Signal::KILL).unwrap();
    let after_failover = (0..30).find_map(|_| {
        thread::sleep(Duration::from_secs(1));
        let indicators = fixture.cluster.json(&["task", "indicators", COPY]).ok()?;
        indicators["minutes"].as_array().cloned()
    });
    assert_eq!(after_failover.unwrap()[..minutes.len()], minutes[..]);
}

#[test]
#[ignore = "long"]
fn at_least_once_copy_rewinds() {
    drop(check_rewinds("at_least_once"));
}

#[test]
#[ignore = "long"]
fn detects_source_log_truncation_after_log_regrows() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 1, &[]).unwrap();
    let write = |numbers| {
        let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
        writer.send("orders", &numbered(0, numbers)).unwrap();
    };
    write(0..10);
    let log = fixture.source.log_file("orders", 0);
    let truncated_len = fs::metadata(&log).unwrap().len();
    write(10..20);
    fixture.copy("shards: 1").unwrap();
    assert_eq!(copied(&fixture, 0).len(), 20);
    pause(&fixture);
    fixture.source.kill_broker(0);
    fs::File::options().write(true).open(&log).unwrap().set_len(truncated_len).unwrap();
    fixture.source.restart_broker(0).unwrap();
    write(100..120);
    assert_eq!(fixture.source.end_offsets("orders").unwrap().stable[&0], 30);
    resume(&fixture);
    let error = pause_when_blocked(&fixture);
    assert!(error.contains("log truncation removed"), "{error}");
}

//! End-to-end tests of copy task options that no other test covers, and of lag reporting.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::Value;
use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::servers::Kafka;
use tidewire_testbed::writer::{ProducerRecord, Writer};

const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT * 2;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(300));
    }
}

fn write(kafka: &Kafka, compression: &str, topics: &[&str]) {
    let mut writer = Writer::start(kafka, compression, None).unwrap();
    for topic in topics {
        let records: Vec<_> =
            (0..10).map(|number| ProducerRecord::value(format!("{number}"))).collect();
        writer.send(topic, &records).unwrap();
    }
}

pub(crate) fn apply(fixture: &CopyFixture, noun: &str, yaml: &str) {
    let file = fixture.cluster.document(noun, yaml).unwrap();
    fixture.cluster.cli_ok(&[noun, "apply", "-f", file.to_str().unwrap()]).unwrap();
}

/// Returns the document of another copy task with the same source and target.
fn named_document(fixture: &CopyFixture, name: &str, lines: &str) -> String {
    fixture.document(lines).replace(&format!("name: {COPY}"), &format!("name: {name}"))
}

/// Returns the compression codec of a topic's first batch: the low bits of the attributes field in
/// record batch format v2.
fn codec(kafka: &Kafka, topic: &str) -> u8 {
    let mut written = None;
    until("the batch is in the log segment", || {
        written = fs::read(kafka.log_file(topic, 0)).unwrap().get(22).copied();
        written.is_some()
    });
    written.unwrap() & 7
}

/// Covers named connections, topic selection and renaming, compression and `syncConfigs`.
#[test]
#[ignore = "long"]
fn honors_connection_topic_and_compression_options() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    let topics = ["orders", "clicks_a", "clicks_b", "clicks_tmp", "other"];
    for topic in topics {
        fixture.source.create_topic(topic, 1, &[]).unwrap();
    }
    write(&fixture.source, "gzip", &topics);
    for (name, kafka) in [("here", &fixture.source), ("there", &fixture.target)] {
        let (name, brokers) = (name, kafka.bootstrap());
        let yaml = format!(
            "apiVersion: tidewire/v1\nkind: kafka_connection\nname: {name}\n\
             brokers: [\"{brokers}\"]\n"
        );
        apply(&fixture, "connection", &yaml);
    }
    let by_name = "apiVersion: tidewire/v1\nkind: kafka_to_kafka\nname: mirror\n\
         displayName: Nach drüben\n\
         source: {connection: here}\ntarget: {connection: there, compression: zstd}\n\
         syncConfigs: {enabled: false}\n\
         topics:\n  - {match: [orders], rename: books}\n  \
         - {match: [\"clicks_*\"], exclude: [clicks_tmp], rename: \"dr.{topic}\"}\n";
    fixture.cluster.apply_and_start(by_name).unwrap();
    let topics = ["orders", "clicks_a", "clicks_b"];
    let renamed = |topic: &str| match topic {
        "orders" => "books".to_owned(),
        _ => format!("dr.{topic}"),
    };
    assert_eq!(fixture.prove(&topics, renamed).unwrap(), 30);
    let mut copies = fixture.target.topics().unwrap();
    copies.retain(|topic| !topic.starts_with("__"));
    copies.sort_unstable();
    assert_eq!(copies, ["books", "dr.clicks_a", "dr.clicks_b"]);
    assert_eq!(fixture.cluster.task(COPY).unwrap()["displayName"], "Nach drüben");

    let kept = named_document(&fixture, "kept", "topics: [{match: [orders], rename: kept}]");
    fixture.cluster.apply_and_start(&kept).unwrap();
    fixture.cluster.wait("kept", "caught-up", TIMEOUT).unwrap();
    let codecs = ["books", "kept"].map(|topic| codec(&fixture.target, topic));
    assert_eq!(codecs, [4, 1], "expected zstd from the document and gzip from the source");

    // The task with `syncConfigs` enabled shows how long to wait before checking the other task.
    fixture.source.alter_topic_config("orders", &[("segment.ms", Some("888000"))]).unwrap();
    let segment =
        |topic: &str| fixture.target.config_overrides(topic).unwrap().remove("segment.ms");
    until("the topic configuration is synchronized", || segment("kept").is_some());
    thread::sleep(Duration::from_secs(5));
    assert_eq!((segment("kept").as_deref(), segment("books")), (Some("888000"), None));
}

/// Returns the length of the retry window in minutes, if the task is retrying.
fn retry_window_minutes(task: &Value) -> Option<i64> {
    let retry = task.pointer("/shards/0/retry")?;
    let at = |name: &str| retry[name].as_str()?.parse::<Timestamp>().ok();
    Some(at("until")?.duration_since(at("since")?).as_mins())
}

/// Returns the total lag over all partitions, and the task's error.
fn lag(fixture: &CopyFixture) -> (i64, String) {
    let task = fixture.cluster.task(COPY).unwrap();
    let shards = task["shards"].as_array().unwrap().iter();
    let partitions = shards.flat_map(|it| it["position"]["partitions"]["orders"].as_object());
    let lags = partitions.flat_map(|it| it.values()).map(|it| it["lag"].as_i64().unwrap());
    (lags.sum(), task["error"].to_string())
}

/// Records behind an open transaction count as lag. Neither with them nor with a frozen source broker
/// is the task caught up.
#[test]
#[ignore = "long"]
fn status_reflects_open_transaction_and_frozen_source() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 1, &[]).unwrap();
    fixture.copy("shards: 1").unwrap();
    write(&fixture.source, "none", &["orders"]);
    assert_eq!(fixture.prove(&["orders"], str::to_owned).unwrap(), 10);
    let mut open = Writer::start(&fixture.source, "none", Some("open")).unwrap();
    open.begin().unwrap();
    open.send("orders", &[ProducerRecord::value("undecided")]).unwrap();
    write(&fixture.source, "none", &["orders"]);
    until("the lag includes the records behind the open transaction", || lag(&fixture).0 == 11);
    let status = fixture.cluster.task(COPY).unwrap();
    assert_eq!(status["caughtUp"], false, "{status}");
    open.commit().unwrap();
    assert_eq!(fixture.prove(&["orders"], str::to_owned).unwrap(), 21);

    let broker = fixture.source.broker_pid(0).unwrap();
    process::signal(broker, Signal::STOP).unwrap();
    until("the task reports a delay", || {
        let status = fixture.cluster.task(COPY).unwrap();
        status["caughtUp"] == false && status["delayMs"].as_u64() > Some(0)
    });
    process::signal(broker, Signal::CONT).unwrap();
    until("the task has caught up", || fixture.cluster.task(COPY).unwrap()["caughtUp"] == true);
}

/// The task stops consuming while the target is down, but must keep polling the source's end
/// offsets.
#[test]
#[ignore = "long"]
fn reports_lag_while_target_is_down() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 1, &[]).unwrap();
    fixture.copy("shards: 1\nretry: {connection: 20m}").unwrap();
    write(&fixture.source, "none", &["orders"]);
    assert_eq!(fixture.prove(&["orders"], str::to_owned).unwrap(), 10);
    fixture.target.stop_broker(0);
    write(&fixture.source, "none", &["orders"]);
    until("the task reports the unreachable target", || lag(&fixture).1.contains("target broker"));
    until("the lag includes the first batch", || lag(&fixture).0 == 10);
    until("the retry window matches the document", || {
        retry_window_minutes(&fixture.cluster.task(COPY).unwrap()) == Some(20)
    });
    write(&fixture.source, "none", &["orders"]);
    until("the lag includes the second batch", || lag(&fixture).0 == 20);
    fixture.target.restart_broker(0).unwrap();
    assert_eq!(fixture.prove(&["orders"], str::to_owned).unwrap(), 30);
    until("the lag and the error clear", || lag(&fixture) == (0, "null".to_owned()));
}

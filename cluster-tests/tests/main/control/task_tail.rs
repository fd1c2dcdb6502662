//! Reads delivered records with `task tail`.

use serde_json::{Value, json};
use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::cluster::CliOutput;
use tidewire_testbed::task::CopyDocument;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::target_failures::acl_broker;
use crate::task_fixture::{TIMEOUT, Task, cluster};
use crate::task_logs::LogTail;

fn tail(task: &str, flags: &[&str]) -> CliOutput {
    cluster().cli(&[&["task", "tail", task], flags].concat()).unwrap()
}

/// Returns the printed lines without their timestamps and offsets.
fn contents(output: &CliOutput) -> Vec<&str> {
    assert_eq!(output.code, 0, "{}", output.stderr);
    output.stdout.lines().map(|line| line.split_once("  ").unwrap().1).collect()
}

fn assert_reports(output: &CliOutput, code: i32, message: &str) {
    assert!(output.code == code && output.stderr.contains(message), "{}", output.stderr);
}

#[test]
fn shows_and_follows_only_committed_rows() {
    let name = "tailed";
    let mut task = Task::on_broker(acl_broker(), name, postgres(), |yaml| yaml);
    assert_reports(&tail(name, &[]), 0, "has no delivered records");
    assert_reports(&tail(name, &["--topic", "__tidewire_positions"]), 4, "such as tailed");

    let mut follower = LogTail::start(cluster(), &["task", "tail", name]);
    task.sql("INSERT INTO t VALUES (1, 'confidential')");
    follower.wait_for_line(&["confidential"]);
    // More than one page.
    task.insert(2..=1_100);
    follower.wait_for_line(&[r#""id":"1100""#]);
    task.pause();

    let mut writer = Writer::start(acl_broker(), "none", Some(name)).unwrap();
    writer.begin().unwrap();
    let aborted = writer.send(name, &vec![ProducerRecord::value("aborted"); 100]).unwrap();
    assert!(aborted[0] > 1_100, "the aborted records must follow the rows");
    writer.abort().unwrap();
    let last =
        [1_099, 1_100].map(|id| format!(r#"INSERT tailed.public.t {{"id":"{id}","note":"x"}}"#));
    assert_eq!(contents(&tail(name, &["-n", "2"])), last);

    writer.begin().unwrap();
    writer.send(name, &[ProducerRecord::value("not Avro")]).unwrap();
    writer.commit().unwrap();
    follower.wait_for_line(&["not Avro"]);
    let ids = follower.received.iter().map(|record| record["value"]["after"]["id"].clone());
    let expected = (1..=1_100).map(|id| json!(id.to_string())).chain([Value::Null]);
    assert_eq!(ids.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    assert_eq!(cluster().logged("confidential").unwrap(), 0);
    // All of these polls share one entry, which the coordinators also log.
    let audit = cluster().json(&["audit", "task", name]).unwrap();
    let is_tail = |entry: &&Value| entry["action"].as_str().unwrap().starts_with("tail");
    let tails: Vec<_> = audit.as_array().unwrap().iter().filter(is_tail).collect();
    let [entry] = tails[..] else { panic!("{audit}") };
    let line =
        format!("audit by={} object=\"task {name}\" action={}", entry["by"], entry["action"]);
    let log = cluster().folder().join(format!("data/{}.log", cluster().leader().unwrap().name));
    assert!(std::fs::read_to_string(log).unwrap().contains(&line), "{line}");

    acl_broker().allow_only(name, &["Describe", "DescribeConfigs", "Write"]).unwrap();
    crate::copy_options::until("the ACL applies", || tail(name, &[]).code != 0);
    assert_reports(&tail(name, &[]), 4, "Describe and Read on its target topics");
}

#[test]
#[ignore = "long"]
fn merges_the_topics_of_a_copy_within_the_size_limits() {
    let (name, target) = ("tailed-copy", acl_broker());
    let mut writer = Writer::start(kafka(), "none", None).unwrap();
    let tombstone = ProducerRecord {
        partition: 1,
        key: Some(b"k".to_vec()),
        headers: vec![("h".to_owned(), Some(b"v".to_vec()))],
        ..ProducerRecord::default()
    };
    let records = [
        ("tailed-b", ProducerRecord::value("text")),
        ("tailed-a", tombstone),
        ("tailed-a", ProducerRecord::value([0xff])),
    ];
    kafka().create_topic("tailed-a", 2, &[]).unwrap();
    kafka().create_topic("tailed-b", 1, &[("max.message.bytes", "8000000")]).unwrap();
    for (at, (topic, record)) in (jiff::Timestamp::now().as_millisecond()..).zip(records) {
        writer.send(topic, &[ProducerRecord { timestamp: Some(at), ..record }]).unwrap();
    }
    target.create_topic("dr.tailed-x", 1, &[]).unwrap();
    let lines = "shards: 1\nlimits: {recordBytes: 8MiB}\n\
                 topics: [{match: ['tailed-?'], exclude: [tailed-x], rename: 'dr.{topic}'}]";
    let (source, target) = (&kafka().bootstrap(), &target.bootstrap());
    crate::source_options::start(name, &CopyDocument { name, source, target, lines }.yaml(), &[]);
    cluster().wait(name, "caught-up", TIMEOUT).unwrap();

    let all = ["text", "key=k  [h=v]  (tombstone)", "base64:/w=="];
    assert_eq!(contents(&tail(name, &[])), all);
    assert_eq!(contents(&tail(name, &["-n", "2"])), all[1..]);
    assert_eq!(contents(&tail(name, &["--topic", "*-b"])), all[..1]);
    assert_reports(&tail(name, &["--topic", "dr.tailed-x"]), 4, "none matches");

    for megabytes in [4, 4, 4, 4, 4, 5] {
        writer
            .send("tailed-b", &[ProducerRecord::value("x".repeat(megabytes * 1_000_000))])
            .unwrap();
    }
    cluster().wait(name, "caught-up", TIMEOUT).unwrap();
    let output = tail(name, &["--topic", "*-b"]);
    assert_reports(&output, 0, "the 16MiB limit");
    assert_eq!(contents(&output)[4..], ["(5000000 bytes, too large to show)"]);
    cluster().cli_ok(&["task", "delete", name, "--yes"]).unwrap();
}

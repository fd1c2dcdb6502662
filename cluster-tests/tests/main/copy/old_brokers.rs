//! Copying from and to old Kafka versions. Everything that they support is preserved. Unsupported
//! features are reported by the precheck, or fail the task before data is lost.

use std::time::Duration;

use serde_json::Value;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::oracle::CopyProof;
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::old_kafka::{OldKafka, V0_10, V1_0, V2_0};
use tidewire_testbed::servers::{Kafka, KafkaOptions};
use tidewire_testbed::task::CopyDocument;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::copy_problems::problem;

const TIMEOUT: Duration = Duration::from_secs(120);
/// The default message size limit of old brokers is just under 1 MiB.
const LIMITS: &str = "limits: {recordBytes: 800KiB}";
const MAX_MESSAGE_BYTES: (&str, &str) = ("max.message.bytes", "819200");

/// Returns records that every Kafka version can store.
fn plain(partition: u32) -> Vec<ProducerRecord> {
    let record = ProducerRecord { partition, ..ProducerRecord::value("v") };
    vec![
        ProducerRecord { key: Some(b"k".to_vec()), ..record.clone() },
        ProducerRecord { key: Some(Vec::new()), value: Some(Vec::new()), ..record.clone() },
        ProducerRecord { key: Some(b"tombstone".to_vec()), value: None, ..record.clone() },
        ProducerRecord {
            key: Some(vec![0, 255, 10]),
            value: Some((0..=255).collect()),
            ..record.clone()
        },
        ProducerRecord { timestamp: Some(86_400_000), ..record.clone() },
        ProducerRecord { timestamp: Some(-1), ..record.clone() },
        ProducerRecord { value: Some(vec![7; 700_000]), ..record },
    ]
}

/// Adds a record with headers, which require Kafka 0.11.
fn with_headers(partition: u32) -> Vec<ProducerRecord> {
    let header = |name: &str, value: Option<&[u8]>| (name.to_owned(), value.map(<[u8]>::to_vec));
    let headers = vec![
        header("b", Some(b"1")),
        header("a", None),
        header("b", Some(b"")),
        header("", Some(b"x")),
    ];
    let headed = ProducerRecord { partition, headers, ..ProducerRecord::value("with headers") };
    [plain(partition), vec![headed]].concat()
}

struct Tasks(Cluster);

impl Tasks {
    fn start() -> Self {
        let options = ClusterOptions { coordinators: 1, nodes: 1, ..ClusterOptions::default() };
        Self(Cluster::start(options).unwrap())
    }

    /// Runs a copy until it has caught up.
    fn copy(&self, name: &str, (source, target): (&str, &str), lines: &str) {
        self.0.apply_and_start(&CopyDocument { name, source, target, lines }.yaml()).unwrap();
        self.0.wait(name, "caught-up", TIMEOUT).unwrap();
    }

    /// Runs a precheck and returns its exit code and items.
    fn precheck(&self, (source, target): (&str, &str), lines: &str) -> (i32, Vec<Value>) {
        let document = CopyDocument { name: "asked", source, target, lines };
        let file = self.0.document("asked", &document.yaml()).unwrap();
        let arguments = ["task", "precheck", "-f", file.to_str().unwrap(), "-o", "json"];
        let output = self.0.cli(&arguments).unwrap();
        let reported: Value = serde_json::from_str(&output.stdout).unwrap();
        (output.code, reported["items"].as_array().unwrap().clone())
    }
}

fn item<'a>(items: &'a [Value], name: &str) -> &'a Value {
    let found = items.iter().find(|item| item["name"] == name);
    found.unwrap_or_else(|| panic!("no {name} among {items:?}"))
}

fn assert_identical(topic: &str, originals: &[Record], copies: &[Record], number: usize) {
    let mut proof = CopyProof::default();
    proof.compare(topic, originals, copies);
    assert!(proof.holds() && originals.len() == number, "{proof}");
}

fn current_kafka() -> Kafka {
    Kafka::start(KafkaOptions::default()).unwrap()
}

#[test]
#[ignore = "long"]
fn copies_from_and_to_kafka_1_0() {
    check_both_directions(V1_0);
}

#[test]
#[ignore = "long"]
fn copies_from_and_to_kafka_2_0() {
    check_both_directions(V2_0);
}

/// Copies from and to brokers that support headers but are too old for exactly-once delivery.
fn check_both_directions(version: &str) {
    let (old, new, tasks) = (OldKafka::start(version).unwrap(), current_kafka(), Tasks::start());
    let (old_brokers, new_brokers) = (old.bootstrap(), new.bootstrap());
    old.create_topic("from-old", 2).unwrap();
    for (partition, codec) in [(0, "gzip"), (1, "lz4"), (1, "snappy")] {
        old.writer(codec).unwrap().send("from-old", &with_headers(partition)).unwrap();
    }
    tasks.copy("from-old", (&old_brokers, &new_brokers), "topics: [{match: [from-old]}]");
    let originals = old.records(&["from-old"]).unwrap();
    assert_identical("from-old", &originals, &Reader::all(&new, &["from-old"]).unwrap(), 3 * 8);

    let codecs = ["none", "gzip", "snappy", "lz4", "zstd"];
    for codec in codecs {
        new.create_topic(codec, 2, &[MAX_MESSAGE_BYTES]).unwrap();
        let mut writer = Writer::start(&new, codec, None).unwrap();
        writer.send(codec, &with_headers(1)).unwrap();
    }
    let lines = format!("topics: [{{match: [{}]}}]\n{LIMITS}", codecs.join(", "));
    let (code, items) = tasks.precheck((&new_brokers, &old_brokers), &lines);
    assert_eq!(code, 5, "{items:?}");
    let refused = item(&items, "target_transactions");
    assert_eq!(refused["result"], "fail", "{items:#?}");
    assert!(refused["message"].as_str().unwrap().contains("Kafka 2.5 or later"), "{refused}");
    let warned = item(&items, "target_version");
    assert_eq!(
        (&warned["result"], &warned["found"]),
        (&"warn".into(), &"1.0 or later, older than 2.3".into())
    );

    tasks.copy(
        "to-old",
        (&new_brokers, &old_brokers),
        &format!("{lines}\ndelivery: at_least_once"),
    );
    for codec in codecs {
        let originals = Reader::all(&new, &[codec]).unwrap();
        assert_identical(codec, &originals, &old.records(&[codec]).unwrap(), 8);
    }

    // These brokers have no topic IDs. After resharding, the new shards must still detect a deleted
    // target topic instead of silently recreating it.
    let done = |command: &str| tasks.0.cli_ok(&["task", command, "to-old"]).unwrap();
    done("pause");
    tasks.0.wait("to-old", "Paused", TIMEOUT).unwrap();
    old.delete_topic("none").unwrap();
    let lines = format!("{lines}\ndelivery: at_least_once\nshards: 2");
    let document =
        CopyDocument { name: "to-old", source: &new_brokers, target: &old_brokers, lines: &lines };
    let file = tasks.0.document("divided", &document.yaml()).unwrap();
    tasks.0.cli_ok(&["task", "apply", "-f", file.to_str().unwrap()]).unwrap();
    done("resume");
    let error = problem(&tasks.0, "to-old", "\"blocked\":true").to_string();
    done("pause");
    tasks.0.wait("to-old", "Paused", TIMEOUT).unwrap();
    assert!(error.contains("topic none") && error.contains("does not exist any more"), "{error}");
    let rewind = ["task", "rewind", "to-old", "--to", "none=earliest", "--yes"];
    tasks.0.cli_ok(&rewind).unwrap();
    done("resume");
    tasks.0.wait("to-old", "caught-up", TIMEOUT).unwrap();
    let originals = Reader::all(&new, &["none"]).unwrap();
    assert_identical("none", &originals, &old.records(&["none"]).unwrap(), 8);
}

#[test]
#[ignore = "long"]
fn copies_from_and_to_kafka_0_10_and_blocks_on_headers() {
    let (old, new, tasks) = (OldKafka::start(V0_10).unwrap(), current_kafka(), Tasks::start());
    let (old_brokers, new_brokers) = (old.bootstrap(), new.bootstrap());
    old.create_topic("from-old", 2).unwrap();
    for (partition, codec) in [(0, "gzip"), (1, "snappy")] {
        old.writer(codec).unwrap().send("from-old", &plain(partition)).unwrap();
    }
    tasks.copy("from-old", (&old_brokers, &new_brokers), "topics: [{match: [from-old]}]");
    let originals = old.records(&["from-old"]).unwrap();
    assert_identical("from-old", &originals, &Reader::all(&new, &["from-old"]).unwrap(), 2 * 7);

    // These brokers auto-create any topic named in a metadata request. The second precheck shows
    // that the first did not create the misspelled topic.
    for _ in 0..2 {
        let (code, items) =
            tasks.precheck((&old_brokers, &new_brokers), "topics: [{match: [from-odl]}]");
        assert_eq!((code, &item(&items, "topics_match")["result"]), (5, &"fail".into()));
    }

    new.create_topic("to-old", 2, &[MAX_MESSAGE_BYTES]).unwrap();
    let mut writer = Writer::start(&new, "gzip", None).unwrap();
    writer.send("to-old", &plain(0)).unwrap();
    writer.send("to-old", &plain(1)).unwrap();
    let lines = format!(
        "topics: [{{match: [to-old]}}]\n{LIMITS}\ndelivery: at_least_once\nonBadRecord: skip"
    );
    let (code, items) = tasks.precheck((&new_brokers, &old_brokers), &lines);
    assert_eq!(code, 0, "{items:?}");
    let warned = item(&items, "target_version");
    assert_eq!((&warned["result"], &warned["found"]), (&"warn".into(), &"older than 0.11".into()));
    assert!(warned["message"].as_str().unwrap().contains("blocks its partition"), "{warned}");
    tasks.copy("to-old", (&new_brokers, &old_brokers), &lines);
    let originals = Reader::all(&new, &["to-old"]).unwrap();
    assert_identical("to-old", &originals, &old.records(&["to-old"]).unwrap(), 2 * 7);

    // Topic configurations cannot be set before Kafka 0.11. The task logs this and keeps copying.
    let reported = |logs: String| {
        logs.contains("topic configurations are not being synchronized to the target")
    };
    let logs = ["task", "logs", "to-old"];
    assert!((0..120).any(|_| {
        std::thread::sleep(Duration::from_millis(250));
        reported(tasks.0.cli_ok(&logs).unwrap())
    }));

    // The partition must stop before the record with headers, although the task skips bad records.
    let headed = with_headers(1).pop().unwrap();
    let plain = |value| ProducerRecord { partition: 1, ..ProducerRecord::value(value) };
    writer.send("to-old", &[plain("before"), headed, plain("behind")]).unwrap();
    let error = problem(&tasks.0, "to-old", "\"blocked\":true")["fault"].clone();
    assert_eq!(error["kind"], "Encode", "{error}");
    assert_eq!(error["object"], "source topic to-old, partition 1", "{error}");
    assert!(error["message"].as_str().unwrap().contains("offset 8 has headers"), "{error}");
    assert!(error["remedy"].as_str().unwrap().contains("upgrade the target"), "{error}");
    let stored = old.records(&["to-old"]).unwrap();
    let values: Vec<_> = stored.iter().filter_map(|record| record.value.as_deref()).collect();
    assert!(!values.contains(&&b"with headers"[..]) && !values.contains(&&b"behind"[..]));
}

#[test]
#[ignore = "long"]
fn copies_between_old_kafka_versions() {
    let brokers = [V0_10, V1_0, V2_0].map(|version| OldKafka::start(version).unwrap());
    let [first, second, third] = &brokers;
    first.create_topic("old", 2).unwrap();
    for (partition, codec) in [(0, "gzip"), (1, "snappy")] {
        first.writer(codec).unwrap().send("old", &plain(partition)).unwrap();
    }
    let tasks = Tasks::start();
    let lines =
        "topics: [{match: [old]}]\nlimits: {recordBytes: 1000012B}\ndelivery: at_least_once";
    for (name, source, target) in [("once", first, second), ("again", second, third)] {
        tasks.copy(name, (&source.bootstrap(), &target.bootstrap()), lines);
        let originals = source.records(&["old"]).unwrap();
        assert_identical("old", &originals, &target.records(&["old"]).unwrap(), 2 * 7);
    }

    // Without topic IDs, only the cluster ID reveals a different source cluster.
    let (source, target) = (&first.bootstrap(), &third.bootstrap());
    let moved = CopyDocument { name: "again", source, target, lines }.yaml();
    let file = tasks.0.document("moved", &moved).unwrap();
    let apply = ["task", "apply", "-f", file.to_str().unwrap()];
    let refused = tasks.0.cli(&apply).unwrap();
    let output = refused.stderr;
    assert!(refused.code == 5 && output.contains("points to a different cluster"), "{output}");
    assert!(!output.contains("override"), "this failure must not be overridable: {output}");

    // Updating a registered connection runs no precheck, so the node must detect the change.
    let set_brokers = |brokers: &str| {
        let head = "apiVersion: tidewire/v1\nkind: kafka_connection\nname: west";
        let file =
            tasks.0.document("west", &format!("{head}\nbrokers: [\"{brokers}\"]\n")).unwrap();
        tasks.0.cli_ok(&["connection", "apply", "-f", file.to_str().unwrap()]).unwrap();
    };
    set_brokers(&second.bootstrap());
    let by_name = moved.replace(&format!("brokers: [\"{source}\"]"), "connection: west");
    let file = tasks.0.document("by-name", &by_name).unwrap();
    tasks.0.cli_ok(&["task", "apply", "-f", file.to_str().unwrap()]).unwrap();
    set_brokers(source);
    tasks.0.wait("again", "Failed", TIMEOUT).unwrap();
    let error = tasks.0.task("again").unwrap()["error"].to_string();
    assert!(error.contains("has copied from cluster"), "{error}");
    for command in [&["rewind", "again", "--to", "earliest", "--yes"][..], &["resume", "again"]] {
        tasks.0.cli_ok(&[&["task"], command].concat()).unwrap();
    }
    tasks.0.wait("again", "caught-up", TIMEOUT).unwrap();
    let copies = third.records(&["old"]).unwrap();
    assert_eq!(copies.len(), 2 * 2 * 7, "the new source's records must follow the existing ones");
}

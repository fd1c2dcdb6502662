//! Copying from and to old Kafka versions. Everything that they support is preserved. Unsupported
//! features are reported by the precheck, or fail the task before data is lost.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::old_kafka::{OldKafka, V0_10, V1_0, V2_0};

use super::{assert_identical, connection, record_in};

/// The default message size limit of old brokers is just under 1 MiB.
const LIMITS: &str = "limits.recordBytes: 800KiB";
const MAX_MESSAGE_BYTES: (&str, &str) = ("max.message.bytes", "819200");

/// Returns seven records that every Kafka version can store.
fn plain(partition: u32) -> Vec<ProducerRecord> {
    let record = |key: &[u8], value: Option<Vec<u8>>| ProducerRecord {
        partition,
        key: Some(key.to_vec()),
        value,
        ..ProducerRecord::default()
    };
    vec![
        record(b"k", Some(b"v".to_vec())),
        record(b"", Some(Vec::new())),
        record(b"tombstone", None),
        record(&[0, 255, 10], Some((0..=255).collect())),
        ProducerRecord { timestamp: Some(86_400_000), ..record_in(partition, "v") },
        ProducerRecord { timestamp: Some(-1), ..record_in(partition, "v") },
        record_in(partition, vec![7; 700_000]),
    ]
}

/// Returns a record with headers, which require Kafka 0.11.
fn with_headers(partition: u32) -> ProducerRecord {
    let headers = [("b", Some("1")), ("a", None), ("b", Some("")), ("", Some("x"))];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.map(Vec::from))).into();
    ProducerRecord { headers, ..record_in(partition, "with headers") }
}

/// Creates a topic with the [`plain`] records in both of its partitions.
fn fill_old(kafka: &OldKafka, topic: &str) {
    kafka.create_topic(topic, 2).unwrap();
    for (partition, codec) in [(0, "gzip"), (1, "snappy")] {
        kafka.writer(codec).unwrap().send(topic, &plain(partition)).unwrap();
    }
}

/// A document that copies the topic of the task's name.
fn document(name: &str, source: &str, target: &str) -> Document {
    Document::copy(name, source, target).with(&format!("shards: 1\ntopics: [{{match: [{name}]}}]"))
}

/// Starts a task, and waits until it has caught up.
#[track_caller]
fn copy(cluster: &TestCluster, name: &'static str, document: &Document) -> impl Task {
    cluster.apply(document, "--start --wait");
    (cluster, name).catch_up();
    (cluster, name)
}

#[test(guarantee = "Copies work from and to Kafka 0.10")]
fn copies_from_and_to_kafka_0_10_and_blocks_on_headers() {
    let (old, new) = (OldKafka::start(V0_10).unwrap(), Broker::lease());
    let cluster = &TestCluster::start(1, 1);
    fill_old(&old, "from-old");
    copy(cluster, "from-old", &document("from-old", &old.bootstrap(), &new.bootstrap()));
    assert_identical(&old.records(&["from-old"]).unwrap(), &new.records("from-old"), 2 * 7);

    // These brokers auto-create any topic named in a metadata request. The second precheck shows
    // that the first did not create the misspelled topic.
    for _ in 0..2 {
        let misspelled = document("from-odl", &old.bootstrap(), &new.bootstrap());
        cluster.assert_precheck_fails(misspelled, "topics_match", &[]);
    }

    new.create_topic("to-old", 2, &[MAX_MESSAGE_BYTES]).unwrap();
    let mut writer = Writer::start(&new, "gzip", None).unwrap();
    writer.send("to-old", &[plain(0), plain(1)].concat()).unwrap();
    let to_old = document("to-old", &new.bootstrap(), &old.bootstrap());
    let to_old = to_old.with(LIMITS).with("delivery: at_least_once\nonBadRecord: skip");
    let item =
        cluster.assert_precheck(&to_old, "target_version", "warn", &["blocks its partition"]);
    assert_eq!(item["found"], "older than 0.11");
    let task = copy(cluster, "to-old", &to_old);
    assert_identical(&new.records("to-old"), &old.records(&["to-old"]).unwrap(), 2 * 7);

    // Topic configurations cannot be set before Kafka 0.11. The task logs this and keeps copying.
    task.wait_for_log(&["topic configurations are not being synchronized to the target"]);

    // The partition must stop before the record with headers, although the task skips bad records.
    let records = [record_in(1, "before"), with_headers(1), record_in(1, "behind")];
    writer.send("to-old", &records).unwrap();
    let fault = &task.wait_for_problem("\"blocked\":true")["fault"];
    assert_eq!(fault["kind"], "Encode", "{fault}");
    assert_eq!(fault["object"], "source topic to-old, partition 1", "{fault}");
    assert_mentions(&fault["message"].to_string(), &["offset 8 has headers"]);
    assert_mentions(&fault["remedy"].to_string(), &["upgrade the target"]);
    let is_blocked = |copy: &Record| records[1..].iter().any(|it| it.value == copy.value);
    assert!(!old.records(&["to-old"]).unwrap().iter().any(is_blocked));
}

/// Copies from and to brokers that support headers but are too old for exactly-once delivery.
fn check_both_directions(version: &str) {
    let (old, new) = (OldKafka::start(version).unwrap(), Broker::lease());
    let cluster = &TestCluster::start(1, 1);
    let records = |partition| [plain(partition), vec![with_headers(partition)]].concat();
    old.create_topic("from-old", 2).unwrap();
    for (partition, codec) in [(0, "gzip"), (1, "lz4"), (1, "snappy")] {
        old.writer(codec).unwrap().send("from-old", &records(partition)).unwrap();
    }
    copy(cluster, "from-old", &document("from-old", &old.bootstrap(), &new.bootstrap()));
    assert_identical(&old.records(&["from-old"]).unwrap(), &new.records("from-old"), 3 * 8);

    let codecs = ["none", "gzip", "snappy", "lz4", "zstd"];
    for codec in codecs {
        new.create_topic(codec, 2, &[MAX_MESSAGE_BYTES]).unwrap();
        Writer::start(&new, codec, None).unwrap().send(codec, &records(1)).unwrap();
    }
    let to_old = Document::copy("to-old", &new.bootstrap(), &old.bootstrap());
    let to_old = to_old.with(LIMITS).with(&format!("topics: [{{match: [{}]}}]", codecs.join(", ")));
    cluster.assert_precheck_fails(&to_old, "target_transactions", &["Kafka 2.5 or later"]);
    let item = cluster.assert_precheck(&to_old, "target_version", "warn", &[]);
    assert_eq!(item["found"], "1.0 or later, older than 2.3");
    let to_old = to_old.with("delivery: at_least_once");
    let task = copy(cluster, "to-old", &to_old);
    let assert_copied =
        |topic| assert_identical(&new.records(topic), &old.records(&[topic]).unwrap(), 8);
    codecs.into_iter().for_each(assert_copied);

    // These brokers have no topic IDs. After resharding, the new shards must still detect a deleted
    // target topic instead of silently recreating it.
    task.pause();
    old.delete_topic("none").unwrap();
    cluster.apply(to_old.clone().with("shards: 2"), "");
    task.resume();
    let problem = task.wait_for_problem("\"blocked\":true").to_string();
    assert_mentions(&problem, &["topic none", "does not exist any more"]);
    task.pause();
    task.run("rewind --to none=earliest --yes");
    task.resume();
    task.catch_up();
    assert_copied("none");
}

#[test]
fn copies_from_and_to_kafka_1_0() {
    check_both_directions(V1_0);
}

#[test]
fn copies_from_and_to_kafka_2_0() {
    check_both_directions(V2_0);
}

#[test]
fn copies_between_old_kafka_versions() {
    let [first, second, third] = &[V0_10, V1_0, V2_0].map(|it| OldKafka::start(it).unwrap());
    let cluster = &TestCluster::start(1, 1);
    fill_old(first, "old");
    let document = |name: &str, source: &OldKafka, target: &OldKafka| {
        document(name, &source.bootstrap(), &target.bootstrap())
            .with("topics: [{match: [old]}]\nlimits.recordBytes: 1000012B\ndelivery: at_least_once")
    };
    let records = |kafka: &OldKafka| kafka.records(&["old"]).unwrap();
    for (name, source, target) in [("once", first, second), ("again", second, third)] {
        copy(cluster, name, &document(name, source, target));
        assert_identical(&records(source), &records(target), 2 * 7);
    }

    // Without topic IDs, only the cluster ID reveals a different source cluster.
    let (task, moved) = ((cluster, "again"), document("again", first, third));
    let apply = format!("task apply -f {}", cluster.file(&moved));
    let refusal = cluster.exits(&apply, 5, &["points to a different cluster"]).stderr;
    assert!(!refusal.contains("override"), "this failure must not be overridable: {refusal}");

    // Updating a registered connection runs no precheck, so the node must detect the change.
    let register = |kafka: &OldKafka| {
        let file = cluster.file(connection("west", &kafka.bootstrap()));
        cluster.run(&format!("connection apply -f {file}"));
    };
    register(second);
    cluster.apply(moved.with("source: {connection: west}"), "");
    register(first);
    task.wait_for_error("Failed", &["has copied from cluster"]);
    task.run("rewind --to earliest --yes");
    task.resume();
    task.catch_up();
    assert_eq!(records(third).len(), 2 * 2 * 7, "the new source's records must follow the others");
}

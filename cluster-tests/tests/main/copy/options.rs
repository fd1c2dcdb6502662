//! Options of a copy task that no other test covers.

use std::{fs, thread};

use tidewire_cluster_tests::prelude::*;

use super::{connection, record_in, shared_document, start_shared};

/// Returns the compression codec of a topic's first batch: the low bits of the attributes field in
/// record batch format v2.
fn codec(kafka: &Broker, topic: &str) -> u8 {
    let attributes = || fs::read(kafka.log_file(topic, 0)).unwrap().get(22).copied();
    until("the batch is in the log segment", attributes) & 7
}

/// Covers named connections, topic selection and renaming, compression and `syncConfigs`.
#[test]
fn honors_connection_topic_and_compression_options() {
    let task = CopyTask::new(1);
    let mut writer = Writer::start(&task.source, "gzip", None).unwrap();
    // A batch stays uncompressed unless its codec shrinks it, and the first may have one record.
    let records = Vec::from_iter((0..10).map(|it| record_in(0, it.to_string().repeat(1_000))));
    for topic in ["orders", "clicks_a", "clicks_b", "clicks_tmp", "other"] {
        task.source.create_topic(topic, 1, &[]).unwrap();
        writer.send(topic, &records).unwrap();
    }
    for (name, kafka) in [("here", &task.source), ("there", &task.target)] {
        let file = task.cluster.file(connection(name, &kafka.bootstrap()));
        task.cluster.run(&format!("connection apply -f {file}"));
    }
    task.start(
        "displayName: Nach drüben
         shards: 1
         source: {connection: here}
         target: {connection: there, compression: zstd}
         syncConfigs.enabled: false
         topics: [{match: [orders], rename: books}, \
                  {match: ['clicks_*'], exclude: [clicks_tmp], rename: 'dr.{topic}'}]",
    );
    assert_eq!(task.prove_renamed(&["orders"], |_| "books".to_owned()), 10);
    assert_eq!(task.prove_renamed(&["clicks_a", "clicks_b"], |topic| format!("dr.{topic}")), 20);
    let mut copies = task.target.topics().unwrap();
    copies.retain(|topic| !topic.starts_with("__"));
    copies.sort_unstable();
    assert_eq!(copies, ["books", "dr.clicks_a", "dr.clicks_b"]);
    assert_eq!(task.status()["displayName"], "Nach drüben");

    task.start("name: defaults\nshards: 1\ntopics: [{match: [orders], rename: defaults}]");
    (&task.cluster, "defaults").catch_up();
    let codecs = ["books", "defaults"].map(|topic| codec(&task.target, topic));
    assert_eq!(codecs, [4, 1], "expected zstd from the document and gzip from the source");

    task.source.alter_topic_config("orders", &[("segment.ms", Some("888000"))]).unwrap();
    let segment = |topic| task.target.config_overrides(topic).unwrap().remove("segment.ms");
    until("the second task synchronizes", || segment("defaults").as_deref() == Some("888000"));
    // The first task would do so within one more interval.
    thread::sleep(Duration::from_secs(4));
    assert_eq!(segment("books"), None);
}

/// Delayed fetches lead to fewer transactions, which the test counts by their commit markers.
#[test]
fn source_fetch_properties_reach_the_consumer() {
    const RECORDS: u32 = 12;
    kafka().create_topic("held", 1, &[]).unwrap();
    let held_back = "source.properties: {fetch.min.bytes: 1000000, fetch.wait.max.ms: 5000}";
    let tasks = [("at-once", ""), ("held-back", held_back)].map(|(name, lines)| {
        let topics = format!("topics: [{{match: [held], rename: {name}}}]");
        start_shared(name, shared_document(name, acl_broker()).with(&topics).with(lines))
    });
    let end = |topic: &str| acl_broker().stable_offsets(topic).unwrap();
    for number in 0..RECORDS {
        let before = end("at-once");
        kafka().write("held", "record", number..number + 1);
        until("the record is committed", || end("at-once") > before);
    }
    let [at_once, held_back] = tasks.map(|task| {
        task.catch_up();
        task.run("delete");
        end(task.name()) - u64::from(RECORDS)
    });
    assert!(2 * held_back < at_once, "{held_back} transactions with the delay, {at_once} without");
}

#[test(guarantee = "A rate limit applies to the whole task")]
fn shards_share_the_rate_limit() {
    let task = CopyTask::new(1);
    task.source.create_topic("orders", 6, &[]).unwrap();
    for partition in 0..6 {
        task.source.send("orders", &vec![record_in(partition, vec![7; 4 << 10]); 256]);
    }
    // The backlog is 6 MiB. If each of the six shards had the full limit, it would take under 3 s.
    let started = Instant::now();
    task.start("shards: 6\nlimits.bytesPerSecond: 384KiB");
    task.catch_up();
    assert!(started.elapsed() > Duration::from_secs(10), "took {:?}", started.elapsed());
}

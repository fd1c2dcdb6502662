//! Every part of a committed record is preserved.

use tidewire_cluster_tests::copy::topic_with_gaps;
use tidewire_cluster_tests::prelude::*;

use super::{assert_identical, record_in, shared_document, start_shared};

/// Returns nine records that replication tools often mishandle.
fn edge_case_records(partition: u32) -> Vec<ProducerRecord> {
    let record = |key: Option<&str>, value: Option<&str>| ProducerRecord {
        partition,
        key: key.map(Vec::from),
        value: value.map(Vec::from),
        ..ProducerRecord::default()
    };
    let headers =
        [("b", Some("1")), ("a", None), ("b", Some("2")), ("", Some("")), ("höt", Some("ä"))];
    vec![
        record(Some("k"), Some("v")),
        record(Some(""), Some("")),
        record(None, Some("no key")),
        record(Some("tombstone"), None),
        record(None, None),
        ProducerRecord {
            key: Some(vec![0, 255, 10]),
            headers: headers.map(|(name, value)| (name.to_owned(), value.map(Vec::from))).into(),
            timestamp: Some(1),
            ..record_in(partition, Vec::from_iter(0..=255))
        },
        ProducerRecord { timestamp: Some(86_400_000), ..record_in(partition, "long ago") },
        ProducerRecord { timestamp: Some(0), ..record_in(partition, "at zero") },
        record_in(partition, vec![7; 900_000]),
    ]
}

#[test(
    main_path,
    guarantee = "A copy preserves partition, order, key, value, headers and timestamp with every \
                 codec, and leaves out aborted records"
)]
fn copies_every_codec_unchanged_and_skips_aborted_records() {
    let task = CopyTask::new(2);
    let codecs = ["none", "gzip", "snappy", "lz4", "zstd"];
    for (codec, partition) in codecs.into_iter().zip((0..3).cycle()) {
        task.source.create_topic(codec, 3, &[]).unwrap();
        let mut writer = Writer::start(&task.source, codec, None).unwrap();
        writer.send(codec, &edge_case_records(partition)).unwrap();
    }
    task.source.create_topic("transactional", 2, &[]).unwrap();
    let mut writer = Writer::start(&task.source, "lz4", Some("writer")).unwrap();
    for round in 0..4 {
        writer.begin().unwrap();
        writer.send("transactional", &[0, 1].map(|it| record_in(it, format!("{round}")))).unwrap();
        if round % 2 == 0 { writer.commit() } else { writer.abort() }.unwrap();
    }
    task.start("topics: [{all: true, rename: 'dr.{topic}'}]");
    let prove = |topics: &[&str]| task.prove_renamed(topics, |topic| format!("dr.{topic}"));
    assert_eq!((prove(&codecs), prove(&["transactional"])), (5 * 9, 4));

    let status = task.wait_for(|status| status["caughtUp"] == true && status["delayMs"] == 0);
    assert_eq!(status["kind"], "kafka_to_kafka");
    assert_eq!(status["counters"]["restamped"], Value::Null);
    assert!(task.target.records("dr.lz4").iter().any(|it| it.timestamp == 0));

    task.start(
        "name: single\nshards: 1\ndataPath: librdkafka\ntopics: [{all: true, rename: 's.{topic}'}]",
    );
    let single = (&task.cluster, "single");
    single.catch_up();
    let all = [&codecs[..], &["transactional"]].concat();
    assert_eq!(task.prove_renamed(&all, |topic| format!("s.{topic}")), 5 * 9 + 4);
    single.wait_for(|it| it["counters"]["restamped"] == 5);
    single.wait_for_log(&["records have the timestamp 0"]);
    single.run("delete");

    // Topics created and records written after the task started are also copied.
    task.source.create_topic("later", 1, &[]).unwrap();
    task.source.send("later", &edge_case_records(0));
    task.source.send("lz4", &edge_case_records(1));
    assert_eq!(prove(&[&codecs[..], &["transactional", "later"]].concat()), 7 * 9 + 4);
}

#[test]
fn copies_compacted_topics_and_large_records() {
    let task = CopyTask::new(2);
    topic_with_gaps(&task.source, "gaps", 2).unwrap();
    task.source.create_topic("large", 2, &[("max.message.bytes", "6291456")]).unwrap();
    let large = ProducerRecord { key: Some(vec![7; 1_000]), ..record_in(1, vec![9; 5 << 20]) };
    task.source.send("large", &[record_in(0, "small"), large.clone(), large]);
    task.start("");
    let copied = task.prove(&["gaps", "large"]);
    task.source.send("gaps", &edge_case_records(1));
    assert_eq!(task.prove(&["gaps", "large"]), copied + 9);
    let end = items(&task.status()["shards"])
        .find_map(|shard| shard["position"]["partitions"]["gaps"]["1"]["source"].as_u64());
    let copies = task.target.records("gaps").iter().filter(|copy| copy.partition == 1).count();
    assert!(end > Some(copies as u64), "gaps put source offset {end:?} above {copies} records");
}

/// One topic uses `LogAppendTime`; the other is named like an internal topic.
#[test]
fn preserves_log_append_time_and_copies_named_internal_topic() {
    kafka().create_topic("stamped", 2, &[("message.timestamp.type", "LogAppendTime")]).unwrap();
    kafka().create_topic("__audit", 1, &[]).unwrap();
    let document = shared_document("stamps", acl_broker());
    let task = start_shared("stamps", document.with("topics: [{match: [stamped, __audit]}]"));
    let long_ago =
        |number| ProducerRecord { timestamp: Some(1_000_000), ..record_in(0, format!("{number}")) };
    for topic in ["stamped", "__audit"] {
        kafka().send(topic, &Vec::from_iter((0..50).map(long_ago)));
        task.catch_up();
        let originals = kafka().records(topic);
        let has_producer_time = originals.iter().all(|record| record.timestamp == 1_000_000);
        assert_eq!(has_producer_time, topic == "__audit", "unexpected timestamp type in {topic}");
        assert_identical(&originals, &acl_broker().records(topic), 50);
    }
    task.run("delete");
}

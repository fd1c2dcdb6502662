//! What the batch path does with whole batches, and how a task changes its path.

use std::collections::BTreeSet;
use std::fs;

use tidewire_cluster_tests::prelude::*;

use super::bad_records::noise;
use super::{assert_identical, shared_document, start_shared};

/// Returns the codec number and the stored body of a partition's batches, without transaction
/// markers.
fn bodies(kafka: &Broker, topic: &str) -> Vec<(u8, Vec<u8>)> {
    let log = fs::read(kafka.log_file(topic, 0)).unwrap();
    let (mut rest, mut bodies) = (&log[..], Vec::new());
    while let Some(length) = rest.get(8..12) {
        let batch =
            rest.split_off(..12 + u32::from_be_bytes(length.try_into().unwrap()) as usize).unwrap();
        bodies.extend((batch[22] & 0x20 == 0).then(|| (batch[22] & 7, batch[61..].to_vec())));
    }
    bodies
}

fn wait_for_path(task: &impl Task, path: &str) {
    task.wait_for(|status| items(&status["shards"]).all(|shard| shard["dataPath"] == path));
}

#[test(guarantee = "The batch path copies large batches without recompressing them")]
fn large_batches_keep_their_bytes_and_others_are_merged_or_split() {
    let (name, target) = ("passed", acl_broker());
    let topics = ["passed", "passed-merged", "passed-split"];
    let mut writer = Writer::start(kafka(), "snappy", None).unwrap();
    for (topic, bytes) in topics.into_iter().zip([26_000, 10, 26_000]) {
        kafka().create_topic(topic, 1, &[]).unwrap();
        for round in 0..10 {
            writer.send(topic, &[noise(bytes + round), noise(bytes + round + 10)]).unwrap();
        }
    }
    target.create_topic("passed-split", 1, &[("max.message.bytes", "30000")]).unwrap();
    let document = shared_document(name, target)
        .with("topics: [{match: ['passed*']}]\nsyncConfigs.enabled: false");
    cluster().apply(document, "--override message_size --start --wait");
    let task = (cluster(), name);
    task.catch_up();
    wait_for_path(&task, "batch");
    assert_mentions(&task.run("describe"), &["data path: batch"]);
    for topic in topics {
        assert_identical(&kafka().records(topic), &target.records(topic), 20);
    }
    assert!(bodies(target, "passed") == bodies(kafka(), "passed"));
    assert_eq!(
        [bodies(target, "passed-merged").len(), bodies(target, "passed-split").len()],
        [1, 20]
    );
    task.run("delete");
}

#[test]
fn batches_fit_the_segments_of_the_target_on_both_data_paths() {
    let target = acl_broker();
    // Kafka 4 allows no smaller segment.
    let limits = [("max.message.bytes", "8000000"), ("segment.bytes", "1048576")];
    for path in ["batch", "librdkafka"] {
        let name = &format!("segments-{path}");
        kafka().create_topic(name, 1, &limits[..1]).unwrap();
        target.create_topic(name, 1, &limits).unwrap();
        kafka().send(name, &Vec::from_iter((10_000..10_400).map(noise)));
        kafka().send(name, &[noise(2 << 20)]);
        let document = shared_document(name, target).with(&format!(
            "dataPath: {path}\ntarget.properties: {{batch.size: 4000000}}\nsyncConfigs.enabled: false"
        ));
        let task = start_shared(name, document);
        task.wait_for_problem("segment.bytes 1048576");
        assert_eq!(target.records(name).len(), 400);
        task.run("delete");
    }
}

#[test]
fn topics_that_are_empty_at_the_start_keep_their_codec_on_both_data_paths() -> Result<()> {
    let task = CopyTask::new(1);
    let codecs = ["none", "gzip", "snappy", "lz4", "zstd"];
    for codec in codecs {
        // The batch path passes on no batch of such a topic.
        task.source.create_topic(codec, 1, &[("message.timestamp.type", "LogAppendTime")])?;
    }
    let copies = [
        ("batch", "dataPath: batch"),
        ("librdkafka", "dataPath: librdkafka"),
        ("plain", "delivery: at_least_once"),
    ];
    for (name, line) in copies {
        let topics = format!("[{{all: true, rename: '{name}.{{topic}}'}}]");
        task.start(&format!("name: {name}\nshards: 1\ntopics: {topics}\n{line}"));
        (&task.cluster, name).catch_up();
    }

    let records = ["a", "b"].map(|letter| ProducerRecord::value(letter.repeat(1_000)));
    for codec in codecs {
        Writer::start(&task.source, codec, None)?.send(codec, &records)?;
    }
    let stored = copies.map(|(name, _)| {
        codecs.map(|codec| {
            let topic = format!("{name}.{codec}");
            until("the records are copied", || task.target.records(&topic).len() == 2);
            BTreeSet::from_iter(bodies(&task.target, &topic).into_iter().map(|(codec, _)| codec))
        })
    });
    assert_eq!(stored, copies.map(|_| [0, 1, 2, 3, 4].map(|codec| BTreeSet::from([codec]))));
    Ok(())
}

#[test(main_path, guarantee = "A task can change its data path at any restart")]
fn path_changes_under_load_without_a_lost_or_repeated_record() {
    let change_paths = |task: &mut CopyTask| {
        for (lines, path) in [
            ("", "batch"),
            ("target.properties: {compression.level: 1}", "librdkafka"),
            ("dataPath: batch", "batch"),
        ] {
            task.update(&format!("shards: 1\n{lines}"));
            wait_for_path(task, path);
            task.wait_for_more_records()?;
        }
        task.wait_for_log(&["using librdkafka: target.properties: sets compression.level"]);
        Ok(())
    };
    CopyTask::new(1).prove_under_load("shards: 1\ndataPath: librdkafka", change_paths).unwrap();
}

#[test]
fn forced_batch_path_fails_instead_of_falling_back() {
    kafka().create_topic("forced", 1, &[]).unwrap();
    let document = shared_document("forced", acl_broker()).with("dataPath: batch");
    let task = start_shared("forced", document.clone());
    cluster().apply(document.with("target.properties: {compression.level: 1}"), "");
    let status = task.wait_for(|status| status["phase"] == "Failed");
    assert_mentions(&status["error"].to_string(), &["compression.level", "dataPath"]);
    task.run("delete");
}

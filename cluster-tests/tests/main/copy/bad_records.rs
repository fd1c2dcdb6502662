//! Records that a target topic would reject with the settings that it starts with.

use jiff::{SignedDuration, Timestamp};
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::KafkaOptions;

use super::{shared_document, start_shared};

const LIMIT: &str = "max.message.bytes";
const FUTURE_LIMIT: &str = "message.timestamp.after.max.ms";

/// Returns a record that does not compress.
pub(super) fn noise(bytes: usize) -> ProducerRecord {
    let states = std::iter::successors(Some(bytes as u64), |it| {
        Some(it.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1))
    });
    ProducerRecord::value(states.take(bytes).map(|it| it.to_be_bytes()[0]).collect::<Vec<_>>())
}

fn at_hours(hours: i64) -> ProducerRecord {
    let timestamp = (Timestamp::now() + SignedDuration::from_hours(hours)).as_millisecond();
    ProducerRecord { timestamp: Some(timestamp), ..ProducerRecord::value("timed") }
}

#[test(guarantee = "The target is adjusted to accept the source's records")]
fn default_settings_copy_whatever_the_source_holds() {
    // The source retains records without a limit.
    let settings = vec![("log.retention.ms".to_owned(), "604800000".to_owned())];
    let target = Broker::start(KafkaOptions { settings, ..KafkaOptions::default() });
    let task = CopyTask::between(Broker::lease(), target, TestCluster::start(1, 1));
    let source = &task.source;
    let timed = vec![(FUTURE_LIMIT, "36000000"), ("retention.ms", "7776000000")];
    let topics = [
        ("small", vec![(LIMIT, "262144")], (1_000..2_000).map(noise).collect()),
        ("large", vec![(LIMIT, "8388608")], vec![noise(6 << 20)]),
        ("timed", timed, vec![at_hours(-720), at_hours(2)]),
        ("keyless", Vec::new(), vec![noise(9)]),
        ("raised", Vec::new(), vec![noise(9)]),
        ("gzipped", Vec::new(), Vec::new()),
    ];
    for (topic, configs, records) in &topics {
        source.create_topic(topic, 1, configs).unwrap();
        for few in records.chunks(50) {
            source.send(topic, few);
        }
    }
    // The Java producer limits a record before it compresses it, and the brokers afterwards.
    let zeros = ProducerRecord::value(vec![0; 2 << 20]);
    let mut gzip = Writer::start(source, "gzip", None).unwrap();
    gzip.send("gzipped", &[zeros]).unwrap();
    source.alter_topic_config("timed", &[(FUTURE_LIMIT, None)]).unwrap();
    source.alter_topic_config("keyless", &[("cleanup.policy", Some("compact"))]).unwrap();
    task.start("shards: 2");
    assert_eq!(task.prove(&topics.map(|(topic, ..)| topic)), 1_006);

    source.alter_topic_config("raised", &[(LIMIT, Some("4000000"))]).unwrap();
    until("the source accepts the record", || gzip.send("raised", &[noise(3 << 20)]).map(Some));
    assert_eq!(task.prove(&["raised"]), 2);
    let configs = |topic| json!(task.target.config_overrides(topic).unwrap());
    assert_eq!(configs("timed")["retention.ms"], "7776000000");
    assert_eq!(configs("small")["retention.ms"], "-1", "the default of the source brokers");
    until("compaction is enabled again", || configs("keyless")["cleanup.policy"] == "compact");
}

#[test(main_path, guarantee = "`onBadRecord` decides about a record that the target cannot accept")]
fn bad_record_is_named_then_dead_lettered_or_skipped() {
    let task = CopyTask::new(1);
    task.source.create_topic("orders", 1, &[]).unwrap();
    let mut writer = Writer::start(&task.source, "gzip", None).unwrap();
    // Only compression decides that the second record fits and the third does not.
    let records = [noise(9), ProducerRecord::value(vec![0; 90_000]), noise(90_000), noise(10)];
    writer.send("orders", &records).unwrap();
    let lines = "shards: 1\nnewTopics: {replicationFactor: 1, configs: {max.message.bytes: 50000}}";
    task.start(lines);
    let copied = || task.target.records("orders").len();
    let blocked = task.wait_for_problem("the record at offset 2 has 90000 bytes");
    assert!(blocked["topic"] == "orders" && blocked["partition"] == 0, "{blocked}");
    until("the earlier records are visible", || copied() >= 2);
    assert_eq!(copied(), 2);

    let continue_with = |policy: &str| {
        task.cluster.apply(task.document(lines).with(policy), "--override message_size --wait");
        task.catch_up();
    };
    continue_with("onBadRecord.deadLetterTopic: rejected");
    let letters = Vec::from_iter(task.target.records("rejected").iter().map(Record::json));
    assert_eq!((letters.len(), &letters[1]["offset"], copied()), (2, &json!(2), 3));
    let joined: String = letters.iter().map(|it| it["record"].as_str().unwrap()).collect();
    let record: Value = serde_json::from_str(&joined).unwrap();
    assert_eq!(record["value"].as_str().unwrap().len(), 120_000);

    continue_with("onBadRecord: skip");
    writer.send("orders", &[noise(80_000), noise(11)]).unwrap();
    task.wait_for(|status| status["counters"]["filtered"] == 1);
    task.catch_up();
    assert_eq!(copied(), 4);

    // The running pipeline must not skip by a limit that has since been raised.
    task.target.alter_topic_config("orders", &[(LIMIT, Some("100000"))]).unwrap();
    until("the limit is raised", || {
        task.target.config_overrides("orders").unwrap()[LIMIT] == "100000"
    });
    writer.send("orders", &[noise(80_000)]).unwrap();
    task.catch_up();
    assert_eq!(copied(), 5);
}

/// A compacted target topic rejects records without a key.
#[test]
fn rejected_record_blocks_partition_until_target_is_repaired() {
    let (name, target) = ("refusing", acl_broker());
    kafka().create_topic(name, 1, &[]).unwrap();
    let task = start_shared(name, shared_document(name, target));
    target.alter_topic_config(name, &[("cleanup.policy", Some("compact"))]).unwrap();
    until("the target is compacted", || {
        target.config_overrides(name).unwrap()["cleanup.policy"] == "compact"
    });
    let written = kafka().write(name, "no key", 0..1);
    let blocked = task.wait_for_problem("the record at offset 0 has no key");
    assert_mentions(&blocked.to_string(), &["set cleanup.policy=delete"]);
    task.wait_for(|status| status["health"] == "degraded");
    target.alter_topic_config(name, &[("cleanup.policy", None)]).unwrap();
    task.catch_up();
    assert_eq!(target.values(name), written);
    task.run("delete");
}

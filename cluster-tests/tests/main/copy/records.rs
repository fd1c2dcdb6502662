//! Records that a target topic would reject with the settings that it starts with.

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::kafka::V3_9;
use tidewire_testbed::servers::{Kafka, KafkaOptions};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::copy_options::until;
use crate::copy_problems::problem;
use crate::task_fixture::TIMEOUT;

const LIMIT: &str = "max.message.bytes";

/// Returns a record that does not compress.
fn noise(bytes: usize) -> ProducerRecord {
    let states = std::iter::successors(Some(bytes as u64), |it| {
        Some(it.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1))
    });
    ProducerRecord::value(states.take(bytes).map(|it| it.to_be_bytes()[0]).collect::<Vec<_>>())
}

fn at_hours(hours: i64) -> ProducerRecord {
    let timestamp = (Timestamp::now() + SignedDuration::from_hours(hours)).as_millisecond();
    ProducerRecord { timestamp: Some(timestamp), ..ProducerRecord::value("timed") }
}

#[test]
#[ignore = "long"]
fn default_settings_copy_whatever_the_source_holds() {
    let retaining = |ms: &str, options| {
        let settings = vec![("log.retention.ms".to_owned(), ms.to_owned())];
        Kafka::start(KafkaOptions { settings, ..options }).unwrap()
    };
    let source = retaining("7776000000", KafkaOptions::of(V3_9));
    let target = retaining("604800000", KafkaOptions::default());
    let fixture = CopyFixture::between(source, target, ClusterOptions::default()).unwrap();
    let (source, mut plain) =
        (&fixture.source, Writer::start(&fixture.source, "none", None).unwrap());
    let topics = [
        ("small", Some("262144"), (1_000..3_000).map(noise).collect()),
        ("large", Some("8388608"), vec![noise(6 << 20)]),
        ("timed", None, vec![at_hours(-720), at_hours(2)]),
        ("keyless", None, vec![noise(9)]),
        ("raised", None, vec![noise(9)]),
        ("gzipped", None, Vec::new()),
    ];
    for (topic, limit, records) in &topics {
        source.create_topic(topic, 1, &Vec::from_iter(limit.map(|it| (LIMIT, it)))).unwrap();
        for few in records.chunks(50) {
            plain.send(topic, few).unwrap();
        }
    }
    // The Java producer limits a record before it compresses it, and the brokers afterwards.
    let zeros = ProducerRecord::value(vec![0; 2 << 20]);
    Writer::start(source, "gzip", None).unwrap().send("gzipped", &[zeros]).unwrap();
    source.alter_topic_config("keyless", &[("cleanup.policy", Some("compact"))]).unwrap();
    fixture.copy("").unwrap();
    let names = topics.map(|(topic, ..)| topic);
    let copied = fixture.prove(&names, str::to_owned).unwrap();

    source.alter_topic_config("raised", &[(LIMIT, Some("4000000"))]).unwrap();
    until("the source accepts the record", || {
        Writer::start(source, "none", None).unwrap().send("raised", &[noise(3 << 20)]).is_ok()
    });
    assert_eq!(fixture.prove(&["raised"], str::to_owned).unwrap(), 2);
    assert_eq!(copied, 2_006);
    let config = |topic, name| fixture.target.config_overrides(topic).unwrap().remove(name);
    assert_eq!(config("timed", "retention.ms").as_deref(), Some("7776000000"));
    until("compaction is enabled again", || {
        config("keyless", "cleanup.policy").as_deref() == Some("compact")
    });
}

#[test]
#[ignore = "long"]
fn bad_record_is_named_then_dead_lettered_or_skipped() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 1, &[]).unwrap();
    let mut writer = Writer::start(&fixture.source, "gzip", None).unwrap();
    // Only compression decides that the second record fits and the third does not.
    let records = [noise(9), ProducerRecord::value(vec![0; 90_000]), noise(90_000), noise(10)];
    writer.send("orders", &records).unwrap();
    let lines =
        format!("shards: 1\nnewTopics: {{replicationFactor: 1, configs: {{{LIMIT}: 50000}}}}");
    fixture.copy(&lines).unwrap();
    let copied = || Reader::all(&fixture.target, &["orders"]).unwrap().len();
    let blocked = problem(&fixture.cluster, COPY, "the record at offset 2 has 90000 bytes");
    assert_eq!(
        (&blocked["topic"], &blocked["partition"], copied()),
        (&"orders".into(), &0.into(), 2)
    );

    let continue_with = |policy: &str| {
        let document = fixture.document(&format!("{lines}\nonBadRecord: {policy}"));
        let file = fixture.cluster.document("again", &document).unwrap();
        let arguments =
            ["task", "apply", "-f", file.to_str().unwrap(), "--override", "message_size", "--wait"];
        fixture.cluster.cli_ok(&arguments).unwrap();
        fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    };
    continue_with("{deadLetterTopic: rejected}");
    let letters = Reader::all(&fixture.target, &["rejected"]).unwrap().into_iter();
    let letters: Vec<Value> =
        letters.map(|it| serde_json::from_slice(&it.value.unwrap()).unwrap()).collect();
    assert_eq!((letters.len(), &letters[1]["offset"], copied()), (2, &2.into(), 3));
    let joined: String = letters.iter().map(|it| it["record"].as_str().unwrap()).collect();
    assert_eq!(
        serde_json::from_str::<Value>(&joined).unwrap()["value"].as_str().unwrap().len(),
        120_000
    );

    continue_with("skip");
    writer.send("orders", &[noise(80_000), noise(11)]).unwrap();
    until("the record is skipped", || {
        fixture.cluster.task(COPY).unwrap()["counters"]["filtered"] == 1
    });
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    assert_eq!(copied(), 4);

    // The running pipeline must not skip by a limit that has since been raised.
    fixture.target.alter_topic_config("orders", &[(LIMIT, Some("100000"))]).unwrap();
    until("the limit is raised", || {
        fixture.target.config_overrides("orders").unwrap()[LIMIT] == "100000"
    });
    writer.send("orders", &[noise(80_000)]).unwrap();
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    assert_eq!(copied(), 5);
}

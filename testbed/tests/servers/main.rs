//! Smoke tests for the testbed's servers and readers.

mod oracle;

use std::thread;
use std::time::Duration;

use tidewire_testbed::dts_reader::DtsReader;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::postgres::StopMode;
use tidewire_testbed::servers::{Kafka, KafkaOptions, Postgres, PostgresOptions};
use tidewire_testbed::writer::{ProducerRecord, Writer};

#[test]
fn postgres_keeps_its_rows_over_a_kill_and_a_restart() {
    let mut postgres = Postgres::start(PostgresOptions::default()).unwrap();
    let mut client = postgres.connect().unwrap();
    client.batch_execute("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)").unwrap();
    postgres.kill();
    postgres.resume().unwrap();
    postgres.restart(StopMode::Fast).unwrap();
    let row = postgres.connect().unwrap().query_one("SELECT id FROM t", &[]).unwrap();
    assert_eq!(row.get::<_, i32>(0), 1);
    postgres.stop();
}

#[test]
#[ignore = "long"]
fn kafka_creates_topics_and_survives_the_kill_of_its_broker() {
    let kafka = Kafka::start(KafkaOptions::default()).unwrap();
    kafka.create_topic("t", 2, &[("cleanup.policy", "delete")]).unwrap();
    assert!(kafka.create_topic("t", 2, &[]).unwrap_err().to_string().contains("TopicExists"));
    kafka.alter_topic_config("t", &[("max.message.bytes", Some("2000000"))]).unwrap();
    kafka.kill_broker(0);
    kafka.restart_broker(0).unwrap();
    assert_eq!(kafka.topics().unwrap(), ["t"]);
    assert_eq!(kafka.end_offsets("t").unwrap().stable.len(), 2);
    assert!(Reader::all(&kafka, &["t"]).unwrap().is_empty());
    let mut follower = Reader::follow(&kafka, &["t"]).unwrap();
    assert!(follower.next_within(Duration::from_millis(100)).unwrap().is_none());
    kafka.delete_topic("t").unwrap();
}

#[test]
fn old_records_are_retained() {
    // Run retention checks immediately and often. By default, the first runs after 30 seconds.
    let often = ["log.initial.task.delay.ms", "log.retention.check.interval.ms"];
    let settings = often.map(|name| (name.to_owned(), "500".to_owned())).to_vec();
    let kafka = Kafka::start(KafkaOptions { settings, ..KafkaOptions::default() }).unwrap();
    kafka.create_topic("t", 1, &[]).unwrap();
    let mut writer = Writer::start(&kafka, "none", None).unwrap();
    // A record with the current time rolls the old segment. Only closed segments can be deleted.
    for timestamp in [Some(1_000), None] {
        writer.send("t", &[ProducerRecord { timestamp, ..ProducerRecord::value("kept") }]).unwrap();
    }
    thread::sleep(Duration::from_secs(3));
    assert_eq!(Reader::all(&kafka, &["t"]).unwrap().len(), 2);
}

#[test]
fn dts_sdk_rejects_invalid_records() {
    let mut reader = DtsReader::start().unwrap();
    assert!(reader.read(b"no record").unwrap().exception.is_some());
    assert!(reader.read(b"").unwrap().exception.is_some());
}

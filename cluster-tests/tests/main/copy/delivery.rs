//! Kafka-to-Kafka copy: every part of a record is preserved, including across failures.

use std::collections::BTreeMap;
use std::sync::mpsc::{SyncSender, TryRecvError, sync_channel};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use jiff::Timestamp;
use tidewire_cluster_tests::FaultTarget as _;
use tidewire_cluster_tests::copy::{COPY, CopyFixture, QUICK_CLEANER, topic_with_gaps};
use tidewire_cluster_tests::faults::{freeze_at, kill_leader, kill_owner, restart_broker};
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::{Kafka, KafkaOptions};
use tidewire_testbed::shards::{ShardStatus, longest_gap};
use tidewire_testbed::writer::{ProducerRecord, Writer};

/// Returns edge-case records that replication tools often mishandle.
fn edge_case_records(partition: u32) -> Vec<ProducerRecord> {
    let header = |name: &str, value: Option<&str>| {
        (name.to_owned(), value.map(|value| value.as_bytes().to_vec()))
    };
    let plain = ProducerRecord { partition, ..ProducerRecord::default() };
    vec![
        ProducerRecord { key: Some(b"k".to_vec()), value: Some(b"v".to_vec()), ..plain.clone() },
        ProducerRecord { key: Some(Vec::new()), value: Some(Vec::new()), ..plain.clone() },
        ProducerRecord { key: None, value: Some(b"no key".to_vec()), ..plain.clone() },
        ProducerRecord { key: Some(b"tombstone".to_vec()), value: None, ..plain.clone() },
        ProducerRecord { key: None, value: None, ..plain.clone() },
        ProducerRecord {
            key: Some(vec![0, 255, 10]),
            value: Some((0..=255).collect()),
            headers: vec![
                header("b", Some("1")),
                header("a", None),
                header("b", Some("2")),
                header("", Some("")),
                header("höt", Some("ä")),
            ],
            timestamp: Some(1),
            ..plain.clone()
        },
        ProducerRecord {
            value: Some(b"long ago".to_vec()),
            timestamp: Some(86_400_000),
            ..plain.clone()
        },
        ProducerRecord { value: Some(b"at zero".to_vec()), timestamp: Some(0), ..plain.clone() },
        ProducerRecord { value: Some(vec![7; 900_000]), ..plain },
    ]
}

#[test]
#[ignore = "long"]
fn copies_every_codec_unchanged_and_skips_aborted_records() {
    let fixture = CopyFixture::start(1, 2).unwrap();
    let codecs = ["none", "gzip", "snappy", "lz4", "zstd"];
    let mut topics = codecs.to_vec();
    for codec in codecs {
        fixture.source.create_topic(codec, 3, &[]).unwrap();
        let mut writer = Writer::start(&fixture.source, codec, None).unwrap();
        for partition in 0..3 {
            writer.send(codec, &edge_case_records(partition)).unwrap();
        }
    }
    topics.push("transactional");
    fixture.source.create_topic("transactional", 2, &[]).unwrap();
    let mut writer = Writer::start(&fixture.source, "lz4", Some("writer")).unwrap();
    for round in 0..4 {
        writer.begin().unwrap();
        let record = |partition| ProducerRecord {
            partition,
            ..ProducerRecord::value(format!(
                "{round}: {}",
                if round % 2 == 0 { "kept" } else { "not" }
            ))
        };
        writer.send("transactional", &[record(0), record(1)]).unwrap();
        if round % 2 == 0 { writer.commit().unwrap() } else { writer.abort().unwrap() }
    }
    fixture.copy("topics: [{all: true, rename: \"dr.{topic}\"}]").unwrap();
    let copied = fixture.prove(&topics, |topic| format!("dr.{topic}")).unwrap();
    assert_eq!(copied, 5 * 3 * 9 + 4);

    let task = fixture.cluster.task(COPY).unwrap();
    assert_eq!((task["delayMs"].as_u64(), task["caughtUp"].as_bool()), (Some(0), Some(true)));
    assert_eq!(task["kind"], "kafka_to_kafka");
    assert_eq!(
        task["counters"]["restamped"],
        5 * 3,
        "timestamp 0 is replaced with the current time"
    );
    let log = fixture.cluster.cli_ok(&["task", "logs", COPY]).unwrap();
    assert!(log.contains("records have the timestamp 0"), "{log}");
    // Topics created and records written after the task started are also copied.
    fixture.source.create_topic("later", 1, &[]).unwrap();
    let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
    writer.send("later", &edge_case_records(0)).unwrap();
    writer.send("lz4", &edge_case_records(1)).unwrap();
    topics.push("later");
    fixture.prove(&topics, |topic| format!("dr.{topic}")).unwrap();
}

/// Starts a fixture whose source broker runs the log cleaner frequently.
fn with_quick_cleaner() -> CopyFixture {
    let (name, value) = QUICK_CLEANER;
    let settings = vec![(name.to_owned(), value.to_owned())];
    let source = Kafka::start(KafkaOptions { settings, ..KafkaOptions::default() }).unwrap();
    let target = Kafka::start(KafkaOptions::default()).unwrap();
    CopyFixture::between(source, target, ClusterOptions::default()).unwrap()
}

#[test]
#[ignore = "long"]
fn copies_compacted_topics_and_large_records() {
    let fixture = with_quick_cleaner();
    topic_with_gaps(&fixture.source, "gaps", 2).unwrap();
    let size = 5 << 20;
    let allowed = (size + (1 << 20)).to_string();
    fixture.source.create_topic("large", 2, &[("max.message.bytes", &allowed)]).unwrap();
    let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
    let large = ProducerRecord {
        partition: 1,
        key: Some(vec![7; 1_000]),
        ..ProducerRecord::value(vec![9; size])
    };
    writer.send("large", &[ProducerRecord::value("small"), large.clone(), large]).unwrap();
    fixture.copy("").unwrap();
    let copied = fixture.prove(&["gaps", "large"], str::to_owned).unwrap();
    writer.send("gaps", &edge_case_records(1)).unwrap();
    assert_eq!(fixture.prove(&["gaps", "large"], str::to_owned).unwrap(), copied + 9);
    let task = fixture.cluster.task(COPY).unwrap();
    let end = task["shards"]
        .as_array()
        .unwrap()
        .iter()
        .find_map(|shard| shard["position"]["partitions"]["gaps"]["1"]["source"].as_u64());
    let copies = Reader::all(&fixture.target, &["gaps"]).unwrap();
    let copies = copies.iter().filter(|copy| copy.partition == 1).count();
    let copies = u64::try_from(copies).unwrap();
    assert!(
        end.unwrap() > copies,
        "gaps must put source offset {end:?} above the record count {copies}"
    );
}

#[test]
#[ignore = "long"]
fn syncs_topic_configs_except_excluded_keys() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    let initial = [("segment.ms", "777000"), ("retention.ms", "500000000")];
    fixture.source.create_topic("orders", 1, &initial).unwrap();
    fixture
        .copy("syncConfigs: {exclude: [retention.ms, message.timestamp.type, segment.bytes]}")
        .unwrap();
    let target_config = || fixture.target.config_overrides("orders").unwrap();
    let settings = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    };
    assert_eq!(target_config(), settings(&[("segment.ms", "777000")]), "configuration at creation");

    // The task must not touch a setting that exists only on the target.
    fixture.target.alter_topic_config("orders", &[("flush.messages", Some("1000"))]).unwrap();
    let changed = [
        ("segment.ms", Some("888000")),
        ("max.message.bytes", Some("2000000")),
        ("retention.ms", Some("800000000")),
        ("segment.bytes", Some("99000000")),
    ];
    fixture.source.alter_topic_config("orders", &changed).unwrap();
    let expected = settings(&[
        ("flush.messages", "1000"),
        ("max.message.bytes", "2000000"),
        ("segment.ms", "888000"),
    ]);
    // Allow one minute, plus margin for a busy machine.
    let arrived = (0..180).any(|_| {
        thread::sleep(Duration::from_millis(500));
        target_config() == expected
    });
    assert!(arrived, "{:?}", target_config());

    // Removing a setting on the source removes only that setting on the target.
    fixture.source.alter_topic_config("orders", &[("segment.ms", None)]).unwrap();
    let expected = settings(&[("flush.messages", "1000"), ("max.message.bytes", "2000000")]);
    let gone = (0..180).any(|_| {
        thread::sleep(Duration::from_millis(500));
        target_config() == expected
    });
    assert!(gone, "{:?}", target_config());
    let writer = Writer::start(&fixture.source, "none", None);
    writer.unwrap().send("orders", &edge_case_records(0)).unwrap();
    fixture.prove(&["orders"], str::to_owned).unwrap();
    assert_eq!(target_config(), expected);
}

fn now_micros() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(now.as_micros()).unwrap()
}

/// Collects records on a background thread until signalled through the returned sender.
fn collect_in_background(mut reader: Reader) -> (SyncSender<()>, thread::JoinHandle<Vec<Record>>) {
    let (stop, stopped) = sync_channel(1);
    let follow = thread::spawn(move || {
        let mut records = Vec::new();
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            records.extend(reader.next_within(Duration::from_millis(100)).unwrap());
        }
        records
    });
    (stop, follow)
}

/// Prints a timing. Timings are not asserted, because the machine may be busy.
#[expect(clippy::print_stdout, reason = "timings are printed for information")]
fn print_timing(line: &str) {
    println!("{line}");
}

const PARTITIONS: u32 = 64;

/// Asserts that the shards on `node` moved and that no other shard moved or restarted.
fn assert_moved_from(node: &str, before: &[ShardStatus], after: &[ShardStatus]) {
    assert_eq!(before.len(), after.len());
    assert!(before.iter().any(|shard| shard.node == node), "{node} owned no shards: {before:?}");
    for (old, new) in before.iter().zip(after) {
        let moved = old.node == node;
        assert_eq!(moved, new.epoch > old.epoch, "{old:?} became {new:?}");
        assert!(moved || (new.node == old.node && new.restarts == old.restarts), "{new:?}");
    }
}

#[test]
#[ignore = "long"]
fn node_failure_or_drain_moves_only_its_shards() {
    let mut fixture = CopyFixture::start(1, 3).unwrap();
    fixture.source.create_topic("many", PARTITIONS, &[]).unwrap();
    fixture.copy("existingData: stop").unwrap();
    fixture.wait_settled(None, Duration::from_secs(30)).unwrap();
    let before = fixture.shards().unwrap();
    let (stop, follow) = collect_in_background(Reader::follow(&fixture.target, &["many"]).unwrap());
    let load = CopyLoad::start(&fixture.source, "many", PARTITIONS, 1_300).unwrap();
    thread::sleep(Duration::from_secs(5));

    let victim = before[0].node.clone();
    let killed_at = now_micros();
    process::signal(fixture.cluster.member(&victim).unwrap().pid, Signal::KILL).unwrap();
    fixture.wait_settled(Some(&victim), Duration::from_secs(120)).unwrap();
    let after = fixture.shards().unwrap();
    thread::sleep(Duration::from_secs(3));
    let observed_until = now_micros();
    let drained = before.iter().find(|shard| shard.node != victim).unwrap().node.clone();
    fixture.cluster.cli_ok(&["nodes", "drain", &drained]).unwrap();
    fixture.wait_settled(Some(&drained), Duration::from_secs(30)).unwrap();
    assert_moved_from(&drained, &after, &fixture.shards().unwrap());
    fixture.cluster.restart(&victim).unwrap();
    let written = load.finish().unwrap();
    assert_eq!(fixture.prove(&["many"], str::to_owned).unwrap(), written);
    stop.send(()).unwrap();
    let records = follow.join().unwrap();

    let nodes: std::collections::BTreeSet<_> = before.iter().map(|shard| &shard.node).collect();
    assert_eq!(nodes.len(), 3, "all nodes share the task: {before:?}");
    for old in &before {
        let gap = longest_gap(&records, &old.partitions, (killed_at, observed_until));
        let moved = old.node == victim;
        print_timing(&format!(
            "{}: {} partitions {} {}: longest time without a record {} ms",
            old.id,
            old.partitions.len(),
            if moved { "moved from" } else { "stay on" },
            old.node,
            gap.as_millis()
        ));
    }
    assert_moved_from(&victim, &before, &after);
}

/// Runs `faults` against a copy task under load, then compares source and target.
fn survives(nodes: usize, faults: impl FnOnce(&mut CopyFixture) -> Result<()>) {
    survives_in(CopyFixture::start(1, nodes).unwrap(), faults);
}

fn survives_in(mut fixture: CopyFixture, faults: impl FnOnce(&mut CopyFixture) -> Result<()>) {
    fixture.source.create_topic("orders", 6, &[]).unwrap();
    fixture.copy("shards: 2").unwrap();
    fixture.wait_settled(None, Duration::from_secs(30)).unwrap();
    let load = CopyLoad::start(&fixture.source, "orders", 6, 1_000).unwrap();
    thread::sleep(Duration::from_secs(2));
    faults(&mut fixture).unwrap();
    thread::sleep(Duration::from_secs(2));
    let written = load.finish().unwrap();
    assert_eq!(fixture.prove(&["orders"], str::to_owned).unwrap(), written);
}

/// Runs two faults against the workload of `cargo x chaos`.
#[test]
fn mixed_workload_survives_killed_owner_and_leader() {
    let mut fixture = CopyFixture::start(1, 2).unwrap();
    let killed =
        |fixture: &mut CopyFixture| kill_owner(fixture).and_then(|()| kill_leader(fixture));
    fixture.prove_under_load("shards: 2", killed).unwrap();
}

#[test]
#[ignore = "long"]
fn frozen_owner_is_fenced_at_every_fault_point() {
    survives(2, |fixture| {
        for point in ["before_init_producer", "after_claim", "before_end_txn", "after_end_txn"] {
            freeze_at(fixture, point, Duration::from_secs(5))?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn separately_read_partitions_survive_owner_kill_and_broker_restart() {
    let broker = || Kafka::start(KafkaOptions::default()).unwrap();
    let env = vec![FaultPoints::forced_events("read_apart")];
    let options = ClusterOptions { env, ..ClusterOptions::default() };
    survives_in(CopyFixture::between(broker(), broker(), options).unwrap(), |fixture| {
        let split_count = |fixture: &CopyFixture| {
            fixture.cluster.logged("moved busy partitions to a dedicated consumer")
        };
        let wait_for_split = |fixture: &CopyFixture, before: usize| -> Result<()> {
            let end = Instant::now() + Duration::from_secs(60);
            while split_count(fixture)? <= before {
                ensure!(
                    Instant::now() < end,
                    "busy partitions were not read separately again (previous count: {before})"
                );
                thread::sleep(Duration::from_millis(100));
            }
            Ok(())
        };
        wait_for_split(fixture, 0)?;
        let before = split_count(fixture)?;
        kill_owner(fixture)?;
        wait_for_split(fixture, before)?;
        restart_broker(&fixture.source, 0)?;
        // If the restart broke the pipeline, it is rebuilt and separates busy partitions again.
        fixture.wait_settled(None, Duration::from_secs(60))
    });
}

/// One of several tasks that copy the same topic.
struct NamedCopy<'a> {
    name: &'a str,
    lines: &'a str,
}

impl NamedCopy<'_> {
    fn document(&self, fixture: &CopyFixture) -> String {
        let text = fixture.document(&format!(
            "{}\ntopics: [{{match: [orders], rename: \"{}.{{topic}}\"}}]\nshards: 1",
            self.lines, self.name
        ));
        text.replace(&format!("name: {COPY}"), &format!("name: {}", self.name))
    }
}

/// Waits until all tasks have caught up and returns the values in each target topic.
fn values(fixture: &CopyFixture, copies: &[NamedCopy<'_>]) -> Vec<Vec<String>> {
    let topic = |copy: &NamedCopy<'_>| {
        fixture.cluster.wait(copy.name, "caught-up", Duration::from_secs(60)).unwrap();
        format!("{}.orders", copy.name)
    };
    let topics: Vec<_> = copies.iter().map(topic).collect();
    let names: Vec<_> = topics.iter().map(String::as_str).collect();
    let mut values = vec![Vec::new(); copies.len()];
    for record in Reader::all(&fixture.target, &names).unwrap() {
        let copy = names.iter().position(|name| *name == record.topic).unwrap();
        values[copy].push(String::from_utf8(record.value.unwrap()).unwrap());
    }
    values
}

/// Returns records with timestamps one second apart. `from` must be within the retention period.
fn numbered(from: Timestamp, numbers: std::ops::Range<i64>) -> Vec<ProducerRecord> {
    let from = from.as_millisecond();
    let record = |number: i64| ProducerRecord {
        timestamp: Some(from + number * 1_000),
        ..ProducerRecord::value(number.to_string())
    };
    numbers.map(record).collect()
}

fn texts(numbers: std::ops::Range<u64>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

#[test]
#[ignore = "long"]
fn honors_start_and_existing_data_options() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 1, &[]).unwrap();
    let mut writer = Writer::start(&fixture.source, "lz4", None).unwrap();
    let hour_ago = Timestamp::now() - jiff::SignedDuration::from_hours(1);
    let stamped =
        format!("start: {{timestamp: \"{}\"}}", hour_ago + jiff::SignedDuration::from_secs(5));
    writer.send("orders", &numbered(hour_ago, 0..10)).unwrap();
    let mut target_writer = Writer::start(&fixture.target, "none", None).unwrap();
    for topic in ["rewritten.orders", "appended.orders", "stopped.orders"] {
        fixture.target.create_topic(topic, 1, &[]).unwrap();
        target_writer.send(topic, &[ProducerRecord::value("old")]).unwrap();
    }
    let copies = [
        NamedCopy { name: "latest", lines: "start: latest" },
        NamedCopy { name: "stamped", lines: &stamped },
        NamedCopy { name: "placed", lines: "start: {offsets: {orders: {0: 7}}}" },
        NamedCopy { name: "rewritten", lines: "existingData: rewrite" },
        NamedCopy { name: "appended", lines: "existingData: append\ndelivery: at_least_once" },
    ];
    for copy in &copies {
        fixture.cluster.apply_and_start(&copy.document(&fixture)).unwrap();
        fixture.cluster.wait(copy.name, "Synchronizing", Duration::from_secs(60)).unwrap();
    }
    writer.send("orders", &numbered(hour_ago, 10..12)).unwrap();
    let with_old = [vec!["old".to_owned()], texts(0..12)].concat();
    let expected = [texts(10..12), texts(5..12), texts(7..12), texts(0..12), with_old];
    assert_eq!(values(&fixture, &copies), expected);

    // `start` and `existingData` apply only to the first start, not to a resume.
    for copy in &copies {
        fixture.cluster.cli_ok(&["task", "pause", copy.name]).unwrap();
        fixture.cluster.wait(copy.name, "Paused", Duration::from_secs(60)).unwrap();
        fixture.cluster.cli_ok(&["task", "resume", copy.name]).unwrap();
    }
    writer.send("orders", &numbered(hour_ago, 12..13)).unwrap();
    assert_eq!(values(&fixture, &copies), expected.map(|before| [before, texts(12..13)].concat()));

    let stopped = NamedCopy { name: "stopped", lines: "existingData: stop" };
    let file = fixture.cluster.document("stopped", &stopped.document(&fixture)).unwrap();
    let arguments = ["task", "apply", "-f", file.to_str().unwrap(), "--start"];
    let refused = fixture.cluster.cli(&arguments).unwrap();
    assert_eq!(refused.code, 5, "{}", refused.stderr);
    let output = format!("{}{}", refused.stdout, refused.stderr);
    assert!(output.contains("topic_data") && output.contains("stopped.orders"), "{output}");
}

#[test]
#[ignore = "long"]
fn copies_added_partitions_and_blocks_recreated_source_topic() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    fixture.source.create_topic("orders", 2, &[]).unwrap();
    let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
    writer.send("orders", &edge_case_records(1)).unwrap();
    fixture.copy("shards: 2").unwrap();
    fixture.prove(&["orders"], str::to_owned).unwrap();
    fixture.source.set_partitions("orders", 5).unwrap();
    writer.send("orders", &edge_case_records(4)).unwrap();
    fixture.prove(&["orders"], str::to_owned).unwrap();

    fixture.source.delete_topic("orders").unwrap();
    fixture.source.create_topic("orders", 5, &[]).unwrap();
    let error = crate::copy_problems::pause_when_blocked(&fixture);
    assert!(error.contains("source topic orders") && error.contains("deleted"), "{error}");
}

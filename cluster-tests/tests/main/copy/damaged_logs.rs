//! Target partitions that lose acknowledged records, and source partitions that cannot be read.

use std::fs::{self, File};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt as _;

use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::servers::wait_for_markers;
use tidewire_testbed::servers::KafkaOptions;

use super::{blocking_findings, fill, record_in, unread};
use crate::broker_admin::BrokerAdmin as _;

const FETCH: i16 = 1;
const UNKNOWN_SERVER_ERROR: i16 = -1;

/// The end of a topic's first partition at one moment.
struct LogEnd {
    topic: &'static str,
    bytes: u64,
}

impl LogEnd {
    fn of(kafka: &Broker, topic: &'static str) -> Self {
        wait_for_markers(kafka, topic).unwrap();
        Self { topic, bytes: fs::metadata(kafka.log_file(topic, 0)).unwrap().len() }
    }
}

/// Restarts a broker without the records after `ends`. Clients see the same after an unclean
/// election.
fn truncate(kafka: &Broker, ends: &[LogEnd]) {
    kafka.kill_broker(0);
    for LogEnd { topic, bytes } in ends {
        let log = File::options().write(true).open(kafka.log_file(topic, 0)).unwrap();
        log.set_len(*bytes).unwrap();
    }
    kafka.restart_broker(0).unwrap();
}

#[test(guarantee = "Records that the target loses are reported, and can be delivered again")]
fn records_that_the_target_loses_are_reported_and_delivered_again() {
    let task = CopyTask::new(1);
    let CopyTask { source, target, .. } = &task;
    let topics = ["busy", "idle", "paused", "intact"];
    for topic in topics {
        fill(source, topic, 1, 51);
    }
    task.start(
        "shards: 1\ntopics: [{match: [busy, idle, paused, intact]}]\nsyncGroups.match: [truncated]",
    );
    let mut cdc = ["truncated", "truncated-paused"]
        .map(|name| CdcTask::named(name).kafka(target).cluster(task.cluster.clone()).start());
    let mut deliver = |ids: RangeInclusive<i32>| {
        cdc.iter_mut().for_each(|it| it.insert(ids.clone()));
        cdc.iter().for_each(Task::catch_up);
    };
    deliver(1..=5);
    task.catch_up();
    let ends = ["busy", "idle", "paused", "truncated", "truncated-paused"]
        .map(|topic| LogEnd::of(target, topic));
    for topic in topics {
        source.write(topic, topic, 51..101);
    }
    deliver(6..=8);
    deliver(9..=10);
    task.catch_up();
    cdc[1].pause();
    task.run("pause --topic paused --wait");

    truncate(target, &ends);
    cdc[1].run("resume");
    source.write("busy", "busy", 101..201);
    source.write("intact", "intact", 101..102);
    assert_eq!(target.values("idle").len(), 51);
    let findings = blocking_findings(&task, "--topic paused").0;
    assert_eq!(findings, json!({"truncated:paused/0": null}));
    for topic in ["busy", "idle"] {
        task.wait_for_problem(&format!("rewind mirror --to {topic}/0=51 --yes"));
    }
    until("other topics continue", || target.values("intact").len() == 102);
    assert_eq!(target.values("busy").len(), 51, "nothing is committed after the gap");

    // The block outlasts its shard, and a rewind needs no block.
    task.run("rewind --to paused/0=51,idle/0=51 --yes");
    let problem = task.wait_for_problem("--to busy/0=51");
    task.cluster.exits(commands(&problem["fault"])[0].trim_start_matches("tidewire"), 0, &[]);
    task.run("resume --topic paused");
    assert_eq!(task.prove(&topics), 201 + 101 + 101 + 102);
    source.commit("truncated", "busy", 70, "");
    task.run("cutover");
    assert_eq!(unread(target, "truncated", "busy").unwrap()[0], "busy 70");

    for cdc in &cdc {
        cdc.wait_for(|status| status["tables"].to_string().contains(r#""cause":"records_lost""#));
        cdc.run("verify --repair --yes");
        assert_eq!(cdc.ids().len(), 10);
    }
}

#[test(guarantee = "A partition whose fetches fail stops no other")]
fn partition_whose_fetches_fail_waits_alone_on_both_data_paths() {
    let (proxy, source) = Broker::behind_proxy(KafkaOptions::default()).unwrap();
    let task = CopyTask::between(source, Broker::lease(), TestCluster::start(1, 1));
    for path in ["batch", "librdkafka"] {
        fill(&task.source, path, 2, 1);
        task.source.send(path, &vec![record_in(1, "tiered"); 77]);
        // A partition's number, error code and high watermark.
        let answer = |code: i16| {
            [&1_i32.to_be_bytes()[..], &code.to_be_bytes(), &77_i64.to_be_bytes()].concat()
        };
        proxy.rewrite_responses(FETCH, &answer(0), &answer(UNKNOWN_SERVER_ERROR));
        task.start(&format!("shards: 1\ndataPath: {path}\ntopics: [{{match: [{path}]}}]"));
        task.wait_degraded(&format!("topic {path}, partition 1"));
        task.source.write(path, path, 1..2);
        until("the other partition continues", || task.target.values(path).len() == 2);

        proxy.stop_rewriting(FETCH);
        assert_eq!(task.prove(&[path]), 79);
        task.wait_healthy();
        let log = task.run("logs");
        assert!(!log.contains("trying again"), "{log}");
        task.pause();
        task.run("delete --yes");
    }
}

/// Overwrites the start of the body of a partition's last batch, which is at this position of its
/// log.
fn damage_batch(kafka: &Broker, topic: &str, position: u64, keeps_checksum_valid: bool) {
    const CHECKSUM: std::ops::Range<usize> = 17..21;
    const BODY: usize = 61;
    let path = kafka.log_file(topic, 0);
    let mut batch = fs::read(&path).unwrap().split_off(position.try_into().unwrap());
    batch[BODY + 2..BODY + 14].fill(0xff);
    if keeps_checksum_valid {
        let checksum = crc32c::crc32c(&batch[CHECKSUM.end..]);
        batch[CHECKSUM].copy_from_slice(&checksum.to_be_bytes());
    }
    File::options().write(true).open(path).unwrap().write_all_at(&batch, position).unwrap();
}

#[test(guarantee = "The records before a corrupt batch are still delivered")]
fn records_before_an_unreadable_batch_are_committed() {
    let task = CopyTask::new(1);
    let mut gzip = Writer::start(&task.source, "gzip", None).unwrap();
    for path in ["batch", "librdkafka"] {
        let topics = [(format!("{path}-checksum"), false), (format!("{path}-body"), true)];
        for (topic, keeps_checksum_valid) in &topics {
            fill(&task.source, topic, 1, 5);
            let position = fs::metadata(task.source.log_file(topic, 0)).unwrap().len();
            gzip.send(topic, &[record_in(0, "unreadable")]).unwrap();
            damage_batch(&task.source, topic, position, *keeps_checksum_valid);
        }
        let lines = format!("shards: 2\ndataPath: {path}\ntopics: [{{match: ['{path}-*']}}]");
        task.cluster.apply(task.document(&lines), "--start");
        for (topic, _) in &topics {
            task.wait_for_problem(&format!("--to {topic}/0=OFFSET"));
            until("the earlier records are visible", || task.target.values(topic).len() >= 5);
            assert_eq!(task.target.values(topic).len(), 5, "{topic}");
        }
        task.pause();
        task.run("delete --yes");
    }
}

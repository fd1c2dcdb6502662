//! Copy tests that run on the shared brokers: conflicts between tasks, and options that affect the
//! output.

use std::thread;

use tidewire_cluster_tests::kafka;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::oracle::CopyProof;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::task::CopyDocument;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::copy_options::until;
use crate::copy_problems::problem;
use crate::error_reporting::{assert_cli_fails, assert_precheck_fails};
use crate::source_options::start;
use crate::target_failures::acl_broker;
use crate::task_fixture::{TIMEOUT, cluster};

#[test]
fn rejects_loop_or_collision_and_names_conflicting_task() {
    kafka().create_topic("ring", 1, &[]).unwrap();
    let (first, second) = (&kafka().bootstrap(), &acl_broker().bootstrap());
    let lines = "shards: 1\ntopics: [{match: [ring]}]";
    let forward = CopyDocument { name: "forth", source: first, target: second, lines };
    start(forward.name, &forward.yaml(), &[]);
    let duplicate = CopyDocument { name: "again", ..forward };
    assert_precheck_fails(
        cluster(),
        &duplicate.yaml(),
        "topic_collision",
        &["task forth writes to ring too"],
    );

    // The reverse task reaches the same clusters through different addresses.
    let (first, second) = (&kafka().inner_bootstrap(), &acl_broker().inner_bootstrap());
    let back = CopyDocument { name: "back", source: second, target: first, lines };
    let file = cluster().document(back.name, &back.yaml()).unwrap();
    let apply = ["task", "apply", "-f", file.to_str().unwrap(), "--start"];
    assert_cli_fails(cluster(), &apply, 5, &["precheck failed at loop\n", "(task forth)"]);
    for task in [back.name, forward.name] {
        cluster().cli_ok(&["task", "delete", task]).unwrap();
    }
}

/// Neither task has its cluster IDs recorded when the other's precheck runs.
#[test]
fn rejects_loop_between_concurrently_started_tasks() {
    kafka().create_topic("duel", 1, &[]).unwrap();
    acl_broker().create_topic("duel", 1, &[]).unwrap();
    let lines = "shards: 1\ntopics: [{match: [duel]}]";
    let routes = [
        ("duel-forth", kafka().bootstrap(), acl_broker().bootstrap()),
        ("duel-back", acl_broker().inner_bootstrap(), kafka().inner_bootstrap()),
    ];
    let files = routes.each_ref().map(|(name, source, target)| {
        let document = CopyDocument { name, source, target, lines };
        cluster().document(name, &document.yaml()).unwrap()
    });
    let codes = thread::scope(|scope| {
        let starts = files.each_ref().map(|file| {
            let apply = ["task", "apply", "-f", file.to_str().unwrap(), "--start"];
            scope.spawn(move || cluster().cli(&apply).unwrap().code)
        });
        starts.map(|start| start.join().unwrap())
    });
    assert!(codes.contains(&5), "{codes:?}");
    for (name, ..) in routes {
        cluster().cli_ok(&["task", "delete", name]).unwrap();
    }
}

/// Delayed fetches lead to fewer transactions, which the test counts by their commit markers.
#[test]
#[ignore = "long"]
fn source_fetch_properties_reach_the_consumer() {
    kafka().create_topic("held", 1, &[]).unwrap();
    let (source, target) = (&kafka().bootstrap(), &acl_broker().bootstrap());
    let held_back = "properties: {fetch.min.bytes: 1000000, fetch.wait.max.ms: 3000}";
    let copies = [("at-once", ""), ("held-back", held_back)];
    for (name, source_options) in copies {
        let lines = &format!("shards: 1\ntopics: [{{match: [held], rename: {name}}}]");
        let document = CopyDocument { name, source, target, lines };
        start(name, &document.yaml_with(source_options, ""), &[]);
    }
    let load = CopyLoad::start(kafka(), "held", 1, 10).unwrap();
    until("50 records are written", || load.written() >= 50);
    let written = load.finish().unwrap();
    let [at_once, held_back] = copies.map(|(name, _)| {
        cluster().wait(name, "caught-up", TIMEOUT).unwrap();
        let end: u64 = acl_broker().end_offsets(name).unwrap().stable.values().sum();
        cluster().cli_ok(&["task", "delete", name]).unwrap();
        end - written
    });
    assert!(
        2 * held_back < at_once,
        "{held_back} transactions with delayed fetches, {at_once} without"
    );
}

/// A compacted target topic rejects records without a key.
#[test]
fn rejected_record_blocks_partition_until_target_is_repaired() {
    let name = "refusing";
    kafka().create_topic(name, 1, &[]).unwrap();
    let (source, target) = (&kafka().bootstrap(), &acl_broker().bootstrap());
    let lines = "shards: 1\ntopics: [{match: [refusing]}]";
    start(name, &CopyDocument { name, source, target, lines }.yaml(), &[]);
    acl_broker().alter_topic_config(name, &[("cleanup.policy", Some("compact"))]).unwrap();
    let mut writer = Writer::start(kafka(), "none", None).unwrap();
    let written = writer.send(name, &[ProducerRecord::value("no key")]).unwrap().len();
    let blocked = problem(cluster(), name, "the record at offset 0 has no key").to_string();
    assert!(blocked.contains("set cleanup.policy=delete"), "{blocked}");
    assert_eq!(cluster().task(name).unwrap()["health"], "degraded");
    acl_broker().alter_topic_config(name, &[("cleanup.policy", None)]).unwrap();
    cluster().wait(name, "caught-up", TIMEOUT).unwrap();
    assert_eq!(Reader::all(acl_broker(), &[name]).unwrap().len(), written);
    cluster().cli_ok(&["task", "delete", name]).unwrap();
}

/// One topic uses `LogAppendTime`; the other is named like an internal topic.
#[test]
fn preserves_log_append_time_and_copies_named_internal_topic() {
    let stamped = [("message.timestamp.type", "LogAppendTime")];
    kafka().create_topic("stamped", 2, &stamped).unwrap();
    kafka().create_topic("__audit", 1, &[]).unwrap();
    let mut writer = Writer::start(kafka(), "lz4", None).unwrap();
    let long_ago = |number: usize| ProducerRecord {
        timestamp: Some(1_000_000),
        ..ProducerRecord::value(format!("{number}"))
    };
    let records: Vec<_> = (0..50).map(long_ago).collect();
    let (source, target) = (&kafka().bootstrap(), &acl_broker().bootstrap());
    let lines = "shards: 1\ntopics: [{match: [stamped, __audit]}]";
    start("stamps", &CopyDocument { name: "stamps", source, target, lines }.yaml(), &[]);
    for topic in ["stamped", "__audit"] {
        writer.send(topic, &records).unwrap();
    }
    cluster().wait("stamps", "caught-up", TIMEOUT).unwrap();
    let mut proof = CopyProof::default();
    for topic in ["stamped", "__audit"] {
        let [originals, copies] =
            [kafka(), acl_broker()].map(|end| Reader::all(end, &[topic]).unwrap());
        let has_producer_time = originals.iter().all(|record| record.timestamp == 1_000_000);
        assert_eq!(has_producer_time, topic == "__audit", "unexpected timestamp type in {topic}");
        proof.compare(topic, &originals, &copies);
    }
    assert!(proof.holds() && proof.copies == 100, "{proof}");
    cluster().cli_ok(&["task", "delete", "stamps"]).unwrap();
}

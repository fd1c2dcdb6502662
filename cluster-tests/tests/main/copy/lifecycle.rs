//! Copy task lifecycle: adding and removing topics, rebalancing onto a new node, termination and
//! deletion.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_cluster_tests::fault_target::FaultTarget as _;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::writer::{ProducerRecord, Writer};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Rebalancing starts once the cluster has been stable for 30 seconds, and moves one shard at a
/// time.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(180);

fn apply(fixture: &CopyFixture, topics: &str) {
    let lines = format!("shards: 2\ntopics: [{{match: [{topics}]}}]");
    let file = fixture.cluster.document("changed", &fixture.document(&lines)).unwrap();
    fixture.cluster.cli_ok(&["task", "apply", "-f", file.to_str().unwrap()]).unwrap();
}

#[test]
#[ignore = "long"]
fn add_and_remove_topics_then_terminate_and_delete() {
    let fixture = CopyFixture::start(1, 1).unwrap();
    let mut writer = Writer::start(&fixture.source, "none", None).unwrap();
    let mut write = |topic: &str, prefix: &str| {
        let records: Vec<_> =
            (0..20).map(|it| ProducerRecord::value(format!("{prefix} {it}"))).collect();
        writer.send(topic, &records).unwrap();
    };
    for topic in ["orders", "clicks"] {
        fixture.source.create_topic(topic, 2, &[]).unwrap();
        write(topic, "before");
    }
    fixture.copy("shards: 2\ntopics: [{match: [orders]}]").unwrap();
    fixture.prove(&["orders"], str::to_owned).unwrap();

    apply(&fixture, "orders, clicks");
    fixture.prove(&["orders", "clicks"], str::to_owned).unwrap();
    apply(&fixture, "clicks");
    fixture.wait_settled(None, TIMEOUT).unwrap();
    write("orders", "after");
    write("clicks", "after");
    assert_eq!(
        fixture.prove(&["clicks"], str::to_owned).unwrap(),
        40,
        "the remaining topic must keep its position"
    );
    let left = Reader::all(&fixture.target, &["orders"]).unwrap();
    assert_eq!(left.len(), 20, "a removed topic must not be copied");
    let history = fixture.cluster.json(&["task", "history", COPY]).unwrap();
    let added = history.pointer("/revisions/1/changes/0/new").unwrap();
    let left = history.pointer("/revisions/2/changes/0/old").unwrap();
    assert_eq!((added.as_str(), left.as_str()), (Some("clicks"), Some("orders")), "{history}");

    fixture.cluster.cli_ok(&["task", "terminate", COPY]).unwrap();
    fixture.cluster.wait(COPY, "Terminated", TIMEOUT).unwrap();
    for verb in ["start", "resume"] {
        let refused = fixture.cluster.cli(&["task", verb, COPY]).unwrap();
        assert!(refused.code == 4 && refused.stderr.contains("delete"), "{refused:?}");
    }
    fixture.cluster.cli_ok(&["task", "delete", COPY, "--yes"]).unwrap();
    let is_deleted = || fixture.cluster.cli(&["task", "get", COPY]).unwrap().code == 3;
    let deadline = Instant::now() + TIMEOUT;
    while !is_deleted() {
        assert!(Instant::now() < deadline, "timed out waiting for the task to be deleted");
        thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(
        Reader::all(&fixture.target, &["clicks"]).unwrap().len(),
        40,
        "deleting the task must keep the target topics"
    );
}

#[test]
#[ignore = "long"]
fn shards_rebalance_onto_new_node_under_load() {
    let mut fixture = CopyFixture::start(1, 3).unwrap();
    let new_node = fixture.cluster.nodes()[2].clone();
    process::signal(new_node.pid, Signal::KILL).unwrap();
    fixture.source.create_topic("orders", 12, &[]).unwrap();
    fixture.copy("shards: 6").unwrap();
    fixture.wait_settled(Some(&new_node.name), TIMEOUT).unwrap();
    let load = CopyLoad::start(&fixture.source, "orders", 12, 600).unwrap();

    fixture.cluster.restart(&new_node.name).unwrap();
    let deadline = Instant::now() + REBALANCE_TIMEOUT;
    let shards_on_new_node = |fixture: &CopyFixture| {
        // A shard has no owner while it is being moved.
        let shards = fixture.shards().unwrap_or_default();
        shards.iter().filter(|shard| shard.node == new_node.name).count()
    };
    while shards_on_new_node(&fixture) < 2 {
        assert!(Instant::now() < deadline, "{:?}", fixture.shards());
        thread::sleep(Duration::from_millis(500));
    }
    fixture.wait_settled(None, TIMEOUT).unwrap();
    let owners: BTreeSet<_> = fixture.shards().unwrap().into_iter().map(|it| it.node).collect();
    assert_eq!(owners.len(), 3, "every node must own a shard");
    let written = load.finish().unwrap();
    assert_eq!(fixture.prove(&["orders"], str::to_owned).unwrap(), written);
}

//! Node failures during the first start of a copy task. The start offsets must be chosen only once,
//! and existing target data deleted only once.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_cluster_tests::fault_target::FaultTarget as _;
use tidewire_cluster_tests::faults::{kill_node, wait_blocked_at};
use tidewire_testbed::process::{self, Signal};

use crate::copy_topic_changes::{values, write};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the timeout after which a frozen owner is replaced.
const FREEZE_DURATION: Duration = Duration::from_secs(6);

/// Starts the task without waiting for it to stream, because its owner blocks at a fault point.
fn start_without_waiting(fixture: &CopyFixture, lines: &str) {
    let file = fixture.cluster.document("first", &fixture.document(lines)).unwrap();
    fixture.cluster.cli_ok(&["task", "apply", "-f", file.to_str().unwrap(), "--start"]).unwrap();
}

#[test]
#[ignore = "long"]
fn at_least_once_keeps_start_offsets_when_first_owner_dies() {
    let mut fixture = CopyFixture::start(1, 2).unwrap();
    fixture.source.create_topic("orders", 1, &[]).unwrap();
    write(&fixture.source, "orders", "before", 0..5);
    let lines = "shards: 1\ndelivery: at_least_once\nstart: latest\nexistingData: append";
    fixture.copy(lines).unwrap();
    fixture.points.arm("before_flush").unwrap();
    let mut written = write(&fixture.source, "orders", "first", 0..20);
    let blocked = wait_blocked_at(&fixture, "before_flush").unwrap();
    kill_node(&mut fixture, &blocked).unwrap();
    written.extend(write(&fixture.source, "orders", "then", 0..20));
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    let copied: BTreeSet<_> = values(&fixture.target, "orders").into_iter().collect();
    assert_eq!(copied, written.into_iter().collect());
}

#[test]
#[ignore = "long"]
fn at_least_once_stale_first_owner_deletes_no_copied_records() {
    let fixture = CopyFixture::start(1, 2).unwrap();
    fixture.source.create_topic("orders", 1, &[]).unwrap();
    fixture.target.create_topic("orders", 1, &[]).unwrap();
    write(&fixture.target, "orders", "of the past", 0..5);
    let written = write(&fixture.source, "orders", "wanted", 0..20);
    fixture.points.arm("before_claim").unwrap();
    start_without_waiting(&fixture, "shards: 1\ndelivery: at_least_once\nexistingData: rewrite");
    let blocked = wait_blocked_at(&fixture, "before_claim").unwrap();
    process::signal(blocked.pid, Signal::STOP).unwrap();
    fixture.wait_settled(Some(&blocked.name), TIMEOUT).unwrap();
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    thread::sleep(FREEZE_DURATION);
    assert_eq!(process::state_of(blocked.pid), Some('T'), "{} was not frozen", blocked.name);
    fixture.points.release("before_claim").unwrap();
    process::signal(blocked.pid, Signal::CONT).unwrap();
    // Give the node time to attempt the interrupted operation.
    thread::sleep(Duration::from_secs(4));
    assert_eq!(values(&fixture.target, "orders"), written);
}

/// The claim records the start offsets and the data to delete. Each owner is killed one step later
/// than its predecessor.
#[test]
#[ignore = "long"]
fn copy_initializes_once_despite_successive_owner_crashes() {
    let steps = ["before_claim", "after_claim", "before_end_txn", "after_end_txn"];
    // One extra node survives to run the task.
    let fixture = CopyFixture::start(1, steps.len() + 1).unwrap();
    fixture.source.create_topic("orders", 1, &[]).unwrap();
    fixture.target.create_topic("orders", 1, &[]).unwrap();
    write(&fixture.source, "orders", "before", 0..5);
    write(&fixture.target, "orders", "of the past", 0..5);
    steps.iter().for_each(|step| fixture.points.arm(step).unwrap());
    start_without_waiting(&fixture, "shards: 1\nstart: latest\nexistingData: rewrite");
    let mut written = Vec::new();
    for step in steps {
        let blocked = wait_blocked_at(&fixture, step).unwrap();
        if step == "after_claim" {
            written = write(&fixture.source, "orders", "first", 0..20);
        }
        process::signal(blocked.pid, Signal::KILL).unwrap();
    }
    written.extend(write(&fixture.source, "orders", "then", 0..20));
    fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    assert_eq!(values(&fixture.target, "orders"), written);
}

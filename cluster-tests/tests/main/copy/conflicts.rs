//! Tasks that would form a loop, or write to the same topic.

use std::thread;

use tidewire_cluster_tests::prelude::*;

use super::{shared_document, start_shared};

/// The reverse of [`shared_document`]. It reaches the same clusters through different addresses.
fn reversed(topic: &str) -> Document {
    shared_document(topic, acl_broker())
        .with(&format!("name: {topic}-back"))
        .brokers("source", &acl_broker().inner_bootstrap())
        .brokers("target", &kafka().inner_bootstrap())
}

fn start_command(document: Document) -> String {
    format!("task apply -f {} --start", cluster().file(document))
}

#[test(main_path, guarantee = "The precheck rejects loops, and two tasks that write to one topic")]
fn rejects_loop_or_collision_and_names_conflicting_task() {
    kafka().create_topic("ring", 1, &[]).unwrap();
    let document = shared_document("ring", acl_broker());
    let task = start_shared("ring", document.clone());
    let duplicate = document.with("name: ring-again");
    cluster().assert_precheck_fails(
        duplicate,
        "topic_collision",
        &["task ring writes to ring too"],
    );
    let fragments = ["why: loop failed", "(task ring)"];
    let refusal = cluster().exits(&start_command(reversed("ring")), 5, &fragments).stderr;
    assert_eq!(refusal.matches("why:").count(), 1, "{refusal}");
    cluster().run("task delete ring-back");
    task.run("delete");
}

/// Neither task has its cluster IDs recorded when the other's precheck runs.
#[test]
fn rejects_loop_between_concurrently_started_tasks() {
    kafka().create_topic("duel", 1, &[]).unwrap();
    acl_broker().create_topic("duel", 1, &[]).unwrap();
    let commands = [shared_document("duel", acl_broker()), reversed("duel")].map(start_command);
    let starts = commands.map(|line| thread::spawn(move || cluster().output(&line).code));
    let codes = starts.map(|start| start.join().unwrap());
    assert!(codes.contains(&5), "{codes:?}");
    cluster().run("task delete duel");
    cluster().run("task delete duel-back");
}

//! Resharding a copy task under load. Every partition moves to a new shard, and each record is
//! copied once.

use std::collections::BTreeSet;
use std::ops::Range;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::copy_load::CopyLoad;

use super::FREEZE;

const TOPICS: [&str; 2] = ["orders", "clicks"];
const PARTITIONS: u32 = 5;

/// Starts a task with two shards, and a producer for each topic.
fn start(lines: &str) -> (CopyTask, [CopyLoad; 2]) {
    let task = super::for_freezes(3);
    let loads = TOPICS.map(|topic| {
        task.source.create_topic(topic, PARTITIONS, &[]).unwrap();
        CopyLoad::start(&task.source, topic, PARTITIONS, 25).unwrap()
    });
    task.start(&format!("shards: 2\n{lines}"));
    task.wait_for_more_records().unwrap();
    (task, loads)
}

/// Stops the producers, and returns the number of records.
fn finish(loads: [CopyLoad; 2]) -> u64 {
    loads.into_iter().map(|load| load.finish().unwrap()).sum()
}

/// Changes the number of shards, waits until they have these numbers, and returns the task's
/// status.
#[track_caller]
fn reshard(task: &CopyTask, numbers: Range<u32>, lines: &str) -> Value {
    task.update(&format!("shards: {}\n{lines}", numbers.len()));
    let expected = Vec::from_iter(numbers.map(|number| json!(format!("mirror/{number}"))));
    task.wait_for(|status| items(&status["shards"]).map(|shard| &shard["id"]).eq(&expected))
}

/// Waits until all partitions are being copied, on nodes other than `excluded`.
#[track_caller]
fn wait_copying(task: &CopyTask, excluded: Option<&str>) {
    task.wait_settled(excluded).unwrap();
    until("the shards have all partitions", || {
        let partitions: usize = task.shards()?.iter().map(|shard| shard.partitions.len()).sum();
        anyhow::Ok(partitions == TOPICS.len() * PARTITIONS as usize)
    });
    task.wait_for_more_records().unwrap();
}

/// Reshards while a node is frozen at `point`, and wakes it once the new shards are copying. The
/// node owns an old shard, or is the first owner of a new one.
fn reshard_with_frozen_owner(task: &CopyTask, point: &str, numbers: Range<u32>) {
    task.cluster.points.arm(point).unwrap();
    // Only the new shards reach `before_claim`.
    let is_new = point == "before_claim";
    if is_new {
        reshard(task, numbers.clone(), "");
    }
    let blocked = faults::wait_blocked_at(task, point).unwrap();
    process::signal(blocked.pid, Signal::STOP).unwrap();
    let since = Instant::now();
    if !is_new {
        reshard(task, numbers, "");
    }
    wait_copying(task, Some(&blocked.name));
    let rest = FREEZE.saturating_sub(since.elapsed());
    faults::freeze(task, &blocked, rest, || task.cluster.points.release(point)).unwrap();
    wait_copying(task, None);
}

#[test(main_path, guarantee = "Resharding copies each record once")]
fn reshard_with_frozen_owners_preserves_exactly_once() {
    let (task, loads) = start("");
    reshard_with_frozen_owner(&task, "before_end_txn", 2..7);
    reshard_with_frozen_owner(&task, "after_end_txn", 7..10);
    reshard_with_frozen_owner(&task, "before_claim", 10..14);
    assert_eq!(finish(loads), task.prove(&TOPICS));
    let history = task.query("history");
    let actions = items(&history["actions"]).filter_map(|it| it["action"].as_str());
    let reshards = Vec::from_iter(actions.filter_map(|it| it.strip_prefix("reshard ")));
    assert_eq!(reshards, ["from 2 to 5", "from 5 to 3", "from 3 to 4"]);
    task.wait_for_log(&["inherited the offsets of"]);

    // Deleting the task removes the position records of all current and earlier shards.
    let show = format!("positions show --brokers {}", task.target.bootstrap());
    assert_eq!(items(&task.cluster.query(&show)).count(), 14);
    task.run("delete --yes");
    assert_eq!(task.cluster.query(&show), json!([]));
}

#[test]
fn reshard_while_paused_keeps_positions() {
    let (task, loads) = start("");
    task.pause();
    assert_eq!(reshard(&task, 2..7, "")["phase"], "Paused");
    reshard(&task, 7..10, "");
    task.resume();
    wait_copying(&task, None);

    // With several shards, `task move` needs a shard number. Without one, the error suggests it.
    let unnamed = task.output("move --to node-2");
    assert!(unnamed.code != 0 && unnamed.stderr.contains("mirror/7"), "{unnamed:?}");
    task.cluster.run("task move mirror/7 --to node-2");
    task.wait_for(|status| status["shards"][0]["node"] == "node-2");
    wait_copying(&task, None);
    let written = finish(loads);
    assert_eq!(task.prove(&TOPICS), written);

    // A recreated target topic has lost the old shards' records. A rewind must refill it, even
    // though no new shard has copied to it.
    task.pause();
    task.target.delete_topic("clicks").unwrap();
    task.target.create_topic("clicks", PARTITIONS, &[]).unwrap();
    reshard(&task, 10..12, "");
    task.resume();
    assert_mentions(&task.pause_when_blocked(), &["topic clicks", "deleted and recreated"]);
    task.run("rewind --to clicks=earliest --yes");
    task.resume();
    assert_eq!(task.prove(&TOPICS), written);
}

#[test]
fn at_least_once_reshard_survives_owner_kill() {
    let delivery = "delivery: at_least_once";
    let (task, loads) = start(delivery);
    let victim = task.settled_owner().unwrap().name;
    task.update(&format!("shards: 5\n{delivery}"));
    task.cluster.kill(&victim).unwrap();
    // The first document is unchanged, so only the wait remains of that step.
    for numbers in [2..7, 7..10] {
        reshard(&task, numbers, delivery);
        wait_copying(&task, Some(&victim));
    }
    let written = finish(loads);
    task.catch_up();
    let [source, target] = [&task.source, &task.target].map(|kafka| {
        let records = Reader::all(kafka, &TOPICS).unwrap().into_iter();
        BTreeSet::from_iter(records.map(|it| (it.topic, it.partition, it.value)))
    });
    assert_eq!(source.len() as u64, written);
    assert!(source == target, "{} records, {} copies", source.len(), target.len());
}

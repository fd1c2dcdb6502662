//! Follows docs/guides/cutover.md with live clients, and kills a node during the cutover.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use tidewire_cluster_tests::prelude::*;

use super::{consume, record_in};

const PAGE: &str = include_str!("../../../../docs/guides/cutover.md");
const TOPICS: [&str; 2] = ["orders", "payments-eu"];
const PARTITIONS: u32 = 3;

/// Returns the first block of this language after a heading.
fn block(heading: &str, language: &str) -> &'static str {
    let section = PAGE.split_once(&format!("## {heading}\n")).unwrap().1;
    section.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

/// Runs the commands of a section, which must succeed, and returns their output.
fn run(cluster: &TestCluster, heading: &str) -> String {
    let run = |line: &str| {
        let arguments = line.strip_prefix("tidewire ").unwrap().split(' ');
        let output = cluster.command().args(arguments).current_dir(cluster.folder()).output();
        let output = output.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{line}: {text}");
        text
    };
    block(heading, "sh").lines().map(run).collect()
}

/// Writes a transaction to every partition in each round, and aborts each fourth. Returns one
/// topic's committed values.
fn produce(writer: &mut Writer, prefix: &str, rounds: impl Iterator<Item = u32>) -> Vec<String> {
    let mut committed = Vec::new();
    for round in rounds {
        let value = |partition| format!("{prefix} {round}/{partition}");
        let records = Vec::from_iter((0..PARTITIONS).map(|it| record_in(it, value(it))));
        writer.begin().unwrap();
        for topic in TOPICS {
            writer.send(topic, &records).unwrap();
        }
        // A producer that stalls with an open transaction does not look stopped.
        thread::sleep(Duration::from_millis(150));
        if round % 4 == 1 {
            writer.abort().unwrap();
        } else {
            writer.commit().unwrap();
            committed.extend((0..PARTITIONS).map(value));
        }
    }
    committed
}

/// Runs `steps` while a producer writes and the group `shop-behind` reads. Returns the values that
/// were written and those that were read, which are fewer.
fn with_live_clients(source: &Broker, steps: impl FnOnce() + Send) -> (Vec<String>, Vec<String>) {
    let mut writer = Writer::start(source, "lz4", Some("shop")).unwrap();
    // Verification is inconclusive if a partition's first records arrive after the task has caught
    // up.
    let mut written = produce(&mut writer, "first", 0..1);
    let are_steps_done = AtomicBool::new(false);
    let (live, read) = thread::scope(|scope| {
        let consumer = scope.spawn(|| {
            let polls = (0..).take_while(|_| !are_steps_done.load(Ordering::Relaxed));
            Vec::from_iter(polls.flat_map(|_| consume(source, "shop-behind", "orders", 10)))
        });
        let steps = scope.spawn(steps);
        let rounds = (0..).take_while(|_| {
            are_steps_done.store(steps.is_finished(), Ordering::Relaxed);
            !consumer.is_finished()
        });
        (produce(&mut writer, "old", rounds), consumer.join().unwrap())
    });
    written.extend(live);
    written.extend(produce(&mut writer, "last", 0..1));
    assert!(!read.is_empty() && read.len() < written.len());
    (written, read)
}

#[test(
    main_path,
    guarantee = "Groups read each record once across the guide's cutover, which survives the loss \
                 of a node"
)]
fn groups_read_each_record_once_across_a_cutover_that_loses_a_node() {
    let CopyTask { source, target, cluster } = &CopyTask::new(2);
    let task = (cluster, "move");
    TOPICS.iter().for_each(|topic| source.create_topic(topic, PARTITIONS, &[]).unwrap());
    let document = block("1. Copy", "yaml").replace("old:9092", &source.bootstrap());
    let document = document.replace("new:9092", &target.bootstrap());
    fs::write(cluster.folder().join("move.yaml"), document).unwrap();

    let (mut written, behind) = with_live_clients(source, || {
        run(cluster, "1. Copy");
        run(cluster, "2. Verify");
        // The live producer can stall between two transactions, and would then look stopped.
        let mut writer = Writer::start(source, "none", Some("shop-open")).unwrap();
        writer.begin().unwrap();
        writer.send("payments-eu", &[ProducerRecord::value("aborted")]).unwrap();
        task.exits("cutover", 4, &["stop its producers"]);
        writer.abort().unwrap();
    });
    let drained = consume(source, "shop-drained", "payments-eu", written.len());
    assert_mentions(&run(cluster, "3. Stop the clients"), &["Nothing prevents the cutover"]);

    cluster.points.arm("cutover_translate").unwrap();
    let report = thread::scope(|scope| {
        let cutover = scope.spawn(|| run(cluster, "4. Cut over"));
        let node = faults::wait_blocked_at(&task, "cutover_translate").unwrap();
        let status = task.status();
        cluster.kill(&node.name).unwrap();
        assert_eq!(status["heldTopics"]["orders"], "cutting_over");
        assert!(items(&status["shards"]).any(|shard| shard["node"] == *node.name));
        cutover.join().unwrap()
    });
    assert_mentions(&report, &[&format!("bootstrap.servers={}", target.bootstrap())]);
    assert!(!report.contains("warning"), "{report}");
    task.wait("Paused");
    let audit = cluster.run("audit");
    assert_mentions(&audit, &["complete cutover of orders, payments-eu: orders/0 at "]);

    written.extend(produce(&mut Writer::start(target, "lz4", Some("shop")).unwrap(), "new", 0..5));
    written.sort();
    // A partition in which a group has committed nothing starts at its beginning on both clusters.
    for (group, topic, mut read) in [
        (("shop-behind", true), "orders", behind),
        (("shop-drained", false), "payments-eu", drained),
    ] {
        let rest = Reader::as_group(target, group, topic, written.len() - read.len()).unwrap();
        read.extend(rest.iter().map(Record::text));
        read.sort();
        assert_eq!(read, written, "{group:?}");
    }
    assert!(!run(cluster, "5. Start the clients").contains("warning"));
}

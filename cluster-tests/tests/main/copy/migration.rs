//! Follows docs/guides/cutover.md with live clients, and kills a node during the cutover.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tidewire_cluster_tests::copy::CopyFixture;
use tidewire_cluster_tests::faults::wait_blocked_at;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::Kafka;
use tidewire_testbed::writer::{ProducerRecord, Writer};

const PAGE: &str = include_str!("../../../docs/guides/cutover.md");
const TOPICS: [&str; 2] = ["orders", "payments-eu"];
const PARTITIONS: u32 = 3;

/// Returns the first block of this language after a heading.
fn block(heading: &str, language: &str) -> &'static str {
    let section = PAGE.split_once(&format!("## {heading}\n")).unwrap().1;
    section.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

/// Runs the commands of a section, which must succeed, and returns their output.
fn run(fixture: &CopyFixture, heading: &str) -> String {
    let run = |line: &str| {
        let mut command = fixture.cluster.command();
        let arguments = line.strip_prefix("tidewire ").unwrap().split(' ');
        let output =
            command.args(arguments).current_dir(fixture.cluster.folder()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{line}: {text}");
        text
    };
    block(heading, "sh").lines().map(run).collect()
}

/// Writes transactions to every partition and aborts each fourth. Returns one topic's committed values.
fn produce(kafka: &Kafka, prefix: &str, mut continues: impl FnMut(u32) -> bool) -> Vec<String> {
    let mut writer = Writer::start(kafka, "lz4", Some("shop")).unwrap();
    let mut committed = Vec::new();
    for round in (0..).take_while(|round| continues(*round)) {
        let value = |partition| format!("{prefix} {round}/{partition}");
        let record =
            |partition| ProducerRecord { partition, ..ProducerRecord::value(value(partition)) };
        writer.begin().unwrap();
        for topic in TOPICS {
            writer.send(topic, &(0..PARTITIONS).map(record).collect::<Vec<_>>()).unwrap();
        }
        if round % 4 == 1 {
            writer.abort().unwrap();
        } else {
            writer.commit().unwrap();
            committed.extend((0..PARTITIONS).map(value));
        }
        thread::sleep(Duration::from_millis(50));
    }
    committed
}

fn sorted_values(records: Vec<Record>) -> Vec<String> {
    let mut values: Vec<_> =
        records.into_iter().map(|it| String::from_utf8(it.value.unwrap()).unwrap()).collect();
    values.sort();
    values
}

/// Sets a flag when it is dropped, so that a failed assertion also stops the clients.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "long"]
fn groups_read_each_record_once_across_a_cutover_that_loses_a_node() {
    let fixture = CopyFixture::start(1, 2).unwrap();
    let (source, target) = (&fixture.source, &fixture.target);
    TOPICS.iter().for_each(|topic| source.create_topic(topic, PARTITIONS, &[]).unwrap());
    let document = block("1. Copy", "yaml").replace("old:9092", &source.bootstrap());
    fs::write(
        fixture.cluster.folder().join("move.yaml"),
        document.replace("new:9092", &target.bootstrap()),
    )
    .unwrap();

    let (producers_stop, consumers_stop) = (AtomicBool::new(false), AtomicBool::new(false));
    let (mut written, mut behind) = thread::scope(|scope| {
        let (stop_producers, stop_consumers) =
            (StopOnDrop(&producers_stop), StopOnDrop(&consumers_stop));
        let producer =
            scope.spawn(|| produce(source, "old", |_| !producers_stop.load(Ordering::Relaxed)));
        let consumer = scope.spawn(|| {
            let polls = (0..).take_while(|_| !consumers_stop.load(Ordering::Relaxed));
            polls
                .flat_map(|_| {
                    Reader::as_group(source, ("shop-behind", true), "orders", 10).unwrap()
                })
                .collect::<Vec<_>>()
        });
        run(&fixture, "1. Copy");
        run(&fixture, "2. Verify");
        let refused = fixture.cluster.cli(&["task", "cutover", "move"]).unwrap();
        assert!(refused.code == 4 && refused.stderr.contains("stop its producers"), "{refused:?}");
        drop(stop_consumers);
        let read = consumer.join().unwrap();
        drop(stop_producers);
        (producer.join().unwrap(), read)
    });
    assert!(!behind.is_empty() && behind.len() < written.len());
    let mut drained =
        Reader::as_group(source, ("shop-drained", true), "payments-eu", written.len()).unwrap();
    assert!(run(&fixture, "3. Stop the clients").contains("Nothing prevents the cutover"));

    fixture.points.arm("cutover_translate").unwrap();
    let report = thread::scope(|scope| {
        let cutover = scope.spawn(|| run(&fixture, "4. Cut over"));
        let node = wait_blocked_at(&fixture, "cutover_translate").unwrap();
        let task = fixture.cluster.task("move").unwrap();
        assert_eq!(task["heldTopics"]["orders"], "cutting_over");
        assert!(task["shards"].as_array().unwrap().iter().any(|shard| shard["node"] == *node.name));
        process::signal(node.pid, Signal::KILL).unwrap();
        cutover.join().unwrap()
    });
    assert!(report.contains(&format!("bootstrap.servers={}", target.bootstrap())), "{report}");
    assert!(!report.contains("warning"), "{report}");
    fixture.cluster.wait("move", "Paused", Duration::from_secs(60)).unwrap();
    let audit = fixture.cluster.cli_ok(&["audit"]).unwrap();
    assert!(audit.contains("complete cutover of orders, payments-eu: orders/0 at "), "{audit}");

    written.extend(produce(target, "new", |round| round < 5));
    written.sort();
    // A partition in which the group has committed nothing starts at its beginning on both clusters.
    behind.extend(
        Reader::as_group(target, ("shop-behind", true), "orders", written.len() - behind.len())
            .unwrap(),
    );
    drained.extend(
        Reader::as_group(
            target,
            ("shop-drained", false),
            "payments-eu",
            written.len() - drained.len(),
        )
        .unwrap(),
    );
    assert_eq!(sorted_values(behind), written);
    assert_eq!(sorted_values(drained), written);
    assert!(!run(&fixture, "5. Start the clients").contains("warning"));
}

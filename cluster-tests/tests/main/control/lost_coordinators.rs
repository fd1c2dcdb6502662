//! A task that is applied again after the loss of all coordinator data skips nothing silently.

use std::ops::RangeInclusive;

use postgres::Client;
use serde_json::Value;
use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::task::{CopyDocument, TaskDocument};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::error_reporting::assert_cli_fails;
use crate::task_fixture::{TABLE, TIMEOUT};

const ITEM: &str = "earlier_position";

pub(crate) fn empty_cluster() -> Cluster {
    Cluster::start(ClusterOptions { coordinators: 1, nodes: 1, ..ClusterOptions::default() })
        .unwrap()
}

/// Lets a task catch up, then replaces its cluster with an empty one.
fn lose(cluster: Cluster, task: &str) -> Cluster {
    cluster.wait(task, "caught-up", TIMEOUT).unwrap();
    drop(cluster);
    empty_cluster()
}

/// Asserts that the task is refused with an overridable failure, and returns the remedy.
pub(crate) fn remedy(cluster: &Cluster, name: &str, yaml: &str) -> String {
    let file = cluster.document(name, yaml).unwrap();
    assert_cli_fails(
        cluster,
        &["task", "apply", "-f", file.to_str().unwrap(), "--start"],
        5,
        &[ITEM],
    );
    let output = cluster.cli(&["task", "precheck", name, "-o", "json"]).unwrap();
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    let item =
        report["items"].as_array().unwrap().iter().find(|item| item["name"] == ITEM).unwrap();
    assert!(item["result"] == "fail" && item["overridable"] == true, "{item}");
    item["remedy"].as_str().unwrap().to_owned()
}

fn quoted(remedy: &str) -> impl Iterator<Item = &str> {
    remedy.split('`').skip(1).step_by(2)
}

/// Puts the keys that a remedy quotes into a document.
pub(crate) fn amend(yaml: &str, remedy: &str) -> String {
    let keys = quoted(remedy).filter_map(|line| line.split_once(": "));
    keys.fold(yaml.to_owned(), |yaml, (key, value)| match key.strip_prefix("source.") {
        Some(key) => yaml.replace("source:\n", &format!("source:\n  {key}: {value}\n")),
        None => {
            let others: Vec<_> = yaml.lines().filter(|line| !line.starts_with(key)).collect();
            format!("{key}: {value}\n{}\n", others.join("\n"))
        }
    })
}

/// Creates a database and a topic called `name`, and returns a connection and the task's document.
pub(crate) fn postgres_task(name: &str) -> (Client, String) {
    let address = postgres().create_database(name).unwrap();
    let mut client = address.connect().unwrap();
    client.batch_execute(TABLE).unwrap();
    kafka().create_topic(name, 1, &[]).unwrap();
    let document = TaskDocument {
        name,
        postgres: &address,
        bootstrap: &kafka().bootstrap(),
        objects: &[("public.t", name)],
        format: "canal_json",
        partition: "by_primary_key",
    };
    (client, document.yaml())
}

pub(crate) fn insert(client: &mut Client, table: &str, ids: RangeInclusive<i32>) {
    let sql = format!("INSERT INTO {table} SELECT generate_series($1::int, $2::int)");
    client.execute(&sql, &[ids.start(), ids.end()]).unwrap();
}

/// Returns the row IDs in the topic that is named after a task, once the task has caught up.
pub(crate) fn delivered(cluster: &Cluster, task: &str) -> Vec<i32> {
    cluster.wait(task, "caught-up", TIMEOUT).unwrap();
    let ids = Reader::all(kafka(), &[task]).unwrap().into_iter().map(|record| {
        let change: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
        change["data"][0]["id"].as_str().unwrap().parse().unwrap()
    });
    ids.collect()
}

#[test]
fn postgres_task_continues_from_the_earlier_position() {
    let (mut client, yaml) = postgres_task("orphan");
    let cluster = empty_cluster();
    cluster.apply_and_start(&yaml).unwrap();
    insert(&mut client, "t", 1..=10);
    let cluster = lose(cluster, "orphan");
    insert(&mut client, "t", 11..=20);
    cluster.apply_and_start(&amend(&yaml, &remedy(&cluster, "orphan", &yaml))).unwrap();
    insert(&mut client, "t", 21..=30);
    assert_eq!(delivered(&cluster, "orphan"), Vec::from_iter(1..=30));

    // The lost cluster's record is still there, but must not block a deliberate fresh start.
    cluster.cli_ok(&["task", "delete", "orphan", "--yes"]).unwrap();
    cluster.apply_and_start(&yaml).unwrap();
}

#[test]
#[ignore = "starts four clusters in turn"]
fn repeated_losses_are_recoverable_until_the_slot_is_dropped() {
    let name = "reorphaned";
    let (mut client, yaml) = postgres_task(name);
    let mut cluster = empty_cluster();
    cluster.apply_and_start(&yaml).unwrap();
    for id in 1..=2 {
        cluster = lose(cluster, name);
        insert(&mut client, "t", id..=id);
        cluster.apply_and_start(&amend(&yaml, &remedy(&cluster, name, &yaml))).unwrap();
    }
    let cluster = lose(cluster, name);
    insert(&mut client, "t", 3..=3);
    let drop_slot = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
                     WHERE database = current_database()";
    client.batch_execute(drop_slot).unwrap();
    assert!(remedy(&cluster, name, &yaml).contains("no longer holds the changes"));
    cluster.cli_ok(&["task", "start", name, "--override", ITEM, "--wait"]).unwrap();
    insert(&mut client, "t", 4..=4);
    assert_eq!(delivered(&cluster, name), [1, 2, 4]);
}

#[test]
#[ignore = "starts two clusters and three tasks"]
fn insert_only_tables_continue_in_a_second_task() {
    let (mut client, yaml) = postgres_task("twofold");
    client.batch_execute("CREATE TABLE log (id int)").unwrap();
    kafka().create_topic("twofold-log", 1, &[]).unwrap();
    let log = "  - {tables: [public.log], topic: twofold-log, operations: [insert]}\n";
    let cluster = empty_cluster();
    cluster.apply_and_start(&format!("{yaml}{log}")).unwrap();
    insert(&mut client, "log", 1..=1);
    let cluster = lose(cluster, "twofold");
    insert(&mut client, "log", 2..=2);
    insert(&mut client, "t", 3..=3);

    let remedy = remedy(&cluster, "twofold", &format!("{yaml}{log}"));
    let copy_slot = quoted(&remedy).last().unwrap();
    client.batch_execute(copy_slot).unwrap();
    let slots: Vec<_> = copy_slot.split('\'').skip(1).step_by(2).collect();
    let first = amend(&yaml, &remedy);
    let second = format!("{}objects:\n{log}", first.split_once("objects:").unwrap().0);
    let second = second.replace(slots[0], slots[1]).replace("name: twofold", "name: twofold-log");
    cluster.apply_and_start(&first).unwrap();
    cluster.apply_and_start(&second).unwrap();
    assert_eq!(delivered(&cluster, "twofold"), [3]);
    assert_eq!(delivered(&cluster, "twofold-log"), [1, 2]);
}

#[test]
#[ignore = "starts two clusters and reshards a task"]
fn resharded_copy_continues_from_the_earlier_offsets() {
    let name = "stranded";
    kafka().create_topic(name, 3, &[]).unwrap();
    let mut writer = Writer::start(kafka(), "none", None).unwrap();
    let mut write = |ids: RangeInclusive<u8>| {
        let record =
            |id| ProducerRecord { partition: u32::from(id % 3), ..ProducerRecord::value([id]) };
        writer.send(name, &ids.map(record).collect::<Vec<_>>()).unwrap();
    };
    let lines = "shards: 1\nstart: latest\nexistingData: append\n\
                 topics: [{match: [stranded], rename: stranded-copy}]";
    let brokers = &kafka().bootstrap();
    let yaml = CopyDocument { name, source: brokers, target: brokers, lines }.yaml();
    let cluster = empty_cluster();
    cluster.apply_and_start(&yaml).unwrap();
    write(1..=5);
    cluster.wait(name, "caught-up", TIMEOUT).unwrap();
    cluster.apply_and_start(&yaml.replace("shards: 1", "shards: 2")).unwrap();
    write(6..=10);
    let cluster = lose(cluster, name);
    write(11..=20);
    cluster.apply_and_start(&amend(&yaml, &remedy(&cluster, name, &yaml))).unwrap();
    write(21..=30);
    cluster.wait(name, "caught-up", TIMEOUT).unwrap();
    let copied = Reader::all(kafka(), &["stranded-copy"]).unwrap();
    let mut ids: Vec<_> = copied.into_iter().flat_map(|record| record.value.unwrap()).collect();
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(1..=30));

    cluster.cli_ok(&["task", "delete", name, "--yes"]).unwrap();
    cluster.apply_and_start(&yaml).unwrap();
}

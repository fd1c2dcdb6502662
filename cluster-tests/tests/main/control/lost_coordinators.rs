//! A task that is applied again after the loss of all coordinator data skips nothing silently.

use std::ops::RangeInclusive;

use tidewire_cluster_tests::prelude::*;

use super::support::{
    EARLIER_POSITION, amend, continue_from_earlier_position, earlier_position_remedy, local_copy,
};

fn start(name: &str) -> CdcTask {
    CdcTask::named(name).cluster(TestCluster::start(1, 1)).start()
}

/// Lets a task catch up, then replaces its cluster with an empty one.
fn lose_cluster(task: &mut CdcTask) {
    task.catch_up();
    task.cluster = TestCluster::start(1, 1);
}

#[test(guarantee = "Without a backup, a task that is applied again continues from its earlier \
                 position")]
fn postgres_task_continues_from_the_earlier_position() {
    let mut task = start("orphan");
    task.insert(1..=10);
    lose_cluster(&mut task);
    task.insert(11..=20);
    continue_from_earlier_position(&task, &task.document);
    task.insert(21..=30);
    assert_eq!(task.ids(), Vec::from_iter(1..=30));

    // The lost cluster's record is still there, but must not block a deliberate fresh start.
    task.run("delete --yes");
    task.launch("");
}

#[test]
fn repeated_losses_are_recoverable_until_the_slot_is_dropped() {
    let mut task = start("reorphaned");
    for id in 1..=2 {
        lose_cluster(&mut task);
        task.insert(id..=id);
        continue_from_earlier_position(&task, &task.document);
    }
    lose_cluster(&mut task);
    task.insert(3..=3);
    let drop_slot = format!("SELECT pg_drop_replication_slot('{}')", task.slot);
    until("the slot is dropped", || task.client.batch_execute(&drop_slot).is_ok());
    let remedy = earlier_position_remedy(&task, &task.document);
    assert_mentions(&remedy, &["no longer holds the changes"]);
    task.run(&format!("start --override {EARLIER_POSITION} --wait"));
    task.insert(4..=4);
    assert_eq!(task.ids(), [1, 2, 4]);
}

#[test]
fn insert_only_tables_continue_in_a_second_task() -> Result<()> {
    let log = "{tables: [public.log], topic: twofold-log, operations: [insert]}";
    kafka().create_topic("twofold-log", 1, &[])?;
    let builder = CdcTask::named("twofold").schema(&format!("{TABLE}; CREATE TABLE log (id int)"));
    let builder = builder.with(&format!("objects.1: {log}"));
    let mut task = builder.cluster(TestCluster::start(1, 1)).start();
    task.sql("INSERT INTO log VALUES (1)");
    lose_cluster(&mut task);
    task.sql("INSERT INTO log VALUES (2)");
    task.insert(3..=3);

    let remedy = earlier_position_remedy(&task, &task.document);
    let copy_slot = remedy.lines().find(|line| line.trim().starts_with("SELECT")).unwrap();
    task.sql(copy_slot);
    let slots: Vec<_> = copy_slot.split('\'').skip(1).step_by(2).collect();
    let second = amend(&task.document, &remedy.replace(slots[0], slots[1]));
    task.cluster.apply_and_start(amend(&task.document, &remedy).without("objects.1"))?;
    task.cluster.apply_and_start(second.with(&format!("name: twofold-log\nobjects: [{log}]")))?;
    assert_eq!(task.ids(), [3]);
    (&task.cluster, "twofold-log").catch_up();
    assert_eq!(task.ids_in("twofold-log"), [1, 2]);
    Ok(())
}

#[test]
fn resharded_copy_continues_from_the_earlier_offsets() -> Result<()> {
    let name = "stranded";
    kafka().create_topic(name, 3, &[])?;
    let write = |ids: RangeInclusive<u8>| {
        let record =
            |id| ProducerRecord { partition: u32::from(id % 3), ..ProducerRecord::value([id]) };
        kafka().send(name, &Vec::from_iter(ids.map(record)));
    };
    let document = local_copy(kafka(), name, "shards: 1\nstart: latest\nexistingData: append");
    let lost = TestCluster::start(1, 1);
    lost.apply_and_start(&document)?;
    write(1..=5);
    (&lost, name).catch_up();
    lost.apply_and_start(document.clone().with("shards: 2"))?;
    write(6..=10);
    (&lost, name).catch_up();
    drop(lost);

    let task = (cluster(), name);
    write(11..=20);
    continue_from_earlier_position(&task, &document);
    write(21..=30);
    task.catch_up();
    let copied = kafka().records("stranded-copy").into_iter();
    let mut ids: Vec<_> = copied.flat_map(|record| record.value.unwrap()).collect();
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(1..=30));

    task.run("delete --yes");
    cluster().apply_and_start(&document)?;
    task.run("delete --yes");
    Ok(())
}

//! Takes over from MirrorMaker 2 under load, by following the guide.

use std::fs;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::servers::mirror::Mirror;

use super::{follow, follow_when_stopped};

const HEADING: &str = "Replacing MirrorMaker 2";

fn configuration(aliases: [&str; 2], brokers: [&Broker; 2], more: &str) -> String {
    let ([a, b], [first, second]) = (aliases, brokers.map(|it| it.bootstrap()));
    let internal = ["offset-syncs.topic", "config.storage", "offset.storage", "status.storage"];
    format!(
        "clusters = {a}, {b}
         {a}.bootstrap.servers = {first}
         {b}.bootstrap.servers = {second}
         {a}->{b}.enabled = true
         {a}.consumer.isolation.level = read_committed
         topics = .*orders
         replication.factor = 1
         sync.topic.acls.enabled = false
         emit.heartbeats.enabled = false
         emit.checkpoints.enabled = false
         offset.storage.partitions = 2
         offset.flush.interval.ms = 600000
         {more}
         {}",
        internal.map(|it| format!("{it}.replication.factor = 1\n")).concat()
    )
}

fn assert_copied_once(source: &Broker, target: &Broker, alias: &str) {
    let records = |broker: &Broker, topic: &str| {
        let mut records = broker.records(topic);
        records.sort_by_key(|it| (it.partition, it.offset));
        Vec::from_iter(records.into_iter().map(|it| (it.partition, it.key, it.value, it.timestamp)))
    };
    let (originals, copies) =
        (records(source, "orders"), records(target, &format!("{alias}.orders")));
    assert!(originals == copies, "{} copies of {} records", copies.len(), originals.len());
}

fn wait_for_copies(target: &Broker, topic: &str, more: u64) {
    let before = until("the topic exists", || target.stable_offsets(topic).map(Some));
    until("records are copied", || target.stable_offsets(topic).map(|now| now > before + more));
}

#[test(guarantee = "A takeover from MirrorMaker 2 copies each record once")]
fn takeover_from_a_stopped_two_way_mirror_copies_each_record_once() -> Result<()> {
    let (east, west, folder) = (Broker::lease(), Broker::lease(), tempfile::tempdir()?);
    let mut loads = Vec::new();
    for broker in [&east, &west] {
        broker.create_topic("orders", 3, &[])?;
        loads.push(CopyLoad::start(broker, "orders", 3, 60)?);
    }
    let text = configuration(
        ["east", "west"],
        [&east, &west],
        "west->east.enabled = true\ngroup.id = ignored",
    );
    fs::write(folder.path().join("mm2.properties"), &text)?;
    let mut mirror = Mirror::with(&text)?;
    wait_for_copies(&west, "east.orders", 50);
    wait_for_copies(&east, "west.orders", 50);
    let (code, stderr) = follow(HEADING, folder.path(), "");
    assert!(code == 4 && stderr.contains("its group east-mm2 has members"), "{stderr}");

    // The source has an open transaction during the stop.
    let mut writer = Writer::start(&east, "none", Some("mirror-open"))?;
    writer.begin()?;
    writer.send("orders", &[ProducerRecord::value("before the stop")])?;
    mirror.stop(Signal::TERM);
    writer.send("orders", &[ProducerRecord::value("after the stop")])?;
    writer.commit()?;
    assert!(!west.records("mm2-offsets.east.internal").is_empty(), "offsets were stored");
    let stderr = follow_when_stopped(HEADING, folder.path(), "");
    assert!(!stderr.contains("again"), "{stderr}");
    wait_for_copies(&west, "east.orders", 50);
    loads.into_iter().try_for_each(|load| load.finish().map(drop))?;
    for (task, source, target, alias) in
        [("east-to-west", &east, &west, "east"), ("west-to-east", &west, &east, "west")]
    {
        (cluster(), task).catch_up();
        assert_copied_once(source, target, alias);
        assert_eq!(
            target.topics()?.iter().filter(|it| it.ends_with("orders")).count(),
            2,
            "no copy returns"
        );
        (cluster(), task).run("delete --yes");
    }
    Ok(())
}

#[test]
fn takeover_from_a_killed_mirror_finds_the_position_without_an_offset() -> Result<()> {
    let (source, target, folder) = (Broker::lease(), Broker::lease(), tempfile::tempdir()?);
    source.create_topic("orders", 3, &[])?;
    let load = CopyLoad::start(&source, "orders", 3, 150)?;
    let text = configuration(["old", "new"], [&source, &target], "");
    fs::write(folder.path().join("mm2.properties"), &text)?;
    let mut mirror = Mirror::with(&text)?;
    wait_for_copies(&target, "old.orders", 0);
    let file = folder.path().join("mm2.properties").display().to_string();
    cluster().apply(cluster().run(&format!("import {file} --rehearse")), "--start --wait");
    wait_for_copies(&target, "rehearsal.old.orders", 20);
    assert_eq!(cluster().query("task compare old-to-new-rehearsal")["result"], "match");
    (cluster(), "old-to-new-rehearsal").run("delete --yes");
    cluster().exits(&format!("import {file} --take-over --dry-run"), 0, &[]);
    mirror.stop(Signal::KILL);
    assert!(target.records("mm2-offsets.old.internal").is_empty(), "no offset was stored");

    let stderr = follow_when_stopped(HEADING, folder.path(), "");
    assert!(!stderr.contains("again"), "{stderr}");
    wait_for_copies(&target, "old.orders", 100);
    load.finish()?;
    (cluster(), "old-to-new").catch_up();
    assert_copied_once(&source, &target, "old");
    (cluster(), "old-to-new").run("delete --yes");
    Ok(())
}

#[test]
fn takeover_copies_a_record_that_the_target_had_rejected() -> Result<()> {
    let (source, target, folder) = (Broker::lease(), Broker::lease(), tempfile::tempdir()?);
    source.create_topic("orders", 1, &[])?;
    target.create_topic("small.orders", 1, &[("max.message.bytes", "20000")])?;
    let large = "x".repeat(30_000);
    // A shorter record could share the batch of the large one, which the producer would then split
    // forever.
    let mut values = Vec::from_iter((0..3_100).map(|it| format!("{it:0200}")));
    values[3_000].clone_from(&large);
    source.send(
        "orders",
        &Vec::from_iter(values.iter().map(|it| ProducerRecord::value(it.as_str()))),
    );
    // The large record waits until the next one is on its way too.
    let more = "sync.topic.configs.enabled = false\nnew.producer.linger.ms = 1000";
    let text = configuration(["small", "new"], [&source, &target], more);
    fs::write(folder.path().join("mm2.properties"), &text)?;
    let mut mirror = Mirror::with(&text)?;
    until("a later record is copied", || {
        target.stable_offsets("small.orders").map(|it| it > 3_000)
    });
    mirror.stop(Signal::TERM);
    let copied = target.values("small.orders");
    assert!(!copied.contains(&large));

    target.alter_topic_config("small.orders", &[("max.message.bytes", None)])?;
    assert_mentions(&follow_when_stopped(HEADING, folder.path(), ""), &["copied again"]);
    (cluster(), "small-to-new").catch_up();
    assert!(target.values("small.orders")[copied.len()..].ends_with(&values[3_000..]));
    (cluster(), "small-to-new").run("delete --yes");
    Ok(())
}

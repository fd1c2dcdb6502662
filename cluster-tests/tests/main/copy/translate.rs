//! Readers that store their offsets outside Kafka.

use std::fs::{self, File};
use std::path::Path;

use tidewire_cluster_tests::prelude::*;

use super::record_in;

/// Reads up to `count` records of each partition from the offsets in a file, and stores the next
/// offsets there.
fn read(kafka: &Broker, file: &Path, count: usize) -> Result<Vec<String>> {
    let (mut values, mut stored) = (Vec::new(), String::new());
    for line in fs::read_to_string(file)?.lines() {
        let [topic, partition, offset] = Vec::from_iter(line.split(':'))[..] else {
            panic!("{line}")
        };
        let (partition, mut next): (u32, u64) = (partition.parse()?, offset.parse()?);
        let mut unread = kafka.records(topic);
        unread.retain(|record| record.partition == partition && record.offset >= next);
        for record in unread.iter().take(count) {
            values.push(record.text());
            next = record.offset + 1;
        }
        if unread.len() <= count {
            next = kafka.end_offsets(topic)?.stable[&partition];
        }
        stored += &format!("{topic}:{partition}:{next}\n");
    }
    fs::write(file, stored)?;
    Ok(values)
}

/// Replaces the offsets in a file with their translations, which must be exact.
fn translate(task: &CopyTask, file: &Path, flags: &[&str]) -> Result<()> {
    let mut command = task.cluster.command();
    command.args(["task", "translate", task.name()]).args(flags).stdin(File::open(file)?);
    let output = command.output()?;
    let table = String::from_utf8(output.stdout)?;
    ensure!(output.status.success(), "{table}{}", String::from_utf8_lossy(&output.stderr));
    let rows = table.lines().skip(1).map(|row| row.split_whitespace().nth(1).unwrap());
    Ok(fs::write(file, Vec::from_iter(rows).join("\n"))?)
}

#[test(guarantee = "A reader that moves by `task translate` gets each record once")]
fn reader_with_offsets_in_a_file_moves_to_the_target_and_back() -> Result<()> {
    let task = CopyTask::new(1);
    let CopyTask { source, target, cluster } = &task;
    source.create_topic("orders", 2, &[])?;
    let mut writer = Writer::start(source, "lz4", Some("writer"))?;
    let mut write = |rounds: std::ops::Range<u32>| {
        for round in rounds {
            writer.begin()?;
            let partitions = if round < 5 { 0..2 } else { 0..1 };
            let records = partitions.map(|it| record_in(it, format!("{it}/{round}")));
            writer.send("orders", &Vec::from_iter(records))?;
            if round % 4 == 1 { writer.abort()? } else { writer.commit()? }
        }
        anyhow::Ok(())
    };
    write(0..8)?;
    task.start("shards: 2\ntopics: [{match: [orders], rename: 'dr.{topic}'}]");
    write(8..16)?;
    task.prove_renamed(&["orders"], |topic| format!("dr.{topic}"));

    // The reader reaches the end of partition 1 on the target.
    let file = &cluster.folder().join("offsets");
    fs::write(file, "orders:0:0\norders:1:0")?;
    let mut values = read(source, file, 3)?;
    translate(&task, file, &[])?;
    values.extend(read(target, file, 4)?);
    translate(&task, file, &["--reverse"])?;
    values.extend(read(source, file, 99)?);
    let mut expected = source.values("orders");
    expected.sort();
    values.sort();
    assert_eq!((values.len(), values), (16, expected));

    task.pause();
    write(16..17)?;
    let end = until("the transaction has ended", || {
        let ends = source.end_offsets("orders").unwrap();
        (ends.stable == ends.written).then(|| ends.stable[&0])
    });
    let offsets = format!("orders:0:0 orders:0:{end} orders:0:999 orders:2:0 dr.orders:0:0");
    let output = cluster.exits(&format!("task translate mirror {offsets} -o json"), 4, &[]);
    let report: Value = serde_json::from_str(&output.stdout)?;
    let results = items(&report["translations"]).map(|it| it["result"].clone());
    assert_eq!(
        Value::from_iter(results),
        json!(["exact", "inexact", "inexact", "unknown", "unknown"])
    );
    cluster.exits("task translate mirror orders:0", 2, &["TOPIC:PARTITION:OFFSET"]);

    // The offset maps describe the old target topic.
    target.delete_topic("dr.orders")?;
    target.create_topic("dr.orders", 2, &[])?;
    for offset in ["orders:0:0", "dr.orders:0:0 --reverse"] {
        let output = cluster.exits(&format!("task translate mirror {offset} -o json"), 4, &[]);
        assert_mentions(&output.stdout, &["unknown", "target topic dr.orders", "recreated"]);
    }

    source.delete_topic("orders")?;
    source.create_topic("orders", 2, &[])?;
    let output = cluster.exits("task translate mirror orders:0:0", 4, &[]);
    assert_mentions(&output.stdout, &["source", "recreated"]);
    Ok(())
}

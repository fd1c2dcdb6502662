//! Creates topics with offset gaps caused by log compaction.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::Kafka;
use tidewire_testbed::wait;
use tidewire_testbed::writer::{ProducerRecord, Writer};

/// Broker setting that runs the log cleaner often enough for tests.
pub const QUICK_CLEANER: (&str, &str) = ("log.cleaner.backoff.ms", "300");

const RECORDS: usize = 40;
/// One record in this many has a unique key and survives compaction. The rest become gaps.
const KEEP_ONE_IN: usize = 15;

/// Topic settings that trigger compaction quickly. They are removed afterwards, because further
/// compaction would make the source differ from the target.
const COMPACTED: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "100"),
    ("min.cleanable.dirty.ratio", "0.001"),
    ("max.compaction.lag.ms", "100"),
];

/// Creates a topic, compacts it until every partition has offset gaps, then disables compaction.
/// Without [`QUICK_CLEANER`], that takes up to 15 s.
pub fn topic_with_gaps(kafka: &Kafka, topic: &str, partitions: u32) -> Result<()> {
    kafka.create_topic(topic, partitions, &COMPACTED)?;
    let mut writer = Writer::start(kafka, "gzip", None)?;
    let mut round = 0;
    wait::until(&format!("topic {topic} is compacted"), || {
        round += 1;
        for partition in 0..partitions {
            let record = |number: usize| {
                let key = match number % KEEP_ONE_IN {
                    0 => format!("{round}: {number}"),
                    _ => "the same".to_owned(),
                };
                let value = ProducerRecord::value(format!("{round}: {number}"));
                ProducerRecord { partition, key: Some(key.into_bytes()), ..value }
            };
            writer.send(topic, &(0..RECORDS).map(record).collect::<Vec<_>>())?;
        }
        thread::sleep(Duration::from_secs(1));
        partitions_with_gaps(kafka, topic).map(|count| count == partitions)
    })?;
    let settings = COMPACTED.map(|(name, _)| (name, None));
    kafka.alter_topic_config(topic, &settings)?;
    // Let any cleaner pass in progress finish.
    thread::sleep(Duration::from_secs(2));
    Ok(())
}

fn partitions_with_gaps(kafka: &Kafka, topic: &str) -> Result<u32> {
    let mut partitions = BTreeMap::<u32, (u64, bool)>::new();
    for record in Reader::until_end(kafka, &[topic])? {
        let record = record?;
        let (next, gap) = partitions.entry(record.partition).or_insert((record.offset, false));
        *gap |= *next != record.offset;
        *next = record.offset + 1;
    }
    Ok(u32::try_from(partitions.values().filter(|(_, gap)| *gap).count())?)
}

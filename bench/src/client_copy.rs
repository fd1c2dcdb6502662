//! A transactional copy loop that uses Tidewire's Kafka clients and settings, but no node, position
//! records or pipeline stages. Comparing it with a task shows the overhead of those parts.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use tidewire_kafka::{
    Consumer, Headers, Item, Record, Sent, Settings, SourceLimits, SourcePartition, TopicHandle,
    TransactionalProducer,
};
use tidewire_shared::ByteSize;
use tidewire_shared::spec::{Compression, KafkaSecurity, KafkaTarget};

use crate::bare_copy::CopyArgs;
use crate::usage;

/// The subcommand that runs this loop.
pub(crate) const SUBCOMMAND: &str = "copy-room";

/// Bytes per Kafka transaction.
const TRANSACTION_BYTES: usize = 64 << 20;
const MAX_RECORD_SIZE: ByteSize = ByteSize(1 << 20);
const KAFKA_TIMEOUT: Duration = Duration::from_secs(30);

/// Copies the records and prints throughput and resource use as one JSON object.
pub(crate) fn run(copy: &CopyArgs) -> Result<()> {
    let brokers = |list: &str| list.split(',').map(str::to_owned).collect::<Vec<_>>();
    let source = Settings::source(
        &brokers(&copy.source),
        &KafkaSecurity::default(),
        &[].into(),
        MAX_RECORD_SIZE,
    )?;
    let target = KafkaTarget { brokers: brokers(&copy.target), ..KafkaTarget::default() };
    let target = Settings::new(&target, MAX_RECORD_SIZE)?;
    let mut consumer = Consumer::open(&source, SourceLimits::default())?;
    let mut producer = TransactionalProducer::create(&target, SUBCOMMAND)?;
    producer.init(KAFKA_TIMEOUT)?;
    let topic = producer.topic_compressed(&copy.to, compression(&copy.compression)?);
    let partitions = (0..copy.partitions).map(|partition| SourcePartition {
        topic: copy.from.clone(),
        partition: u32::try_from(partition).unwrap_or_default(),
        offset: 0,
        leader_epoch: None,
    });
    consumer.assign(&partitions.collect::<Vec<_>>(), KAFKA_TIMEOUT)?;
    let started = Instant::now();
    let bytes = copy_records(copy, &mut consumer, &mut producer, topic)?;
    usage::print_json(started.elapsed(), bytes)
}

fn copy_records(
    copy: &CopyArgs,
    consumer: &mut Consumer,
    producer: &mut TransactionalProducer,
    topic: TopicHandle,
) -> Result<u64> {
    let (mut records, mut bytes, mut open) = (0, 0_u64, 0_usize);
    producer.begin()?;
    while records < copy.records {
        let Some(fetched) = consumer.next(KAFKA_TIMEOUT)? else { bail!("no more records") };
        for item in &fetched {
            let Item::Record(record) = item else { continue };
            records += 1;
            let record = Record {
                partition: u32::try_from(record.slot)?,
                key: record.key,
                value: record.value,
                headers: Headers::Of(record.headers),
                timestamp: Some(record.timestamp.millis()),
                tag: None,
            };
            while producer.send_record(&topic, &record)? == Sent::Full {
                ensure!(
                    producer.wait_for_capacity(KAFKA_TIMEOUT)?,
                    "timed out waiting for space in the producer queue"
                );
            }
        }
        bytes += u64::try_from(fetched.bytes())?;
        open += fetched.bytes();
        if open >= TRANSACTION_BYTES {
            ensure!(producer.commit(KAFKA_TIMEOUT).clean, "the transaction did not commit");
            producer.begin()?;
            open = 0;
        }
    }
    ensure!(producer.commit(KAFKA_TIMEOUT).clean, "the transaction did not commit");
    Ok(bytes)
}

fn compression(codec: &str) -> Result<Compression> {
    Ok(match codec {
        "none" => Compression::None,
        "lz4" => Compression::Lz4,
        "zstd" => Compression::Zstd,
        "gzip" => Compression::Gzip,
        other => bail!("unsupported codec {other}"),
    })
}

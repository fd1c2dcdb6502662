//! Chaos rounds for topic copy tasks.
//!
//! Each round starts two Kafka clusters of three brokers, each behind a fault proxy,
//! and a Tidewire cluster of three coordinators and three nodes. Producers write edge-case records
//! throughout the round, with one topic per compression codec. Between faults, one topic gains
//! partitions and a new topic is created.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::servers::Kafka;
use tidewire_testbed::writer::WriterPlan;

use super::fault::{Fault, Side};
use super::round::{
    self, Brokers, CATCH_UP_TIMEOUT, FaultOutcome, OUTAGE_DURATION, Round, Verdict,
};
use crate::cluster::TestCluster;
use crate::copy::{self, CopyTask, Shape, Stream, topic_with_gaps};
use crate::faults;

const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];
const PARTITIONS: u32 = 3;
const TRANSACTIONAL: &str = "transactional";
const COMPACTED: &str = "compacted";
const OVERSIZED: &str = "oversized";
const GROWING: &str = "growing";
const GROWN_PARTITIONS: u32 = 5;
const LATE: &str = "late";

/// Runs copy rounds, each on its own servers.
#[derive(Debug)]
pub struct KafkaRounds {
    binary: PathBuf,
    brokers: Brokers,
}

impl KafkaRounds {
    /// Creates the runner. `binary` must be built with the `fault-points` feature.
    #[must_use]
    pub fn new(binary: PathBuf, brokers: Brokers) -> Self {
        Self { binary, brokers }
    }

    /// Runs one round of `faults`, calling `on_fault` after each.
    pub fn round(
        &self,
        seed: u64,
        mut faults: Vec<Fault>,
        mut on_fault: impl FnMut(&FaultOutcome),
    ) -> Result<Round> {
        let start = Instant::now();
        let mut random = StdRng::seed_from_u64(seed);
        faults.shuffle(&mut random);

        let (source, target) = (self.brokers.start()?, self.brokers.start()?);
        let mut task = CopyTask::between(
            source.kafka,
            target.kafka,
            TestCluster::with_production_detection(round::cluster_options(&self.binary))?,
        );
        let mut load = Load::start(&task.source, seed)?;
        let security =
            format!("source.security: {}\ntarget.security: {}", source.security, target.security);
        let document = task.document("shards: 6\nverifyInterval: 5s\nlimits: {recordBytes: 4MiB}");
        task.cluster.apply_and_start(document.with(&security).with(round::data_path(seed)))?;

        let mut outcomes = Vec::new();
        for (part, faults) in faults.chunks(faults.len().div_ceil(3).max(1)).enumerate() {
            match part {
                0 => {}
                1 => load.add_partitions(&task.source)?,
                _ => load.add_topic(&task.source, seed)?,
            }
            outcomes.extend(round::inject_all(
                &mut task,
                faults,
                &mut random,
                &mut on_fault,
                |task, it| inject(task, &target.proxy, it),
            )?);
        }

        let topics = load.finish()?;
        let topics: Vec<_> = topics.iter().map(String::as_str).collect();
        let brokers = (&*task.source, &*task.target);
        let proof = copy::compare(&task.cluster, brokers, &topics, str::to_owned, CATCH_UP_TIMEOUT)
            .and_then(|proof| round::check_no_difference(&task).map(|()| proof))
            .context("prove");
        let proof = proof.map(|proof| Verdict { holds: proof.holds(), report: proof.to_string() });
        Ok(Round { outcomes, proof, elapsed: start.elapsed() })
    }
}

fn inject(task: &mut CopyTask, proxy: &KafkaProxy, fault: Fault) -> Result<()> {
    match fault {
        Fault::RestartBroker(side, broker) => faults::restart_broker(kafka(side, task), broker),
        Fault::KillBroker(side) => faults::kill_broker(kafka(side, task), (TRANSACTIONAL, 0)),
        Fault::BrokersAway(side) => faults::broker_outage(task, kafka(side, task), OUTAGE_DURATION),
        fault => round::inject(task, proxy, fault),
    }
}

fn kafka(side: Side, task: &CopyTask) -> &Kafka {
    match side {
        Side::Source => &task.source,
        Side::Target => &task.target,
    }
}

/// The producers that run during a round.
struct Load {
    streams: Vec<Stream>,
    /// Index of the stream whose topic gains partitions.
    growing: usize,
    topics: Vec<String>,
}

impl Load {
    /// Creates the initial topics and starts a producer for each.
    fn start(source: &Kafka, seed: u64) -> Result<Self> {
        topic_with_gaps(source, COMPACTED, PARTITIONS)?;
        let mut load = Self { streams: Vec::new(), growing: 0, topics: Vec::new() };
        load.stream(source, (COMPACTED, PARTITIONS), "lz4", seed);
        for codec in CODECS {
            source.create_topic(codec, PARTITIONS, &[])?;
            load.stream(source, (codec, PARTITIONS), codec, seed);
        }
        source.create_topic(TRANSACTIONAL, PARTITIONS, &[])?;
        load.stream(source, (TRANSACTIONAL, PARTITIONS), "lz4", seed);
        let max_bytes = (4 << 20).to_string();
        source.create_topic(OVERSIZED, PARTITIONS, &[("max.message.bytes", &max_bytes)])?;
        load.stream(source, (OVERSIZED, PARTITIONS), "none", seed);
        source.create_topic(GROWING, PARTITIONS, &[])?;
        load.growing = load.streams.len();
        load.stream(source, (GROWING, PARTITIONS), "lz4", seed);
        Ok(load)
    }

    fn stream(&mut self, source: &Kafka, (topic, partitions): (&str, u32), codec: &str, seed: u64) {
        let (id, shape) = match topic {
            TRANSACTIONAL => (Some("load"), Shape::Transactions),
            OVERSIZED => (None, Shape::Oversized),
            _ => (None, Shape::Plain),
        };
        let number = u64::try_from(self.streams.len()).unwrap_or_default();
        let seed = seed.wrapping_mul(100).wrapping_add(number);
        let plan = WriterPlan::new(source, codec, id);
        self.streams.push(Stream::start(plan, (topic, partitions), shape, seed));
        self.topics.push(topic.to_owned());
    }

    /// Adds partitions to the growing topic and starts writing to them.
    fn add_partitions(&self, source: &Kafka) -> Result<()> {
        source.set_partitions(GROWING, GROWN_PARTITIONS)?;
        self.streams
            .get(self.growing)
            .context("no topic to grow")?
            .set_partitions(GROWN_PARTITIONS);
        Ok(())
    }

    /// Creates another topic and starts writing to it.
    fn add_topic(&mut self, source: &Kafka, seed: u64) -> Result<()> {
        source.create_topic(LATE, PARTITIONS, &[])?;
        self.stream(source, (LATE, PARTITIONS), "none", seed);
        Ok(())
    }

    /// Stops the producers and returns the topics that they wrote to.
    fn finish(self) -> Result<Vec<String>> {
        for (stream, topic) in self.streams.into_iter().zip(&self.topics) {
            ensure!(stream.finish()? > 0, "no records were written to {topic}");
        }
        Ok(self.topics)
    }
}

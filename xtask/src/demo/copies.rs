//! The Kafka-to-Kafka demo, which copies a topic between two clusters while it is being written.

use std::thread;

use anyhow::{Context, Result, anyhow};
use serde_json::Value;
use tidewire_cluster_tests::copy::{self, COPY};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::document::Document;
use tidewire_testbed::live::LatencyMonitor;
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::{Kafka, KafkaOptions};
use tidewire_testbed::shards::shards_of;
use tidewire_testbed::wait::{self, TIMEOUT};

use super::report::ProofSummary;
use super::{Demo, SAMPLES, Victim};
use crate::screen;
use crate::servers::DetachedServers;

const TOPIC: &str = "clicks";
const PARTITIONS: u32 = 12;
const RECORDS_PER_SECOND: u32 = 500;

/// The running servers, task and workload.
pub(super) struct CopyDemo {
    // Declared first so that it is dropped before the servers.
    load: Option<CopyLoad>,
    live: LatencyMonitor,
    cluster: Cluster,
    source: Kafka,
    target: Kafka,
}

impl Demo for CopyDemo {
    const KIND: &'static str = "kafka";

    fn start(options: ClusterOptions) -> Result<Self> {
        let (source, target) = screen::step("start two Kafka clusters", || {
            let source = thread::spawn(|| Kafka::start(KafkaOptions::default()));
            let target = Kafka::start(KafkaOptions::default())?;
            let source = source.join().map_err(|_| anyhow!("Kafka startup panicked"))??;
            Ok((source, target))
        })?;
        let cluster = screen::step("start 3 coordinators and 2 nodes", || Cluster::start(options))?;
        screen::step("create topic and task", || {
            source.create_topic(TOPIC, PARTITIONS, &[])?;
            let document = Document::copy(COPY, &source.bootstrap(), &target.bootstrap());
            cluster.apply_and_start(document.v2().with("topics: [{match: [clicks]}]"))
        })?;
        // The consumer reads the partitions that exist at its start.
        wait::until("the task has created its topic", || {
            target.end_offsets(TOPIC).map(|ends| ends.stable.len() == PARTITIONS as usize)
        })?;
        let live = LatencyMonitor::start_copies(&target, &[TOPIC])?;
        let load = CopyLoad::start(&source, TOPIC, PARTITIONS, RECORDS_PER_SECOND)?;
        Ok(Self { load: Some(load), live, cluster, source, target })
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn task(&self) -> &'static str {
        COPY
    }

    fn live(&self) -> &LatencyMonitor {
        &self.live
    }

    fn title(&self) -> String {
        format!("topic {TOPIC}, {PARTITIONS} partitions → another Kafka cluster")
    }

    fn written(&self) -> (&'static str, u64) {
        ("records", self.load.as_ref().map_or(0, CopyLoad::written))
    }

    /// Returns the owner of the shard that has copied the most records.
    fn victim(&self) -> Result<Victim> {
        let task = self.cluster().task(COPY)?;
        let shards = task.get("shards").and_then(Value::as_array).context("no shards")?;
        let records = |shard: &&Value| shard.get("records").and_then(Value::as_u64);
        let busiest = shards.iter().max_by_key(records).context("no shards")?;
        let node = busiest.get("node").and_then(Value::as_str).context("no owner")?;
        let node_shards =
            shards_of(&self.cluster, COPY)?.into_iter().filter(|shard| shard.node == node);
        let partitions =
            node_shards.flat_map(|shard| shard.partitions).map(|(_, number)| number).collect();
        Ok(Victim { node: self.cluster().member(node)?, partitions })
    }

    fn stop_load(&mut self) -> Result<String> {
        let load = self.load.take().context("the workload is not running")?;
        Ok(format!("records acknowledged    {:>10}", load.finish()?))
    }

    fn prove(&mut self) -> Result<ProofSummary> {
        let brokers = (&self.source, &self.target);
        copy::compare(&self.cluster, brokers, &[TOPIC], str::to_owned, TIMEOUT)
            .map(ProofSummary::from)
    }

    fn samples(&self) -> Result<Vec<String>> {
        let records = Reader::until_end(&self.target, &[TOPIC])?;
        records.take(SAMPLES).map(|record| Ok(describe(&record?))).collect()
    }

    fn keep(self) -> Result<()> {
        let Self { cluster, source, target, .. } = self;
        let endpoints = cluster.endpoints.join(",");
        let (pid, folder) = cluster.detach().context("leave the cluster running")?;
        let mut detached = DetachedServers::for_copy(source, target);
        detached.stop_first(pid, folder);
        detached.announce(&endpoints)
    }
}

fn describe(record: &Record) -> String {
    let Record { topic, partition, offset, timestamp, key, .. } = record;
    let key = String::from_utf8_lossy(key.as_deref().unwrap_or_default());
    let value = record.text();
    format!("{topic}-{partition}  offset={offset}  timestamp={timestamp}  key={key}  value={value}")
}

//! The Kafka-to-Kafka demo, which copies a topic between two clusters while it is being written.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use serde_json::Value;
use tidewire_cluster_tests::copy::{self, COPY};
use tidewire_testbed::cluster::{Cluster, ClusterOptions, Member};
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::document::Document;
use tidewire_testbed::live::LatencyMonitor;
use tidewire_testbed::servers::{Kafka, KafkaOptions};
use tidewire_testbed::shards::shards_of;
use tidewire_testbed::wait::TIMEOUT;

use super::Demo;
use super::report::ProofSummary;
use crate::servers::DetachedServers;
use crate::{cargo, checks, screen};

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
    /// The partitions copied by the node that is killed.
    moved: BTreeSet<u32>,
}

impl Demo for CopyDemo {
    const KIND: &'static str = "kafka";

    fn start() -> Result<Self> {
        screen::step("fetch Kafka (once)", checks::fetch_servers)?;
        let binary = cargo::build_binary(cargo::Profile::Demo)?;
        let (source, target) = screen::step("start two Kafka clusters", || {
            let source = thread::spawn(|| Kafka::start(KafkaOptions::default()));
            let target = Kafka::start(KafkaOptions::default())?;
            let source = source.join().map_err(|_| anyhow!("Kafka startup panicked"))??;
            Ok((source, target))
        })?;
        let cluster = screen::step("start 3 coordinators and 2 nodes", || {
            Cluster::start(ClusterOptions { binary: Some(binary), ..ClusterOptions::default() })
        })?;
        screen::step("create topic and task", || {
            source.create_topic(TOPIC, PARTITIONS, &[])?;
            let document = Document::copy(COPY, &source.bootstrap(), &target.bootstrap());
            cluster.apply_and_start(document.with("topics: [{match: [clicks]}]"))
        })?;
        let live = LatencyMonitor::start_copies(&target, &[TOPIC])?;
        let load = CopyLoad::start(&source, TOPIC, PARTITIONS, RECORDS_PER_SECOND)?;
        Ok(Self { load: Some(load), live, cluster, source, target, moved: BTreeSet::new() })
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
    fn victim(&mut self) -> Result<Member> {
        let task = self.cluster().task(COPY)?;
        let shards = task.get("shards").and_then(Value::as_array).context("no shards")?;
        let records = |shard: &&Value| shard.get("records").and_then(Value::as_u64);
        let busiest = shards.iter().max_by_key(records).context("no shards")?;
        let node = busiest.get("node").and_then(Value::as_str).context("no owner")?;
        let node_shards =
            shards_of(&self.cluster, COPY)?.into_iter().filter(|shard| shard.node == node);
        self.moved =
            node_shards.flat_map(|shard| shard.partitions).map(|(_, number)| number).collect();
        self.cluster().member(node)
    }

    fn takeover(&self, kill: i64) -> Option<Duration> {
        self.live.takeover_of(kill, &self.moved)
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

    fn keep(self) -> Result<()> {
        let Self { cluster, source, target, .. } = self;
        let endpoints = cluster.endpoints.join(",");
        let (pid, folder) = cluster.detach().context("leave the cluster running")?;
        let mut detached = DetachedServers::for_copy(source, target);
        detached.stop_first(pid, folder);
        detached.announce(&endpoints)
    }
}

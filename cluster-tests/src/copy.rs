//! A copy task under test, and a record-by-record comparison of its source and target.

mod gaps;
mod generator;
mod stream;
mod views;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tidewire_testbed::cluster::Cluster;
use tidewire_testbed::document::Document;
use tidewire_testbed::oracle::CopyProof;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::Kafka;
use tidewire_testbed::shards::{ShardStatus, shards_of};
use tidewire_testbed::wait;
use tidewire_testbed::writer::WriterPlan;

use crate::cluster::TestCluster;
use crate::seed;
use crate::servers::{Broker, wait_for_markers};
use crate::task::{FaultTarget, Task};

pub use gaps::{QUICK_CLEANER, topic_with_gaps};
pub use generator::RecordGenerator;
pub use stream::{Shape, Stream};
pub use views::ViewedTopic;

/// The name of a [`CopyTask`].
pub const COPY: &str = "mirror";

/// Two Kafka clusters, and a Tidewire cluster for the task that copies from one to the other.
#[derive(Debug)]
pub struct CopyTask {
    /// The cluster. It is declared before the brokers, so that it stops first.
    pub cluster: TestCluster,
    /// The source.
    pub source: Broker,
    /// The target.
    pub target: Broker,
}

impl CopyTask {
    /// Leases two brokers and starts one coordinator with `nodes` nodes, but applies nothing.
    #[must_use]
    pub fn new(nodes: usize) -> Self {
        Self::between(Broker::lease(), Broker::lease(), TestCluster::start(1, nodes))
    }

    /// Like [`CopyTask::new`], with the given servers.
    #[must_use]
    pub fn between(source: Broker, target: Broker, cluster: TestCluster) -> Self {
        Self { cluster, source, target }
    }

    /// A document that copies all topics, changed by `lines` as in [`Document::with`].
    #[must_use]
    pub fn document(&self, lines: &str) -> Document {
        Document::copy(COPY, &self.source.bootstrap(), &self.target.bootstrap()).with(lines)
    }

    /// Applies [`CopyTask::document`], starts the task, and waits until it is copying.
    #[track_caller]
    pub fn start(&self, lines: &str) {
        self.cluster.apply(self.document(lines), "--start --wait");
    }

    /// Applies [`CopyTask::document`], and waits until the update is accepted.
    #[track_caller]
    pub fn update(&self, lines: &str) {
        self.cluster.apply(self.document(lines), "");
    }

    /// The task's shards. Fails if one has no owner.
    pub fn shards(&self) -> Result<Vec<ShardStatus>> {
        shards_of(&self.cluster, COPY)
    }

    /// Waits until a topic is blocked, pauses the task for the repair, and returns the problem.
    #[track_caller]
    #[must_use]
    pub fn pause_when_blocked(&self) -> String {
        let blocked = self.wait_for_problem("\"blocked\":true");
        self.pause();
        blocked.to_string()
    }

    /// Starts the task with `lines`, runs `faults`, and compares source and target. As in `cargo x
    /// chaos`, the workload has edge-case records and long-running transactions.
    pub fn prove_under_load(
        &mut self,
        lines: &str,
        faults: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let mut streams = Vec::new();
        for (topic, id, shape) in
            [("plain", None, Shape::Plain), ("whole", Some("load"), Shape::Transactions)]
        {
            self.source.create_topic(topic, 3, &[])?;
            let plan = WriterPlan::new(&self.source, "lz4", id);
            streams.push(Stream::start(plan, (topic, 3), shape, seed()));
        }
        self.start(lines);
        self.wait_for_more_records()?;
        faults(self)?;
        self.wait_for_more_records()?;
        let mut written = 0..=0;
        for stream in streams {
            let bounds = stream.finish_with_bounds()?;
            written = written.start() + bounds.start()..=written.end() + bounds.end();
        }
        let copied = self.prove(&["plain", "whole"]);
        ensure!(written.contains(&copied), "copied {copied} records, but {written:?} were written");
        Ok(())
    }

    /// Waits until the task has caught up, asserts that the topics and their copies of the same
    /// name match record by record, and returns the number of records.
    #[track_caller]
    pub fn prove(&self, topics: &[&str]) -> u64 {
        self.prove_renamed(topics, str::to_owned)
    }

    /// Like [`CopyTask::prove`], for copies that have other names.
    #[track_caller]
    pub fn prove_renamed(&self, topics: &[&str], renamed: impl Fn(&str) -> String) -> u64 {
        let brokers = (&*self.source, &*self.target);
        let proof = compare(&self.cluster, brokers, topics, renamed, wait::TIMEOUT).unwrap();
        assert!(proof.holds(), "source and target topics differ\n{proof}");
        proof.originals
    }
}

/// Waits until the task [`COPY`] has caught up, and compares its topics. Differences are no error.
pub fn compare(
    cluster: &Cluster,
    (source, target): (&Kafka, &Kafka),
    topics: &[&str],
    renamed: impl Fn(&str) -> String,
    timeout: Duration,
) -> Result<CopyProof> {
    cluster
        .wait(COPY, "caught-up", timeout)
        .with_context(|| cluster.task(COPY).unwrap_or_default().to_string())?;
    let mut proof = CopyProof::default();
    for topic in topics {
        let copy = renamed(topic);
        wait_for_markers(target, &copy)?;
        let copies = Reader::all(target, &[&copy])?;
        proof.compare(topic, &Reader::all(source, &[topic])?, &copies);
    }
    Ok(proof)
}

impl Task for CopyTask {
    fn cluster(&self) -> &TestCluster {
        &self.cluster
    }

    fn name(&self) -> &str {
        COPY
    }
}

impl FaultTarget for CopyTask {
    fn cluster_mut(&mut self) -> &mut TestCluster {
        &mut self.cluster
    }

    fn stable_records(&self) -> Result<u64> {
        let copies = self.target.topics()?.into_iter().filter(|topic| !topic.starts_with("__"));
        copies.map(|copy| self.target.stable_offsets(&copy)).sum()
    }
}

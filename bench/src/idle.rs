//! Measures a copy task with many idle topics and one busy topic.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::document::Document;
use tidewire_testbed::servers::kafka::Kafka;

use crate::broker::{self, Distance};
use crate::copy::{self, RECORD_BYTES, TOPIC};
use crate::report::{ResultTable, step};
use crate::usage;

const PARTITIONS: u32 = 3;
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
/// Delay between task startup and the idle measurement.
const SETTLE_INTERVAL: Duration = Duration::from_secs(20);
/// Duration of the idle measurement.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Backlog of the busy topic, in MiB.
const BACKLOG_MIB: u64 = 2_048;

/// The source and target Kafka clusters and a single-node Tidewire cluster.
struct Fixture {
    source: Kafka,
    target: Kafka,
    cluster: Cluster,
}

/// Copies `topics` idle topics together with a busy one, then the busy one alone.
pub(crate) fn measure(topics: usize) -> Result<ResultTable> {
    step(&format!("creating {topics} topics"));
    let (source, target) = (broker::start(Distance::Local)?.0, broker::start(Distance::Local)?.0);
    source.create_topic(TOPIC, copy::PARTITIONS, &[])?;
    broker::create_topics(&source, (0..topics).map(|topic| format!("idle-{topic}")), PARTITIONS)?;
    let cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() })?;
    let fixture = Fixture { source, target, cluster };

    let all = fixture.document("all", "{all: true}")?;
    let began = Instant::now();
    fixture.cluster.cli_ok(&["task", "precheck", "-f", &all])?;
    let prechecked = began.elapsed();
    step("starting the task, which creates all target topics");
    let began = Instant::now();
    fixture.cluster.cli_ok(&["task", "apply", "-f", &all, "--start"])?;
    fixture.cluster.wait("all", "caught-up", WAIT_TIMEOUT)?;
    let started = began.elapsed();
    std::thread::sleep(SETTLE_INTERVAL);
    let idle_cores = fixture.cores()?;
    step(&format!("idle: {idle_cores:.3} cores; now the busy topic"));
    let rate_with_idle = fixture.backlog("all", TOPIC)?;
    fixture.cluster.cli_ok(&["task", "terminate", "all"])?;
    let alone = fixture.document("alone", &format!("{{match: [{TOPIC}], rename: alone}}"))?;
    fixture.cluster.cli_ok(&["task", "apply", "-f", &alone, "--start"])?;
    fixture.cluster.wait("alone", "caught-up", WAIT_TIMEOUT)?;
    let rate_alone = fixture.backlog("alone", "alone")?;
    let pid = fixture.cluster.member("node-1")?.pid;
    Ok(ResultTable {
        title: format!("{topics} topics of {PARTITIONS} partitions, one task, one node"),
        headers: vec![
            "precheck s",
            "caught up after s",
            "idle cores",
            "busy topic MB/s",
            "busy topic alone MB/s",
            "peak RSS MiB",
        ],
        rows: vec![vec![
            format!("{:.1}", prechecked.as_secs_f64()),
            format!("{:.1}", started.as_secs_f64()),
            format!("{idle_cores:.3}"),
            format!("{rate_with_idle:.0}"),
            format!("{rate_alone:.0}"),
            format!("{:.0}", usage::peak_mib(pid)?),
        ]],
    })
}

impl Fixture {
    /// Writes a task document and returns its path.
    fn document(&self, name: &str, rule: &str) -> Result<String> {
        let document = Document::copy(name, &self.source.bootstrap(), &self.target.bootstrap());
        self.cluster.document(document.with(&format!("topics: [{rule}]\nverifyInterval: none")))
    }

    /// Measures the node's idle CPU use, in cores.
    fn cores(&self) -> Result<f64> {
        let pid = self.cluster.member("node-1")?.pid;
        let (began, before) = (Instant::now(), usage::cpu_seconds(pid)?);
        std::thread::sleep(IDLE_INTERVAL);
        Ok((usage::cpu_seconds(pid)? - before) / began.elapsed().as_secs_f64())
    }

    /// Writes a backlog while the task is paused and returns the catch-up rate in MB/s.
    fn backlog(&self, task: &str, target: &str) -> Result<f64> {
        self.cluster.cli_ok(&["task", "pause", task])?;
        self.cluster.wait(task, "Paused", WAIT_TIMEOUT)?;
        let target_records =
            || Ok::<u64, anyhow::Error>(self.target.end_offsets(target)?.stable.values().sum());
        let before = target_records()?;
        let records = BACKLOG_MIB * (1 << 20) / u64::try_from(RECORD_BYTES)?;
        copy::load(&self.source, copy::Case::Lz4, records)?;
        self.cluster.cli_ok(&["task", "resume", task])?;
        let mut began = None;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            // Transaction markers also occupy offsets, so the wait ends a few records early.
            let copied = target_records()?.saturating_sub(before);
            // Time only the second half, to exclude the startup of the other shards.
            if copied > records / 2 && began.is_none() {
                began = Some((Instant::now(), copied));
            }
            if let (Some((began, first)), true) = (began, copied >= records) {
                #[allow(clippy::cast_precision_loss)]
                let megabytes = ((records - first.min(records)) * 1024) as f64 / 1e6;
                return Ok(megabytes / began.elapsed().as_secs_f64());
            }
            ensure!(Instant::now() < deadline, "{copied} of {records} records in {WAIT_TIMEOUT:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

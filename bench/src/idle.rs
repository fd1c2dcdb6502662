//! Measures a copy task with many idle topics and one busy topic.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::document::Document;
use tidewire_testbed::servers::kafka::Kafka;

use crate::broker::{self, Distance};
use crate::copy::{self, RECORD_BYTES, TOPIC};
use crate::report::{ResultTable, median, step};
use crate::usage;

const PARTITIONS: u32 = 3;
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
/// Delay between task startup and the idle measurement.
const SETTLE_INTERVAL: Duration = Duration::from_secs(20);
/// Duration of the idle measurement.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Backlog of the busy topic, in MiB.
const BACKLOG_MIB: u64 = 1_536;

/// The source and target Kafka clusters and a single-node Tidewire cluster.
struct Fixture {
    source: Kafka,
    target: Kafka,
    cluster: Cluster,
}

/// Copies `topics` idle topics together with a busy one, then the busy one alone.
pub(crate) fn measure(topics: usize, rounds: usize) -> Result<ResultTable> {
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
    let rate_with_idle = fixture.median_rate("all", TOPIC, rounds)?;
    fixture.cluster.cli_ok(&["task", "terminate", "all"])?;
    let alone = fixture.document("alone", &format!("{{match: [{TOPIC}], rename: alone}}"))?;
    fixture.cluster.cli_ok(&["task", "apply", "-f", &alone, "--start"])?;
    fixture.cluster.wait("alone", "caught-up", WAIT_TIMEOUT)?;
    let rate_alone = fixture.median_rate("alone", "alone", rounds)?;
    let pid = fixture.cluster.member("node-1")?.pid;
    Ok(ResultTable {
        title: format!(
            "{topics} topics of {PARTITIONS} partitions, one task, one node; rates are medians of \
             {rounds}"
        ),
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

    /// Returns the median rate at which backlogs reach the topic `target`, in MB/s. A first backlog
    /// warms up the brokers.
    fn median_rate(&self, task: &str, target: &str, rounds: usize) -> Result<f64> {
        self.copy_backlog(task, target)?;
        let rates =
            (0..rounds).map(|_| self.copy_backlog(task, target)).collect::<Result<Vec<_>>>()?;
        step(&format!("MB/s: {rates:.0?}"));
        Ok(median(&rates))
    }

    /// Gives the running task a backlog, and returns the rate at which it is copied, in MB/s.
    fn copy_backlog(&self, task: &str, target: &str) -> Result<f64> {
        let target_records =
            || Ok::<u64, anyhow::Error>(self.target.end_offsets(target)?.stable.values().sum());
        let before = target_records()?;
        let records = BACKLOG_MIB * (1 << 20) / u64::try_from(RECORD_BYTES)?;
        copy::load_at_once(&self.source, copy::Case::Lz4, records)?;

        let began = Instant::now();
        // Transaction markers also occupy offsets, so the wait ends a few records early.
        while target_records()? - before < records {
            ensure!(began.elapsed() < WAIT_TIMEOUT, "the backlog takes over {WAIT_TIMEOUT:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
        let seconds = began.elapsed().as_secs_f64();

        // The next task then starts without a backlog.
        self.cluster.wait(task, "caught-up", WAIT_TIMEOUT)?;
        for (partition, end) in self.source.end_offsets(TOPIC)?.stable {
            self.source.delete_records(TOPIC, partition, end)?;
        }
        #[allow(clippy::cast_precision_loss)]
        Ok((BACKLOG_MIB << 20) as f64 / 1e6 / seconds)
    }
}

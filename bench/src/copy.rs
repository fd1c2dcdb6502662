//! Measures Kafka-to-Kafka throughput. Each reader in turn copies the same backlog of 1 KiB
//! records.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::ValueEnum;
use rand::{Rng as _, SeedableRng as _};
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde::Deserialize;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::document::Document;
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};
use tidewire_testbed::servers::mirror::{Mirror, MirrorTuning};

use crate::broker::{self, Distance};
use crate::report::{ResultTable, median, step};
use crate::{bare_copy, usage};

/// Record size in bytes.
pub(crate) const RECORD_BYTES: usize = 1024;
/// Name of the copied topic.
pub(crate) const TOPIC: &str = "copied";
/// Partition count of the source and target topics.
pub(crate) const PARTITIONS: u32 = 4;
/// Time limit for copying the backlog once.
const COPY_TIMEOUT: Duration = Duration::from_secs(300);
/// Copies before the first round, in which the brokers' JIT compilers do most of their work.
const WARM_UP_COPIES: usize = 6;

/// Throughput and resource use of one run.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Run {
    mb_per_second: f64,
    cpu_seconds_per_gb: f64,
    peak_rss_mib: f64,
    #[serde(skip)]
    target_cpu_seconds_per_gb: f64,
}

/// The codec of the backlog and the location of the clusters.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Case {
    Lz4,
    /// lz4, with a 60 ms round trip to the source.
    FarSource,
    /// lz4, with a 60 ms round trip to the target.
    FarTarget,
    Zstd,
    Gzip,
    Uncompressed,
    /// lz4, in batches of 16 KiB instead of 128 KiB.
    Small,
    /// Like `small`, to three brokers with three replicas.
    SmallReplicated,
}

impl Case {
    fn codec(self) -> &'static str {
        match self {
            Self::Lz4 | Self::FarSource | Self::FarTarget | Self::Small | Self::SmallReplicated => {
                "lz4"
            }
            Self::Zstd => "zstd",
            Self::Gzip => "gzip",
            Self::Uncompressed => "none",
        }
    }

    /// Returns the distances of the source and the target.
    fn distances(self) -> (Distance, Distance) {
        match self {
            Self::FarSource => (Distance::Far, Distance::Local),
            Self::FarTarget => (Distance::Local, Distance::Far),
            _ => (Distance::Local, Distance::Local),
        }
    }
}

/// The implementation under measurement.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Reader {
    /// A task with default settings on a cluster with one node.
    Task,
    /// The same with `dataPath: librdkafka`.
    Librdkafka,
    /// A librdkafka loop without transactions or positions.
    BareLoop,
    /// MirrorMaker 2 with default settings.
    MirrorDefault,
    /// MirrorMaker 2 with large batches.
    MirrorTuned,
    /// MirrorMaker 2 with large batches, exactly once.
    MirrorExactlyOnce,
}

/// Copies `mebibytes` with each reader, between brokers of `release` if it is given.
pub(crate) fn measure(
    case: Case,
    readers: &[Reader],
    mebibytes: u64,
    rounds: usize,
    release: Option<&str>,
) -> Result<ResultTable> {
    let options = broker::options(release);
    let (codec, (source_distance, target_distance)) = (case.codec(), case.distances());

    step("starting the source cluster");
    let (source, _source_proxy) = broker::start_with(options.clone(), source_distance)?;
    source.create_topic(TOPIC, PARTITIONS, &[])?;
    let records = mebibytes * (1 << 20) / u64::try_from(RECORD_BYTES)?;
    step(&format!("writing {mebibytes} MiB, {codec}"));
    load(&source, case, records)?;

    let (target, _target_proxy) = match case {
        Case::SmallReplicated => (Kafka::start(KafkaOptions { brokers: 3, ..options })?, None),
        _ => broker::start_with(options, target_distance)?,
    };

    let run = |reader: &Reader| -> Result<Run> {
        // This also removes the positions of the previous reader.
        target.topics()?.iter().try_for_each(|topic| target.delete_topic(topic))?;
        // With ZooKeeper, a deletion continues after the topic is no longer listed.
        let create = || target.create_topic(TOPIC, PARTITIONS, &[("file.delete.delay.ms", "0")]);
        tidewire_testbed::wait::until("the topic can be created", || create().map(Some))?;
        let mirror = |tuning| mirror(tuning, &source, &target, codec, records);
        let cpu_before = brokers_cpu(&target)?;
        let run = match reader {
            Reader::Task => task(&source, &target, records, "auto"),
            Reader::Librdkafka => task(&source, &target, records, "librdkafka"),
            Reader::BareLoop => run_copy_loop(&source, &target, codec, records),
            Reader::MirrorDefault => mirror(MirrorTuning::Default),
            Reader::MirrorTuned => mirror(MirrorTuning::Tuned),
            Reader::MirrorExactlyOnce => mirror(MirrorTuning::ExactlyOnce),
        }?;
        let run = Run {
            target_cpu_seconds_per_gb: (brokers_cpu(&target)? - cpu_before) / gigabytes(records),
            ..run
        };
        step(&format!("{run:.1?}"));
        Ok(run)
    };

    step("warming up the brokers");
    (0..WARM_UP_COPIES).try_for_each(|_| run(&Reader::Task).map(drop))?;

    let mut runs = vec![Vec::new(); readers.len()];
    for round in 1..=rounds {
        for (reader, runs) in readers.iter().zip(&mut runs) {
            step(&format!("round {round} of {rounds}: {}, {}", name(reader), name(&case)));
            runs.push(run(reader)?);
        }
    }

    let rows = readers.iter().zip(&runs).map(|(reader, runs)| row(&name(reader), runs)).collect();
    let release = release.map(|it| format!(", Kafka {it}")).unwrap_or_default();
    let title =
        format!("Kafka to Kafka, {mebibytes} MiB of 1 KiB records, {}{release}", name(&case));
    let headers = vec!["reader", "MB/s", "CPU s/GB", "peak RSS MiB", "target CPU s/GB"];
    Ok(ResultTable { title, headers, rows })
}

/// Returns the name by which the command line selects `value`.
fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}

fn row(name: &str, runs: &[Run]) -> Vec<String> {
    let median_of = |value: fn(&Run) -> f64| median(&runs.iter().map(value).collect::<Vec<_>>());
    vec![
        name.to_owned(),
        format!("{:.0}", median_of(|run| run.mb_per_second)),
        format!("{:.1}", median_of(|run| run.cpu_seconds_per_gb)),
        format!("{:.0}", median_of(|run| run.peak_rss_mib)),
        format!("{:.1}", median_of(|run| run.target_cpu_seconds_per_gb)),
    ]
}

/// Writes the backlog. Half of each record is constant, so it compresses to about half, like text.
pub(crate) fn load(source: &Kafka, case: Case, records: u64) -> Result<()> {
    send_records(&producer_config(source, case).create()?, records)
}

/// Like [`load`], in one transaction. A running task then gets the whole backlog at once.
pub(crate) fn load_at_once(source: &Kafka, case: Case, records: u64) -> Result<()> {
    let producer: BaseProducer = producer_config(source, case)
        .set("transactional.id", "load")
        .set("transaction.timeout.ms", COPY_TIMEOUT.as_millis().to_string())
        .create()?;
    producer.init_transactions(COPY_TIMEOUT)?;
    producer.begin_transaction()?;
    send_records(&producer, records)?;
    Ok(producer.commit_transaction(COPY_TIMEOUT)?)
}

fn producer_config(source: &Kafka, case: Case) -> ClientConfig {
    let batch_kib = if matches!(case, Case::Small | Case::SmallReplicated) { 16 } else { 128 };
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", source.inner_bootstrap())
        .set("compression.codec", case.codec())
        .set("batch.size", (batch_kib << 10).to_string())
        .set("linger.ms", "20");
    config
}

fn send_records(producer: &BaseProducer, records: u64) -> Result<()> {
    let mut random = rand::rngs::StdRng::seed_from_u64(7);
    let mut value = vec![b'x'; RECORD_BYTES];
    for n in 0..records {
        if let Some(half) = value.get_mut(..RECORD_BYTES / 2) {
            random.fill(half);
        }
        let partition = i32::try_from(n % u64::from(PARTITIONS))?;
        let record = || BaseRecord::<(), [u8]>::to(TOPIC).partition(partition).payload(&value);
        while producer.send(record()).is_err() {
            producer.poll(Duration::from_millis(10));
        }
        if n % 64 == 0 {
            producer.poll(Duration::ZERO);
        }
    }
    producer.flush(COPY_TIMEOUT).map_err(Into::into)
}

fn run_copy_loop(source: &Kafka, target: &Kafka, codec: &str, records: u64) -> Result<Run> {
    let output = Command::new(std::env::current_exe()?)
        .args([bare_copy::SUBCOMMAND, "--from", TOPIC, "--to", TOPIC, "--compression", codec])
        .args(["--source", &source.bootstrap(), "--target", &target.bootstrap()])
        .args(["--records", &records.to_string()])
        .output()?;
    ensure!(output.status.success(), "copy loop: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).context("cannot parse the results of the copy loop")
}

/// Measures MirrorMaker 2. Timing starts at the first record in the target, so JVM startup counts
/// towards CPU time but not elapsed time.
fn mirror(
    tuning: MirrorTuning,
    source: &Kafka,
    target: &Kafka,
    codec: &str,
    records: u64,
) -> Result<Run> {
    let mut mirror = Mirror::start(source, target, &[TOPIC], tuning, codec)?;
    let time = wait_until_copied(target, TOPIC, records, || {
        ensure!(mirror.is_running(), "{}", mirror.log());
        Ok(())
    })?;
    cost(time, records, mirror.pid())
}

/// Measures the node that runs all shards of a task with default settings.
fn task(source: &Kafka, target: &Kafka, records: u64, data_path: &str) -> Result<Run> {
    let cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() })?;
    let document = Document::copy("copy", &source.bootstrap(), &target.bootstrap())
        .with("verifyInterval: none");
    let document = document.with(&format!("topics: [{{match: [{TOPIC}]}}]\ndataPath: {data_path}"));
    // The first shard copies before the last has started.
    let time = std::thread::scope(|scope| {
        let timer = scope.spawn(|| wait_until_copied(target, TOPIC, records, || Ok(())));
        cluster.apply_and_start(document)?;
        timer.join().map_err(|_| anyhow!("the timer panicked"))?
    })?;
    cost(time, records, cluster.member("node-1")?.pid)
}

/// Waits until all records are copied. Returns the time since the first one arrived.
pub(crate) fn wait_until_copied(
    target: &Kafka,
    topic: &str,
    records: u64,
    mut check_alive: impl FnMut() -> Result<()>,
) -> Result<Duration> {
    let mut started: Option<Instant> = None;
    let deadline = Instant::now() + COPY_TIMEOUT;
    loop {
        let ends = target.end_offsets(topic)?;
        let count: u64 = ends.stable.values().sum();
        if ends.written.values().any(|end| *end > 0) && started.is_none() {
            started = Some(Instant::now());
        }
        if let (Some(started), true) = (started, count >= records) {
            return Ok(started.elapsed());
        }
        check_alive()?;
        ensure!(Instant::now() < deadline, "{count} of {records} records in {COPY_TIMEOUT:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn cost(time: Duration, records: u64, pid: u32) -> Result<Run> {
    Ok(Run {
        mb_per_second: gigabytes(records) * 1e3 / time.as_secs_f64(),
        cpu_seconds_per_gb: usage::cpu_seconds(pid)? / gigabytes(records),
        peak_rss_mib: usage::peak_mib(pid)?,
        ..Run::default()
    })
}

fn gigabytes(records: u64) -> f64 {
    (records * RECORD_BYTES as u64) as f64 / 1e9
}

fn brokers_cpu(kafka: &Kafka) -> Result<f64> {
    (0..).map_while(|broker| kafka.broker_pid(broker)).map(usage::cpu_seconds).sum()
}

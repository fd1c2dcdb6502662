//! `cargo x bench`: benchmarks Tidewire against baselines.
//!
//! Each measurement starts its own servers (one broker, replication factor 1) and runs the release
//! build. Results are noisy, so compare ratios within a run instead of absolute numbers across
//! runs.

use anyhow::Result;
use clap::{Parser, ValueEnum};
use tidewire_testbed::authority::Authority;
use tidewire_testbed::delay_proxy::DelayProxy;
use tidewire_testbed::servers::kafka::Kafka;
use tidewire_testbed::servers::postgres::{DEBIAN_15, Postgres, PostgresOptions};

use crate::broker::Distance;

mod backlog;
mod bare_copy;
mod broker;
mod catch_up;
mod console;
mod copy;
mod copy_interruption;
mod groups;
mod idle;
mod interruption;
mod latency;
mod peers;
mod repair;
mod report;
mod scale;
mod snapshot;
mod tables;
mod task;
mod transaction;
mod usage;

/// What to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Measurement {
    /// Backlog throughput in rows per second, compared with pg_recvlogical.
    CatchUp,
    /// Backlog throughput with a 60 ms round trip to Kafka.
    FarCatchUp,
    /// Throughput of an initial snapshot, compared with COPY, and latency meanwhile (one round).
    Snapshot,
    /// Time and node memory for a repair of 1,000 rows, compared with a verification (one round).
    Repair,
    /// Latency from a PostgreSQL commit to receipt by a read_committed consumer.
    Latency,
    /// Latency and broker CPU with a topic per table (one round).
    Tables,
    /// Delivery gap when the owning node is killed, frozen or drained.
    Interruption,
    /// Delivery time and node memory for one very large transaction (one round).
    Transaction,
    /// Kafka-to-Kafka throughput by codec and distance.
    Copy,
    /// Per-partition delivery gap when one node of a copy task is killed.
    CopyInterruption,
    /// One round of synchronizing 1,000 consumer groups on 1,000 partitions.
    Groups,
    /// Overhead of a copy task with a thousand idle topics and one busy topic.
    Idle,
    /// CPU and memory of the leader with 20 and with 200 simulated nodes.
    Scale,
    /// Time until console pages are usable, with 1,000 tasks and 10,000 tables.
    Console,
}

#[derive(Parser)]
#[command(name = "cargo x bench", about = "Benchmark the release build against baselines")]
struct Arguments {
    /// Run only this measurement (repeatable)
    #[arg(long)]
    only: Vec<Measurement>,
    /// Number of rows in the backlog and in the snapshot
    #[arg(long, default_value_t = 2_000_000)]
    rows: u64,
    /// Key types of the snapshot (repeatable)
    #[arg(long, default_values = ["bigint", "uuid"])]
    snapshot_key: Vec<snapshot::Key>,
    /// Number of rows in the large transaction
    #[arg(long, default_value_t = 10_000_000)]
    transaction_rows: u64,
    /// Size of the Kafka-to-Kafka backlog in MiB
    #[arg(long, default_value_t = 1_024)]
    copy_mebibytes: u64,
    /// Cases of the Kafka-to-Kafka measurement (comma-separated) [default: all]
    #[arg(long, value_delimiter = ',')]
    copy_case: Vec<copy::Case>,
    /// Readers of the Kafka-to-Kafka measurement (comma-separated) [default: task, and mirror-tuned
    /// with --peers]
    #[arg(long, value_delimiter = ',')]
    copy_reader: Vec<copy::Reader>,
    /// Number of topics, with ten partitions each, that each consumer group reads
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    topics_per_group: u32,
    /// Numbers of tables that have a topic each (comma-separated)
    #[arg(long, value_delimiter = ',', default_values = ["200", "1000"])]
    tables: Vec<u32>,
    /// The dataPath of PostgreSQL tasks
    #[arg(long, default_value = "auto")]
    data_path: String,
    /// Repetitions of each measurement
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Compare with Debezium and MirrorMaker 2; runs only catch-up (all formats and delivery
    /// modes), snapshot, latency, tables and copy
    #[arg(long)]
    peers: bool,
    /// Enable TLS on PostgreSQL, so that all replication clients use it
    #[arg(long)]
    tls: bool,
}

impl Arguments {
    fn copy_cases(&self) -> &[copy::Case] {
        if self.copy_case.is_empty() { copy::Case::value_variants() } else { &self.copy_case }
    }

    fn copy_readers(&self) -> &[copy::Reader] {
        match (self.copy_reader.as_slice(), self.peers) {
            ([], false) => &[copy::Reader::Task],
            ([], true) => &[copy::Reader::Task, copy::Reader::MirrorTuned],
            (selected, _) => selected,
        }
    }
}

fn main() -> Result<()> {
    // The benchmark re-executes itself to run the copy loop in a separate process.
    if std::env::args().nth(1).as_deref() == Some(bare_copy::SUBCOMMAND) {
        return bare_copy::run(&bare_copy::CopyArgs::parse_from(std::env::args().skip(1)));
    }
    let arguments = Arguments::parse();
    let wanted = |measurement| arguments.only.is_empty() || arguments.only.contains(&measurement);
    let servers = || start_servers(&arguments, Distance::Local);
    if wanted(Measurement::Copy) {
        let (size, rounds) = (arguments.copy_mebibytes, arguments.rounds);
        for case in arguments.copy_cases() {
            report::print(&copy::measure(*case, arguments.copy_readers(), size, rounds)?);
        }
    }
    for key in arguments.snapshot_key.iter().filter(|_| wanted(Measurement::Snapshot)) {
        report::print(&snapshot::measure(&servers()?, *key, arguments.rows, arguments.peers)?);
    }
    for tables in arguments.tables.iter().filter(|_| wanted(Measurement::Tables)) {
        report::print(&tables::measure(&servers()?, *tables, arguments.peers)?);
    }
    if arguments.peers {
        if wanted(Measurement::CatchUp) {
            report::print(&peers::measure(&mut servers()?, arguments.rows, arguments.rounds)?);
        }
        if wanted(Measurement::Latency) {
            report::print(&latency::measure(servers, arguments.rounds, true)?);
        }
        return Ok(());
    }
    if wanted(Measurement::CatchUp) {
        report::print(&catch_up::measure(&mut servers()?, arguments.rows, arguments.rounds)?);
    }
    if wanted(Measurement::Repair) {
        report::print(&repair::measure(&servers()?, arguments.rows)?);
    }
    if wanted(Measurement::FarCatchUp) {
        let mut servers = start_servers(&arguments, Distance::Far)?;
        let mut results = catch_up::measure(&mut servers, arguments.rows, arguments.rounds)?;
        results.title.push_str(", far target");
        report::print(&results);
    }
    if wanted(Measurement::Latency) {
        report::print(&latency::measure(servers, arguments.rounds, false)?);
    }
    if wanted(Measurement::Interruption) {
        report::print(&interruption::measure(&servers()?, arguments.rounds)?);
    }
    if wanted(Measurement::CopyInterruption) {
        report::print(&copy_interruption::measure(arguments.rounds)?);
    }
    if wanted(Measurement::Groups) {
        report::print(&groups::measure(arguments.topics_per_group)?);
    }
    if wanted(Measurement::Transaction) {
        report::print(&transaction::measure(&mut servers()?, arguments.transaction_rows)?);
    }
    if wanted(Measurement::Idle) {
        report::print(&idle::measure(1_000)?);
    }
    if wanted(Measurement::Scale) {
        report::print(&scale::measure()?);
    }
    if wanted(Measurement::Console) {
        report::print(&console::measure(&servers()?, arguments.rounds)?);
    }
    Ok(())
}

/// The servers of one measurement.
struct Servers {
    postgres: Postgres,
    kafka: Kafka,
    /// The `dataPath` of the tasks that use them.
    data_path: String,
    _proxy: Option<DelayProxy>,
}

/// Starts the servers. PostgreSQL runs with fsync on, as in production, and enough buffers for the
/// backlog.
fn start_servers(arguments: &Arguments, distance: Distance) -> Result<Servers> {
    let settings = [("shared_buffers", "1GB"), ("max_wal_size", "8GB"), ("fsync", "on")];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    report::step("starting PostgreSQL and Kafka");
    let postgres = Postgres::start(PostgresOptions { version: DEBIAN_15.to_owned(), settings })?;
    if arguments.tls {
        let authority = Authority::new("bench")?;
        postgres.enable_tls(&authority, &authority.server(&["127.0.0.1"])?)?;
    }
    let (kafka, proxy) = broker::start(distance)?;
    Ok(Servers { postgres, kafka, data_path: arguments.data_path.clone(), _proxy: proxy })
}

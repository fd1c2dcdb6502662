//! `cargo x bench`: benchmarks Tidewire against baselines.
//!
//! Each measurement starts its own servers (one broker, replication factor 1) and runs the release
//! build. Results are noisy, so compare ratios within a run instead of absolute numbers across
//! runs.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Parser, ValueEnum};

use crate::backlog::Backlog;
use crate::report::ResultTable;
use crate::servers::{Servers, Topology};

mod backlog;
mod bare_copy;
mod broker;
mod catch_up;
mod comparison;
mod console;
mod copy;
mod copy_interruption;
mod fetch;
mod formats;
mod groups;
mod idle;
mod idle_tasks;
mod interruption;
mod latency;
mod many_tables;
mod peers;
mod repair;
mod report;
mod restarts;
mod scale;
mod servers;
mod shapes;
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
    /// Backlog throughput of each record format.
    Formats,
    /// Backlog throughput with PostgreSQL in another network namespace, with TLS and to a far
    /// target.
    Network,
    /// Throughput of an initial snapshot, compared with COPY, and latency meanwhile.
    Snapshot,
    /// Many tables, random keys, distance, documents and a large transaction.
    Shapes,
    /// The node's instructions for each row of a snapshot and of a backlog. Needs Valgrind.
    Instructions,
    /// Time and node memory for a verification and a repair, compared with a snapshot.
    Repair,
    /// Backlog throughput with `unchangedValues: fetch`, compared with placeholders.
    Fetch,
    /// Latency from a PostgreSQL commit to receipt by a read_committed consumer.
    Latency,
    /// Latency with and without a scheduled comparison of 1,000,000 rows, in one round.
    Comparison,
    /// Latency and broker CPU with a topic per table.
    Tables,
    /// Startup, idle CPU, latency, pauses, comparisons and memory of a task with many tables.
    ManyTables,
    /// Delivery gap when the owning node is killed, frozen or drained.
    Interruption,
    /// Delivery time and node memory for one very large transaction.
    Transaction,
    /// Kafka-to-Kafka throughput by codec and distance.
    Copy,
    /// Per-partition delivery gap when one node of a copy task is killed.
    CopyInterruption,
    /// Synchronizing 1,000 consumer groups on 1,000 partitions.
    Groups,
    /// Overhead of a copy task with many idle topics and one busy topic.
    Idle,
    /// Threads, connections and CPU of 100 idle tasks of each kind.
    IdleTasks,
    /// Memory, threads and descriptors over 500 restarts of a pipeline and 100 changes of leader.
    Restarts,
    /// CPU and memory of the leader with 20 and with 200 simulated nodes.
    Scale,
    /// Time until console pages are usable, with 1,000 tasks and 10,000 tables.
    Console,
    /// Time until the console's pages of a copy with many topics are usable.
    ConsoleTopics,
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
    /// How the tools reach the servers in measurements of PostgreSQL (comma-separated) [default:
    /// all for network, and otherwise loopback]
    #[arg(long, value_delimiter = ',')]
    topology: Vec<Topology>,
    /// Rows per transaction in the network measurement
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    rows_per_transaction: u64,
    /// Key types of the snapshot (repeatable)
    #[arg(long, default_values = ["bigint", "uuid"])]
    snapshot_key: Vec<snapshot::Key>,
    /// Shapes to measure (comma-separated) [default: all]
    #[arg(long, value_delimiter = ',')]
    shape: Vec<shapes::Shape>,
    /// A build of release 0.6.0 or later, which then runs the shapes, the instructions, the tables
    /// and the idle tasks too
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    /// The program of xataio/pgstream, which then runs the shapes that have one table. Needs
    /// Debian's postgresql-15-wal2json
    #[arg(long, value_name = "PATH")]
    pgstream: Option<PathBuf>,
    /// Keep the profiles of the instructions measurement there, for callgrind_annotate
    #[arg(long, value_name = "DIRECTORY")]
    profiles: Option<PathBuf>,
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
    /// Kafka release of the Kafka-to-Kafka measurement, such as 3.7.2 [default: that of the tests]
    #[arg(long, value_name = "RELEASE")]
    kafka: Option<String>,
    /// Number of topics, with ten partitions each, that each consumer group reads
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100))]
    topics_per_group: u32,
    /// Numbers of tables that have a topic each (comma-separated)
    #[arg(long, value_delimiter = ',', default_values = ["200", "1000"])]
    tables: Vec<u32>,
    /// Numbers of tables in the measurement of many tables (comma-separated)
    #[arg(long, value_delimiter = ',', default_values = ["100", "10000", "50000"])]
    task_tables: Vec<u32>,
    /// Number of idle topics of a copy
    #[arg(long, default_value_t = 5_000)]
    idle_topics: usize,
    /// Commits per second to the tables that have a topic each, and during a scheduled comparison
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    commits_per_second: u32,
    /// The dataPath of PostgreSQL tasks
    #[arg(long, default_value = "auto")]
    data_path: String,
    /// Repetitions of each measurement
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Also run Debezium and MirrorMaker 2 in the measurements that apply to them
    #[arg(long)]
    peers: bool,
}

impl Arguments {
    fn topologies(&self, measurement: Measurement) -> &[Topology] {
        match (self.topology.as_slice(), measurement) {
            ([], Measurement::Network) => Topology::value_variants(),
            ([], _) => &[Topology::Loopback],
            (selected, _) => selected,
        }
    }

    fn shapes(&self) -> &[shapes::Shape] {
        if self.shape.is_empty() { shapes::Shape::value_variants() } else { &self.shape }
    }

    /// Returns the tools that run a shape beside the build under measurement.
    fn other_readers(&self, shape: shapes::Shape) -> Vec<shapes::Reader<'_>> {
        let mut readers = Vec::from_iter(self.baseline.as_deref().map(shapes::Reader::Baseline));
        if shape.suits_pgstream() {
            readers.extend(self.pgstream.as_deref().map(shapes::Reader::Pgstream));
        }
        if self.peers {
            readers.push(shapes::Reader::Debezium);
            readers.extend(shape.omits_values().then_some(shapes::Reader::DebeziumWithReselect));
        }
        readers
    }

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
    let selected = match arguments.only.as_slice() {
        [] => Measurement::value_variants(),
        only => only,
    };
    selected.iter().try_for_each(|measurement| run(*measurement, &arguments))
}

fn run(measurement: Measurement, arguments: &Arguments) -> Result<()> {
    let &Arguments { rows, rounds, peers, commits_per_second, ref data_path, .. } = arguments;
    let print = |results: Result<ResultTable>| results.map(|table| report::print(&table));
    let on_topologies = |measure: &dyn Fn(Topology) -> Result<ResultTable>| {
        arguments.topologies(measurement).iter().try_for_each(|&topology| {
            let table = measure(topology)?;
            print(Ok(ResultTable { title: format!("{topology:?}: {}", table.title), ..table }))
        })
    };
    let with_servers = |measure: &(dyn Fn(&Servers) -> Result<ResultTable> + Sync)| {
        on_topologies(&|topology| topology.with_servers(data_path, measure))
    };

    match measurement {
        Measurement::CatchUp => with_servers(&|it| catch_up::by_delivery(it, rows, rounds, peers)),
        Measurement::Formats => with_servers(&|it| formats::measure(it, rows, rounds, peers)),
        Measurement::Network => {
            let backlog = Backlog { rows, per_transaction: arguments.rows_per_transaction };
            with_servers(&|it| catch_up::by_sql_and_streaming(it, backlog, rounds, peers))
        }
        Measurement::Snapshot => arguments.snapshot_key.iter().try_for_each(|key| {
            with_servers(&|it| snapshot::measure(it, *key, rows, rounds, peers))
        }),
        Measurement::Shapes => arguments.shapes().iter().try_for_each(|shape| {
            let others = arguments.other_readers(*shape);
            with_servers(&|it| shapes::measure(it, *shape, &others, rounds))
        }),
        Measurement::Instructions => with_servers(&|servers| {
            let Arguments { baseline, profiles, .. } = arguments;
            shapes::instructions::measure(servers, baseline.as_deref(), profiles.as_deref(), rounds)
        }),
        Measurement::Repair => with_servers(&|it| repair::measure(it, rows, rounds)),
        Measurement::Fetch => with_servers(&|it| fetch::with_omitted_values(it, rows / 20, rounds))
            .and_then(|()| with_servers(&|it| fetch::without_large_values(it, rows, rounds))),
        Measurement::Latency => print(latency::measure(data_path, rounds, peers)),
        Measurement::Comparison => with_servers(&|it| comparison::measure(it, commits_per_second)),
        Measurement::Tables => arguments.tables.iter().try_for_each(|&tables| {
            let load = tables::Load { tables, commits_per_second, rounds };
            with_servers(&|it| tables::measure(it, load, arguments.baseline.as_deref(), peers))
        }),
        Measurement::ManyTables => arguments.task_tables.iter().try_for_each(|&tables| {
            with_servers(&|servers| many_tables::measure(servers, tables, rounds))
        }),
        Measurement::Interruption => with_servers(&|it| interruption::measure(it, rounds)),
        Measurement::Transaction => on_topologies(&|topology| {
            let measure = |it: &Servers| transaction::measure(it, arguments.transaction_rows);
            report::medians(rounds, || topology.with_servers(data_path, measure))
        }),
        Measurement::Copy => arguments.copy_cases().iter().try_for_each(|case| {
            let (readers, kafka) = (arguments.copy_readers(), arguments.kafka.as_deref());
            print(copy::measure(*case, readers, arguments.copy_mebibytes, rounds, kafka))
        }),
        Measurement::CopyInterruption => print(copy_interruption::measure(rounds)),
        Measurement::Groups => print(groups::measure(arguments.topics_per_group, rounds)),
        Measurement::Idle => print(idle::measure(arguments.idle_topics, rounds)),
        Measurement::IdleTasks => print(idle_tasks::measure(arguments.baseline.as_deref(), rounds)),
        Measurement::Restarts => with_servers(&restarts::measure),
        Measurement::Scale => print(report::medians(rounds, scale::measure)),
        Measurement::Console => with_servers(&|it| console::measure(it, rounds)),
        Measurement::ConsoleTopics => {
            print(console::topics::measure(arguments.idle_topics, rounds))
        }
    }
}

//! Measures latency and broker CPU with a topic per table, at a steady rate of single-row commits.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::{Rng as _, SeedableRng as _};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::connect::{Connect, DebeziumConnector};

use crate::backlog::rate;
use crate::latency::{JIT_WARM_UP, MEASURED, debezium_delays, read_for, under_load, warm_up};
use crate::peers::{TUNED, wait_for_walsender};
use crate::report::{ResultTable, quantile, row_of_medians, step};
use crate::{Servers, task, usage};

const WRITERS: u32 = 4;
const PARTITIONS: u32 = 3;
/// A consumer of thousands of partitions would overload the broker itself.
const OBSERVED_TOPICS: usize = 50;
/// The topic prefix, and the name of Debezium's slot and publication.
const NAME: &str = "shop";

/// Long enough for a new node to connect to every partition.
const NODE_WARM_UP: Duration = Duration::from_secs(10);

/// Records read per second, p50 and p99 in milliseconds, and the cores of the broker and of the
/// tool.
type Figures = [f64; 5];
const DECIMAL_PLACES: [usize; 5] = [0, 0, 0, 2, 2];

/// What is written, and for how many rounds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) tables: u32,
    pub(crate) commits_per_second: u32,
    pub(crate) rounds: usize,
}

/// A running tool.
struct Tool<'a> {
    title: &'a str,
    pid: u32,
    warm_up_time: Duration,
}

/// Runs the tools in turn on the same tables and topics.
pub(crate) fn measure(
    servers: &Servers,
    load: Load,
    baseline: Option<&Path>,
    peers: bool,
) -> Result<ResultTable> {
    let Load { tables: count, commits_per_second, rounds } = load;
    step(&format!("creating {count} tables and topics"));
    let mut sql = servers.postgres.connect()?;
    let tables = Vec::from_iter((0..count).map(|number| format!("public.t{number}")));
    for table in &tables {
        sql.batch_execute(&task::TABLE.replace("orders", table).replace("bigint", "bigserial"))?;
        servers.kafka.create_topic(&format!("{NAME}.{table}"), PARTITIONS, &[])?;
    }

    let task = task::DEFAULT;
    let objects =
        format!("objects: [{{tables: ['public.*'], topic: '{NAME}.{{schema}}.{{table}}'}}]");
    let document = task::document(servers, &task).with(&objects);
    let mut releases = vec![(task.title(), None)];
    releases.extend(baseline.map(|binary| ("baseline".to_owned(), Some(binary.to_owned()))));

    let one_round = |release: usize, warm_up_time| -> Result<Vec<Figures>> {
        let (title, binary) = releases[release].clone();
        let cluster = Cluster::start(ClusterOptions { binary, ..ClusterOptions::of(1, 1) })?;
        cluster.apply_and_start(&document)?;
        let tool = Tool { title: &title, pid: cluster.member("node-1")?.pid, warm_up_time };
        let figures = run(servers, &tables, Load { rounds: 1, ..load }, &tool)?;
        cluster.cli_ok(&["task", "delete", &task.name(), "--yes"])?;
        Ok(figures)
    };

    // The broker's JIT compiler keeps making it faster. After a round that is not counted, the
    // releases therefore take turns.
    one_round(0, JIT_WARM_UP)?;
    let mut results = vec![Vec::new(); releases.len()];
    for _ in 0..rounds {
        for (release, figures) in results.iter_mut().enumerate() {
            figures.extend(one_round(release, NODE_WARM_UP)?);
        }
    }
    let mut rows: Vec<_> = releases
        .iter()
        .zip(&results)
        .map(|((title, ..), figures)| row_of_medians(title, figures, DECIMAL_PLACES))
        .collect();

    if peers {
        sql.batch_execute(&format!("CREATE PUBLICATION {NAME} FOR ALL TABLES"))?;
        sql.execute("SELECT pg_create_logical_replication_slot($1, 'pgoutput')", &[&NAME])?;
        let names = Vec::from_iter(tables.iter().map(String::as_str));
        let connector = DebeziumConnector {
            name: NAME,
            postgres: servers.postgres.address(),
            tables: &names,
            properties: &TUNED,
        };
        let mut connect = Connect::start_exactly_once(&servers.kafka, &connector)?;
        wait_for_walsender(&mut sql, &mut connect)?;
        let title = "Debezium tuned, exactly once";
        let tool = Tool { title, pid: connect.pid(), warm_up_time: JIT_WARM_UP };
        rows.push(row_of_medians(title, &run(servers, &tables, load, &tool)?, DECIMAL_PLACES));
    }
    Ok(ResultTable {
        title: format!(
            "{count} tables with a topic each, {commits_per_second} commits/s, medians of {rounds}"
        ),
        headers: vec!["", "records/s read", "p50 ms", "p99 ms", "broker cores", "own cores"],
        rows,
    })
}

/// Returns the figures of each round.
fn run(servers: &Servers, tables: &[String], load: Load, tool: &Tool<'_>) -> Result<Vec<Figures>> {
    let &Tool { title, pid, warm_up_time } = tool;
    step(&format!("measuring {title}"));
    let topics =
        Vec::from_iter(tables.iter().take(OBSERVED_TOPICS).map(|it| format!("{NAME}.{it}")));
    let mut reader =
        Reader::follow(&servers.kafka, &Vec::from_iter(topics.iter().map(String::as_str)))?;

    let broker = servers.kafka.broker_pid(0).context("the broker has exited")?;
    let writer = |seed, stop: &AtomicBool| write(servers, tables, load, seed, stop);
    let round = |reader: &mut Reader| -> Result<Figures> {
        let (broker_before, own_before) = (usage::cpu_seconds(broker)?, usage::cpu_seconds(pid)?);
        let records = read_for(reader, MEASURED)?;
        let cpu =
            [usage::cpu_seconds(broker)? - broker_before, usage::cpu_seconds(pid)? - own_before];
        let [broker_cores, own_cores] = cpu.map(|it| it / MEASURED.as_secs_f64());
        let delays = debezium_delays(&records)?;
        ensure!(!delays.is_empty(), "{title} delivered no records");
        let [p50, p99] = [0.5, 0.99].map(|it| quantile(&delays, it));
        let figures = [rate(delays.len().try_into()?, MEASURED), p50, p99, broker_cores, own_cores];
        step(&format!("{figures:.2?}"));
        Ok(figures)
    };
    under_load(WRITERS, writer, || {
        warm_up(&mut reader, warm_up_time)?;
        (0..load.rounds).map(|_| round(&mut reader)).collect()
    })
}

/// Inserts into random tables at one writer's share of the rate.
fn write(
    servers: &Servers,
    tables: &[String],
    load: Load,
    seed: u32,
    stop: &AtomicBool,
) -> Result<()> {
    let (mut sql, mut random) =
        (servers.postgres.connect()?, rand::rngs::StdRng::seed_from_u64(seed.into()));
    let (started, mut due) = (Instant::now(), Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let table = &tables[random.random_range(0..tables.len())];
        sql.batch_execute(&format!(
            "INSERT INTO {table} VALUES (DEFAULT, 7, 12.50, 'paid', repeat('n', 101))"
        ))?;
        due += Duration::from_secs(1) * WRITERS / load.commits_per_second;
        std::thread::sleep(due.saturating_sub(started.elapsed()));
    }
    Ok(())
}

//! Measures what the number of tables costs a task, from its first start to its first comparisons.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use tidewire_kafka::positions;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::document::Document;
use tidewire_testbed::process::{Signal, signal};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::wait;

use crate::interruption::longest_gap;
use crate::latency::{MEASURED, debezium_delays, read_for, under_load, warm_up};
use crate::report::{ResultTable, median, quantile, step};
use crate::servers::as_task;
use crate::snapshot::{Key, fill};
use crate::{Servers, usage};

const TASK: &str = "shop";
const ROWS: u64 = 100;
const WRITTEN_TABLES: u32 = 50;
const WRITERS: u32 = 4;
const COMMITS_PER_SECOND: u32 = 500;
/// More tables share one topic for each schema, because one broker cannot have a topic for each.
const MAX_OWN_TOPICS: u32 = 10_000;
const TABLES_PER_SCHEMA: u32 = 100;
const CREATING_SESSIONS: u32 = 8;

const TIMEOUT: Duration = Duration::from_mins(40);
const WARM_UP: Duration = Duration::from_secs(15);
/// Covers every periodic job at least once.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest time for which the stream is watched after a new table or a failover.
const OBSERVATION_INTERVAL: Duration = Duration::from_secs(20);

const LOAD_FIGURES: [&str; 4] =
    ["node CPU per change, µs", "position bytes per change", "latency p50, ms", "latency p99, ms"];

/// A task with this many tables, on a cluster with two nodes.
struct LargeTask<'a> {
    servers: &'a Servers,
    cluster: Cluster,
    tables: u32,
    /// How often the load, a new table and a failover are measured.
    rounds: u32,
    figures: Vec<Vec<String>>,
}

pub(crate) fn measure(servers: &Servers, tables: u32, rounds: usize) -> Result<ResultTable> {
    let rounds = u32::try_from(rounds)?;
    ensure!(tables > WRITTEN_TABLES + rounds, "{tables} tables are too few");
    step(&format!("creating {tables} tables"));
    // The last tables join the running task.
    create_tables(servers, tables - rounds)?;
    let mut sql = servers.postgres.connect()?;
    sql.batch_execute("VACUUM ANALYZE")?;
    sql.batch_execute("CHECKPOINT")?;

    let cluster = Cluster::start(ClusterOptions::of(1, 2))?;
    let mut task = LargeTask { servers, cluster, tables, rounds, figures: Vec::new() };
    task.start()?;
    task.idle()?;
    let write = |writer, stop: &AtomicBool| write(servers, writer, stop);
    under_load(WRITERS, write, || task.stream(&mut sql))?;
    if task.has_own_topics() {
        task.compare()?;
    }
    Ok(ResultTable {
        title: format!("{tables} tables of {ROWS} rows; under load, medians of {rounds}"),
        headers: vec!["", "value"],
        rows: task.figures,
    })
}

fn schema_name(table: u32) -> String {
    format!("tenant_{:03}", table / TABLES_PER_SCHEMA)
}

/// Returns a qualified name of 60 characters.
fn table_name(table: u32) -> String {
    format!(
        "{}.invoice_line_items_by_region_and_sales_channel_{:02}",
        schema_name(table),
        table % TABLES_PER_SCHEMA
    )
}

/// Creates the tables in several sessions, because each new index waits for the disk.
fn create_tables(servers: &Servers, count: u32) -> Result<()> {
    let schemas = count.div_ceil(TABLES_PER_SCHEMA);
    let create_schemas = |session: u32| {
        let mut sql = servers.postgres.connect()?;
        sql.batch_execute("SET synchronous_commit = off")?;
        for schema in (session..schemas).step_by(CREATING_SESSIONS as usize) {
            let first = schema * TABLES_PER_SCHEMA;
            for table in first..count.min(first + TABLES_PER_SCHEMA) {
                create_table(&mut sql, table)?;
            }
        }
        anyhow::Ok(())
    };
    std::thread::scope(|scope| {
        let sessions: Vec<_> = (0..CREATING_SESSIONS)
            .map(|session| scope.spawn(move || create_schemas(session)))
            .collect();
        sessions.into_iter().try_for_each(|session| session.join().expect("a session has panicked"))
    })
}

fn create_table(sql: &mut Client, table: u32) -> Result<()> {
    let schema = schema_name(table);
    sql.batch_execute(&format!("CREATE SCHEMA IF NOT EXISTS {schema} AUTHORIZATION shop_owner"))?;
    fill(sql, &table_name(table), Key::Bigint, ROWS)
}

/// Inserts into the first tables in turn, at one writer's share of the rate.
fn write(servers: &Servers, writer: u32, stop: &AtomicBool) -> Result<()> {
    let mut sql = servers.postgres.connect()?;
    let started = Instant::now();
    for count in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let id = 1_000 + count * WRITERS + writer;
        let table = table_name(1 + id % WRITTEN_TABLES);
        sql.batch_execute(&format!("INSERT INTO {table} VALUES ({id}, 7, 12.50, 'paid')"))?;
        let due = Duration::from_secs(1) * WRITERS * count / COMMITS_PER_SECOND;
        std::thread::sleep(due.saturating_sub(started.elapsed()));
    }
    Ok(())
}

impl LargeTask<'_> {
    fn note(&mut self, figure: &str, value: f64, places: usize) {
        step(&format!("{figure}: {value:.places$}"));
        self.figures.push(vec![figure.to_owned(), format!("{value:.places$}")]);
    }

    fn note_median(&mut self, figure: &str, values: &[f64], places: usize) {
        step(&format!("{figure}: {values:.places$?}"));
        self.note(figure, median(values), places);
    }

    fn has_own_topics(&self) -> bool {
        self.tables <= MAX_OWN_TOPICS
    }

    fn document(&self) -> Document {
        let topic = if self.has_own_topics() { "{schema}.{table}" } else { "{schema}" };
        let source = as_task(self.servers.postgres.address());
        Document::cdc(TASK, &source, &self.servers.kafka.bootstrap())
            .without("source.tls")
            .v2()
            .with(&format!(
                "objects: [{{tables: ['tenant_*.*'], topic: '{topic}'}}]
                 target.createTopics: {{enabled: true, partitions: 1}}"
            ))
    }

    fn owner(&self) -> Result<u32> {
        Ok(self.cluster.owner(TASK)?.pid)
    }

    fn start(&mut self) -> Result<()> {
        let path = self.cluster.document(self.document().with("snapshot.verifyInterval: none"))?;
        let started = Instant::now();
        self.cluster.cli_ok(&["task", "apply", "-f", &path, "--start"])?;
        self.cluster.wait(TASK, "Synchronizing", TIMEOUT)?;
        let streaming = Instant::now();
        self.note("precheck and first start, s", (streaming - started).as_secs_f64(), 1);
        self.cluster.wait(TASK, "caught-up", TIMEOUT)?;
        self.note("snapshot, s", streaming.elapsed().as_secs_f64(), 1);
        Ok(())
    }

    fn idle(&mut self) -> Result<()> {
        let broker = self.servers.kafka.broker_pid(0).context("the broker has exited")?;
        let processes = [self.owner()?, self.cluster.leader()?.pid, broker];
        std::thread::sleep(WARM_UP);
        let before = processes.map(usage::cpu_seconds);
        std::thread::sleep(IDLE_INTERVAL);
        for ((name, pid), before) in ["node", "leader", "broker"].iter().zip(processes).zip(before)
        {
            let cores = (usage::cpu_seconds(pid)? - before?) / IDLE_INTERVAL.as_secs_f64();
            self.note(&format!("idle {name}, cores"), cores, 3);
        }
        Ok(())
    }

    /// Measures a steady load, and its pauses for a new table and for a failover.
    fn stream(&mut self, sql: &mut Client) -> Result<()> {
        let mut topics = Vec::from_iter((1..=WRITTEN_TABLES).map(table_name));
        if !self.has_own_topics() {
            topics = vec![schema_name(1)];
        }
        let topics = Vec::from_iter(topics.iter().map(String::as_str));
        let mut reader = Reader::follow(&self.servers.kafka, &topics)?;
        warm_up(&mut reader, WARM_UP)?;

        let loads = (0..self.rounds).map(|_| self.measure_load(&mut reader));
        let loads = loads.collect::<Result<Vec<_>>>()?;
        for (index, figure) in LOAD_FIGURES.iter().enumerate() {
            let values: Vec<_> = loads.iter().map(|load| load[index]).collect();
            self.note_median(figure, &values, 0);
        }

        let usual = (0..self.rounds).map(|_| longest_gap(&mut reader, OBSERVATION_INTERVAL));
        self.note_median("usual longest pause, s", &usual.collect::<Result<Vec<_>>>()?, 2);

        let mut pauses = Vec::new();
        let mut first_rows = Vec::new();
        for table in self.tables - self.rounds..self.tables {
            let (pause, first_row) = self.measure_new_table(sql, &mut reader, table)?;
            pauses.push(pause);
            first_rows.push(first_row);
        }
        self.note_median("pause for a new table, s", &pauses, 2);
        self.note_median("first row of a new table, s", &first_rows, 2);
        self.note("node's peak RSS, MiB", usage::peak_mib(self.owner()?)?, 0);

        pauses.clear();
        for _ in 0..self.rounds {
            let owner = self.cluster.owner(TASK)?;
            signal(owner.pid, Signal::KILL)?;
            pauses.push(longest_gap(&mut reader, OBSERVATION_INTERVAL)?);
            self.cluster.restart(&owner.name)?;
        }
        self.note_median("pause for a failover, s", &pauses, 2);
        Ok(())
    }

    /// Creates a table. Returns the longest pause of the other tables, and the time until the
    /// table's first row is committed, in seconds.
    fn measure_new_table(
        &self,
        sql: &mut Client,
        reader: &mut Reader,
        table: u32,
    ) -> Result<(f64, f64)> {
        let topic = if self.has_own_topics() { table_name(table) } else { schema_name(table) };
        let kafka = &self.servers.kafka;
        let last_stable =
            || kafka.end_offsets(&topic).map(|ends| ends.stable.values().sum::<u64>());
        let before = if kafka.topics()?.contains(&topic) { last_stable()? } else { 0 };

        std::thread::scope(|scope| {
            let pause = scope.spawn(|| longest_gap(reader, OBSERVATION_INTERVAL));
            create_table(sql, table)?;
            let created = Instant::now();
            wait::within(OBSERVATION_INTERVAL, "the new table's rows arrive", || {
                last_stable().map(|offset| offset > before)
            })?;
            let first_row = created.elapsed().as_secs_f64();
            Ok((pause.join().expect("the reader has panicked")?, first_row))
        })
    }

    /// Returns the [`LOAD_FIGURES`] of one interval.
    fn measure_load(&self, reader: &mut Reader) -> Result<[f64; 4]> {
        let node = self.owner()?;
        let cpu_before = usage::cpu_seconds(node)?;
        let bytes_before = self.position_bytes()?;
        let delays = debezium_delays(&read_for(reader, MEASURED)?)?;
        ensure!(!delays.is_empty(), "the task has delivered no changes");

        let changes = f64::from(u32::try_from(delays.len())?);
        Ok([
            (usage::cpu_seconds(node)? - cpu_before) * 1e6 / changes,
            (self.position_bytes()? - bytes_before) / changes,
            quantile(&delays, 0.5),
            quantile(&delays, 0.99),
        ])
    }

    /// Returns the size of the positions topic's segments. The task has its first partition.
    fn position_bytes(&self) -> Result<f64> {
        let mut bytes = 0;
        let directory = self.servers.kafka.log_file(positions::TOPIC, 0).with_file_name("");
        for file in fs::read_dir(directory)? {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "log") {
                bytes += path.metadata()?.len();
            }
        }
        Ok(u32::try_from(bytes)?.into())
    }

    /// Turns the scheduled comparisons on, and waits until each table has matched.
    fn compare(&mut self) -> Result<()> {
        self.cluster.cli_ok(&["task", "apply", "-f", &self.cluster.document(self.document())?])?;
        let node = self.owner()?;
        let (started, before) = (Instant::now(), usage::cpu_seconds(node)?);
        loop {
            std::thread::sleep(Duration::from_secs(10));
            let status = self.cluster.task(TASK)?;
            let tables = status["tables"].as_array().context("the task has no tables")?;
            let matched =
                tables.iter().filter(|table| table["verdict"]["result"] == "matched").count();
            if matched >= self.tables as usize {
                break;
            }
            ensure!(started.elapsed() < TIMEOUT, "only {matched} tables have matched");
        }
        let seconds = started.elapsed().as_secs_f64();
        self.note("first comparisons, s", seconds, 0);
        self.note("node meanwhile, cores", (usage::cpu_seconds(node)? - before) / seconds, 2);
        self.note("node's peak RSS meanwhile, MiB", usage::peak_mib(node)?, 0);
        Ok(())
    }
}

//! Measures databases of several shapes, with the document and the role of `tidewire init`.

pub(crate) mod instructions;
mod pgstream;
mod shape;
mod topics;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use postgres::Client;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::delay_proxy::DelayProxy;
use tidewire_testbed::document::Document;
use tidewire_testbed::servers::connect::{Connect, DebeziumConnector};
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::wait;

use self::pgstream::Pgstream;
pub(crate) use self::shape::Shape;
use self::shape::{Database, Work};
use self::topics::{Arrival, Topics};
use crate::report::{ResultTable, row_of_medians, step};
use crate::servers::as_task;
use crate::{Servers, peers, usage};

/// The name of the task and of the connector, and the prefix of their topics.
const NAME: &str = "shape";

/// Makes Debezium look up the values that an update omits.
const RESELECT: [(&str, &str); 3] = [
    ("post.processors", "reselect"),
    ("reselect.type", "io.debezium.processors.reselect.ReselectColumnsPostProcessor"),
    ("reselect.reselect.null.values", "false"),
];

/// A tool under measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reader<'a> {
    Tidewire {
        /// A document key that differs from the common ones.
        setting: Option<&'static str>,
    },
    /// The binary of an earlier release.
    Baseline(&'a Path),
    Debezium,
    /// Debezium with the same values in its records as Tidewire.
    DebeziumWithReselect,
    Pgstream(&'a Path),
}

impl Reader<'_> {
    fn title(self) -> String {
        match self {
            Self::Tidewire { setting: None } => "tidewire".to_owned(),
            Self::Tidewire { setting: Some(setting) } => format!("tidewire, {setting}"),
            Self::Baseline(_) => "baseline".to_owned(),
            Self::Debezium => peers::DEBEZIUM.title.to_owned(),
            Self::DebeziumWithReselect => format!("{}, reselect", peers::DEBEZIUM.title),
            Self::Pgstream(_) => "pgstream, at least once, uncompressed".to_owned(),
        }
    }
}

/// Runs Tidewire and the `others` in turn on the same tables and topics.
pub(crate) fn measure(
    servers: &Servers,
    shape: Shape,
    others: &[Reader<'_>],
    rounds: usize,
) -> Result<ResultTable> {
    let database = shape.database();
    step(&format!("creating the tables and topics for {shape:?}"));
    let mut sql = servers.postgres.connect()?;
    database.create(&mut sql)?;
    let names = database.tables.iter().map(|it| (format!("{NAME}.public.{}", it.name), it.records));
    let topics = Topics::create(&servers.kafka, names.collect())?;

    let direct = servers.postgres.address();
    let proxy = database.round_trip.map(|it| DelayProxy::in_front_of(direct, it)).transpose()?;
    let source = proxy.as_ref().map_or(direct, |(address, _)| address);
    let mut bench = Bench { servers, source, database: &database, topics, sql };
    step("warming up the broker");
    bench.run(Reader::Tidewire { setting: None })?;

    let settings = std::iter::once(None).chain(database.settings.iter().copied().map(Some));
    let own = settings.map(|setting| Reader::Tidewire { setting });
    let mut results = Vec::from_iter(own.chain(others.iter().copied()).map(|it| (it, Vec::new())));
    for round in 1..=rounds {
        for (reader, runs) in &mut results {
            let figures = bench.run(*reader)?;
            step(&format!("round {round} of {rounds}, {}: {figures:.2?}", reader.title()));
            runs.push(figures);
        }
    }
    let places = [2, 2, 1, 0, 1, 0, 0];
    Ok(ResultTable {
        title: format!("{shape:?}, medians of {rounds}"),
        headers: vec![
            "reader",
            "first to last record s",
            "total s",
            "visits per page",
            "offsets",
            "MB on the broker",
            "peak RSS MiB",
            "busiest thread %",
        ],
        rows: results.iter().map(|(it, runs)| row_of_medians(&it.title(), runs, places)).collect(),
    })
}

/// Returns the README's document for all tables, with these further `keys`.
fn document(servers: &Servers, source: &PostgresAddress, keys: &str) -> Document {
    Document::cdc(NAME, &as_task(source), &servers.kafka.bootstrap())
        .without("source.tls")
        .v2()
        .with(&format!(
            "objects: [{{tables: ['public.*'], topic: '{NAME}.{{schema}}.{{table}}'}}]
             snapshot.verifyInterval: none
             {keys}"
        ))
}

struct Bench<'a> {
    servers: &'a Servers,
    source: &'a PostgresAddress,
    database: &'a Database,
    topics: Topics,
    sql: Client,
}

/// What one run has measured while its tool was running.
struct Run {
    /// When the tool was started or resumed, or the live changes had committed.
    started: Instant,
    arrival: Arrival,
    peak_mib: f64,
    busiest_thread: f64,
}

impl Bench<'_> {
    fn run(&mut self, reader: Reader<'_>) -> Result<[f64; 7]> {
        for statement in ["VACUUM", "CHECKPOINT"] {
            self.write(&[statement])?;
        }
        self.topics.mark_start()?;
        let stored_before = self.topics.stored_megabytes(&self.servers.kafka)?;
        let Run { started, arrival, peak_mib, busiest_thread } = match reader {
            Reader::Tidewire { setting } => self.tidewire(None, setting.unwrap_or_default())?,
            Reader::Baseline(binary) => self.tidewire(Some(binary), "")?,
            Reader::Debezium => self.debezium(&[])?,
            Reader::DebeziumWithReselect => self.debezium(&RESELECT)?,
            Reader::Pgstream(program) => self.pgstream(program)?,
        };
        Ok([
            (arrival.last - arrival.first).as_secs_f64(),
            (arrival.last - started).as_secs_f64(),
            self.visits_per_page()?,
            arrival.offsets.into(),
            self.topics.stored_megabytes(&self.servers.kafka)? - stored_before,
            peak_mib,
            busiest_thread * 100.0,
        ])
    }

    fn tidewire(&mut self, binary: Option<&Path>, keys: &str) -> Result<Run> {
        let binary = binary.map(Path::to_owned);
        let cluster = Cluster::start(ClusterOptions { binary, ..ClusterOptions::of(1, 1) })?;
        let mode = if self.database.work == Work::Snapshot { "initial" } else { "new_tables" };
        let document =
            document(self.servers, self.source, keys).with(&format!("snapshot.mode: {mode}"));
        let node = cluster.member("node-1")?.pid;

        let mut started = Instant::now();
        cluster.cli_ok(&["task", "apply", "-f", &cluster.document(document)?, "--start"])?;
        if self.database.work != Work::Snapshot {
            let is_backlog = self.database.work == Work::Backlog;
            cluster.wait(NAME, "caught-up", wait::TIMEOUT)?;
            if is_backlog {
                cluster.cli_ok(&["task", "pause", NAME])?;
                cluster.wait(NAME, "Paused", wait::TIMEOUT)?;
            }
            started = self.write_changes()?;
            if is_backlog {
                cluster.cli_ok(&["task", "resume", NAME])?;
            }
        }
        let run = self.finish(started, node)?;
        cluster.cli_ok(&["task", "delete", NAME, "--yes"])?;
        Ok(run)
    }

    fn debezium(&mut self, properties: &[(&str, &str)]) -> Result<Run> {
        self.sql.batch_execute(&format!("CREATE PUBLICATION {NAME} FOR ALL TABLES"))?;
        self.sql.execute("SELECT pg_create_logical_replication_slot($1, 'pgoutput')", &[&NAME])?;
        let mut started = match self.database.work {
            Work::Backlog => self.write_changes()?,
            Work::Snapshot | Work::Live => Instant::now(),
        };

        let mode = if self.database.work == Work::Snapshot { "initial" } else { "no_data" };
        let own = [("snapshot.mode", mode), ("table.include.list", "public.*")];
        let properties = &[&peers::TUNED[..], &own, properties].concat();
        let connector =
            DebeziumConnector { name: NAME, postgres: self.source, tables: &[], properties };
        let mut connect = Connect::start(&self.servers.kafka, &[connector])?;
        if self.database.work == Work::Live {
            peers::wait_for_walsender(&mut self.sql, &mut connect)?;
            started = self.write_changes()?;
        }
        let run = self.finish(started, connect.pid())?;
        drop(connect);
        peers::drop_slot(&mut self.sql, NAME)?;
        Ok(run)
    }

    fn pgstream(&mut self, program: &Path) -> Result<Run> {
        Pgstream::create_slot(&mut self.sql)?;
        let started = self.write_changes()?;
        let pgstream =
            Pgstream::start(program, self.database.work, self.source, &self.servers.kafka)?;
        let arrival = self.topics.wait()?;
        // A snapshot's process exits by itself, and its usage is then unknown.
        let pid = pgstream.process.pid();
        let peak_mib = usage::peak_mib(pid).unwrap_or(f64::NAN);
        drop(pgstream);
        peers::drop_slot(&mut self.sql, NAME)?;
        Ok(Run { started, arrival, peak_mib, busiest_thread: f64::NAN })
    }

    fn finish(&self, started: Instant, pid: u32) -> Result<Run> {
        Ok(Run {
            started,
            arrival: self.topics.wait()?,
            peak_mib: usage::peak_mib(pid)?,
            busiest_thread: usage::busiest_thread_share(pid)?,
        })
    }

    fn write_changes(&mut self) -> Result<Instant> {
        self.write(&Vec::from_iter(self.database.statements.iter().map(String::as_str)))
    }

    /// Runs statements whose page visits do not count. Returns when the last had committed.
    fn write(&mut self, statements: &[&str]) -> Result<Instant> {
        for statement in statements {
            self.sql.batch_execute(statement)?;
        }
        let committed = Instant::now();
        self.sql.batch_execute("SELECT pg_stat_force_next_flush()")?;
        self.sql.batch_execute("SELECT pg_stat_reset()")?;
        Ok(committed)
    }

    /// Counts the pages of heaps and TOAST tables. A session reports its visits when it ends.
    fn visits_per_page(&mut self) -> Result<f64> {
        let others = "SELECT FROM pg_stat_activity \
            WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
        wait::within(Duration::from_secs(60), "the tool's sessions have ended", || {
            anyhow::Ok(self.sql.query(others, &[])?.is_empty())
        })?;
        let visits = "SELECT (sum(pg_stat_get_blocks_fetched(id)) / sum(pg_relation_size(id) / 8192))::float8 \
            FROM pg_class, unnest(ARRAY[oid, reltoastrelid]) AS id \
            WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' AND id <> 0";
        Ok(self.sql.query_one(visits, &[])?.get(0))
    }
}

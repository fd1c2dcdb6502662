//! Measures what idle tasks cost their node and their source.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::document::Document;
use tidewire_testbed::process::status_number;
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};
use tidewire_testbed::servers::postgres::{Postgres, PostgresOptions};
use tidewire_testbed::wait::TIMEOUT;

use crate::report::{ResultTable, row_of_medians, step};
use crate::{broker, usage};

const TASKS: u32 = 100;
/// Before release 0.6.0, a node is full with this many copies.
const BASELINE_COPIES: u32 = 16;
/// Longer than the threads of a startup last.
const SETTLE_INTERVAL: Duration = Duration::from_secs(20);
const ROUND_INTERVAL: Duration = Duration::from_secs(20);

/// Runs copies of one partition, and then PostgreSQL tasks with one table.
pub(crate) fn measure(baseline: Option<&Path>, rounds: usize) -> Result<ResultTable> {
    let mut rows = Vec::new();
    for binary in [None].into_iter().chain(baseline.map(Some)) {
        let kafka = Kafka::start(KafkaOptions::default())?;
        broker::create_topics(&kafka, (0..TASKS).map(|number| format!("t{number}")), 1)?;
        let build = Build { binary, kafka, rounds };
        rows.extend([build.copies()?, build.postgres_tasks()?]);
    }
    Ok(ResultTable {
        title: format!("Idle tasks on one node, for each task, medians of {rounds}"),
        headers: vec![
            "tasks",
            "threads",
            "connections",
            "node CPU ms/min",
            "PostgreSQL CPU ms/min",
        ],
        rows,
    })
}

/// The build under measurement, or the baseline.
struct Build<'a> {
    binary: Option<&'a Path>,
    kafka: Kafka,
    rounds: usize,
}

impl Build<'_> {
    fn copies(&self) -> Result<Vec<String>> {
        let brokers = self.kafka.bootstrap();
        let count = if self.binary.is_some() { BASELINE_COPIES } else { TASKS };
        self.row("copies", count, None, |name| {
            let topics = format!("topics: [{{match: [{name}], rename: copy-{name}}}]");
            Ok(Document::copy(name, &brokers, &brokers).with(&topics))
        })
    }

    fn postgres_tasks(&self) -> Result<Vec<String>> {
        let settings = [
            ("max_connections", "600"),
            ("max_replication_slots", "120"),
            ("max_wal_senders", "120"),
        ];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let postgres = Postgres::start(PostgresOptions { settings, ..PostgresOptions::default() })?;
        let mut sql = postgres.connect()?;
        self.row("PostgreSQL tasks", TASKS, Some(postgres.pid()), |name| {
            sql.batch_execute(&format!("CREATE TABLE {name} (id int PRIMARY KEY, note text)"))?;
            let document = Document::cdc(name, postgres.address(), &self.kafka.bootstrap());
            Ok(document.tables(&[format!("public.{name}")], name).format("dts_avro"))
        })
    }

    fn row(
        &self,
        kind: &str,
        count: u32,
        postmaster: Option<u32>,
        mut document: impl FnMut(&str) -> Result<Document>,
    ) -> Result<Vec<String>> {
        let title =
            format!("{count} {kind}{}", if self.binary.is_some() { ", baseline" } else { "" });
        step(&format!("starting {title}"));
        let binary = self.binary.map(Path::to_path_buf);
        let cluster = Cluster::start(ClusterOptions { binary, ..ClusterOptions::of(1, 1) })?;
        let names = Vec::from_iter((0..count).map(|number| format!("t{number}")));
        names.iter().try_for_each(|name| cluster.apply_and_start(document(name)?))?;
        names.iter().try_for_each(|name| cluster.wait(name, "Synchronizing", TIMEOUT))?;
        thread::sleep(SETTLE_INTERVAL);

        let node = cluster.member("node-1")?.pid;
        let round = |_| Ok(totals(node, postmaster)?.map(|total| total / f64::from(count)));
        let rounds = (0..self.rounds).map(round).collect::<Result<Vec<_>>>()?;
        let row = row_of_medians(&title, &rounds, [1, 1, 0, 0]);
        step(&row.join(" | "));
        Ok(row)
    }
}

/// Returns the figures of one round for all tasks together.
fn totals(node: u32, postmaster: Option<u32>) -> Result<[f64; 4]> {
    let cpu_seconds = || {
        let of_source = postmaster.map_or(Ok(f64::NAN), usage::family_cpu_seconds)?;
        anyhow::Ok([usage::cpu_seconds(node)?, of_source])
    };
    let before = cpu_seconds()?;
    thread::sleep(ROUND_INTERVAL);
    let after = cpu_seconds()?;

    let ms_per_minute =
        |at: usize| (after[at] - before[at]) * 60_000.0 / ROUND_INTERVAL.as_secs_f64();
    let threads = u32::try_from(status_number(node, "Threads")?)?;
    Ok([threads.into(), usage::connections(node)?.into(), ms_per_minute(0), ms_per_minute(1)])
}

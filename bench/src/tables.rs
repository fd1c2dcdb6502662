//! Measures latency and broker CPU with a topic per table, at 500 single-row commits per second.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::{Rng as _, SeedableRng as _};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::connect::{Connect, DebeziumConnector};

use crate::latency::{MEASURED, debezium_delays, read_for, under_load, warm_up};
use crate::peers::{TUNED, wait_for_walsender};
use crate::report::{ResultTable, quantile, step};
use crate::{Servers, task, usage};

const COMMITS_PER_SECOND: u32 = 500;
const WRITERS: u32 = 4;
const PARTITIONS: u32 = 3;
/// A consumer of thousands of partitions would overload the broker itself.
const OBSERVED_TOPICS: usize = 50;
/// The topic prefix, and the name of Debezium's slot and publication.
const NAME: &str = "shop";

/// Runs the tools in turn on the same tables and topics.
pub(crate) fn measure(servers: &Servers, count: u32, peers: bool) -> Result<ResultTable> {
    step(&format!("creating {count} tables and topics"));
    let mut sql = servers.postgres.connect()?;
    let tables = Vec::from_iter((0..count).map(|number| format!("public.t{number}")));
    for table in &tables {
        sql.batch_execute(&task::TABLE.replace("orders", table).replace("bigint", "bigserial"))?;
        servers.kafka.create_topic(&format!("{NAME}.{table}"), PARTITIONS, &[])?;
    }
    let task = task::DEBEZIUM_JSON;
    let cluster = Cluster::start(ClusterOptions::of(1, 1))?;
    let objects = format!(
        "objects: [{{tables: ['public.*'], topic: '{NAME}.{{schema}}.{{table}}'}}]\nsnapshot.mode: never"
    );
    cluster.apply_and_start(task::document(servers, &task).with(&objects))?;
    let node = cluster.member("node-1")?.pid;
    // The first tool would otherwise pay for the JIT compiler of the broker.
    round(servers, &tables, "the warm-up", node)?;
    let mut rows = vec![round(servers, &tables, &task.title(), node)?];
    task::pause(&cluster, &task)?;
    drop(cluster);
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
        rows.push(round(servers, &tables, "Debezium tuned, exactly once", connect.pid())?);
    }
    Ok(ResultTable {
        title: format!("{count} tables with a topic each, {COMMITS_PER_SECOND} commits/s"),
        headers: vec!["", "records read", "p50 ms", "p99 ms", "broker cores", "own cores"],
        rows,
    })
}

fn round(servers: &Servers, tables: &[String], title: &str, pid: u32) -> Result<Vec<String>> {
    step(&format!("measuring {title}"));
    let topics =
        Vec::from_iter(tables.iter().take(OBSERVED_TOPICS).map(|it| format!("{NAME}.{it}")));
    let mut reader =
        Reader::follow(&servers.kafka, &Vec::from_iter(topics.iter().map(String::as_str)))?;
    let broker = servers.kafka.broker_pid(0).context("the broker has exited")?;
    let writer = |seed, stop: &AtomicBool| write(servers, tables, seed, stop);
    under_load(WRITERS, writer, || {
        warm_up(&mut reader)?;
        let (broker_before, own_before) = (usage::cpu_seconds(broker)?, usage::cpu_seconds(pid)?);
        let delays = debezium_delays(&read_for(&mut reader, MEASURED)?)?;
        let cpu =
            [usage::cpu_seconds(broker)? - broker_before, usage::cpu_seconds(pid)? - own_before];
        ensure!(!delays.is_empty(), "{title} delivered no records");
        let latencies = [0.5, 0.99].map(|it| format!("{:.0}", quantile(&delays, it)));
        let cores = cpu.map(|it| format!("{:.2}", it / MEASURED.as_secs_f64()));
        Ok([[title.to_owned(), delays.len().to_string()], latencies, cores].concat())
    })
}

/// Inserts into random tables at one writer's share of the rate.
fn write(servers: &Servers, tables: &[String], seed: u32, stop: &AtomicBool) -> Result<()> {
    let (mut sql, mut random) =
        (servers.postgres.connect()?, rand::rngs::StdRng::seed_from_u64(seed.into()));
    let (started, mut due) = (Instant::now(), Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let table = &tables[random.random_range(0..tables.len())];
        sql.batch_execute(&format!(
            "INSERT INTO {table} VALUES (DEFAULT, 7, 12.50, 'paid', repeat('n', 101))"
        ))?;
        due += Duration::from_secs(1) * WRITERS / COMMITS_PER_SECOND;
        std::thread::sleep(due.saturating_sub(started.elapsed()));
    }
    Ok(())
}

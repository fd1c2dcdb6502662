//! Measures latency from a row's `clock_timestamp()` to its receipt by a read_committed consumer,
//! at 5,000 single-row commits per second.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tidewire_testbed::cluster::Cluster;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::connect::Connect;
use tidewire_testbed::servers::postgres::PostgresAddress;

use crate::peers::DEBEZIUM;
use crate::report::{ResultTable, median, quantile, step};
use crate::servers::Topology;
use crate::{Servers, task};

const ROWS_PER_SECOND: u32 = 5_000;
pub(crate) const WRITERS: u32 = 8;
/// Long enough for the JIT compilers of the broker and of Debezium.
pub(crate) const JIT_WARM_UP: Duration = Duration::from_secs(60);
const MAX_WARM_UP: Duration = Duration::from_secs(240);
/// A tool has caught up when it delivers a record within this time.
const CAUGHT_UP_MS: f64 = 1_000.0;
pub(crate) const MEASURED: Duration = Duration::from_secs(30);

/// The tool under measurement.
#[derive(Clone, Copy)]
enum Tool {
    Tidewire,
    Debezium,
}

/// Starts new servers for each round, so that one slow WAL or disk cannot skew all rounds.
pub(crate) fn measure(data_path: &str, rounds: usize, peers: bool) -> Result<ResultTable> {
    let tools = if peers { &[Tool::Tidewire, Tool::Debezium][..] } else { &[Tool::Tidewire] };
    let mut samples = vec![Vec::new(); tools.len()];
    for number in 1..=rounds {
        for (tool, samples) in tools.iter().zip(&mut samples) {
            let title = tool.title();
            step(&format!("round {number} of {rounds}: {ROWS_PER_SECOND} rows/s, {title}"));
            samples.push(Topology::Loopback.with_servers(data_path, |it| round(it, *tool))?);
        }
    }

    let rows = tools.iter().zip(&samples).map(|(tool, samples)| {
        let median_of =
            |metric: fn(&Round) -> f64| median(&samples.iter().map(metric).collect::<Vec<_>>());
        let medians = [
            median_of(|round| round.rate),
            median_of(|round| round.p50),
            median_of(|round| round.p90),
            median_of(|round| round.p99),
            median_of(|round| round.max),
        ];
        [vec![tool.title()], medians.map(|figure| format!("{figure:.0}")).to_vec()].concat()
    });

    Ok(ResultTable {
        title: format!(
            "latency from the row's clock_timestamp() to a read_committed consumer, ms, medians of {rounds}"
        ),
        headers: vec!["", "records/s", "p50", "p90", "p99", "max"],
        rows: rows.collect(),
    })
}

impl Tool {
    fn title(self) -> String {
        match self {
            Self::Tidewire => task::DEFAULT.title(),
            Self::Debezium => DEBEZIUM.title.to_owned(),
        }
    }

    /// Starts the tool. Returns a guard that keeps it running, and its target topic.
    fn start(self, servers: &Servers) -> Result<(Running, String)> {
        match self {
            Self::Tidewire => {
                let cluster = task::start(servers, &[task::DEFAULT])?;
                Ok((Running::Tidewire(Box::new(cluster)), task::DEFAULT.topic()))
            }
            Self::Debezium => {
                servers.postgres.connect()?.batch_execute(task::TABLE)?;
                Ok((Running::Debezium(DEBEZIUM.start_streaming(servers)?), DEBEZIUM.topic()))
            }
        }
    }
}

/// Keeps the tool's processes alive for one round.
#[expect(dead_code, reason = "held only to keep the processes running")]
enum Running {
    Tidewire(Box<Cluster>),
    Debezium(Connect),
}

/// Results of one round: delivered records per second, and latencies in milliseconds.
#[derive(Clone)]
struct Round {
    rate: f64,
    p50: f64,
    p90: f64,
    p99: f64,
    max: f64,
}

fn round(servers: &Servers, tool: Tool) -> Result<Round> {
    let (_running, topic) = tool.start(servers)?;
    let mut reader = Reader::follow(&servers.kafka, &[&topic])?;
    let writer = |number, stop: &AtomicBool| {
        write(servers.postgres.address(), ROWS_PER_SECOND, number, stop)
    };
    let records = under_load(WRITERS, writer, || {
        warm_up(&mut reader, JIT_WARM_UP)?;
        read_for(&mut reader, MEASURED)
    })?;
    let delays = debezium_delays(&records)?;
    ensure!(!delays.is_empty(), "{} delivered no records", tool.title());
    Ok(Round {
        rate: crate::backlog::rate(delays.len().try_into()?, MEASURED),
        p50: quantile(&delays, 0.5),
        p90: quantile(&delays, 0.9),
        p99: quantile(&delays, 0.99),
        max: quantile(&delays, 1.0),
    })
}

/// Commits rows over one connection at its share of the total rate.
pub(crate) fn write(
    postgres: &PostgresAddress,
    total_rate: u32,
    number: u32,
    stop: &AtomicBool,
) -> Result<()> {
    let mut sql = postgres.connect()?;
    let insert = sql.prepare(
        "INSERT INTO orders VALUES ($1, 7, 12.50, 'paid', repeat('n', 101),
         '{\"sku\": \"s-1\", \"count\": 3}', clock_timestamp())",
    )?;
    let pause = Duration::from_secs(1) * WRITERS / total_rate;
    let started = Instant::now();
    let mut written = 0_u32;
    while !stop.load(Ordering::Relaxed) {
        let id = i64::from(number) * 1_000_000_000 + i64::from(written);
        sql.execute(&insert, &[&id])?;
        written += 1;
        let due = started + pause * written;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    Ok(())
}

/// Runs `measure` beside `writers` threads of `write`, which get their number and a stop flag.
pub(crate) fn under_load<T>(
    writers: u32,
    write: impl Fn(u32, &AtomicBool) -> Result<()> + Sync,
    measure: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (write, stop) = (&write, &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..writers).map(|it| scope.spawn(move || write(it, stop))));
        let result = measure();
        stop.store(true, Ordering::Relaxed);
        for thread in threads {
            thread.join().map_err(|_| anyhow::anyhow!("a writer panicked"))??;
        }
        result
    })
}

/// Consumes for at least `minimum`, and until the tool has delivered the backlog of its startup,
/// which is not latency.
pub(crate) fn warm_up(reader: &mut Reader, minimum: Duration) -> Result<()> {
    let started = Instant::now();
    while started.elapsed() < MAX_WARM_UP {
        let latest = read_for(reader, Duration::from_secs(1))?.pop();
        let is_caught_up = debezium_delays(latest.as_slice())?.iter().any(|ms| *ms < CAUGHT_UP_MS);
        if is_caught_up && started.elapsed() >= minimum {
            step(&format!("warmed up for {:.0?}", started.elapsed()));
            return Ok(());
        }
    }
    step(&format!("still behind after {MAX_WARM_UP:?}, so the latencies include a backlog"));
    Ok(())
}

/// Returns the value and the time of receipt, in Unix microseconds, of each record.
pub(crate) fn read_for(reader: &mut Reader, time: Duration) -> Result<Vec<(Vec<u8>, i64)>> {
    let (started, mut records) = (Instant::now(), Vec::new());
    while let Some(remaining) = time.checked_sub(started.elapsed()) {
        records.extend(
            reader.next_within(remaining)?.and_then(|it| Some((it.value?, it.received_at_micros))),
        );
    }
    Ok(records)
}

/// Returns the latencies of Debezium events, whose timestamps are in ISO 8601 format.
#[allow(clippy::cast_precision_loss)]
pub(crate) fn debezium_delays(records: &[(Vec<u8>, i64)]) -> Result<Vec<f64>> {
    let delay = |(value, received): &(Vec<u8>, i64)| {
        let event: Value = serde_json::from_slice(value)?;
        let written = event.pointer("/after/created_at").and_then(Value::as_str);
        Ok((received - micros(written.context("created_at is missing")?)?) as f64 / 1_000.0)
    };
    records.iter().map(delay).collect()
}

/// Converts a timestamp such as `2026-11-21 08:00:00.123456+00` to Unix microseconds.
fn micros(text: &str) -> Result<i64> {
    let text = text.replacen(' ', "T", 1);
    let time: jiff::Timestamp =
        text.parse().with_context(|| format!("invalid timestamp {text}"))?;
    Ok(time.as_microsecond())
}

//! Measures latency from a row's `clock_timestamp()` to its receipt by a read_committed consumer,
//! at 5,000 single-row commits per second.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde_json::Value;
use tidewire_testbed::cluster::Cluster;
use tidewire_testbed::oracle::dts_avro::DtsAvro;
use tidewire_testbed::oracle::{Datum, column};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::connect::Connect;
use tidewire_testbed::servers::postgres::PostgresAddress;

use crate::peers::DEBEZIUM;
use crate::report::{ResultTable, median, quantile, step};
use crate::{Servers, task};

const ROWS_PER_SECOND: u32 = 5_000;
const WRITERS: u32 = 8;
const WARM_UP: Duration = Duration::from_secs(10);
const MEASURED: Duration = Duration::from_secs(30);

/// The tool under measurement.
#[derive(Clone, Copy)]
enum Tool {
    Tidewire,
    Debezium,
}

/// Starts new servers for each round, so that one slow WAL or disk cannot skew all rounds.
pub(crate) fn measure(
    servers: impl Fn() -> Result<Servers>,
    rounds: usize,
    peers: bool,
) -> Result<ResultTable> {
    let tools = if peers { &[Tool::Tidewire, Tool::Debezium][..] } else { &[Tool::Tidewire] };
    let mut samples = vec![Vec::new(); tools.len()];
    for number in 1..=rounds {
        for (tool, samples) in tools.iter().zip(&mut samples) {
            let title = tool.title();
            step(&format!("round {number} of {rounds}: {ROWS_PER_SECOND} rows/s, {title}"));
            samples.push(round(&servers()?, *tool)?);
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
        headers: vec!["", "commits/s", "p50", "p90", "p99", "max"],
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

/// Results of one round: commits per second, and latencies in milliseconds.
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
    let stop = AtomicBool::new(false);
    let (written, records) = std::thread::scope(|scope| -> Result<_> {
        let writers: Vec<_> = (0..WRITERS)
            .map(|number| {
                let stop = &stop;
                scope.spawn(move || write(servers.postgres.address(), number, stop))
            })
            .collect();
        let records = collect(&mut reader);
        stop.store(true, Ordering::Relaxed);
        let mut written = 0;
        for writer in writers {
            written += writer.join().map_err(|_| anyhow::anyhow!("a writer panicked"))??;
        }
        Ok((written, records?))
    })?;
    let delays = match tool {
        Tool::Tidewire => delays(&records)?,
        Tool::Debezium => debezium_delays(&records)?,
    };
    Ok(Round {
        rate: f64::from(written) / (WARM_UP + MEASURED).as_secs_f64(),
        p50: quantile(&delays, 0.5),
        p90: quantile(&delays, 0.9),
        p99: quantile(&delays, 0.99),
        max: quantile(&delays, 1.0),
    })
}

/// Commits rows over one connection at its share of the total rate. Returns the row count.
fn write(postgres: &PostgresAddress, number: u32, stop: &AtomicBool) -> Result<u32> {
    let mut sql = postgres.connect()?;
    let insert = sql.prepare(
        "INSERT INTO orders VALUES ($1, 7, 12.50, 'paid', repeat('n', 101),
         '{\"sku\": \"s-1\", \"count\": 3}', clock_timestamp())",
    )?;
    let pause = Duration::from_secs(1) * WRITERS / ROWS_PER_SECOND;
    let started = Instant::now();
    let mut written = 0;
    while !stop.load(Ordering::Relaxed) {
        let id = i64::from(number) * 1_000_000_000 + i64::from(written);
        sql.execute(&insert, &[&id])?;
        written += 1;
        let due = started + pause * written;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    Ok(written)
}

/// Collects the value and receive time (Unix microseconds) of each record after the warm-up.
fn collect(reader: &mut Reader) -> Result<Vec<(Vec<u8>, i64)>> {
    let started = Instant::now();
    let mut records = Vec::new();
    while started.elapsed() < WARM_UP + MEASURED {
        let Some(record) = reader.next_within(Duration::from_secs(20))? else { continue };
        if started.elapsed() > WARM_UP {
            let value = record.value.context("a record has no value")?;
            records.push((value, record.received_at_micros));
        }
    }
    Ok(records)
}

#[allow(clippy::cast_precision_loss)]
fn delays(records: &[(Vec<u8>, i64)]) -> Result<Vec<f64>> {
    let oracle = DtsAvro::new()?;
    let decoder = oracle.decoder()?;
    records
        .iter()
        .map(|(value, received)| {
            let row = decoder.decode(value)?.after.context("a record has no after image")?;
            let Some(Datum::Text(written)) = column(&row, "created_at") else {
                anyhow::bail!("created_at is missing");
            };
            Ok((received - micros(written)?) as f64 / 1_000.0)
        })
        .collect()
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

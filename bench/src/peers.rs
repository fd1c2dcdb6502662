//! Runs Debezium with settings that are tuned for throughput.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use tidewire_testbed::servers::connect::{Connect, DebeziumConnector, WorkerOptions};
use tidewire_testbed::wait;

use crate::backlog::{Run, rate, walsender};
use crate::report::step;
use crate::{Servers, task, usage};

pub(crate) const DEBEZIUM: Baseline =
    Baseline { title: "Debezium tuned, at least once", name: "dbz_tuned", exactly_once: false };
pub(crate) const DEBEZIUM_EXACTLY_ONCE: Baseline =
    Baseline { title: "Debezium tuned, exactly once", name: "dbz_exact", exactly_once: true };

#[derive(Clone, Copy)]
pub(crate) struct Baseline {
    pub(crate) title: &'static str,
    /// Slot name, publication name and topic prefix.
    pub(crate) name: &'static str,
    pub(crate) exactly_once: bool,
}

/// Connector settings tuned for throughput (docs/performance.md).
pub(crate) const TUNED: [(&str, &str); 8] = [
    ("poll.interval.ms", "50"),
    ("publication.autocreate.mode", "disabled"),
    ("max.batch.size", "16384"),
    ("max.queue.size", "65536"),
    ("producer.override.batch.size", "262144"),
    ("producer.override.linger.ms", "10"),
    ("producer.override.buffer.memory", "67108864"),
    ("producer.override.compression.type", "lz4"),
];

/// Creates a slot, and a publication of the same name for the benchmark table.
pub(crate) fn create_slot(sql: &mut Client, name: &str) -> Result<()> {
    sql.batch_execute(&format!("CREATE PUBLICATION {name} FOR TABLE orders"))?;
    sql.execute("SELECT pg_create_logical_replication_slot($1, 'pgoutput')", &[&name])?;
    Ok(())
}

/// Drops a slot once its walsender has exited, and the publication of the same name.
pub(crate) fn drop_slot(sql: &mut Client, name: &str) -> Result<()> {
    let statement = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
        WHERE slot_name = $1 AND NOT active";
    wait::until("the slot is inactive", || anyhow::Ok(sql.execute(statement, &[&name])? == 1))?;
    Ok(sql.batch_execute(&format!("DROP PUBLICATION IF EXISTS {name}"))?)
}

impl Baseline {
    pub(crate) fn topic(self) -> String {
        format!("{}.public.orders", self.name)
    }

    /// Starts the connector at the current WAL position and waits until it is streaming.
    pub(crate) fn start_streaming(self, servers: &Servers) -> Result<Connect> {
        let mut sql = servers.postgres.connect()?;
        create_slot(&mut sql, self.name)?;
        servers.kafka.create_topic(&self.topic(), 4, &[])?;
        let mut connect = self.start(servers, "")?;
        wait_for_walsender(&mut sql, &mut connect)?;
        Ok(connect)
    }

    fn start(self, servers: &Servers, properties: &str) -> Result<Connect> {
        let connector = DebeziumConnector {
            name: self.name,
            postgres: servers.postgres.address(),
            tables: &["public.orders"],
            properties: &TUNED,
        };
        if self.exactly_once {
            Connect::start_exactly_once(&servers.kafka, &connector)
        } else {
            Connect::with(
                &servers.kafka,
                WorkerOptions::default(),
                &[connector.text() + properties],
            )
        }
    }
}

/// Waits for the connector's walsender to start.
pub(crate) fn wait_for_walsender(sql: &mut Client, connect: &mut Connect) -> Result<()> {
    loop {
        if walsender(sql, "Debezium%")?.is_some() {
            return Ok(());
        }
        ensure!(connect.is_running(), "Kafka Connect exited\n{}", connect.log());
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Measures a connector while it replicates the backlog in its slot. Timing starts with its
/// walsender, so worker startup counts towards CPU time but not elapsed time.
pub(crate) fn replicate(
    servers: &Servers,
    baseline: Baseline,
    properties: &str,
    sql: &mut Client,
    rows: u64,
) -> Result<Run> {
    let broker = servers.kafka.broker_pid(0).context("the broker has exited")?;
    let topic = baseline.topic();
    let before = task::committed(&servers.kafka, &topic)?;
    let broker_before = usage::cpu_seconds(broker)?;

    let mut connect = baseline.start(servers, properties)?;
    wait_for_walsender(sql, &mut connect)?;
    let source_before = usage::family_cpu_seconds(servers.postgres.pid())?;
    let started = Instant::now();
    let (delivered, ended) = task::wait_until_idle(&servers.kafka, &topic, before, rows)?;

    // In exactly-once mode Debezium can stall before its last batch. Tolerate this, as it does not
    // affect the rate.
    if delivered < rows {
        let message =
            format!("{} stalled at {delivered} of {rows} rows\n{}", baseline.title, connect.log());
        ensure!(delivered >= rows / 100 * 99, message);
        step(&message);
    }

    Ok(Run {
        rows_per_second: rate(delivered, ended - started),
        tool_cpu: usage::cpu_seconds(connect.pid())?,
        source_cpu: usage::family_cpu_seconds(servers.postgres.pid())? - source_before,
        broker_cpu: usage::cpu_seconds(broker)? - broker_before,
        peak_mib: usage::peak_mib(connect.pid())?,
    })
}

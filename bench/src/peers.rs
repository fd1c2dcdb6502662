//! Compares catch-up throughput with Debezium. Each tool reads the same backlog from its own slot.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use tidewire_testbed::servers::Registry;
use tidewire_testbed::servers::connect::{Connect, DebeziumConnector, WorkerOptions};
use tidewire_testbed::servers::maven::DEBEZIUM_VERSION;

use crate::backlog::{self, Run, rate, walsender};
use crate::report::{ResultTable, step};
use crate::task::{self, Task};
use crate::{Servers, catch_up, usage};

const FORMATS: [&str; 4] = ["dts_avro", "shareplex_json", "canal_json", "debezium_json"];
const DELIVERIES: [&str; 2] = ["exactly_once", "at_least_once"];

pub(crate) const DEBEZIUM: Baseline = Baseline {
    title: "Debezium tuned, at least once",
    name: "dbz_tuned",
    exactly_once: false,
    encoding: None,
};

/// Debezium's connector, with and without transactions, and with each encoding.
const BASELINES: [Baseline; 5] = [
    DEBEZIUM,
    Baseline {
        title: "Debezium tuned, exactly once",
        name: "dbz_exact",
        exactly_once: true,
        encoding: None,
    },
    Baseline {
        title: "Debezium tuned, at least once, schemas",
        name: "dbz_schemas",
        encoding: Some(Encoding::Schemas),
        ..DEBEZIUM
    },
    Baseline {
        title: "Debezium tuned, at least once, Avro",
        name: "dbz_avro",
        encoding: Some(Encoding::Avro),
        ..DEBEZIUM
    },
    Baseline {
        title: "Debezium tuned, at least once, flattened",
        name: "dbz_flat",
        encoding: Some(Encoding::Flattened),
        ..DEBEZIUM
    },
];

/// Settings with which a task and a connector write the same records.
#[derive(Clone, Copy)]
enum Encoding {
    Schemas,
    Avro,
    Flattened,
}

impl Encoding {
    /// Returns the task and its format.
    fn task(self, registry: &Registry) -> (Task, String) {
        let (format, options) = match self {
            Self::Schemas => ("debezium_schemas", "schemas: true".to_owned()),
            Self::Avro => (
                "debezium_avro",
                format!(
                    "keyEncoding: avro, valueEncoding: avro, schemaRegistry: {{url: '{}'}}",
                    registry.url()
                ),
            ),
            Self::Flattened => ("debezium_flattened", "flatten: {deletes: null_row}".to_owned()),
        };
        (
            Task { format, ..task::DEFAULT },
            format!("debezium_json, debeziumVersion: {DEBEZIUM_VERSION}, {options}"),
        )
    }

    fn properties(self, registry: &Registry) -> String {
        let with_schema =
            |side| format!("{side}.converter=org.apache.kafka.connect.json.JsonConverter\n");
        match self {
            Self::Schemas => ["key", "value"].map(with_schema).concat(),
            Self::Avro => registry.converters(),
            Self::Flattened => {
                "transforms=flat\ntransforms.flat.type=io.debezium.transforms.ExtractNewRecordState"
                    .to_owned()
            }
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Baseline {
    pub(crate) title: &'static str,
    /// Slot name, publication name and topic prefix.
    name: &'static str,
    exactly_once: bool,
    encoding: Option<Encoding>,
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

pub(crate) fn measure(servers: &mut Servers, rows: u64, rounds: usize) -> Result<ResultTable> {
    let tasks_for = |delivery| FORMATS.map(|format| Task { format, delivery });
    let mut tasks = DELIVERIES.map(tasks_for).concat();
    let cluster = task::start(servers, &tasks)?;
    let registry = Registry::start()?;
    for (task, format) in BASELINES.iter().filter_map(|it| Some(it.encoding?.task(&registry))) {
        servers.kafka.create_topic(&task.topic(), 4, &[])?;
        cluster.apply_and_start(
            task::document(servers, &task).format(&format).with("partition: by_record_key"),
        )?;
        tasks.push(task);
    }
    let mut sql = servers.postgres.connect()?;
    let slots = [&[catch_up::BASELINE_SLOT][..], &BASELINES.map(|baseline| baseline.name)].concat();
    for publication in &slots {
        sql.batch_execute(&format!("CREATE PUBLICATION {publication} FOR TABLE orders"))?;
    }
    for baseline in BASELINES {
        servers.kafka.create_topic(&baseline.topic(), 4, &[])?;
    }
    let mut recvlogical_runs = Vec::new();
    let titles =
        tasks.iter().map(Task::title).chain(BASELINES.map(|baseline| baseline.title.to_owned()));
    let mut readers: Vec<(String, Vec<Run>)> = titles.map(|title| (title, Vec::new())).collect();
    for task in &tasks {
        task::pause(&cluster, task)?;
    }
    for round in 1..=rounds {
        for slot in &slots {
            let create = "SELECT pg_create_logical_replication_slot($1, 'pgoutput')";
            sql.execute(create, &[&slot])?;
        }
        step(&format!("round {round} of {rounds}: writing {rows} rows"));
        backlog::load(&mut sql, round, rows)?;
        let mut runs = Vec::new();
        step("reading the backlog with pg_recvlogical");
        recvlogical_runs.push(catch_up::read_with_recvlogical(servers, &mut sql, rows)?.logged());
        for task in &tasks {
            step(&format!("replicating the backlog with {}", task.title()));
            runs.push(backlog::replicate(servers, &cluster, task, &mut sql, rows)?.logged());
            task::pause(&cluster, task)?;
        }
        for baseline in BASELINES {
            step(&format!("replicating the backlog with {}", baseline.title));
            runs.push(debezium(servers, &registry, &mut sql, baseline, rows)?.logged());
        }
        for slot in &slots {
            sql.execute("SELECT pg_drop_replication_slot($1)", &[&slot])?;
        }
        readers.iter_mut().zip(runs).for_each(|((_, reader_runs), run)| reader_runs.push(run));
    }
    readers.insert(0, ("pg_recvlogical to /dev/null".to_owned(), recvlogical_runs));
    Ok(backlog::results(rows, &readers))
}

impl Baseline {
    pub(crate) fn topic(self) -> String {
        format!("{}.public.orders", self.name)
    }

    /// Starts the connector at the current WAL position and waits until it is streaming.
    pub(crate) fn start_streaming(self, servers: &Servers) -> Result<Connect> {
        let mut sql = servers.postgres.connect()?;
        sql.batch_execute(&format!("CREATE PUBLICATION {} FOR TABLE orders", self.name))?;
        sql.execute("SELECT pg_create_logical_replication_slot($1, 'pgoutput')", &[&self.name])?;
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
        match self.exactly_once {
            true => Connect::start_exactly_once(&servers.kafka, &connector),
            false => Connect::with(
                &servers.kafka,
                WorkerOptions::default(),
                &[connector.text() + properties],
            ),
        }
    }
}

/// Waits for the connector's walsender to start and returns its PID.
pub(crate) fn wait_for_walsender(sql: &mut Client, connect: &mut Connect) -> Result<u32> {
    loop {
        if let Some(sender) = walsender(sql, "Debezium%")? {
            return Ok(sender);
        }
        ensure!(connect.is_running(), "Kafka Connect exited\n{}", connect.log());
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Measures a connector while it replicates the backlog in its slot. Timing starts with its
/// walsender, so worker startup counts towards CPU time but not elapsed time.
fn debezium(
    servers: &Servers,
    registry: &Registry,
    sql: &mut Client,
    baseline: Baseline,
    rows: u64,
) -> Result<Run> {
    let broker = servers.kafka.broker_pid(0).context("the broker has exited")?;
    let topic = baseline.topic();
    let before = task::committed(&servers.kafka, &topic)?;
    let broker_before = usage::cpu_seconds(broker)?;
    let mut connect = baseline
        .start(servers, &baseline.encoding.map(|it| it.properties(registry)).unwrap_or_default())?;
    let sender = wait_for_walsender(sql, &mut connect)?;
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
    let run = Run {
        rows_per_second: rate(delivered, ended - started),
        tool_cpu: usage::cpu_seconds(connect.pid())?,
        walsender_cpu: usage::cpu_seconds(sender)?,
        broker_cpu: usage::cpu_seconds(broker)? - broker_before,
        peak_mib: usage::peak_mib(connect.pid())?,
    };
    drop(connect);
    while walsender(sql, "Debezium%")?.is_some() {
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(run)
}

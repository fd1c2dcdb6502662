//! Measures the latency of one table's changes while a scheduled comparison reads another table.

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::Value;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::wait;

use crate::Servers;
use crate::latency::{self, MEASURED, WRITERS};
use crate::report::{ResultTable, quantile, row_of_medians, step};
use crate::snapshot::{self, Key};
use crate::task::{self, DEFAULT};

const ROWS: u64 = 1_000_000;
/// The status is read this often in both phases, so that its cost affects them equally.
const STATUS_INTERVAL: Duration = Duration::from_secs(3);
/// The comparison sleeps for most of the time, and so takes minutes.
const MAX_COMPARISON: Duration = Duration::from_secs(900);

/// `orders` delivers only inserts, so that `archive` is the only table that is compared.
const KEYS: &str = "
    objects.0.operations: [insert]
    objects.1: {tables: [public.archive], topic: archive}
    snapshot.mode: initial";

/// The latencies in milliseconds during some time, and the status of the comparison at its end.
struct Phase {
    delays: Vec<f64>,
    duration: Duration,
    comparison: Value,
}

pub(crate) fn measure(servers: &Servers, commits_per_second: u32) -> Result<ResultTable> {
    step(&format!("delivering {ROWS} rows"));
    let mut sql = servers.postgres.connect()?;
    snapshot::fill(&mut sql, "archive", Key::Bigint, ROWS)?;
    for statement in [task::TABLE, "VACUUM ANALYZE archive", "CHECKPOINT"] {
        sql.batch_execute(statement)?;
    }

    let live_topic = DEFAULT.topic();
    for topic in [live_topic.as_str(), "archive"] {
        servers.kafka.create_topic(topic, 4, &[])?;
    }
    let cluster = Cluster::start(ClusterOptions::of(1, 1))?;
    let document = task::document(servers, &DEFAULT).with(KEYS);
    cluster.apply_and_start(document.clone())?;
    cluster.wait(&DEFAULT.name(), "caught-up", wait::TIMEOUT)?;

    let scheduled = cluster.document(document.with("snapshot.verifyInterval: 7d"))?;
    let mut reader = Reader::follow(&servers.kafka, &[&live_topic])?;
    let writer = |number, stop: &AtomicBool| {
        latency::write(servers.postgres.address(), commits_per_second, number, stop)
    };
    let (without, during) = latency::under_load(WRITERS, writer, || {
        latency::warm_up(&mut reader, latency::JIT_WARM_UP)?;
        let without = observe(&cluster, &mut reader, MEASURED, |_| false)?;

        // The update restarts the pipeline, whose backlog is not caused by the comparison.
        step("comparing");
        cluster.cli_ok(&["task", "apply", "-f", &scheduled])?;
        let start = observe(&cluster, &mut reader, MEASURED, |it| it["running"] == true)?;
        ensure!(start.comparison["running"] == true, "no comparison began: {}", start.comparison);
        latency::read_for(&mut reader, STATUS_INTERVAL)?;

        let has_ended = |it: &Value| it["matchedAt"].is_string() || it["obstacle"].is_string();
        Ok((without, observe(&cluster, &mut reader, MAX_COMPARISON, has_ended)?))
    })?;

    ensure!(during.comparison["obstacle"].is_null(), "no match: {}", during.comparison);
    Ok(results(&without, &during, commits_per_second))
}

/// Collects latencies until the comparison of `archive` satisfies `is_done`, but no longer than
/// `limit`.
fn observe(
    cluster: &Cluster,
    reader: &mut Reader,
    limit: Duration,
    is_done: impl Fn(&Value) -> bool,
) -> Result<Phase> {
    let started = Instant::now();
    let mut records = Vec::new();
    let mut comparison = Value::Null;
    while started.elapsed() < limit && !is_done(&comparison) {
        records.extend(latency::read_for(reader, STATUS_INTERVAL)?);
        // Tables are sorted by name.
        comparison.clone_from(&cluster.task(&DEFAULT.name())?["tables"][0]["comparison"]);
    }
    Ok(Phase {
        duration: started.elapsed(),
        delays: latency::debezium_delays(&records)?,
        comparison,
    })
}

fn results(without: &Phase, during: &Phase, commits_per_second: u32) -> ResultTable {
    let normal_p99 = quantile(&without.delays, 0.99);
    let row = |title: &str, phase: &Phase| {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|fraction| quantile(&phase.delays, fraction));
        let figures = [phase.duration.as_secs_f64(), p50, p99, max, p99 / normal_p99];
        row_of_medians(title, &[figures], [0, 0, 0, 0, 2])
    };

    let outcome = if during.comparison["matchedAt"].is_string() { "matched" } else { "unfinished" };
    ResultTable {
        title: format!("latency at {commits_per_second} commits/s while {ROWS} rows are compared"),
        headers: vec!["comparison", "seconds", "p50 ms", "p99 ms", "max ms", "p99 ratio"],
        rows: vec![row("none", without), row(outcome, during)],
    }
}

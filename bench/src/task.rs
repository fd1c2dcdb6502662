//! The CDC task under measurement, with helpers to start it, pause it and wait for its output.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::document::Document;
use tidewire_testbed::servers::kafka::Kafka;

use crate::Servers;
use crate::servers::as_task;

/// Format and delivery mode of a benchmark task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Task {
    pub(crate) format: &'static str,
    pub(crate) delivery: &'static str,
    pub(crate) catch_up: &'static str,
}

/// A task with the default format and delivery mode.
pub(crate) const DEFAULT: Task =
    Task { format: "debezium_json", delivery: "exactly_once", catch_up: "auto" };

impl Task {
    /// Returns the task's label in result tables.
    pub(crate) fn title(&self) -> String {
        format!("tidewire, {}, {}, catchUp: {}", self.delivery, self.format, self.catch_up)
    }

    pub(crate) fn topic(&self) -> String {
        format!("{}.{}.{}", self.format, self.delivery, self.catch_up)
    }

    pub(crate) fn name(&self) -> String {
        self.topic().replace(['_', '.'], "-")
    }
}

/// The benchmark table (docs/performance.md), with rows of about 300 bytes.
pub(crate) const TABLE: &str = "CREATE TABLE orders (
    id bigint PRIMARY KEY, customer_id int, amount numeric(12,2), status text,
    note text, payload jsonb, created_at timestamptz DEFAULT clock_timestamp())";

/// Starts a cluster and waits until the tasks are streaming.
pub(crate) fn start(servers: &Servers, tasks: &[Task]) -> Result<Cluster> {
    servers.postgres.connect()?.batch_execute(TABLE)?;
    let options = ClusterOptions { coordinators: 3, nodes: 2, ..ClusterOptions::default() };
    let cluster = Cluster::start(options)?;
    for task in tasks {
        servers.kafka.create_topic(&task.topic(), 4, &[])?;
        cluster.apply_and_start(document(servers, task))?;
        cluster.wait(&task.name(), "Synchronizing", Duration::from_secs(60))?;
    }
    Ok(cluster)
}

/// Pauses a task, so that a backlog accumulates in its slot.
pub(crate) fn pause(cluster: &Cluster, task: &Task) -> Result<()> {
    cluster.cli_ok(&["task", "pause", &task.name()])?;
    cluster.wait(&task.name(), "Paused", Duration::from_secs(30))
}

/// Has the defaults of `tidewire/v2`, except for the snapshot. The repairs that come with one would
/// write records whenever a benchmark empties its table. Scheduled comparisons have their own
/// measurement.
pub(crate) fn document(servers: &Servers, task: &Task) -> Document {
    let Task { format, delivery, catch_up } = task;
    Document::cdc(&task.name(), &as_task(servers.postgres.address()), &servers.kafka.bootstrap())
        .v2()
        .tables(&["public.orders"], &task.topic())
        .format(format)
        .without("source.tls")
        .with(&format!(
            "snapshot.mode: never
             snapshot.verifyInterval: none
             source.catchUp: {catch_up}
             delivery: {delivery}
             dataPath: {}",
            servers.data_path
        ))
}

/// Returns the time at which a task has begun to read its slot, in either way.
pub(crate) fn wait_for_reader(sql: &mut postgres::Client) -> Result<Instant> {
    let readers = "SELECT FROM pg_stat_replication WHERE application_name LIKE 'tidewire%' \
                   UNION ALL SELECT FROM pg_replication_slots WHERE temporary";
    while sql.query(readers, &[])?.is_empty() {
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(Instant::now())
}

/// Delivery counts as stalled after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// A fully delivered topic counts as settled after this long without a new commit.
const SETTLE_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until the topic has at least `records` committed records beyond `before` and stops
/// growing. Returns the time at which it last grew.
pub(crate) fn wait_for_records(
    kafka: &Kafka,
    topic: &str,
    before: u64,
    records: u64,
) -> Result<Instant> {
    let (delivered, last_progress) = wait_until_idle(kafka, topic, before, records)?;
    ensure!(delivered == records, "topic {topic} stalled at {delivered} of {records} records");
    Ok(last_progress)
}

/// Like [`wait_for_records`], but tolerates a stall and also returns the number of records
/// delivered.
pub(crate) fn wait_until_idle(
    kafka: &Kafka,
    topic: &str,
    before: u64,
    records: u64,
) -> Result<(u64, Instant)> {
    let (mut last_count, mut last_progress) = (before, Instant::now());
    loop {
        let now = committed(kafka, topic)?;
        let delivered = now.saturating_sub(before).min(records);
        if now != last_count {
            (last_count, last_progress) = (now, Instant::now());
        } else if last_progress.elapsed()
            > if delivered == records { SETTLE_INTERVAL } else { STALL_TIMEOUT }
        {
            return Ok((delivered, last_progress));
        }
        // Polling takes CPU from the measured processes, so poll frequently only near the end.
        let is_near = delivered >= records / 10 * 9;
        std::thread::sleep(Duration::from_millis(if is_near { 20 } else { 200 }));
    }
}

/// Returns the sum of the topic's last stable offsets.
pub(crate) fn committed(kafka: &Kafka, topic: &str) -> Result<u64> {
    Ok(kafka.end_offsets(topic)?.stable.values().sum())
}

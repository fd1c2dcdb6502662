//! Measures the longest delivery gap when a task replicating 500 rows/s loses its owner.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidewire_testbed::cluster::Cluster;
use tidewire_testbed::process::{Signal, signal};
use tidewire_testbed::reader::Reader;

use crate::report::{ResultTable, median, step};
use crate::{Servers, task};

const ROWS_PER_SECOND: u32 = 500;
/// How long delivery is observed after a fault is injected.
const OBSERVATION_INTERVAL: Duration = Duration::from_secs(15);
/// How long records flow before a fault is injected.
const STEADY_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Freeze,
    Drain,
}

pub(crate) fn measure(servers: &Servers, rounds: usize) -> Result<ResultTable> {
    let mut cluster = task::start(servers, &[task::DEFAULT])?;
    let mut reader = Reader::follow(&servers.kafka, &[&task::DEFAULT.topic()])?;

    let mut sql = servers.postgres.connect()?;
    let (stop, stopped) = std::sync::mpsc::sync_channel::<()>(0);
    let writer = std::thread::spawn(move || -> Result<()> {
        let mut id: i64 = 0;
        let started = Instant::now();
        while stopped.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
            id += 1;
            sql.execute("INSERT INTO orders (id, status) VALUES ($1, 'paid')", &[&id])?;
            let due = started + Duration::from_secs(1) / ROWS_PER_SECOND * u32::try_from(id)?;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        Ok(())
    });

    let mut rows = Vec::new();
    for (fault, name) in [
        (Fault::Kill, "kill -9 of the owner"),
        (Fault::Freeze, "SIGSTOP of the owner"),
        (Fault::Drain, "drain of the owner"),
    ] {
        let mut gaps = Vec::new();
        for round in 1..=rounds {
            step(&format!("{name}, round {round} of {rounds}"));
            gaps.push(interrupt(&mut cluster, &mut reader, fault)?);
        }
        let worst = gaps.iter().copied().fold(0.0, f64::max);
        rows.push(vec![name.to_owned(), format!("{:.2}", median(&gaps)), format!("{worst:.2}")]);
    }

    drop(stop);
    writer.join().map_err(|_| anyhow::anyhow!("the writer panicked"))??;

    Ok(ResultTable {
        title: format!(
            "seconds without a new record, {ROWS_PER_SECOND} rows/s, default settings, {rounds} rounds"
        ),
        headers: vec!["fault", "median", "worst"],
        rows,
    })
}

/// Injects one fault and returns the longest delivery gap in seconds. Restores the node afterwards.
fn interrupt(cluster: &mut Cluster, reader: &mut Reader, fault: Fault) -> Result<f64> {
    longest_gap(reader, STEADY_INTERVAL)?;
    let owner = cluster.owner(&task::DEFAULT.name())?;
    match fault {
        Fault::Kill => signal(owner.pid, Signal::KILL)?,
        Fault::Freeze => signal(owner.pid, Signal::STOP)?,
        Fault::Drain => drop(cluster.cli_ok(&["nodes", "drain", &owner.name])?),
    }
    let gap = longest_gap(reader, OBSERVATION_INTERVAL)?;
    ensure!(
        cluster.owner(&task::DEFAULT.name())?.name != owner.name,
        "{} still owns the task",
        owner.name
    );
    match fault {
        Fault::Kill => cluster.restart(&owner.name)?,
        Fault::Freeze => signal(owner.pid, Signal::CONT)?,
        Fault::Drain => drop(cluster.cli_ok(&["nodes", "resume", &owner.name])?),
    }
    std::thread::sleep(Duration::from_secs(2));
    Ok(gap)
}

/// Consumes for `time` and returns the longest gap between two records, in seconds.
#[allow(clippy::cast_precision_loss)]
pub(crate) fn longest_gap(reader: &mut Reader, time: Duration) -> Result<f64> {
    let (started, mut longest) = (Instant::now(), 0);
    let mut last: Option<i64> = None;
    while started.elapsed() < time {
        let Some(record) = reader.next_within(Duration::from_secs(60))? else { continue };
        if let Some(last) = last {
            longest = longest.max(record.received_at_micros - last);
        }
        last = Some(record.received_at_micros);
    }
    Ok(longest as f64 / 1e6)
}

//! Inspects the other hosts of the source, drops stale copies of the slot, and reports whether the
//! task would survive a failover.
//!
//! The WAL poll reads the primary's state and passes it to this monitor. The primary thus needs no
//! further connection, and a host that does not answer delays nothing else.

use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::replication::topology::{CopyTracker, FailoverCheck};
use tidewire_cdc::values::facts::{HostFacts, Topology};
use tidewire_postgres::Sql;
use tidewire_postgres::hosts::{self, HostConnections};
use tidewire_shared::status::job::JobName;
use tidewire_shared::{Fault, Survival};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::SourceMonitor;
use crate::cdc::wal;
use crate::runtime::exit::PartResult;
use crate::runtime::jobs::{JobReporter, PeriodicJob};
use crate::runtime::periodic::PeriodicPart;
use crate::timing::TIMING;

/// The number of missed inspections after which the failover verdict is removed from the shard's
/// report.
const MAX_MISSED: u32 = 3;

static JOB: PeriodicJob =
    PeriodicJob::new(JobName::SourceHosts, "whether the task would survive a failover is unknown");

/// The WAL poll's side of a [`HostMonitor`].
pub(super) struct HostsLink {
    primary: watch::Sender<HostFacts>,
    retained: watch::Receiver<u64>,
    interval: Duration,
    due: Instant,
    reporter: JobReporter,
}

impl HostsLink {
    /// Starts an inspection if one is due. An error only leaves the verdict unknown.
    pub(super) async fn inspect_primary(&mut self, primary: &Sql, slot: &str) {
        if self.due <= Instant::now() {
            if let Some(facts) = self.reporter.run(hosts::facts(primary, slot)).await {
                self.primary.send_replace(facts);
            }
            self.due = Instant::now() + self.interval;
        }
    }

    /// Returns the most WAL that a copy of the slot retains.
    pub(super) fn retained_by_copies(&self) -> u64 {
        *self.retained.borrow()
    }
}

pub(super) struct HostMonitor {
    monitor: Arc<SourceMonitor>,
    hosts: HostConnections,
    interval: Duration,
    primary: watch::Receiver<HostFacts>,
    retained: watch::Sender<u64>,
    /// The problems that were logged and still apply.
    logged: Vec<Fault>,
}

impl HostMonitor {
    pub(super) fn new(monitor: &Arc<SourceMonitor>) -> (Self, HostsLink) {
        let interval = match monitor.task.source.hosts.len() {
            1 => TIMING.single_host_inspection,
            _ => TIMING.objects_poll,
        };

        let (primary_sender, primary) = watch::channel(HostFacts::default());
        let (retained, retained_receiver) = watch::channel(0);
        let link = HostsLink {
            primary: primary_sender,
            retained: retained_receiver,
            interval,
            due: Instant::now(),
            reporter: monitor.context.telemetry.jobs.register(&JOB),
        };
        let hosts = HostConnections::new(&monitor.source, &monitor.slot);
        let monitor = Arc::clone(monitor);
        (Self { monitor, hosts, interval, primary, retained, logged: Vec::new() }, link)
    }

    fn report_verdict(&mut self, topology: &Topology, copies: &CopyTracker) {
        let SourceMonitor { task, slot, context, .. } = &*self.monitor;
        let telemetry = &context.telemetry;
        let mut verdict =
            FailoverCheck { source: &task.source, slot, topology, copies: Some(copies) }.verdict();
        verdict.problems = verdict
            .problems
            .into_iter()
            .map(|problem| problem.of_task(telemetry.status.task()))
            .collect();

        for problem in verdict.problems.iter().filter(|problem| !self.logged.contains(problem)) {
            let Fault { object, message, .. } = problem;
            let line = format!(
                "survives a failover of the source: {}; {object} {message}",
                verdict.survives
            );
            match verdict.survives {
                Survival::No => telemetry.log.notice(line),
                Survival::Yes | Survival::Unknown => telemetry.log.info(line),
            }
        }
        self.logged.clone_from(&verdict.problems);
        telemetry.status.update(|report| report.source_failover = Some(verdict));
    }

    fn withdraw_verdict(&self) {
        self.monitor.context.telemetry.status.update(|report| report.source_failover = None);
    }
}

impl PeriodicPart for HostMonitor {
    const JOB: &'static PeriodicJob = &PeriodicJob::new(
        JobName::SlotCopies,
        "a stale copy of the slot may retain WAL on another host",
    );
    const STARTS_AT_ONCE: bool = false;

    /// Waits until the WAL poll sends the primary's state.
    async fn pause(&mut self) {
        loop {
            match timeout(self.interval * MAX_MISSED, self.primary.changed()).await {
                Ok(Ok(())) => return,
                // The WAL poll has stopped with the pipeline.
                Ok(Err(_)) => std::future::pending().await,
                Err(_) => self.withdraw_verdict(),
            }
        }
    }

    async fn round(&mut self) -> PartResult {
        let SourceMonitor { task, context, .. } = &*self.monitor;
        let spec = &task.source;
        let primary = self.primary.borrow_and_update().clone();
        let mut topology = self.hosts.inspect_others(primary).await;
        context.state.lock().slot_copies.observe(&topology, self.interval, TIMING.stale_slot_copy);
        let copies = context.state.lock().slot_copies.clone();

        let mut result = Ok(None);
        for dropped in wal::drop_stale_copies(&mut self.hosts, &mut topology, &copies, spec).await {
            match dropped {
                Ok(line) => context.telemetry.log.info(line),
                Err(fault) => result = Err(fault),
            }
        }
        let slot_host = topology.slot_host(spec.read_from);
        let others = topology.hosts().filter(|host| Some(*host) != slot_host);
        self.retained.send_replace(others.map(HostFacts::retained_bytes).max().unwrap_or(0));
        self.report_verdict(&topology, &copies);
        result
    }
}

impl Drop for HostMonitor {
    fn drop(&mut self) {
        self.withdraw_verdict();
    }
}

//! Runs the source side of snapshots and repairs, and reports the state of each table.
//!
//! `tidewire_cdc::snapshot::backfill` decides what is read, and `executor` carries out its steps.
//! An error here never stops the pipeline: the table waits and is tried again.
//!
//! The tracker is the part of the decode stage that owns the state of each table. Other parts send
//! it messages, and read its state, through a [`TrackerLink`].

mod executor;
mod join;
mod status;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{ArbiterHandle, Recipient};
pub(crate) use status::TableStatus;
use tidewire_cdc::decode::Charset;
use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::snapshot::TaskTable;
use tidewire_cdc::snapshot::backfill::{self, IDLE_INTERVAL, withholding_events};
use tidewire_cdc::stream::tracker::{TrackerMessage, TrackerView};
use tidewire_cdc::tables::changelog::repairs_truncates;
use tidewire_kafka::KafkaSettings;
use tidewire_postgres::{Feedback, SourceConnector};
use tidewire_shared::documents::spec::{Limits, PostgresTask};
use tidewire_shared::status::job::JobName;
use tidewire_shared::{Lsn, TableOid};
use tidewire_supervisor::fault_point::{self, SMALL_INPUTS};
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

use self::executor::BackfillExecutor;
use super::pipeline::DecodeInput;
use super::state::{OtherTasks, ShardContext};
use crate::clock::wall_now;
use crate::runtime::exit::PartResult;
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::periodic::PeriodicPart;
use crate::runtime::pipeline::Pipeline;
use crate::runtime::repeating::RepeatingPart;
use crate::runtime::stage::{BatchMessage, forward};
use crate::timing::TIMING;

/// What the snapshots and repairs of one pipeline need.
pub(crate) struct Backfills {
    pub(crate) source: SourceConnector,
    pub(crate) target: KafkaSettings,
    pub(crate) context: ShardContext,
    pub(crate) other_tasks: OtherTasks,
    pub(crate) owner: SessionOwner,
    /// The encoding of the stream's text; `None` for UTF-8.
    pub(crate) charset: Option<Charset>,
    /// Whether the stream must reconnect after a table has joined the publication, which depends on
    /// the server.
    pub(crate) must_reconnect: bool,
    pub(crate) feedback: Feedback,
    /// Requests an immediate heartbeat, if heartbeats are enabled.
    pub(crate) heartbeat_request: Option<Arc<Notify>>,
    pub(crate) status: TableStatus,
}

/// The connection to the decode stage.
#[derive(Clone)]
pub(crate) struct TrackerLink {
    pub(crate) events: Recipient<BatchMessage<DecodeInput>>,
    pub(crate) view: watch::Receiver<TrackerView>,
}

impl TrackerLink {
    pub(super) async fn send(&self, event: TrackerMessage) {
        forward(&self.events, DecodeInput::Tracker(event)).await;
    }

    /// Sends `event`, and waits until the view reflects it.
    pub(super) async fn apply(&self, event: TrackerMessage) {
        self.send(event).await;
        // The stage accepts its next input only when it has processed this one.
        forward(&self.events, DecodeInput::Tick).await;
    }

    /// Applies `events` without waiting for the decode stage, which may be busy for a long time.
    pub(super) fn send_in_background(&self, events: Vec<TrackerMessage>) -> AbortOnDropHandle<()> {
        let link = self.clone();
        AbortOnDropHandle::new(actix_rt::spawn(async move {
            for event in events {
                link.apply(event).await;
            }
        }))
    }

    /// Makes the decode stage run, without waiting for it.
    pub(super) fn wake_in_background(&self) -> AbortOnDropHandle<()> {
        let events = self.events.clone();
        AbortOnDropHandle::new(actix_rt::spawn(async move {
            forward(&events, DecodeInput::Tick).await;
        }))
    }

    /// Waits until the tracker's view meets `condition`.
    pub(super) async fn wait_until(&self, condition: impl FnMut(&TrackerView) -> bool) {
        let mut view = self.view.clone();
        let is_stopping = view.wait_for(condition).await.is_err();
        if is_stopping {
            std::future::pending().await
        }
    }

    pub(super) fn view(&self) -> TrackerView {
        self.view.borrow().clone()
    }

    /// Waits until the tracker's view changes, but no longer than `limit`.
    async fn changed_within(&mut self, limit: Duration) {
        // The sender has been dropped, so the pipeline is stopping. Wait to be cancelled.
        if let Ok(Err(_)) = tokio::time::timeout(limit, self.view.changed()).await {
            std::future::pending().await
        }
    }
}

impl Backfills {
    /// Starts the actors for the task's snapshots and repairs, and lets the shard's comparisons use
    /// this pipeline.
    pub(super) fn spawn(self, pipeline: &Pipeline, arbiter: &ArbiterHandle, link: &TrackerLink) {
        self.context.state.comparisons.attach(&self, link);
        let steps = Arc::new(Notify::new());
        let progress = BackfillProgress { steps: Arc::clone(&steps) };
        pipeline.spawn_periodic(arbiter, &self.context.telemetry.jobs, progress);
        pipeline.spawn_repeating("withholding", arbiter, WithholdingLimit { link: link.clone() });
        let reads = TableReads { backfills: Arc::new(self), link: link.clone(), steps };
        pipeline.spawn_repeating("table reads", arbiter, reads);
    }

    /// Fetches the topics of other tasks from the leader in advance, if the task repairs truncates.
    /// A truncate may need those topics at a time when the cluster has no leader.
    async fn prefetch_other_topics(&self, task: &PostgresTask) {
        if !repairs_truncates(task) {
            return;
        }
        // `other_tasks` keeps the first successful response.
        while self.other_tasks.topics().await.is_err() {
            tokio::time::sleep(backfill::RETRY_INTERVAL).await;
        }
    }

    fn flush_wal(&self, fence: Lsn) {
        flush_wal(&self.feedback, self.heartbeat_request.as_deref(), fence);
    }

    /// Returns a table that the stream delivers, unless a reader has found that it was dropped.
    fn table(&self, link: &TrackerLink, oid: TableOid) -> Option<TaskTable> {
        let table = link.view.borrow().in_force.set.table(oid).cloned();
        table.filter(|table| !self.status.is_dropped(table.oid))
    }
}

/// Reads the tables for snapshots and repairs, once they have joined the publication.
struct TableReads {
    backfills: Arc<Backfills>,
    link: TrackerLink,
    /// Notified whenever the backfill takes a step, also while it has nothing to read.
    steps: Arc<Notify>,
}

impl RepeatingPart for TableReads {
    /// Lasts until a table set interrupts the backfill, because [`backfill::run`] chooses each next
    /// read itself.
    async fn step(&mut self) -> PartResult {
        let Self { backfills, link, steps } = &*self;
        let begun = link.view().in_force;
        let task = &backfills.context.task()?;
        // The lower of the two rates applies. A rate of 0 means no limit.
        let rates = [task.snapshot.rows_per_second, Some(task.limits.rows_per_second)];
        let rows_per_second = rates.into_iter().flatten().filter(|rate| *rate > 0).min();
        let settings = backfill::BackfillSettings {
            task,
            limits: Limits { rows_per_second: rows_per_second.unwrap_or(0), ..task.limits },
            charset: backfills.charset.as_ref(),
            repair_pause: TIMING.automatic_repair,
            has_small_inputs: fault_point::is_enabled(SMALL_INPUTS),
        };

        let interruptions = begun.interruptions;
        let version = begun.set.version;
        drop(begun);
        let executor = BackfillExecutor::new(backfills, task, link.clone(), interruptions, steps);
        let work = async {
            let reads = Box::pin(backfill::run(settings, executor));
            let joins = join::run(backfills, link, interruptions);
            tokio::join!(joins, reads, backfills.prefetch_other_topics(task));
        };
        tokio::select! {
            biased;
            () = link.wait_until(|view| view.in_force.interruptions != interruptions) => {}
            () = work => {}
        }

        // A comparison that began before a table was altered is outdated.
        let in_force = link.view().in_force;
        let comparison = &mut backfills.context.state.lock().comparison;
        comparison.take_if(|running| {
            running.tables.iter().any(|table| in_force.changed_in(*table) > version)
        });
        Ok(None)
    }
}

/// Reports the steps of the backfill as the rounds of a job. Its errors are those of its tables.
struct BackfillProgress {
    steps: Arc<Notify>,
}

impl PeriodicPart for BackfillProgress {
    const JOB: &'static PeriodicJob =
        &PeriodicJob::new(JobName::Backfills, "snapshots and repairs do not advance");

    async fn pause(&mut self) {
        tokio::time::sleep(IDLE_INTERVAL).await;
    }

    async fn round(&mut self) -> PartResult {
        self.steps.notified().await;
        Ok(None)
    }
}

/// Enforces the time limit for withholding a table's changes. This runs beside the reads, because
/// any of their steps may be the one that takes too long.
struct WithholdingLimit {
    link: TrackerLink,
}

impl RepeatingPart for WithholdingLimit {
    async fn step(&mut self) -> PartResult {
        let events = withholding_events(&self.link.view().tables, wall_now(), TIMING.withholding);
        for (table, event) in events {
            self.link.send(TrackerMessage::Table(table, event)).await;
        }
        tokio::time::sleep(IDLE_INTERVAL).await;
        Ok(None)
    }
}

/// Requests a heartbeat if the stream is idle before `fence`. The server flushes the WAL of open
/// transactions only with a later commit.
pub(super) fn flush_wal(feedback: &Feedback, heartbeat_request: Option<&Notify>, fence: Lsn) {
    if let Some(request) = heartbeat_request
        && feedback.waits_at().is_some_and(|at| at < fence)
    {
        request.notify_one();
    }
}

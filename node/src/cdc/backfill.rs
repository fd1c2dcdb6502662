//! Runs the source side of snapshots and repairs, and reports the state of each table.
//!
//! `tidewire_cdc::checks::backfill` decides what is read, and `executor` carries out its steps.
//! An error here never stops the pipeline: the table waits and is tried again.
//!
//! The tracker is the part of the decode stage that owns the state of each table. Other parts send
//! it messages, and read its state, through a [`TrackerLink`].

mod executor;
mod join;
mod periodic;
mod status;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{ArbiterHandle, Recipient};
pub(crate) use status::TableStatus;
use tidewire_cdc::checks::backfill::{self, ComparisonRequest, IDLE_INTERVAL, withholding_events};
use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::stream::decode::{Charset, encoding_state};
use tidewire_cdc::stream::snapshot::TaskTable;
use tidewire_cdc::stream::tracker::{TrackerMessage, TrackerView};
use tidewire_cdc::tables::changelog::repairs_truncates;
use tidewire_cdc::tables::table_rules::TableRule;
use tidewire_delivery::startup::TopicPin;
use tidewire_kafka::KafkaSettings;
use tidewire_postgres::{Feedback, SourceConnector};
use tidewire_shared::documents::spec::{Limits, PostgresTask};
use tidewire_shared::{Fault, Lsn, ShardReport, TableOid};
use tidewire_supervisor::fault_point::{self, SMALL_INPUTS};
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

use self::executor::BackfillExecutor;
use self::periodic::ScheduledComparisons;
use super::pipeline::DecodeInput;
use super::publication::SourceObjects;
use super::state::{OtherTasks, ShardContext};
use super::verify::{RepairInput, RequestedDifferences};
use crate::clock::wall_now;
use crate::runtime::exit::PartResult;
use crate::runtime::pipeline::Pipeline;
use crate::runtime::repeating::RepeatingPart;
use crate::runtime::stage::{BatchMessage, forward};
use crate::timing::TIMING;

/// What the snapshots and repairs of one pipeline need.
pub(crate) struct Backfills {
    pub(crate) source: SourceConnector,
    pub(crate) objects: Arc<SourceObjects>,
    pub(crate) task_tables: Arc<[TaskTable]>,
    pub(crate) task: PostgresTask,
    pub(crate) target: KafkaSettings,
    pub(crate) context: ShardContext,
    pub(crate) other_tasks: OtherTasks,
    pub(crate) topics: Vec<TopicPin>,
    pub(crate) owner: SessionOwner,
    /// The rates at which rows are read.
    pub(crate) limits: Limits,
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

    /// Sends `events` without waiting for the decode stage, which may be busy for a long time.
    pub(super) fn send_in_background(&self, events: Vec<TrackerMessage>) -> AbortOnDropHandle<()> {
        let link = self.clone();
        AbortOnDropHandle::new(actix_rt::spawn(async move {
            for event in events {
                link.send(event).await;
            }
        }))
    }

    pub(super) fn view(&self) -> TrackerView {
        self.view.borrow().clone()
    }

    /// Waits until this many observations of the catalog have taken effect.
    pub(super) async fn wait_for_observations(&mut self, count: u64) {
        while self.view.borrow_and_update().observations < count {
            self.changed_within(IDLE_INTERVAL).await;
        }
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
    /// Starts the actors for the task's snapshots and repairs, and for the results of comparisons.
    pub(super) fn spawn(self, pipeline: &Pipeline, arbiter: &ArbiterHandle, link: &TrackerLink) {
        self.status.set_automation(&self.task);
        let backfills = Arc::new(self);
        if let Some(comparisons) = ScheduledComparisons::new(&backfills, link) {
            pipeline.spawn_repeating("comparisons", arbiter, comparisons);
        }
        let requests = RequestedDifferences::new(backfills.owner.shard.clone(), link.clone());
        pipeline.spawn_repeating("verifications", arbiter, requests);
        pipeline.spawn_repeating("withholding", arbiter, WithholdingLimit { link: link.clone() });
        pipeline.spawn_repeating(
            "backfills",
            arbiter,
            TableReads { backfills, link: link.clone() },
        );
    }

    /// Fetches the topics of other tasks from the leader in advance, if the task repairs truncates.
    /// A truncate may need those topics at a time when the cluster has no leader.
    async fn prefetch_other_topics(&self) {
        if !repairs_truncates(&self.task) {
            return;
        }
        // `other_tasks` keeps the first successful response.
        while self.other_tasks.topics().await.is_err() {
            tokio::time::sleep(backfill::RETRY_INTERVAL).await;
        }
    }

    async fn comparison_input(
        &self,
        link: &TrackerLink,
        request: ComparisonRequest,
    ) -> Result<RepairInput, Fault> {
        let other_topics = self.other_tasks.topics().await?;
        Ok(RepairInput {
            task: self.task.clone(),
            owner: self.owner.clone(),
            source: self.source.clone(),
            target: self.target.clone(),
            objects: Arc::clone(&self.objects),
            other_topics,
            encoding: encoding_state(&link.view().tables),
            request,
        })
    }

    fn flush_wal(&self, fence: Lsn) {
        flush_wal(&self.feedback, self.heartbeat_request.as_deref(), fence);
    }

    /// Returns the rule of a published table.
    fn rule(&self, table: TableOid) -> Option<&TableRule> {
        self.objects.tables().rule(&self.status.table(table)?.name)
    }
}

/// Returns the LSN before which everything is durable at the target.
fn delivered_lsn(report: &ShardReport) -> Lsn {
    if report.caught_up { report.durable_lsn.max(report.source_lsn) } else { report.durable_lsn }
}

/// Reads the tables for snapshots and repairs, once they have joined the publication.
struct TableReads {
    backfills: Arc<Backfills>,
    link: TrackerLink,
}

impl RepeatingPart for TableReads {
    /// Lasts as long as the pipeline, because [`backfill::run`] chooses each next read itself.
    async fn step(&mut self) -> PartResult {
        let Self { backfills, link } = &*self;
        let settings = backfill::BackfillSettings {
            task: &backfills.task,
            rules: backfills.objects.tables(),
            tables: &backfills.task_tables,
            limits: backfills.limits,
            charset: backfills.charset.as_ref(),
            repair_pause: TIMING.automatic_repair,
            has_small_inputs: fault_point::is_enabled(SMALL_INPUTS),
        };
        let reads =
            Box::pin(backfill::run(settings, BackfillExecutor::new(backfills, link.clone())));
        tokio::join!(join::run(backfills, link), reads, backfills.prefetch_other_topics());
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

//! The actor that owns a task's tables while its stream runs
//! (docs/adr/0076-change-tables-while-streaming.md).
//!
//! Each round lists the source and plans the tables as a startup does, creates their topics, alters
//! the publications, and passes the resulting [`TableSet`] to the stages. The actor never waits for
//! a stage, so a stage can wait for it.

mod catalog;
mod existing;
mod idle_catalog;
mod link;
mod problems;
mod size_limits;
mod statistics;
mod topic_request;
mod topics;
mod wake;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::stream::table_set::{TableRequests, TableSet};
use tidewire_cdc::tables::objects::TopicNames;
use tidewire_kafka::Idempotence;
use tidewire_postgres::{Sql, server};
use tidewire_shared::status::job::JobName;
use tidewire_shared::{Fault, FaultKind, Lsn, PgPosition, RetryClass, TableOid};
use tidewire_supervisor::fault_point;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use self::catalog::CatalogMonitor;
use self::idle_catalog::PollInputs;
pub(crate) use self::link::{StreamNeed, TableSetLink, TableSetOutlet};
use self::problems::TableProblems;
use self::topic_request::UnchangedTopics;
pub(crate) use self::topics::{ResolvedTopics, TopicDemand, TopicResolver, policy};
use self::wake::{RoundKind, RoundTimer};
use super::monitor::SourceMonitor;
use super::publication::SourceObjects;
use super::snapshot::{TrackerLink, flush_wal};
use crate::runtime::assignment::ShardAssignment;
use crate::runtime::exit::{PartResult, PipelineExit, RestartReason};
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::periodic::PeriodicPart;
use crate::target::startup::needs_other_producer;

/// The most tables for which query plans are kept. With more tables, planning for their actual
/// number saves more than it costs.
const MAX_TABLES_FOR_KEPT_PLANS: usize = 100;
/// How long a round waits for its set to take effect, so that one observation of the catalog covers
/// the tables that join.
const EFFECT_TIMEOUT: Duration = Duration::from_millis(100);

/// What a startup hands over to the owner.
pub(crate) struct OwnedTables {
    pub(crate) objects: SourceObjects,
    pub(crate) topics: TopicResolver,
    pub(crate) outlet: TableSetOutlet,
    /// The position that the pipeline starts from.
    pub(crate) claim: PgPosition,
    /// Whether the producer is idempotent, which old brokers do not support.
    pub(crate) idempotence: Idempotence,
    /// The latest LSN that the stream has received.
    pub(crate) stream_lsn: watch::Receiver<Lsn>,
    /// The partition counts of the topics that have grown.
    pub(crate) grown_topics: watch::Receiver<BTreeMap<String, u32>>,
}

/// Owns the selection, the publications and the topics of a running task.
pub(crate) struct TableOwner {
    monitor: Arc<SourceMonitor>,
    link: TrackerLink,
    /// The connection, which is opened again after an error.
    sql: Option<Sql>,
    objects: SourceObjects,
    topics: TopicResolver,
    outlet: TableSetOutlet,
    claim: PgPosition,
    idempotence: Idempotence,
    timer: RoundTimer,
    catalog: CatalogMonitor,
    problems: TableProblems,
    /// The inputs of the last full round, unless it has left something for the next one to do.
    settled_inputs: Option<PollInputs>,
    /// Tells the decode stage of the last set. That stage may be busy for a long time.
    waking: Option<AbortOnDropHandle<()>>,
}

impl PeriodicPart for TableOwner {
    const JOB: &'static PeriodicJob = &PeriodicJob::new(
        JobName::SourceTables,
        "new tables and changes of the publication would go unnoticed",
    );

    async fn pause(&mut self) {
        self.timer.wait(self.sql.as_ref(), &mut self.outlet).await;
    }

    async fn round(&mut self) -> PartResult {
        let is_awaited = match self.outlet.take_needs(&self.monitor.context.state) {
            Ok(is_awaited) => is_awaited,
            Err(fault) => return Ok(Some(PipelineExit::Failed(fault))),
        };
        let kind = self.timer.begin_round(is_awaited);
        let version = self.objects.earlier.version;
        let result = Box::pin(self.connect_and_run(kind)).await;
        self.timer.end_round(kind, result.is_ok());

        let lacks_set = self.objects.earlier.version == version
            && (is_awaited || self.may_deliver_hidden_data());
        match result {
            // The stream must not continue without a new set, so the shard reports the error.
            Err(fault) if lacks_set || fault.kind == FaultKind::Fenced => {
                Ok(Some(PipelineExit::Failed(fault)))
            }
            Err(fault) => PipelineExit::if_permanent(fault).map(Some),
            exit => exit,
        }
    }
}

impl TableOwner {
    pub(crate) fn new(owned: OwnedTables, monitor: &Arc<SourceMonitor>, link: TrackerLink) -> Self {
        let OwnedTables { objects, topics, outlet, claim, idempotence, stream_lsn, grown_topics } =
            owned;
        Self {
            timer: RoundTimer::new(&monitor.context, link.clone(), stream_lsn, grown_topics),
            catalog: CatalogMonitor::new(monitor, link.clone()),
            problems: TableProblems::new(monitor),
            monitor: Arc::clone(monitor),
            link,
            sql: None,
            objects,
            topics,
            outlet,
            claim,
            idempotence,
            settled_inputs: None,
            waking: None,
        }
    }

    /// Whether the last set lacks a revision of the document, or a restriction of a table.
    fn may_deliver_hidden_data(&self) -> bool {
        let set = &self.objects.earlier;
        let changes = &self.objects.listing.restrictions.changes;
        self.timer.newest_revision() != set.revision
            || (!changes.is_empty() && *changes != set.restriction_changes)
    }

    async fn connect_and_run(&mut self, kind: RoundKind) -> PartResult {
        let mut open = self.sql.take();
        let sql = self.monitor.source.reconnect(&mut open).await?;
        if self.objects.earlier.tables.len() <= MAX_TABLES_FOR_KEPT_PLANS {
            sql.keep_plans().await?;
        }
        let exit = self.run(sql, kind).await?;
        self.sql = open;
        Ok(exit)
    }

    async fn run(&mut self, sql: &mut Sql, kind: RoundKind) -> PartResult {
        if kind == RoundKind::Observation {
            self.catalog.poll(sql, None).await;
            return Ok(None);
        }

        // Publish chunks before polling the catalog, so that one repair covers the first rows of a
        // new chunk.
        let durable = self.monitor.tables.durable();
        let chunk_faults = self.objects.publish_chunks(sql, &durable.catalog).await?;
        let inputs = PollInputs::read(sql, durable).await?;
        let settled_inputs = self.settled_inputs.take();
        if kind == RoundKind::Periodic
            && chunk_faults.is_empty()
            && let Some(inputs) = &inputs
            && settled_inputs.as_ref().is_some_and(|last| inputs.can_skip_poll_after(last))
        {
            self.catalog.poll_without_ddl(sql, inputs.visibility.clone()).await;
            self.problems.check_standby_names(sql).await?;
            self.catalog.suspect(statistics::poll(&self.monitor, sql).await?);
            if self.catalog.is_current() {
                self.settled_inputs = settled_inputs;
            }
            return Ok(None);
        }
        self.run_full_round(sql, inputs, chunk_faults).await
    }

    /// Updates the tables, compares the task's catalog with the source, and reports the problems of
    /// tables. If nothing is left to do, keeps `inputs`, so that the next rounds may be skipped.
    async fn run_full_round(
        &mut self,
        sql: &mut Sql,
        inputs: Option<PollInputs>,
        chunk_faults: BTreeMap<TableOid, Fault>,
    ) -> PartResult {
        self.timer.note_listing(sql).await?;
        let earlier = Arc::clone(&self.objects.earlier);
        let result = self.update_tables(sql).await;
        for line in self.objects.publications.take_log_lines() {
            self.monitor.context.telemetry.log.info(line);
        }
        if let Ok(Some(exit)) = result {
            return Ok(Some(exit));
        }

        // The catalog is compared even if the tables could not be updated.
        let set = Arc::clone(&self.objects.earlier);
        let in_force = self.link.wait_until(|view| view.in_force.set.version >= set.version);
        drop(timeout(EFFECT_TIMEOUT, in_force).await);
        let restrictions = &self.objects.listing.restrictions;
        self.catalog.poll(sql, result.is_ok().then_some(restrictions)).await;
        result?;

        let is_settled = chunk_faults.is_empty()
            && restrictions.changes.is_empty()
            && restrictions.dropped.is_empty()
            && restrictions.dropped_schemas.is_empty()
            && set.undelivered.waiting.iter().all(|table| table.oid == TableOid::INVALID);
        self.problems.report(sql, &self.objects, &earlier, chunk_faults).await?;
        self.catalog.suspect(statistics::poll(&self.monitor, sql).await?);
        if is_settled && self.catalog.is_current() {
            self.settled_inputs = inputs;
        }
        Ok(None)
    }

    /// Plans the tables from a new listing and the newest assignment, and applies the plan.
    async fn update_tables(&mut self, sql: &mut Sql) -> PartResult {
        let assignment = self.timer.take_assignment();
        self.topics.grown = self.timer.take_grown_topics();
        self.begin_plan(&assignment);
        let checked_until = server::flush_lsn(sql).await?;
        self.objects.read(sql).await?;
        if let Some(fault) = self.objects.publications.external_filter() {
            return Ok(Some(PipelineExit::Failed(fault)));
        }
        self.objects.check(sql).await?;
        self.objects.publications.checked_until = checked_until;

        loop {
            let alignment = match self.objects.plan_alignment(sql).await {
                Ok(alignment) => alignment,
                Err(fault) => return leave_to_startup(fault),
            };
            if alignment.creates_publication() {
                return Ok(Some(PipelineExit::Restart(RestartReason::NewPublication)));
            }

            // The topics and the set come first, because the stream waits for them from the first
            // change of a new table on. Their error does not keep the table from being published,
            // so that the WAL retains its changes.
            let names = self.objects.published_after(&alignment);
            let next = match self.topics.resolve(&self.objects, UnchangedTopics::default()).await {
                Ok(topics) => Ok((self.objects.streamed_set(sql, &topics, names).await?, topics)),
                Err(fault) => Err(fault),
            };
            let listed_at = server::flush_lsn(sql).await?;

            if !alignment.is_empty() {
                fault_point::reach("before_publication_change");
                server::check_no_successor(sql, &self.monitor.owner).await?;
            }
            let is_applied = self.objects.apply_alignment(sql, &alignment).await?;
            if !is_applied {
                continue;
            }

            let (set, mut topics) = next?;
            if needs_other_producer(&self.topics.settings, self.idempotence, &topics.described) {
                return Ok(Some(PipelineExit::Restart(RestartReason::ProducerSettings)));
            }
            let set = TableSet { listed_at, ..with_assignment(set, &assignment) };
            if alignment.is_empty()
                && let Err(fault) = self.objects.publications.verify()
            {
                return leave_to_startup(fault);
            }
            self.topics.accept(&mut topics);
            self.send(set.clone());
            for line in topics.log_lines {
                self.monitor.context.telemetry.log.info(line);
            }

            if !alignment.is_empty() {
                self.objects.refresh_and_check(sql).await?;
                self.send(TableSet { marks: self.objects.publications.marks(), ..set });
            }
            self.objects.publications.note_aligned();
            return Ok(None);
        }
    }

    /// Passes the document and the durable state of the tables to the next plan.
    fn begin_plan(&mut self, assignment: &ShardAssignment) {
        if assignment.revision != self.objects.earlier.revision
            && let Some(task) = assignment.spec.as_postgres()
        {
            self.objects.set_task(task, &assignment.shard);
        }
        let durable = self.monitor.tables.durable();
        self.claim.tables = Some(Arc::clone(&durable));
        self.objects.stored = Some(durable);
        let pinned = self.topics.pins.iter().map(|pin| &pin.name);
        self.objects.topic_names =
            TopicNames::resume(self.objects.task(), Some(&self.claim), pinned);
    }

    /// Passes a set to the stages, without waiting for them.
    fn send(&mut self, set: TableSet) {
        let set = Arc::new(TableSet { version: self.objects.earlier.version + 1, ..set });
        if set.names != self.objects.earlier.names {
            fault_point::reach("before_table_set");
            let SourceMonitor { feedback, heartbeat_request, .. } = &*self.monitor;
            flush_wal(feedback, heartbeat_request.as_deref(), set.listed_at);
        }
        self.outlet.send(Arc::clone(&set));
        self.waking = Some(self.link.wake_in_background());
        self.objects.earlier = set;
    }
}

/// Adds the revision and the requests of an assignment to a set that was planned under it.
pub(crate) fn with_assignment(set: TableSet, assignment: &ShardAssignment) -> TableSet {
    let requests = TableRequests {
        snapshots: assignment.snapshot_requests.clone(),
        repairs: assignment.repair_requests.clone(),
    };
    TableSet { revision: assignment.revision, requests, ..set }
}

/// Ends the pipeline at a permanent error of a publication, and has the next startup report it. The
/// remedy of such an error names the position at which the task has stopped.
fn leave_to_startup(fault: Fault) -> PartResult {
    if fault.retry_class() != RetryClass::Permanent {
        return Err(fault);
    }
    let retried = Fault::new(FaultKind::SourceBusy, fault.object, fault.message)
        .remedy("no action is needed yet; the task restarts and checks the publication");
    Ok(Some(PipelineExit::Failed(retried)))
}

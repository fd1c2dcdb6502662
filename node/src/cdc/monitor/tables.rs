//! Polls the task's publication and tables, and restarts the pipeline when they need updating.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_cdc::stream::snapshot::UnpublishedTable;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_postgres::{Sql, server};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, Lsn, TableOid};

use super::catalog::CatalogMonitor;
use super::idle_catalog::PollInputs;
use super::problems::ReportedProblems;
use super::{DESCRIBE_TIMEOUT, SourceMonitor};
use crate::cdc::backfill::TrackerLink;
use crate::runtime::blocking::blocking;
use crate::runtime::exit::{PartResult, PipelineExit, RestartReason, TableChange};
use crate::runtime::jobs::{JobReporter, PeriodicJob};
use crate::runtime::periodic::PeriodicPart;
use crate::timing::TIMING;

/// How long a restart, for example for new tables, is postponed while the stream has not reached
/// its start LSN.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// The most tables for which query plans are kept. With more tables, planning for their actual
/// number saves more than it costs.
const MAX_TABLES_FOR_KEPT_PLANS: usize = 100;

static MISSING_TOPICS: PeriodicJob = PeriodicJob::new(
    "missing_topics",
    "a table would keep waiting after its topic has been created",
);

pub(super) struct TableMonitor {
    monitor: Arc<SourceMonitor>,
    /// The connection, which is opened again after an error.
    sql: Option<Sql>,
    tracker: ObjectTracker,
    catalog: CatalogMonitor,
    missing_topics: JobReporter,
    /// When the first round began.
    started: Option<Instant>,
}

impl TableMonitor {
    pub(super) fn new(monitor: &Arc<SourceMonitor>, link: TrackerLink) -> Self {
        let published = monitor.objects.publications.start_lsn();
        Self {
            monitor: Arc::clone(monitor),
            sql: None,
            tracker: ObjectTracker { published, ..ObjectTracker::default() },
            catalog: CatalogMonitor::new(monitor, link),
            missing_topics: monitor.context.telemetry.jobs.register(&MISSING_TOPICS),
            started: None,
        }
    }

    /// Whether the stream has reached its start LSN, or has had the time to. Without waiting for
    /// that, a job that keeps replacing tables would leave the stream no time to advance.
    fn has_streamed(&self, started: Instant) -> bool {
        let SourceMonitor { objects, feedback, .. } = &*self.monitor;
        let start = objects.publications.start_lsn();
        feedback.flushed() > start
            || feedback.waits_at().is_some_and(|lsn| lsn >= start)
            || started.elapsed() >= RESTART_TIMEOUT
    }
}

impl PeriodicPart for TableMonitor {
    const JOB: &'static PeriodicJob = &PeriodicJob::new(
        "source_tables",
        "new tables and changes of the publication would go unnoticed",
    );

    async fn pause(&mut self) {
        tokio::time::sleep(TIMING.objects_poll).await;
    }

    async fn round(&mut self) -> PartResult {
        match self.started {
            Some(started) => self.tracker.may_restart |= self.has_streamed(started),
            None => self.started = Some(Instant::now()),
        }

        let Self { monitor, sql, tracker, catalog, missing_topics, .. } = self;
        Box::pin(monitor.poll_objects(sql, tracker, catalog, missing_topics)).await.or_else(
            |fault| {
                *sql = None;
                PipelineExit::if_permanent(fault).map(Some)
            },
        )
    }
}

impl SourceMonitor {
    /// Checks the task's tables and publication. Restarts the pipeline if they need updating,
    /// because only startup alters them.
    async fn poll_objects(
        &self,
        open: &mut Option<Sql>,
        tracker: &mut ObjectTracker,
        catalog: &mut CatalogMonitor,
        missing_topics: &JobReporter,
    ) -> PartResult {
        let sql = self.source.reconnect(open).await?;
        if self.objects.tables().names().count() <= MAX_TABLES_FOR_KEPT_PLANS {
            sql.keep_plans().await?;
        }

        // Publish chunks before polling the catalog, so that one repair covers the first rows of a
        // new chunk.
        let chunk_faults = self.objects.publish_chunks(sql, &self.tables.durable().catalog).await?;
        let inputs = PollInputs::read(sql, self.tables.durable()).await?;
        let settled_inputs = tracker.settled_inputs.take();
        if chunk_faults.is_empty()
            && let Some(inputs) = &inputs
            && settled_inputs.as_ref().is_some_and(|last| inputs.can_skip_poll_after(last))
        {
            catalog.poll_without_ddl(sql, inputs.visibility.clone()).await;
            self.check_standby_names(sql).await?;
            self.poll_statistics(sql).await?;
            if catalog.is_current() {
                tracker.settled_inputs = settled_inputs;
            }
            return Ok(None);
        }

        self.poll_all_objects(sql, inputs, chunk_faults, tracker, catalog, missing_topics).await
    }

    /// Runs a full poll: lists the source's tables, compares the task's catalog and publications
    /// with the source, and reports the problems of tables. Returns a restart if tables have to
    /// join, leave or be updated. If nothing is left to do, keeps `inputs`, so that the next rounds
    /// may skip the full poll.
    async fn poll_all_objects(
        &self,
        sql: &mut Sql,
        inputs: Option<PollInputs>,
        chunk_faults: BTreeMap<TableOid, Fault>,
        tracker: &mut ObjectTracker,
        catalog: &mut CatalogMonitor,
        missing_topics: &JobReporter,
    ) -> PartResult {
        let has_chunk_faults = !chunk_faults.is_empty();
        // A listing that fails must not keep the catalog from being compared.
        let listing = self.objects.list_again(sql, &self.tables.durable()).await;
        catalog.poll(sql, listing.as_ref().ok().map(|listing| &listing.restrictions)).await;
        let forgotten = catalog.forgotten();

        let end = server::flush_lsn(sql).await?;
        let published: Vec<TableOid> = self.objects.publications.published().into_keys().collect();
        if let Some(fault) =
            self.objects.publications.detect_external_filter(sql, &published).await?
        {
            return Ok(Some(PipelineExit::Failed(fault)));
        }
        let departed = self
            .objects
            .publications
            .compare(sql, self.objects.tables(), tracker.published, end)
            .await?;
        tracker.published = end;
        let listing = listing?;
        let leaving = self.objects.leaving_tables(&listing);
        let mut appeared = self.objects.new_tables(&listing)?;
        let is_listing_settled = listing.restrictions.changes.is_empty()
            && listing.restrictions.dropped.is_empty()
            && listing.restrictions.dropped_schemas.is_empty()
            && departed.renamed.is_empty();
        self.tables.set_restricted(listing.restricted_tables());
        self.context.telemetry.set_problems("unrestricted_partition", listing.exposed_partitions());
        self.tables.set_left_out(listing.left_out);
        // A table that the task's catalog has forgotten, although it was not dropped, must join
        // again.
        let returned = forgotten.iter().filter(|table| !departed.dropped.contains(table));
        appeared.extend(returned.map(ToString::to_string));
        // Startup knows a table only by its new name, so deliver its pending changes first.
        let flushed = self.feedback.flushed();
        let mut renamed = Vec::new();
        for table in departed.renamed {
            let detected_at = *tracker.renamed.entry(table.clone()).or_insert(end);
            if flushed >= detected_at {
                renamed.push(table);
            }
        }
        let reshaped = self.objects.tables_with_stale_filters(sql).await?;
        let publishable = self.recheck_deferred(sql, tracker, &departed.dropped).await?;
        self.tables.remove(|table| departed.dropped.contains(&table.name));
        self.report_problems(sql, &mut tracker.reported, departed.dropped, chunk_faults).await?;
        self.poll_statistics(sql).await?;
        let needs_restart = [&departed.attached, &leaving, &reshaped, &appeared, &publishable]
            .iter()
            .any(|tables| !tables.is_empty());
        let has_waiting_tables =
            !tracker.waiting.is_empty() || !self.objects.missing_topics.is_empty();
        let has_work_left = needs_restart || has_waiting_tables || has_chunk_faults;
        if is_listing_settled && !has_work_left && catalog.is_current() {
            tracker.settled_inputs = inputs;
        }
        if !tracker.may_restart {
            return Ok(None);
        }

        let urgent = [
            (departed.attached, TableChange::Attached),
            (leaving, TableChange::Leaving),
            (reshaped, TableChange::OutdatedEntry),
        ];
        let created = missing_topics.run(self.created_topics()).await;
        let optional = [
            (created.unwrap_or_default(), TableChange::TopicCreated),
            (appeared, TableChange::Matched),
            (publishable, TableChange::Publishable),
            (renamed, TableChange::Renamed),
        ];
        let is_urgent = urgent.iter().any(|(tables, _)| !tables.is_empty());
        let mut changes = urgent.into_iter().chain(optional);
        let Some((tables, change)) = changes.find(|(tables, _)| !tables.is_empty()) else {
            return Ok(None);
        };

        // Postpone an optional restart while there is no leader. A startup needs the leader,
        // whereas the running pipeline does not.
        let reason = RestartReason::Tables(change, tables);
        if !is_urgent && self.other_tasks.topics().await.is_err() {
            tracing::info!("{reason}; the restart waits for a leader");
            return Ok(None);
        }
        Ok(Some(PipelineExit::Restart(reason)))
    }

    /// Returns the topics that were missing at startup and exist now.
    async fn created_topics(&self) -> Result<Vec<String>, Fault> {
        let missing = self.objects.missing_topics.iter().filter(|(_, topic)| !topic.exists);
        let missing: Vec<_> = missing.map(|(name, _)| name.clone()).collect();
        if missing.is_empty() {
            return Ok(missing);
        }
        let settings = self.target.clone();
        let described = blocking(move || {
            KafkaAdmin::new(&settings)?
                .describe(&missing.iter().map(String::as_str).collect::<Vec<_>>(), DESCRIBE_TIMEOUT)
        });
        // The table of a topic that cannot be described keeps waiting, which is its problem.
        let described = described.await?.into_iter();
        Ok(described
            .filter(|(_, topic)| matches!(topic, Ok(Some(_))))
            .map(|(name, _)| name)
            .collect())
    }

    /// Reports why tables still have to wait, and returns those that can be published.
    async fn recheck_deferred(
        &self,
        sql: &mut Sql,
        tracker: &mut ObjectTracker,
        dropped: &[TableName],
    ) -> Result<Vec<String>, Fault> {
        let mut waiting = self.objects.still_deferred(sql).await?;
        let mut publishable = self.objects.deferred();
        publishable.retain(|table| waiting.iter().all(|other| other.oid != table.oid));
        waiting.extend(
            self.objects.without_topic().into_iter().filter(|table| !dropped.contains(&table.name)),
        );
        for UnpublishedTable { fault, .. } in
            waiting.iter().filter(|table| !tracker.waiting.contains(table))
        {
            self.context.telemetry.log.notice(format!(
                "{fault}; the table waits until this is fixed, and its changes in the meantime are \
                 not replicated. To fix: {}",
                fault.remedy
            ));
        }
        // A publishable table stays in the report until the next startup has published it.
        self.tables.set_unpublished([waiting.as_slice(), &publishable].concat());
        tracker.waiting = waiting;
        Ok(publishable.iter().map(|table| table.name.to_string()).collect())
    }
}

/// State kept between checks of the publication and its tables.
#[derive(Default)]
struct ObjectTracker {
    /// The WAL end when the publication was last verified to be complete.
    published: Lsn,
    /// The tables that could not be published at the last check.
    waiting: Vec<UnpublishedTable>,
    /// Renamed tables, each with the WAL end at which it was first detected.
    renamed: BTreeMap<String, Lsn>,
    /// Whether the pipeline has run long enough to be restarted.
    may_restart: bool,
    /// The inputs of the last full poll, unless it has left something for the next one to do.
    settled_inputs: Option<PollInputs>,
    reported: ReportedProblems,
}

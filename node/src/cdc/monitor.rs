//! Monitors the publication and the source's WAL. Stops the pipeline when it detects a change that
//! invalidates what startup verified.

mod catalog;
mod problems;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_kafka::Settings;
use tidewire_kafka::topics::Topics;
use tidewire_node_core::cdc::facts::SlotFacts;
use tidewire_node_core::cdc::holder::Owner;
use tidewire_node_core::cdc::reconnect::restart_on_disk;
use tidewire_node_core::cdc::snapshot::UnpublishedTable;
use tidewire_node_core::delivery::obstacles::Side;
use tidewire_postgres::slot::Walsender;
use tidewire_postgres::{Feedback, Source, Sql, server, slot};
use tidewire_shared::spec::{AtLimit, TableName, WalBudget, WalState};
use tidewire_shared::{Fault, FaultKind, Lsn, Remedy, RetryClass, TableOid};
use tokio::sync::{Notify, watch};

use self::catalog::CatalogMonitor;
use self::problems::Reported;
use super::publication::SourceObjects;
use super::snapshot::{MergerLink, TableStatus};
use super::state::ShardContext;
use super::wal;
use crate::clock::now_ms;
use crate::runtime::target::blocking;
use crate::timing::TIMING;

/// How often the source's WAL end is polled. This bounds the staleness of the caught-up status.
const WAL_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a search for missing topics.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long new tables wait for a stream that has not reached its start.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the stream may stay at one LSN while the WAL advances. It is long because the server
/// sends nothing while it decodes a transaction without published changes.
const STALL_TIMEOUT: Duration = Duration::from_secs(900);
/// How long the stream may make no progress before the monitor looks for the cause.
const IDLE_THRESHOLD: Duration = Duration::from_secs(5);
/// How long polls may fail or hang before that is an obstacle. Without them, the shard cannot know
/// whether it is caught up.
const POLL_FAILURE_THRESHOLD: Duration = Duration::from_secs(10);
/// The WAL page size is this value or a multiple of it.
const WAL_PAGE_BYTES: u64 = 8 << 10;
/// A stream that can advance towards the WAL end does so within this time.
const ADVANCE_TIMEOUT: Duration = Duration::from_millis(100);
/// The assumed rate of decoding from restart_lsn.
const DECODE_BYTES_PER_MS: u64 = 100_000;
/// The estimated time for failure detection and startup, before decoding begins.
const TAKEOVER_MS: u64 = 2_000;

/// One reading of the end of the source's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WalEnd {
    pub(crate) lsn: Lsn,
    /// When the query was sent, in milliseconds since the Unix epoch.
    pub(crate) at_ms: i64,
    /// The slot's restart_lsn that the server is known to have saved to disk, or zero if unknown.
    pub(crate) slot_restart: Lsn,
}

/// Monitors the WAL, slot and publication of a PostgreSQL source.
pub(crate) struct SourceMonitor {
    pub(crate) source: Source,
    pub(crate) slot: String,
    /// Identifies this shard's sessions on the server.
    pub(crate) owner: Owner,
    pub(crate) budget: WalBudget,
    pub(crate) feedback: Feedback,
    pub(crate) objects: SourceObjects,
    pub(crate) target: Settings,
    pub(crate) tables: TableStatus,
    pub(crate) end: watch::Sender<WalEnd>,
    /// Requests an immediate heartbeat, if heartbeats are enabled.
    pub(crate) heartbeat_request: Option<Arc<Notify>>,
    pub(crate) context: ShardContext,
}

impl SourceMonitor {
    /// Polls until the pipeline stops. Reconnects after connection errors, because the
    /// replication stream detects a source outage itself.
    pub(crate) async fn run(self, link: MergerLink) {
        let kill = self.context.kill.clone();
        let _guard = kill.guard("watch-source");
        let mut tracker = WalTracker {
            wal: WalState::Ok,
            wal_at_risk: false,
            reached: Lsn::ZERO,
            since: Instant::now(),
            slot: None,
            restart_may_regress: None,
        };
        tokio::select! {
            () = self.monitor_wal(&mut tracker) => {}
            () = self.monitor_objects(link) => {}
            () = kill.tripped() => {}
        }
        if tracker.wal == WalState::Limit && self.budget.at_limit == AtLimit::DropSlot {
            actix_rt::spawn(wal::drop_slot(self.source, self.slot, self.owner));
        }
    }

    async fn monitor_wal(&self, tracker: &mut WalTracker) {
        let mut sql = None;
        let mut polled_at = Instant::now();
        self.context.meter.set_obstacle(Side::Source, None);
        loop {
            let result = self.report_if_slow(self.poll_wal(&mut sql, tracker)).await;
            match &result {
                Ok(obstacle) => {
                    polled_at = Instant::now();
                    self.context.meter.set_obstacle(Side::Source, obstacle.clone());
                }
                Err(fault) if polled_at.elapsed() >= POLL_FAILURE_THRESHOLD => {
                    self.report_poll_failure(fault.clone());
                }
                Err(_) => {}
            }
            // A server that shuts down ends the other sessions, and then waits until the stream has
            // been read and confirmed, which a rate limit or the target can delay indefinitely.
            if result.is_err()
                && let Err(fault) = self.source.check_not_stopping().await
            {
                return self.context.kill.trip(fault);
            }
            if self.trip_if_permanent(result.map(drop), &mut sql) {
                return;
            }
            tokio::time::sleep(WAL_POLL_INTERVAL).await;
        }
    }

    /// Awaits a poll, and reports it while it hangs. Dropped packets cause an error only after the TCP
    /// timeout, which is too late for a failover.
    async fn report_if_slow<T>(&self, poll: impl Future<Output = T>) -> T {
        tokio::pin!(poll);
        if let Ok(result) = tokio::time::timeout(POLL_FAILURE_THRESHOLD, &mut poll).await {
            return result;
        }
        let message = format!("no response within {POLL_FAILURE_THRESHOLD:?}");
        let fault = Fault::new(FaultKind::SourceUnreachable, "source.hosts", message);
        self.report_poll_failure(fault.remedy("check the network and the load of the server"));
        poll.await
    }

    fn report_poll_failure(&self, fault: Fault) {
        let message = format!("cannot read the end of the WAL: {}", fault.message);
        self.context.meter.set_obstacle(Side::Source, Some(Fault { message, ..fault }));
    }

    /// Polls the publication and tables on a separate connection, so that table locks cannot delay
    /// polling of the WAL end.
    async fn monitor_objects(&self, link: MergerLink) {
        let mut tracker =
            ObjectTracker { published: self.objects.start_lsn(), ..ObjectTracker::default() };
        let mut sql = None;
        let mut catalog = CatalogMonitor::new(self, link);
        let started = Instant::now();
        loop {
            let result = self.poll_objects(&mut sql, &mut tracker, &mut catalog).await;
            if self.trip_if_permanent(result, &mut sql) {
                return;
            }
            tokio::time::sleep(TIMING.objects_poll).await;
            // A job that keeps replacing tables must leave the stream time to advance.
            let start = self.objects.start_lsn();
            tracker.may_rebuild |= self.feedback.flushed() > start
                || self.feedback.waits_at().is_some_and(|at| at >= start)
                || started.elapsed() >= REBUILD_TIMEOUT;
        }
    }

    /// Trips the kill switch and returns `true` on a permanent error. Other errors close the
    /// connection for a retry.
    fn trip_if_permanent(&self, result: Result<(), Fault>, sql: &mut Option<Sql>) -> bool {
        let Err(fault) = result else { return false };
        let permanent = fault.retry_class() == RetryClass::Permanent;
        if permanent {
            self.context.kill.trip(fault);
        } else {
            tracing::debug!(%fault, "could not poll the source");
            *sql = None;
        }
        permanent
    }

    /// Returns the obstacle that holds back the stream, if one is visible.
    async fn poll_wal(
        &self,
        open: &mut Option<Sql>,
        tracker: &mut WalTracker,
    ) -> Result<Option<Fault>, Fault> {
        let sql = self.source.reconnect(open).await?;
        let at_ms = now_ms();
        let end = server::facts(sql).await?.flush_lsn;
        self.end.send_modify(|it| {
            it.lsn = end;
            it.at_ms = at_ms;
        });
        self.feedback.set_source_end(end);
        if let Some(slot) = slot::fetch(sql, &self.slot).await? {
            self.check_retention(&slot, end, tracker)?;
            let before = tracker.slot.replace(slot.clone());
            if let Some(restart) = before.and_then(|before| restart_on_disk(&before, &slot)) {
                let restart_may_regress = match tracker.restart_may_regress {
                    Some(known) => known,
                    None => *tracker
                        .restart_may_regress
                        .insert(server::is_polardb(&self.source, sql).await?),
                };
                if !restart_may_regress {
                    self.end.send_modify(|it| it.slot_restart = restart);
                }
            }
        }
        self.check_stall(end, tracker);
        self.flush_partial_record(end).await;
        if self.context.meter.quiet_time() < IDLE_THRESHOLD {
            return Ok(None);
        }
        self.explain_silence(sql, tracker).await
    }

    /// Requests a heartbeat to flush a WAL record that appears to be partly written: the WAL ends
    /// on a page boundary and the stream waits before it. The task cannot be assumed to be caught
    /// up, because a commit may also end there.
    async fn flush_partial_record(&self, end: Lsn) {
        let Some(heartbeat_request) = &self.heartbeat_request else { return };
        let waiting_at = self.feedback.waits_at();
        if end.0.is_multiple_of(WAL_PAGE_BYTES) && waiting_at.is_some_and(|at| at < end) {
            tokio::time::sleep(ADVANCE_TIMEOUT).await;
            if self.feedback.waits_at() == waiting_at {
                heartbeat_request.notify_one();
            }
        }
    }

    /// Checks the task's tables and publication. Requests a rebuild if they need updating, because
    /// only startup alters them.
    async fn poll_objects(
        &self,
        open: &mut Option<Sql>,
        tracker: &mut ObjectTracker,
        catalog: &mut CatalogMonitor<'_>,
    ) -> Result<(), Fault> {
        let sql = self.source.reconnect(open).await?;
        // In this order, one repair covers the first rows of a new chunk.
        let chunk_faults = self.objects.publish_chunks(sql, &self.tables.durable().catalog).await?;
        catalog.poll(sql).await;
        let forgotten = catalog.forgotten();

        let end = server::facts(sql).await?.flush_lsn;
        let published: Vec<TableOid> = self.objects.published().into_keys().collect();
        if let Some(fault) = self.objects.detect_external_filter(sql, &published).await? {
            self.context.kill.trip(fault);
            return Ok(());
        }
        let departed = self.objects.compare(sql, tracker.published, end).await?;
        tracker.published = end;
        let listing = self.objects.list_again(sql).await?;
        let leaving = self.objects.leaving_tables(&listing);
        let mut appeared = self.objects.new_tables(&listing)?;
        self.tables.set_left_out(listing.left_out);
        let returned = forgotten.iter().filter(|table| !departed.dropped.contains(table));
        appeared.extend(returned.map(ToString::to_string));
        // Startup knows a table only by its new name, so deliver its pending changes first.
        let flushed = self.feedback.flushed();
        let is_delivered =
            |table: &String| flushed >= *tracker.renamed.entry(table.clone()).or_insert(end);
        let renamed: Vec<String> = departed.renamed.into_iter().filter(is_delivered).collect();
        let reshaped = self.objects.tables_with_stale_filters(sql).await?;
        let publishable = self.recheck_deferred(sql, tracker, &departed.dropped).await?;
        self.tables.remove(|table| departed.dropped.contains(&table.name));
        self.report_problems(sql, &mut tracker.reported, departed.dropped, chunk_faults).await?;
        for (tables, reason) in [
            (departed.attached, "tables were attached as partitions of another table"),
            (self.created_topics().await, "the topics of waiting tables exist"),
            (appeared, "new tables match the task"),
            (leaving, "tables have to leave the publication"),
            (publishable, "waiting tables can be published"),
            (renamed, "replicated tables were renamed"),
            (reshaped, "the publication entries of some tables need updating"),
        ] {
            if !tables.is_empty() && tracker.may_rebuild {
                tracing::info!(?tables, "{reason}");
                self.context.kill.rebuild();
            }
        }
        Ok(())
    }

    /// Returns the topics that were missing at startup and exist now.
    async fn created_topics(&self) -> Vec<String> {
        let missing = self.objects.missing_topics.iter().filter(|(_, it)| !it.exists);
        let missing: Vec<_> = missing.map(|(name, _)| name.clone()).collect();
        if missing.is_empty() {
            return missing;
        }
        let settings = self.target.clone();
        let described = blocking(move || {
            Topics::new(&settings)?
                .describe(&Vec::from_iter(missing.iter().map(String::as_str)), DESCRIBE_TIMEOUT)
        });
        let described = described.await.unwrap_or_default().into_iter();
        described.filter(|(_, topic)| matches!(topic, Ok(Some(_)))).map(|(name, _)| name).collect()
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
        publishable.retain(|table| waiting.iter().all(|it| it.oid != table.oid));
        waiting.extend(
            self.objects.without_topic().into_iter().filter(|it| !dropped.contains(&it.name)),
        );
        for UnpublishedTable { fault, .. } in
            waiting.iter().filter(|it| !tracker.waiting.contains(it))
        {
            self.context.meter.log().notice(format!(
                "{fault}; the table waits until this is fixed, and its changes in the meantime are \
                 not replicated: {}",
                fault.remedy
            ));
        }
        // A publishable table stays in the report until the next startup has published it.
        self.tables.set_unpublished([waiting.as_slice(), &publishable].concat());
        tracker.waiting = waiting;
        Ok(publishable.iter().map(|table| table.name.to_string()).collect())
    }

    /// Reports the WAL that the slot retains. Returns an error if the WAL limit requires dropping
    /// the slot.
    fn check_retention(
        &self,
        slot: &SlotFacts,
        end: Lsn,
        tracker: &mut WalTracker,
    ) -> Result<(), Fault> {
        let retained = wal::retained(slot, end);
        self.context.meter.update(|report| {
            report.wal_retained_bytes = retained;
            report.predicted_failover_ms = TAKEOVER_MS + retained / DECODE_BYTES_PER_MS;
        });
        let state = self.budget.state(retained);
        wal::log_state_change(&slot.name, tracker.wal, state, retained, self.context.meter.log());
        tracker.wal = state;
        if !tracker.wal_at_risk
            && let Some(line) = wal::invalidation_warning(slot, retained)
        {
            self.context.meter.log().notice(line);
        }
        tracker.wal_at_risk = wal::invalidation_warning(slot, retained).is_some();
        let durable = self.context.meter.report().durable_lsn;
        let durable = durable.max(slot.confirmed_flush.unwrap_or_default());
        wal::slot_drop_reason(slot, &self.budget, retained, durable).map_or(Ok(()), Err)
    }

    /// Finds out why a stream that is not caught up makes no progress. Decoding counts as progress,
    /// because the server may send nothing while it works through a large transaction.
    async fn explain_silence(
        &self,
        sql: &Sql,
        tracker: &WalTracker,
    ) -> Result<Option<Fault>, Fault> {
        let obstacle = |message: String, remedy: Remedy| {
            let object = format!("slot {}", self.slot);
            Some(Fault::new(FaultKind::SourceBusy, object, message).remedy(remedy))
        };
        match slot::walsender(sql, &self.slot).await? {
            Walsender::Decoding if self.feedback.waits_at().is_some() => {
                self.feedback.mark_server_busy();
                self.context.meter.mark_progress();
                return Ok(None);
            }
            Walsender::Locked(pid) => {
                self.feedback.mark_server_busy();
                return Ok(obstacle(
                    "its walsender waits for a lock".to_owned(),
                    Remedy::run(
                        "find the session that holds it",
                        format!("SELECT pg_blocking_pids({pid});"),
                    )
                    .then("end that session"),
                ));
            }
            Walsender::Decoding | Walsender::Idle => {}
        }
        // The server (17+) waits for standbys only on failover slots, and reports no error meanwhile.
        if !tracker.slot.as_ref().is_some_and(|slot| slot.failover) {
            return Ok(None);
        }
        let absent = slot::absent_standbys(sql).await?;
        if absent.is_empty() {
            return Ok(None);
        }
        Ok(obstacle(
            format!(
                "the server sends changes only after its standbys have received them, and {} is not \
                 connected",
                absent.join(", ")
            ),
            "reconnect the standby, or remove its slot from synchronized_standby_slots".into(),
        ))
    }

    /// Fails a responsive stream that stays at one LSN while the WAL advances. Some PostgreSQL
    /// releases wait forever on a WAL record that a crash left incomplete.
    fn check_stall(&self, end: Lsn, tracker: &mut WalTracker) {
        let waits_at = self.feedback.waits_at().filter(|at| *at < end);
        if waits_at != Some(tracker.reached) {
            tracker.reached = waits_at.unwrap_or_default();
            tracker.since = Instant::now();
        }
        if waits_at.is_some() && tracker.since.elapsed() >= STALL_TIMEOUT {
            let message = format!(
                "has been stalled at {} for {STALL_TIMEOUT:?} while the WAL advanced to {end}",
                tracker.reached
            );
            self.context.kill.trip(
                Fault::new(FaultKind::SourceBusy, format!("stream of slot {}", self.slot), message)
                    .remedy(
                        "check pg_stat_activity and the server log for long-running decoding; \
                         PostgreSQL minor releases before August 2025 can hang here after a crash",
                    ),
            );
        }
    }
}

/// State kept between polls of the WAL and the slot.
struct WalTracker {
    wal: WalState,
    /// Whether the server may remove WAL that the slot needs.
    wal_at_risk: bool,
    /// The LSN at which the stream has been waiting for the server since `since`.
    reached: Lsn,
    since: Instant,
    /// The slot at the previous poll.
    slot: Option<SlotFacts>,
    /// Whether restart_lsn can move backwards after a promotion that keeps the timeline, as on
    /// PolarDB. `None` until checked.
    restart_may_regress: Option<bool>,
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
    /// Whether the pipeline has run long enough to be rebuilt.
    may_rebuild: bool,
    reported: Reported,
}

//! Polls the end of the WAL and the slot, and explains a stream that does not advance.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_cdc::replication::reconnect::restart_on_disk;
use tidewire_cdc::values::facts::SlotFacts;
use tidewire_delivery::obstacles::ObstacleSide;
use tidewire_postgres::slot::Walsender;
use tidewire_postgres::{SlotServer, SourceConnector, Sql, server, slot};
use tidewire_shared::documents::spec::WalState;
use tidewire_shared::status::job::JobName;
use tidewire_shared::{Fault, FaultKind, Lsn, Remedy, whole_millis};
use tracing::Instrument;

use super::SourceMonitor;
use super::hosts::HostsLink;
use super::wal_holder::WalHolder;
use crate::cdc::wal;
use crate::clock::wall_now;
use crate::runtime::exit::{PartResult, PipelineExit};
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::periodic::PeriodicPart;

/// How often the source's WAL end is polled. This bounds the staleness of the caught-up status.
const WAL_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the stream may stay at one LSN while the WAL advances. It is long because the server
/// sends nothing while it decodes a transaction without published changes.
const STALL_TIMEOUT: Duration = Duration::from_secs(900);
/// How long the stream may make no progress before the monitor looks for the cause.
const IDLE_THRESHOLD: Duration = Duration::from_secs(5);
/// How long polls may fail or hang before that is an obstacle. Without polls, the shard cannot know
/// whether it is caught up.
const POLL_FAILURE_THRESHOLD: Duration = Duration::from_secs(10);
/// The WAL page size is this value or a multiple of it.
const WAL_PAGE_BYTES: u64 = 8 << 10;
/// A stream that can advance towards the WAL end does so within this time.
const ADVANCE_TIMEOUT: Duration = Duration::from_millis(100);
/// The assumed rate of decoding from restart_lsn.
const DECODE_BYTES_PER_MS: u64 = 100_000;
/// The estimated time for failure detection and startup, before decoding begins.
const TAKEOVER_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Connections {
    primary: Option<Sql>,
    standby: Option<Sql>,
}

/// State kept between polls of the WAL and the slot.
struct WalTracker {
    hosts: HostsLink,
    /// Whether the slot has reached a limit whose policy is `drop_slot`.
    must_drop_slot: bool,
    wal: WalState,
    holder: WalHolder,
    /// The LSN at which the stream has been waiting for the server since `since`.
    reached: Lsn,
    since: Instant,
    /// The slot at the previous poll.
    slot: Option<SlotFacts>,
    /// The end of the WAL on the slot's server at the previous poll.
    decodable: Lsn,
    /// Whether restart_lsn can move backwards after a promotion that keeps the timeline, as on
    /// PolarDB. `None` until checked.
    restart_may_regress: Option<bool>,
}

impl WalTracker {
    fn new(hosts: HostsLink) -> Self {
        Self {
            hosts,
            must_drop_slot: false,
            wal: WalState::Ok,
            holder: WalHolder::default(),
            reached: Lsn::ZERO,
            since: Instant::now(),
            slot: None,
            decodable: Lsn::ZERO,
            restart_may_regress: None,
        }
    }
}

/// Polls the WAL and the slot. It reconnects after connection errors, because the replication
/// stream detects an outage of the source itself.
pub(super) struct WalMonitor {
    monitor: Arc<SourceMonitor>,
    connections: Connections,
    tracker: WalTracker,
    /// When the last poll has succeeded.
    polled_at: Instant,
}

impl WalMonitor {
    pub(super) fn new(monitor: &Arc<SourceMonitor>, hosts: HostsLink) -> Self {
        monitor.context.telemetry.set_obstacle(ObstacleSide::Source, None);
        Self {
            monitor: Arc::clone(monitor),
            connections: Connections::default(),
            tracker: WalTracker::new(hosts),
            polled_at: Instant::now(),
        }
    }

    /// Decides whether the error of a poll ends the pipeline.
    async fn on_failure(&mut self, fault: Fault) -> Result<PipelineExit, Fault> {
        let monitor = &self.monitor;
        if self.tracker.must_drop_slot {
            // This outlasts the pipeline, whose stream still holds the slot.
            let SourceMonitor { slot, owner, .. } = &**monitor;
            let dropping =
                wal::drop_slot(monitor.slot_source().clone(), slot.clone(), owner.clone());
            actix_rt::spawn(dropping.in_current_span());
            return Ok(PipelineExit::Failed(fault));
        }

        if self.polled_at.elapsed() >= POLL_FAILURE_THRESHOLD {
            // Fail the pipeline if it reads from a standby. The standby keeps streaming after its
            // primary is gone, and only startup finds the next primary.
            if monitor.standby.is_some() {
                return Ok(PipelineExit::Failed(fault));
            }
            monitor.report_poll_failure(fault.clone());
        }

        // Fail the pipeline if the server is shutting down. The server ends the other sessions, and
        // then waits until the stream has been read and confirmed, which a rate limit or the target
        // can delay indefinitely.
        if let Err(stopping) = monitor.slot_source().check_not_stopping().await {
            return Ok(PipelineExit::Failed(stopping));
        }
        self.connections = Connections::default();
        PipelineExit::if_permanent(fault)
    }
}

impl PeriodicPart for WalMonitor {
    const JOB: &'static PeriodicJob =
        &PeriodicJob::new(JobName::SourceWal, "the delay and the retained WAL are unknown");

    async fn pause(&mut self) {
        tokio::time::sleep(WAL_POLL_INTERVAL).await;
    }

    async fn round(&mut self) -> PartResult {
        let poll = Box::pin(self.monitor.poll_wal(&mut self.connections, &mut self.tracker));
        match self.monitor.report_if_slow(poll).await {
            Ok(obstacle) => {
                self.polled_at = Instant::now();
                self.monitor.context.telemetry.set_obstacle(ObstacleSide::Source, obstacle);
                Ok(None)
            }
            Err(fault) => Box::pin(self.on_failure(fault)).await.map(Some),
        }
    }
}

impl SourceMonitor {
    /// Awaits a poll, and reports it while it hangs. Dropped packets cause an error only after the
    /// TCP timeout, which is too late for a failover.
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
        self.context.telemetry.set_obstacle(ObstacleSide::Source, Some(Fault { message, ..fault }));
    }

    /// Returns the obstacle that holds back the stream, if one is visible.
    async fn poll_wal(
        &self,
        connections: &mut Connections,
        tracker: &mut WalTracker,
    ) -> Result<Option<Fault>, Fault> {
        let primary = reconnect(&self.source, &mut connections.primary).await?;
        let read_at = wall_now();
        let end = server::flush_lsn(primary).await?;
        self.end.send_modify(|wal_end| {
            wal_end.lsn = end;
            wal_end.read_at = read_at;
        });
        self.feedback.set_source_end(end);
        tracker.hosts.inspect_primary(primary, &self.slot).await;

        let (sql, decodable) = match &self.standby {
            Some(standby) => {
                let sql = reconnect(standby, &mut connections.standby).await?;
                (sql, server::decodable_end(sql).await?)
            }
            None => (primary, end),
        };
        // Reuse the slot's state from the previous poll if possible. The slot changes only when the
        // WAL grows, or when the server learns of a new position.
        let slot = match &tracker.slot {
            Some(previous)
                if decodable == tracker.decodable
                    && previous.confirmed_flush >= Some(self.feedback.flushed()) =>
            {
                Some(previous.clone())
            }
            _ => slot::fetch_without_holder(sql, &self.slot).await?,
        };
        tracker.decodable = decodable;
        if let Some(slot) = slot {
            self.check_retention(&slot, decodable, tracker)?;
            tracker.holder.poll(primary, &slot, decodable, &self.task.source.wal_budget).await;
            self.context
                .telemetry
                .status
                .update(|report| report.wal_holder = tracker.holder.fault());
            self.context
                .telemetry
                .set_problems("wal_holder_unknown", tracker.holder.failed_lookup());

            let before = tracker.slot.replace(slot.clone());
            if let Some(restart) = before.and_then(|before| restart_on_disk(&before, &slot)) {
                let restart_may_regress = match tracker.restart_may_regress {
                    Some(known) => known,
                    None => *tracker
                        .restart_may_regress
                        .insert(server::is_polardb(&self.source, sql).await?),
                };
                if !restart_may_regress {
                    self.end.send_modify(|wal_end| wal_end.slot_restart = restart);
                }
            }
        }
        self.check_stall(decodable, tracker);
        self.flush_partial_record(end).await;
        if self.context.telemetry.status.quiet_time() < IDLE_THRESHOLD {
            return Ok(None);
        }
        // The stream has read all that the standby has replayed, but the primary has more WAL.
        if decodable < end && self.feedback.waits_at() >= Some(decodable) {
            return Ok(Some(SlotServer::replay_fault(sql)));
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

    /// Reports the WAL that the slot retains. Returns an error if the WAL limit requires dropping
    /// the slot.
    fn check_retention(
        &self,
        slot: &SlotFacts,
        end: Lsn,
        tracker: &mut WalTracker,
    ) -> Result<(), Fault> {
        let budget = self.task.source.effective_wal_budget();
        let retained = slot.retained_bytes(end);
        let on_any_host = retained.max(tracker.hosts.retained_by_copies());
        self.context.telemetry.status.update(|report| {
            report.wal_retained_bytes = on_any_host;
            report.predicted_failover_ms =
                whole_millis(TAKEOVER_TIME) + retained / DECODE_BYTES_PER_MS;
        });
        let state = budget.state(on_any_host);
        wal::log_state_change(
            &slot.name,
            tracker.wal,
            state,
            on_any_host,
            &self.context.telemetry.log,
        );
        tracker.wal = state;
        self.context.telemetry.set_problems("wal_unreserved", wal::invalidation_problem(slot));
        let durable = self.context.telemetry.status.report().durable_lsn;
        let durable = durable.max(slot.confirmed_flush.unwrap_or_default());
        self.context.telemetry.timer.set_undelivered_wal(end.0.saturating_sub(durable.0));

        let reason = wal::slot_drop_reason(slot, &budget, retained, durable);
        tracker.must_drop_slot = reason.is_some();
        reason.map_or(Ok(()), Err)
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
                self.context.telemetry.status.mark_progress();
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

        // The server (17+) waits for standbys only on failover slots, and reports no error
        // meanwhile.
        if !tracker.slot.as_ref().is_some_and(|slot| slot.failover) {
            return Ok(None);
        }
        let absent = slot::absent_standbys(sql).await?;
        if absent.is_empty() {
            return Ok(None);
        }

        let verb = if absent.len() == 1 { "is" } else { "are" };
        Ok(obstacle(
            format!(
                "the server sends changes only after its standbys have received them, and {} \
                 {verb} not connected",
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

async fn reconnect<'a>(
    source: &SourceConnector,
    open: &'a mut Option<Sql>,
) -> Result<&'a Sql, Fault> {
    let sql = source.reconnect(open).await?;
    sql.keep_plans().await?;
    Ok(sql)
}

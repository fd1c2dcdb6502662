//! Decides whether a shard may read its backlog by SQL, and reports when the reader switches
//! between SQL and streaming.

use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::replication::catch_up::{self, CatchUpLimits, StreamReason};
use tidewire_cdc::values::facts::ServerFacts;
use tidewire_postgres::replication::catch_up::{CatchUpEvent, CatchUpSettings};
use tidewire_postgres::{ReplicationClient, SourceConnector, Sql, server};
use tidewire_shared::documents::spec::{CatchUpMode, PostgresTask};
use tidewire_shared::{ByteSize, Fault};
use tidewire_supervisor::fault_point;
use tokio::time::Instant;

use super::state::ShardContext;
use crate::runtime::exit::RestartReason;

/// The fault injection flag under which any backlog is read by SQL, also from a local server.
const SMALL_BACKLOGS: &str = "small_backlogs";

/// Whether the task's document allows reading a backlog by SQL. A task with a rate limit gains
/// nothing from it.
pub(super) fn is_wanted(task: &PostgresTask) -> bool {
    let is_limited = task.limits.rows_per_second > 0 || task.limits.bytes_per_second.0 > 0;
    task.source.catch_up == CatchUpMode::Auto && !is_limited
}

/// Whether reading a backlog by SQL is safe on this server, and worthwhile on this connection.
pub(super) async fn is_suitable(
    source: &SourceConnector,
    sql: &Sql,
    server: &ServerFacts,
    stream: &ReplicationClient,
) -> Result<bool, Fault> {
    let pays = !stream.is_local_plaintext() || fault_point::is_enabled(SMALL_BACKLOGS);
    Ok(pays && catch_up::is_supported(server) && !server::is_polardb(source, sql).await?)
}

/// Returns the permission for one pipeline to read its backlog by SQL.
pub(super) fn permit(source: &SourceConnector, context: &ShardContext) -> CatchUpSettings {
    let is_small = fault_point::is_enabled(SMALL_BACKLOGS);
    let limits = if is_small { CatchUpLimits::SMALL } else { CatchUpLimits::default() };
    let not_before = context.state.lock().streams_until.unwrap_or_else(Instant::now);
    let reporter = Reporter { context: context.clone(), suspension: limits.suspension };
    CatchUpSettings {
        source: source.clone(),
        limits,
        not_before,
        observer: Arc::new(move |event| reporter.report(event)),
    }
}

/// Writes the task log and the shard's report, until it is dropped with the reader.
struct Reporter {
    context: ShardContext,
    suspension: Duration,
}

impl Reporter {
    fn report(&self, event: CatchUpEvent) {
        let ShardContext { telemetry, kill, state, .. } = &self.context;
        telemetry
            .status
            .update(|report| report.reads_by_sql = matches!(event, CatchUpEvent::Began(_)));
        match &event {
            CatchUpEvent::Declined(StreamReason::Near) => {}
            CatchUpEvent::Declined(reason) => {
                let logged_reason = state.lock().declined.replace(*reason);
                if logged_reason != Some(*reason) {
                    telemetry.log.info(format!("the backlog is streamed, because {reason}"));
                }
            }
            CatchUpEvent::Began(backlog) => {
                state.lock().declined = None;
                let size = ByteSize(*backlog).rounded();
                telemetry.log.info(format!("reading a backlog of {size} of WAL by SQL"));
            }
            CatchUpEvent::Ended(lsn, reason) => {
                telemetry.log.info(format!("streaming again from {lsn}, because {reason}"));
            }
            CatchUpEvent::Refused(fault) | CatchUpEvent::Failed(fault) => {
                let seconds = self.suspension.as_secs();
                state.lock().streams_until = Some(Instant::now() + self.suspension);
                telemetry.log.notice(format!(
                    "could not read the backlog by SQL, and will not try again for {seconds} s: {fault}"
                ));
            }
        }

        // Restart the pipeline after a failed read, so that startup checks whether the source or
        // the task's ownership has a problem too.
        if matches!(event, CatchUpEvent::Failed(_)) {
            kill.restart(RestartReason::FailedCatchUp);
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.context.telemetry.status.update(|report| report.reads_by_sql = false);
    }
}

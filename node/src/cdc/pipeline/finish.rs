//! Confirms the end of the WAL before a pipeline is stopped, and the pipeline's final position
//! afterwards. If a slot has unconfirmed changes, even a heartbeat, `pg_upgrade` refuses to run,
//! and the slot's next reader gets them again.

use std::rc::Rc;
use std::time::Duration;

use tidewire_postgres::{Feedback, SourceConnector, Sql, server, slot};
use tidewire_shared::{Fault, Lsn};
use tokio_util::sync::CancellationToken;

use crate::runtime::pipeline::DeferredWork;
use crate::runtime::telemetry::ShardTelemetry;

/// How long each of the two steps may delay a stop. During the first step, the pipeline delivers as
/// usual.
const TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The largest backlog that is still delivered before a stop. A stream that is further behind is
/// stopped at once.
const MAX_BACKLOG_BYTES: u64 = 32 << 20;

/// What a pipeline needs to finish.
pub(crate) struct PipelineFinish {
    /// The server with the slot.
    pub(crate) source: SourceConnector,
    pub(crate) slot: String,
    pub(crate) feedback: Feedback,
    pub(crate) telemetry: ShardTelemetry,
    /// Cancelled when a stop is requested.
    pub(crate) finishing: CancellationToken,
}

impl PipelineFinish {
    /// Returns two steps: the first runs before a requested stop, and the second after any stop.
    /// A failed step loses nothing: the slot then stays behind the durable position.
    pub(super) fn into_steps(self) -> (DeferredWork, DeferredWork) {
        let before = Rc::new(self);
        let after = Rc::clone(&before);
        let before = async move {
            before.finishing.cancel();
            let report = before.telemetry.status.report();
            let backlog = report.source_lsn.0.saturating_sub(before.feedback.flushed().0);
            if report.fault.is_none() {
                before.feedback.prepare_to_close();
            }
            if report.fault.is_none() && backlog <= MAX_BACKLOG_BYTES {
                confirm_in_time("the end of the WAL", before.confirm_end()).await;
            }
        };
        let after = async move {
            if after.feedback.is_closing() {
                confirm_in_time("the final position", after.confirm_final_position()).await;
            }
        };
        (Box::pin(before), Box::pin(after))
    }

    async fn confirm_end(&self) -> Result<(), Fault> {
        let sql = self.source.connect().await?;
        // The second round covers a heartbeat that was committing during the first.
        for _ in 0..2 {
            self.wait_until_confirmed(&sql, server::decodable_end(&sql).await?).await?;
        }
        Ok(())
    }

    async fn confirm_final_position(&self) -> Result<(), Fault> {
        self.feedback.prepare_to_close();
        let sql = self.source.connect().await?;
        let lsn = self.feedback.flushed();
        if self.feedback.reads_by_sql() {
            // Advance the slot only if a session holds it. Otherwise the address may by now lead to
            // another server.
            let slot = slot::fetch(&sql, &self.slot).await?;
            return match slot.and_then(|slot| slot.active_pid) {
                Some(_) => slot::advance(&sql, &self.slot, lsn).await,
                None => Ok(()),
            };
        }
        self.wait_until_confirmed(&sql, lsn).await
    }

    /// Sends status updates until the slot has confirmed `lsn`, or no session holds it any more.
    async fn wait_until_confirmed(&self, sql: &Sql, lsn: Lsn) -> Result<(), Fault> {
        while let Some(slot) = slot::fetch(sql, &self.slot).await?
            && slot.active_pid.is_some()
            && slot.confirmed_flush < Some(lsn)
        {
            self.feedback.prepare_to_close();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Awaits `confirmation` for at most [`TIMEOUT`]. A failure is only logged.
async fn confirm_in_time(subject: &str, confirmation: impl Future<Output = Result<(), Fault>>) {
    match tokio::time::timeout(TIMEOUT, confirmation).await {
        Ok(Ok(())) => {}
        Ok(Err(fault)) => tracing::info!(%fault, "could not confirm {subject}"),
        Err(_) => tracing::info!("stopping before {subject} is confirmed"),
    }
}

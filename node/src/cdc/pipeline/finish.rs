//! Confirms the end of the WAL before a pipeline is stopped. A slot with unconfirmed changes, even a
//! heartbeat, makes `pg_upgrade` refuse.

use std::time::Duration;

use tidewire_postgres::{Feedback, Source, server, slot};
use tidewire_shared::Fault;
use tokio_util::task::AbortOnDropHandle;

use crate::runtime::meter::Meter;

/// How long a stop may be delayed. The pipeline delivers as usual in the meantime.
const TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A stream that is further behind is stopped at once.
const MAX_BACKLOG_BYTES: u64 = 32 << 20;

/// What a pipeline needs to finish.
pub(crate) struct Finish {
    pub(crate) source: Source,
    pub(crate) slot: String,
    pub(crate) feedback: Feedback,
    pub(crate) meter: Meter,
    /// The task that writes heartbeats to the source. It is aborted when dropped.
    pub(crate) heartbeat: Option<AbortOnDropHandle<()>>,
}

impl Finish {
    /// A failure loses nothing: the slot then stays behind the durable position.
    pub(super) async fn run(mut self) {
        self.heartbeat = None;
        let report = self.meter.report();
        let backlog = report.source_lsn.0.saturating_sub(self.feedback.flushed().0);
        if report.fault.is_some() || backlog > MAX_BACKLOG_BYTES {
            return;
        }
        match tokio::time::timeout(TIMEOUT, self.confirm_end()).await {
            Ok(Ok(())) => {}
            Ok(Err(fault)) => tracing::info!(%fault, "could not confirm the end of the WAL"),
            Err(_) => tracing::info!("stopping before the end of the WAL is confirmed"),
        }
    }

    async fn confirm_end(&self) -> Result<(), Fault> {
        let sql = self.source.connect().await?;
        // The second round covers a heartbeat that was committing during the first.
        for _ in 0..2 {
            let end = server::facts(&sql).await?.flush_lsn;
            let is_behind = |confirmed| confirmed < Some(end);
            while slot::fetch(&sql, &self.slot)
                .await?
                .is_some_and(|it| is_behind(it.confirmed_flush))
            {
                self.feedback.prepare_to_close();
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

//! The part that writes heartbeats to the source.

use tidewire_postgres::heartbeat::SourceHeartbeats;
use tidewire_shared::status::job::JobName;
use tokio_util::sync::CancellationToken;

use crate::runtime::exit::PartResult;
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::periodic::PeriodicPart;

pub(crate) struct HeartbeatWriter {
    pub(crate) heartbeats: SourceHeartbeats,
    /// Cancelled before a requested stop, so that the slot can confirm the last heartbeat.
    pub(crate) finishing: CancellationToken,
}

impl PeriodicPart for HeartbeatWriter {
    const JOB: &'static PeriodicJob =
        &PeriodicJob::new(JobName::Heartbeat, "heartbeats are not being written");
    const STARTS_AT_ONCE: bool = false;

    async fn pause(&mut self) {
        self.heartbeats.wait().await;
    }

    async fn round(&mut self) -> PartResult {
        match self.finishing.run_until_cancelled(Box::pin(self.heartbeats.write())).await {
            Some(written) => written.map(|()| None),
            None => std::future::pending().await,
        }
    }
}

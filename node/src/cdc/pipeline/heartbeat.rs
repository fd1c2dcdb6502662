//! Writes heartbeats to the source, and reports whether that works.

use tidewire_postgres::heartbeat::{self, HeartbeatMethod, Schedule};
use tidewire_postgres::{Feedback, Source};
use tidewire_shared::{Fault, Lsn};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cdc::state::ShardContext;
use crate::runtime::jobs::PeriodicJob;

static JOB: PeriodicJob = PeriodicJob::new("heartbeat", "heartbeats are not being written");

pub(crate) struct HeartbeatWriter {
    pub(crate) source: Source,
    pub(crate) schedule: Schedule,
    pub(crate) method: HeartbeatMethod,
    /// The highest LSN received from the server.
    pub(crate) stream_lsn: watch::Receiver<Lsn>,
    pub(crate) feedback: Feedback,
    pub(crate) context: ShardContext,
}

impl HeartbeatWriter {
    /// Writes heartbeats until the pipeline ends, or until it is `finishing`.
    pub(super) async fn run(self, finishing: CancellationToken) -> Result<(), Fault> {
        let Self { source, mut schedule, method, stream_lsn, feedback, context } = self;
        let reporter = context.meter.jobs.register(&JOB);
        schedule.is_failing = reporter.is_failing();
        let heartbeats = heartbeat::run(source, schedule, method, stream_lsn, feedback, |result| {
            reporter.end_round(result.err());
        });
        tokio::select! {
            biased;
            () = finishing.cancelled() => {}
            () = context.kill.tripped() => {}
            () = Box::pin(heartbeats) => {}
        }
        Ok(())
    }
}

//! Reads a backlog by SQL from a temporary copy of the slot, and returns to streaming.
//!
//! The reader leaves the stream between two transactions, once the copy of the slot is positioned
//! there. Until then, an error only means that streaming continues. After that, any error ends the
//! reader, and its owner starts again from the durable position. The real slot is only ever
//! advanced to the durable position.

mod queue;
mod slot_copy;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::replication::catch_up::{
    CatchUpLimits, CatchUpPlanner, SourceState, StreamReason,
};
use tidewire_shared::{Fault, FaultKind, Lsn};
use tokio::time::{Instant, sleep};

use self::queue::BacklogSender;
pub(super) use self::queue::{BacklogReceiver, queue};
use self::slot_copy::{SlotAndCopy, SlotCopy};
use super::StreamReader;
use super::client::Subscription;
use crate::SourceConnector;

/// How often the real slot is advanced if that releases no WAL. Each advance makes the server
/// reread WAL.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(10);
/// How long the last range may take to become durable before the stream starts anyway.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the walsender may take to exit.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An event of a catch-up attempt, which the reader reports to the observer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUpEvent {
    /// The reader keeps streaming, for this reason.
    Declined(StreamReason),
    /// The reader keeps streaming, because of this error.
    Refused(Fault),
    /// The reader has left the stream, with this many bytes of WAL to read.
    Began(u64),
    /// The reader streams again from this position.
    Ended(Lsn, StreamReason),
    /// The reader has no stream, and is about to return this error.
    Failed(Fault),
}

/// The settings with which a reader catches up by SQL.
#[derive(Clone)]
pub struct CatchUpSettings {
    /// The server from which the reader streams.
    pub source: SourceConnector,
    /// The sizes of backlogs and ranges.
    pub limits: CatchUpLimits,
    /// The time of the next attempt, at the earliest.
    pub not_before: Instant,
    /// Receives the events.
    pub observer: Arc<dyn Fn(CatchUpEvent) + Send + Sync>,
}

impl fmt::Debug for CatchUpSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CatchUp").field("limits", &self.limits).finish_non_exhaustive()
    }
}

/// The result of a catch-up attempt: the stream to read after the queued batches, and the earliest
/// time of the next attempt.
#[derive(Debug)]
pub(super) struct ResumedStream {
    pub(super) stream: StreamReader,
    pub(super) next_attempt: Instant,
}

impl ResumedStream {
    /// Schedules the next attempt for `pause` from now.
    fn new(stream: StreamReader, pause: Duration) -> Self {
        Self { stream, next_attempt: Instant::now() + pause }
    }
}

impl CatchUpSettings {
    /// Whether an attempt may start now, for a `backlog` of this many bytes.
    pub(super) fn is_due(&self, backlog: u64) -> bool {
        backlog >= self.limits.backlog && self.not_before <= Instant::now()
    }

    /// Tries to read the backlog by SQL into `queue`, and returns the stream with which to
    /// continue. `stream` must be between two transactions.
    pub(super) async fn run(
        self,
        stream: StreamReader,
        queue: BacklogSender,
    ) -> Result<ResumedStream, Fault> {
        let subscription = Arc::clone(&stream.subscription);
        let position = stream.cursor.lsn;
        let copy = match self.prepare(&subscription, position, stream.pid).await {
            Ok(Ok(copy)) => copy,
            Ok(Err(reason)) => {
                (self.observer)(CatchUpEvent::Declined(reason));
                return Ok(ResumedStream::new(stream, self.limits.retry_interval));
            }
            Err(fault) => {
                (self.observer)(CatchUpEvent::Refused(fault));
                return Ok(ResumedStream::new(stream, self.limits.suspension));
            }
        };

        drop(stream);
        let progress = Arc::clone(&subscription.progress);
        progress.set_reads_by_sql(true);
        (self.observer)(CatchUpEvent::Began(progress.source_end().0.saturating_sub(position.0)));

        let mut backlog = Backlog { copy, subscription, position, queue };
        let read = async {
            let reason = backlog.read(CatchUpPlanner::new(self.limits)).await?;
            Ok((reason, backlog.resume(&self.source).await?))
        };
        let (reason, stream) = read
            .await
            .inspect_err(|fault: &Fault| (self.observer)(CatchUpEvent::Failed(fault.clone())))?;

        progress.set_reads_by_sql(false);
        (self.observer)(CatchUpEvent::Ended(stream.cursor.lsn, reason));
        let is_slow = reason == StreamReason::SlowPipeline;
        let pause = if is_slow { self.limits.suspension } else { self.limits.retry_interval };
        Ok(ResumedStream::new(stream, pause))
    }

    /// Returns a copy of the slot at `position`, or the reason not to make one.
    async fn prepare(
        &self,
        subscription: &Subscription,
        position: Lsn,
        walsender: i32,
    ) -> Result<Result<SlotCopy, StreamReason>, Fault> {
        let mut copy =
            SlotCopy::connect(&self.source, subscription, self.limits.step_timeout).await?;
        let slots = copy.slots().await?;
        check_same_slot(subscription, &slots, walsender, position)?;
        // The copy does not exist yet, and will take one of the free slots.
        let source = SourceState { free_slots: slots.source.free_slots - 1, ..slots.source };
        if let Err(reason) = CatchUpPlanner::new(self.limits).first(position, source) {
            return Ok(Err(reason));
        }
        copy.create(position).await?;
        Ok(Ok(copy))
    }
}

/// A backlog that is being read.
struct Backlog {
    copy: SlotCopy,
    subscription: Arc<Subscription>,
    /// All transactions that commit before this LSN have been queued.
    position: Lsn,
    queue: BacklogSender,
}

impl Backlog {
    /// Reads ranges of WAL until the reader should return to streaming, and returns the reason.
    async fn read(&mut self, mut planner: CatchUpPlanner) -> Result<StreamReason, Fault> {
        let mut advanced_at = Instant::now();
        loop {
            let slots = self.released_slots().await?;
            let copy = slots.copy.filter(|copy| copy.confirmed == self.position);
            let copy = copy.ok_or_else(|| {
                changed(&self.subscription, "its copy is not at the position of the reader")
            })?;
            let source = SourceState { restart: copy.restart, ..slots.source };
            let range = match planner.next(self.position, source) {
                Ok(range) => range,
                Err(reason) => return Ok(reason),
            };
            let progress = &self.subscription.progress;
            // Advancing the real slot releases WAL if the copy's `restart_lsn` has moved past its
            // own.
            let is_due =
                copy.restart > slots.real.restart || advanced_at.elapsed() >= ADVANCE_INTERVAL;
            if is_due && progress.flush() > slots.real.confirmed {
                self.copy.advance_real_slot(progress.flush()).await?;
                advanced_at = Instant::now();
            }
            let Some(outcome) = self.copy.read(range, &mut self.queue, progress).await? else {
                return Ok(StreamReason::Near);
            };
            planner.record(source, outcome);
            self.position = outcome.end;
        }
    }

    /// Waits until no walsender holds the real slot, and returns the state of the slots.
    async fn released_slots(&mut self) -> Result<SlotAndCopy, Fault> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            let slots = self.copy.slots().await?;
            match slots.active_pid {
                None => return Ok(slots),
                Some(pid) if Instant::now() >= deadline => {
                    return Err(changed(&self.subscription, &format!("backend {pid} is using it")));
                }
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Starts the stream at the position. The slot is advanced first, so that the server rereads
    /// less WAL.
    async fn resume(&mut self, source: &SourceConnector) -> Result<StreamReader, Fault> {
        self.copy.wait_for(self.queue.drained()).await?;
        let progress = &self.subscription.progress;
        let deadline = Instant::now() + DURABLE_TIMEOUT;
        while progress.flush() < self.position && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        // Advance the slot twice. The first call moves `restart_lsn` only to the server's first new
        // restart candidate, and the second call moves it to the last candidate.
        for _ in 0..2 {
            self.copy.advance_real_slot(progress.flush()).await?;
        }
        let client = source.replicate().await?;
        // Check that the new connection has reached the same server. A stream confirms the position
        // at once, which must not happen on a promoted standby.
        if !self.copy.has_walsender(client.pid()).await? {
            return Err(changed(&self.subscription, "two connections reached different servers"));
        }
        let stream = client.subscribe(Arc::clone(&self.subscription), self.position).await?;
        check_same_slot(&self.subscription, &self.copy.slots().await?, stream.pid, self.position)?;
        Ok(stream)
    }
}

/// Checks that a walsender and the copy's session are on the same server, and that the slot is not
/// ahead of `position`. The walsender would silently skip the changes in between.
fn check_same_slot(
    subscription: &Subscription,
    slots: &SlotAndCopy,
    walsender: i32,
    position: Lsn,
) -> Result<(), Fault> {
    if slots.active_pid != Some(walsender) {
        return Err(changed(subscription, "it is not held by the task's walsender on this server"));
    }
    if slots.real.confirmed > position {
        return Err(changed(subscription, "another client has moved it ahead of the task"));
    }
    Ok(())
}

fn changed(subscription: &Subscription, message: &str) -> Fault {
    Fault::new(FaultKind::SourceBusy, format!("slot {}", subscription.slot), message)
}

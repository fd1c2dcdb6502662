//! The work of the [produce actor](super::produce), which owns the producer and decides when to
//! commit.
//!
//! The task's [`Sink`] makes records durable together with the position that covers them. A
//! [`RouteWriter`] handles the batch type of each task kind. The rules for when to begin, commit
//! and abort are common to all kinds and are defined here.

use std::time::{Duration, Instant};

use tidewire_delivery::memory::MemoryShare;
use tidewire_delivery::pacing::{
    MAX_COMMIT_INTERVAL, SourceLag, TargetTiming, TransactionPace, TransactionSizeLimit, pace,
};
use tidewire_delivery::throttle::ShardThrottle;
use tidewire_kafka::{SendOutcome, WholeBatch};
use tidewire_shared::status::report::PositionHint;
use tidewire_shared::{Bottleneck, Fault, FaultKind};
use tidewire_supervisor::fault_point;
use tokio::sync::watch;

use super::assignment::AssignmentUpdates;
use super::kill::KillSwitch;
use super::memory;
use super::stage_timer::{BusyGuard, StageTimer};
use super::telemetry::ShardTelemetry;
use crate::target::positions::{SealedPosition, StoredPosition};
use crate::target::sink::{OutgoingRecord, Sink};

/// The pipeline fails if a full producer queue makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the actor wakes up while no batches arrive.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// Converts the batches of one kind of source into records and positions.
pub(crate) trait RouteWriter: Send + 'static {
    /// The input batch type.
    type Batch: Send + 'static;
    /// The source position type.
    type Position: StoredPosition;

    /// Sends the records of a batch to the writer and advances the pending position.
    fn write_batch(
        &mut self,
        batch: Self::Batch,
        writer: &mut TransactionWriter,
    ) -> Result<BatchOutcome, Fault>;

    /// Returns the handles through which the shard is reported on.
    fn telemetry(&self) -> &ShardTelemetry;

    /// Returns how far delivery lags behind the source.
    fn backlog(&self) -> SourceLag;

    /// Returns how many shards share the task's rate limits, if that can change in a pipeline.
    fn active_shards(&self) -> Option<u32> {
        None
    }

    /// Returns whether a commit now would expose part of a source transaction that must be
    /// delivered atomically.
    fn in_atomic_transaction(&self) -> bool {
        false
    }

    /// Gives up atomic delivery of the current source transaction because it is taking too long.
    fn split_transaction(&mut self) {}

    /// Seals the position that covers all batches written so far, if it has advanced.
    fn seal(&mut self) -> Result<(), Fault>;

    /// Returns the position that is sealed, and not committed yet.
    fn sealed(&self) -> Option<SealedPosition<'_, Self::Position>>;

    /// Called after the sealed position was sent, and before it is committed. Returns whether it
    /// has changed the position, which must then have a new serial.
    fn amend(&mut self, _sink: &mut Sink) -> Result<bool, Fault> {
        Ok(false)
    }

    /// Called once the sealed position is durable. `at` locates its record for the coordinators.
    fn committed(
        &mut self,
        at: Option<PositionHint>,
        writer: &TransactionWriter,
    ) -> Result<(), Fault>;

    /// Called when the pipeline has stopped, after its open transaction was aborted.
    fn abandoned(&mut self, _sink: &Sink) {}

    /// Called when no batch has arrived for a while. Returns whether to commit a position without
    /// records.
    fn idle(&mut self, writer: &TransactionWriter) -> Result<bool, Fault>;
}

/// The result of writing one batch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchOutcome {
    /// Total size of the keys and values.
    pub(crate) bytes: u64,
    /// Number of source rows or records.
    pub(crate) rows: u64,
    /// Whether the position must be committed immediately.
    pub(crate) commit_now: bool,
}

/// The inputs of the produce actor.
pub(crate) struct DeliveryParts<C> {
    pub(crate) route_writer: C,
    pub(crate) sink: Sink,
    pub(crate) throttle: ShardThrottle,
    pub(crate) updates: AssignmentUpdates,
    pub(crate) size_limit: SharedSizeLimit,
}

/// The size of the transactions that the target has been able to commit. The earlier stages keep
/// their batches below it. It outlasts a restart of the pipeline, because a transaction that is too
/// large causes a restart.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedSizeLimit(watch::Sender<TransactionSizeLimit>);

impl SharedSizeLimit {
    pub(crate) fn get(&self) -> TransactionSizeLimit {
        *self.0.borrow()
    }

    fn adjust(&self, change: impl FnOnce(&mut TransactionSizeLimit)) {
        self.0.send_modify(change);
    }
}

/// What the produce actor waits for next.
pub(super) enum ProduceWait {
    /// The next batch, for at most this long.
    ForBatch(Duration),
    /// The task's rate limit, for this long. The time counts as spent on the limit until the
    /// [`BusyGuard`] is dropped.
    ForRateLimit(Duration, BusyGuard),
}

/// Wraps the sink and tracks what has been sent since the last commit.
pub(crate) struct TransactionWriter {
    pub(crate) sink: Sink,
    kill: KillSwitch,
    started: Instant,
    open: Option<OpenKafkaTransaction>,
    last_commit: Instant,
    timing: TargetTiming,
    size_limit: SharedSizeLimit,
    /// The producer queue's part of the node's memory budget.
    memory: MemoryShare<'static>,
    timer: StageTimer,
}

/// Age and size of the uncommitted output.
pub(crate) struct OpenKafkaTransaction {
    since: Instant,
    bytes: u64,
    records: u64,
}

impl TransactionWriter {
    /// Time since the pipeline was built.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns how long the last commit took.
    pub(crate) fn commit_duration(&self) -> Duration {
        self.timing.last_commit
    }

    /// Returns whether all records written so far are durable.
    pub(crate) fn is_committed(&self) -> bool {
        self.open.is_none()
    }

    /// Returns the open transaction, beginning one if necessary.
    pub(crate) fn ensure_open(&mut self) -> Result<&mut OpenKafkaTransaction, Fault> {
        if self.open.is_none() {
            self.sink.begin()?;
        }
        Ok(self.open.get_or_insert_with(|| OpenKafkaTransaction {
            since: Instant::now(),
            bytes: 0,
            records: 0,
        }))
    }

    /// Returns whether the open transaction can still wait for the rest of a source transaction.
    /// Blocks while too much data is in flight.
    fn can_stay_open(&mut self) -> Result<bool, Fault> {
        loop {
            let Some(open) = &self.open else { return Ok(true) };
            let outstanding = u64::from(self.sink.outstanding()).min(open.records);
            let average_record_bytes = open.bytes / open.records.max(1);
            let in_flight_bytes = average_record_bytes * outstanding;
            let remaining = MAX_COMMIT_INTERVAL.saturating_sub(open.since.elapsed());
            if remaining.is_zero() {
                return Ok(false);
            }
            if self.size_limit.get().can_extend(open.bytes, in_flight_bytes) {
                return Ok(true);
            }
            // The pipeline is stopping, so do not commit a partial source transaction.
            if self.kill.is_tripped() {
                return Ok(true);
            }
            let _busy = self.timer.busy(Bottleneck::Target);
            self.sink.wait_for_capacity(remaining.min(IDLE_INTERVAL))?;
        }
    }

    /// Enqueues a record, blocking while the producer's queue is full or over its share of memory.
    pub(crate) fn send(&mut self, outgoing: &OutgoingRecord<'_>) -> Result<(), Fault> {
        self.add_to_transaction(1, outgoing.record.size() as u64)?;
        let mut stalled = Duration::ZERO;
        while self.is_over_budget() || self.sink.send(outgoing)? == SendOutcome::Full {
            stalled = self.wait_for_capacity(stalled)?;
        }
        Ok(())
    }

    /// Like [`Self::send`], for a whole batch whose keys and values have `bytes`.
    pub(crate) fn send_batch(
        &mut self,
        topic: usize,
        batch: WholeBatch,
        bytes: u64,
    ) -> Result<(), Fault> {
        self.add_to_transaction(batch.records.count().into(), bytes)?;
        let mut stalled = Duration::ZERO;
        while self.is_over_budget() {
            stalled = self.wait_for_capacity(stalled)?;
        }
        self.sink.send_batch(topic, batch)
    }

    /// Counts output in the open transaction, and begins one if necessary.
    fn add_to_transaction(&mut self, records: u64, bytes: u64) -> Result<(), Fault> {
        let open = self.ensure_open()?;
        open.bytes += bytes;
        open.records += records;
        Ok(())
    }

    /// Reports the size of the producer's queue to the node's memory budget. Returns whether the
    /// queue has used up its share.
    fn is_over_budget(&mut self) -> bool {
        self.memory.resize(self.sink.queue().bytes());
        self.memory.is_full()
    }

    /// Waits up to a second for space in a full queue. `stalled` is how long the queue has made no
    /// progress so far, and the result is its updated value.
    fn wait_for_capacity(&mut self, stalled: Duration) -> Result<Duration, Fault> {
        // If the next pipeline needs the producer, finish the batch so that it can be committed.
        let is_abandoned = self.kill.is_tripped() && !self.sink.is_needed_after(false);
        if stalled >= STALL_TIMEOUT || is_abandoned {
            let message = format!("is full and has made no progress for {} s", stalled.as_secs());
            return Err(Fault::new(FaultKind::TargetBusy, "producer queue", message).remedy(
                "check that the target brokers are running and their replicas are in sync",
            ));
        }

        let _busy = self.timer.busy(Bottleneck::Target);
        let step = Duration::from_secs(1);
        Ok(if self.sink.wait_for_capacity(step)? { Duration::ZERO } else { stalled + step })
    }

    /// Seals the position of `route_writer`, and commits it with the records sent so far. Returns
    /// the location of the position record.
    fn commit(
        &mut self,
        route_writer: &mut impl RouteWriter,
    ) -> Result<Option<PositionHint>, Fault> {
        let started = Instant::now();
        let partitions = self.sink.queue().partitions();
        route_writer.seal()?;

        let _busy = self.timer.busy(Bottleneck::Target);
        self.sink.send_position(&route_writer.sealed().ok_or_else(no_position)?)?;
        if route_writer.amend(&mut self.sink)? {
            self.sink.send_position(&route_writer.sealed().ok_or_else(no_position)?)?;
        }
        let at = self.sink.commit(route_writer.sealed().ok_or_else(no_position)?.entry)?;
        let round_trip = self.sink.queue().round_trip();
        self.timing = TargetTiming { last_commit: started.elapsed(), round_trip, partitions };
        self.memory.resize(0);
        let bytes = self.open.take().map_or(0, |open| open.bytes);
        self.size_limit.adjust(|limit| limit.adjust(bytes, self.timing));
        self.last_commit = Instant::now();
        Ok(at)
    }
}

fn no_position() -> Fault {
    Fault::new(FaultKind::Internal, "progress", "has no position to commit")
}

/// Writes batches, and commits them when it is due.
pub(super) struct DeliveryLoop<C> {
    route_writer: C,
    writer: TransactionWriter,
    throttle: ShardThrottle,
    updates: AssignmentUpdates,
}

impl<C: RouteWriter> DeliveryLoop<C> {
    pub(super) fn new(parts: DeliveryParts<C>, kill: KillSwitch) -> Self {
        let DeliveryParts { route_writer, sink, throttle, updates, size_limit } = parts;
        let now = Instant::now();
        let writer = TransactionWriter {
            sink,
            kill,
            started: now,
            open: None,
            last_commit: now,
            timing: TargetTiming::default(),
            size_limit,
            memory: memory::share(),
            timer: route_writer.telemetry().timer.clone(),
        };
        Self { route_writer, writer, throttle, updates }
    }

    /// Takes the rate limits and the lineage of a new assignment. The lineage has the revision, by
    /// which a restore notices that its backup lacks an edit.
    fn follow_updates(&mut self) {
        if let Some(assignment) = self.updates.take_new() {
            self.throttle.set_limits(self.writer.elapsed(), &assignment.spec.limits());
            self.writer.sink.set_lineage(assignment.lineage);
        }
    }

    /// Commits the open transaction if that is due, and returns what to wait for next.
    pub(super) fn commit_if_due(&mut self) -> Result<ProduceWait, Fault> {
        self.follow_updates();
        loop {
            if let Some(pause) = self.pause_for_rate_limit()? {
                return Ok(pause);
            }
            match self.pace()? {
                Some(TransactionPace::Commit) => self.commit()?,
                Some(TransactionPace::Wait(limit)) => return Ok(ProduceWait::ForBatch(limit)),
                None => return Ok(ProduceWait::ForBatch(IDLE_INTERVAL)),
            }
        }
    }

    /// Aborts the open transaction, or commits it if the next pipeline needs the producer.
    /// `is_intact` is false after an error of the delivery itself.
    pub(super) fn close(mut self, is_intact: bool) {
        if is_intact
            && self.writer.sink.is_needed_after(self.writer.is_committed())
            && self.commit_before_restart()
        {
            return self.writer.sink.keep_producer();
        }
        if let Some(open) = &self.writer.open {
            self.writer.size_limit.adjust(|limit| limit.abandon(open.since.elapsed()));
        }
        self.writer.sink.abandon();
        self.route_writer.abandoned(&self.writer.sink);
    }

    /// Commits the open transaction, because a producer cannot be used after an abort. Returns
    /// whether all output is durable.
    fn commit_before_restart(&mut self) -> bool {
        if !self.route_writer.in_atomic_transaction()
            && let Err(fault) = self.commit()
        {
            tracing::debug!(%fault, "could not commit before the restart");
            return false;
        }
        self.writer.is_committed()
    }

    /// Returns a pause if the task's rate limits require one. Commits first so that consumers are
    /// not blocked, unless that would split an atomic source transaction.
    fn pause_for_rate_limit(&mut self) -> Result<Option<ProduceWait>, Fault> {
        let wait = self.throttle.wait(self.writer.elapsed());
        if wait.is_zero() || self.writer.kill.is_tripped() {
            return Ok(None);
        }

        // Count the commit as time spent on the rate limit, unless the commit is slower than the
        // limit. The limit saves up the tokens of one second, so a shorter commit does not lower
        // the rate.
        let is_limit_slower = self.writer.commit_duration() <= wait + Duration::from_secs(1);
        let _limited = is_limit_slower.then(|| self.writer.timer.busy(Bottleneck::RateLimit));
        self.route_writer.telemetry().status.mark_progress();
        if !self.must_defer_commit()? {
            self.commit()?;
        }

        let busy = self.writer.timer.busy(Bottleneck::RateLimit);
        Ok(Some(ProduceWait::ForRateLimit(wait.min(IDLE_INTERVAL), busy)))
    }

    /// Decides whether to commit the open transaction. Returns `None` if there is none.
    fn pace(&mut self) -> Result<Option<TransactionPace>, Fault> {
        let writer = &self.writer;
        let Some(open) = &writer.open else { return Ok(None) };
        let full = writer.size_limit.get().is_full(open.bytes);
        let since = writer.last_commit.elapsed();
        let pace = pace(full, since, writer.timing, self.route_writer.backlog());
        let waits = pace == TransactionPace::Commit && self.must_defer_commit()?;
        Ok(Some(if waits { TransactionPace::Wait(IDLE_INTERVAL) } else { pace }))
    }

    /// Returns whether the commit must wait for the rest of a source transaction. Splits that
    /// transaction if time has run out.
    fn must_defer_commit(&mut self) -> Result<bool, Fault> {
        if !self.route_writer.in_atomic_transaction() {
            return Ok(false);
        }
        let waits = self.writer.can_stay_open()?;
        if !waits {
            self.route_writer.split_transaction();
        }
        Ok(waits)
    }

    pub(super) fn write_batch(&mut self, batch: C::Batch) -> Result<(), Fault> {
        // Check the lease for each batch, not only when idle. With slow commits, batches can arrive
        // without an idle period for longer than the lease lasts.
        self.writer.sink.check_writable()?;

        let _busy = self.writer.timer.busy(Bottleneck::Processing);
        let outcome = self.route_writer.write_batch(batch, &mut self.writer)?;
        if let Some(shards) = self.route_writer.active_shards() {
            self.throttle.set_shards(shards);
        }
        self.throttle.spend(self.writer.elapsed(), outcome.bytes, outcome.rows);
        if outcome.commit_now {
            self.writer.ensure_open()?;
            self.commit()?;
        }
        Ok(())
    }

    /// Commits the open transaction with its position. The route writer then updates the metrics
    /// and notifies the source.
    fn commit(&mut self) -> Result<(), Fault> {
        if self.writer.is_committed() {
            return Ok(());
        }
        self.follow_updates();
        let at = self.writer.commit(&mut self.route_writer)?;
        fault_point::reach("before_source_reply");
        self.route_writer.committed(at, &self.writer)
    }

    /// Commits the position of an idle source when it is due.
    pub(super) fn idle(&mut self) -> Result<(), Fault> {
        self.writer.sink.check_writable()?;
        if self.route_writer.idle(&self.writer)? {
            self.writer.ensure_open()?;
            self.commit()?;
        }
        Ok(())
    }
}

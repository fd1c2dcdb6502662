//! Delivery for copy tasks. Writes each record unchanged to the target partition with the same
//! number.

mod partitions;
mod send;

use std::collections::BTreeSet;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use tidewire_copy::{CopyProgress, TombstoneWatch};
use tidewire_delivery::pacing::SourceLag;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::status::report::{Counters, PartitionProgress, PositionHint};
use tidewire_shared::{Fault, FaultKind, KafkaPosition, MapPoint, WallTime};

use super::admission::RecordAdmission;
use super::bad_records::BadRecords;
use super::codecs::TopicCodecs;
use super::end_offsets::merge_end_offsets;
use super::join::{JoinFlag, PartitionChange};
use super::map_keeper::RecentMaps;
use super::monitor::SourceIdentityChecker;
use super::read::PolledRecords;
use super::slot::PartitionSlot;
use crate::clock::wall_now;
use crate::runtime::delivery::{BatchOutcome, RouteWriter, TransactionWriter};
use crate::runtime::exit::RestartReason;
use crate::runtime::status::CommitStats;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::monitor::WatchedPins;
use crate::target::positions::SealedPosition;
use crate::target::sink::Sink;

/// A copy task enters catch-up mode after lagging behind its partition ends for this long.
const CATCH_UP_THRESHOLD: Duration = Duration::from_millis(250);
/// Minimum interval between reports of per-partition progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(400);

/// The components with which the writer checks records, detects lost records, and maps source
/// offsets to target offsets.
pub(super) struct CopyChecks {
    pub(super) source: SourceIdentityChecker,
    pub(super) admission: RecordAdmission,
    pub(super) bad_records: BadRecords,
    pub(super) codecs: TopicCodecs,
    pub(super) tombstones: TombstoneWatch,
    pub(super) maps: RecentMaps,
    /// The pins that the target's monitor checks.
    pub(super) pins: WatchedPins,
    pub(super) delivery: Delivery,
}

/// A batch from the read actor.
#[derive(Default)]
pub(crate) struct CopyBatch {
    /// The fetched records, or `None` if the batch only updates end offsets.
    pub(crate) fetched: Option<PolledRecords>,
    /// The consumer's metadata request count at the time of the fetch. After any such request, it
    /// may have switched to a recreated topic.
    pub(crate) metadata_requests: u64,
    /// The latest known end offsets, by slot. Filled only periodically.
    pub(crate) end_offsets: Vec<(usize, i64)>,
    /// The error of a source batch at which the reader has stopped.
    pub(crate) unreadable: Option<Fault>,
    /// A change of the partitions. Such a batch has nothing else.
    pub(super) change: Option<PartitionChange>,
}

/// Writes Kafka source records to their target topics.
pub(crate) struct CopyWriter {
    progress: CopyProgress,
    slots: Vec<PartitionSlot>,
    /// Slots that have not reached the end of their partition.
    behind: usize,
    behind_since: Option<Instant>,
    /// The shard's blocked and held partitions, which are reported but not read.
    unread: Vec<PartitionProgress>,
    checks: CopyChecks,
    active_shards: u32,
    is_joining: JoinFlag,
    /// The lowest serial of a position that has the start offsets of the joining partitions, and
    /// who waits until that is persisted.
    awaited: Option<(u64, SyncSender<()>)>,
    /// When the tombstone watch was last updated.
    watched_at: WallTime,
    /// The error of a bad record or batch. It ends the pipeline once the earlier records are
    /// committed.
    stopped_by: Option<Fault>,
    /// The metadata request count up to which the source topic IDs have been verified.
    verified_metadata_requests: u64,
    /// The highest metadata request count of any batch.
    metadata_requests: u64,
    telemetry: ShardTelemetry,
    pending: Pending,
    /// When the current batch arrived.
    batch_at: WallTime,
    /// Whether the warning about replaced timestamps has been logged.
    logged_restamped: bool,
    /// Whether any partition's offsets have changed since the last report.
    progress_changed: bool,
    last_report: Instant,
}

/// What the open transaction adds to the shard's state once it is committed.
#[derive(Default)]
struct Pending {
    counters: Counters,
    /// The latest plausible record timestamp, in milliseconds since the Unix epoch.
    newest_ms: i64,
    /// The points that the sealed transaction adds to the offset maps, by slot.
    points: Vec<(usize, Vec<MapPoint>)>,
    /// The source topics whose positions the sealed transaction changes.
    changed_topics: BTreeSet<String>,
}

impl CopyWriter {
    /// Creates a writer without partitions.
    pub(super) fn new(
        progress: CopyProgress,
        checks: CopyChecks,
        is_joining: JoinFlag,
        telemetry: ShardTelemetry,
    ) -> Self {
        // Startup has just read the end offsets, so discard those reported earlier.
        telemetry.status.update(|report| report.partitions.clear());
        Self {
            progress,
            slots: Vec::new(),
            behind: 0,
            behind_since: None,
            unread: Vec::new(),
            checks,
            active_shards: 1,
            is_joining,
            awaited: None,
            watched_at: WallTime::default(),
            stopped_by: None,
            verified_metadata_requests: 0,
            metadata_requests: 0,
            telemetry,
            pending: Pending::default(),
            batch_at: WallTime::default(),
            progress_changed: false,
            logged_restamped: false,
            last_report: Instant::now(),
        }
    }

    /// Updates the tombstone watch at a limited rate, because it visits every partition.
    fn watch_tombstones(&mut self) {
        let now = wall_now();
        if now.abs_diff(self.watched_at) < REPORT_INTERVAL {
            return;
        }
        self.watched_at = now;
        let is_due = self.checks.tombstones.observe(now, |number| {
            let slot = &self.slots[number];
            let next = self.progress.next(number).unwrap_or_default();
            next..if slot.at_end { next } else { slot.end }
        });
        if is_due {
            self.progress.mark_dirty();
            self.report_tombstones();
        }
    }

    fn report_tombstones(&self) {
        let warnings = self.checks.tombstones.warnings().collect();
        self.checks
            .admission
            .state
            .update(&self.telemetry, |state| state.tombstone_warnings = warnings);
    }

    /// Passes the target offsets to the recorders, and fails if a log was truncated. The next
    /// startup finds out whether committed copies were lost too.
    fn take_acknowledged(&mut self, sink: &Sink) -> Result<(), Fault> {
        let mut written_slots = BTreeSet::new();
        let RecordAdmission { state, topics, .. } = &self.checks.admission;
        let mut logs = self.telemetry.target_logs.lock();
        for (number, offsets) in sink.queue().take_acknowledged() {
            written_slots.insert(number);
            let slot = self.slots.get_mut(number).ok_or_else(unknown_slot)?;
            logs.acknowledge(&topics[slot.target].copied.target, slot.partition, offsets.clone());
            slot.recorder.acknowledge(offsets);
        }
        if self.checks.delivery == Delivery::ExactlyOnce {
            logs.end_transaction();
        }
        drop(logs);

        let mut outcome = Ok(());
        for slot in written_slots.into_iter().map(|number| &self.slots[number]) {
            let Some(offset) = slot.recorder.reused_offset() else { continue };
            state.lock().reused_offsets.insert((slot.topic.clone(), slot.partition), offset);
            let target = &topics[slot.target].copied.target;
            let object = format!("target topic {target}, partition {}", slot.partition);
            let message = format!("has acknowledged offset {offset} for a second record");
            outcome = Err(Fault::new(FaultKind::TargetBusy, object, message)
                .remedy("wait until the task has checked the partition for lost records"));
        }
        outcome
    }

    /// Requests a restart if a target partition may have been truncated. Does so only between
    /// transactions, because unacknowledged records could fill the truncated log again.
    fn restart_if_in_doubt(&self, writer: &TransactionWriter) {
        if writer.is_committed() && self.checks.maps.is_in_doubt() {
            self.checks.admission.kill.restart(RestartReason::TruncatedTarget);
        }
    }

    fn report_caught_up(&self, writer: &TransactionWriter) {
        let caught_up = self.behind == 0 && writer.is_committed() && !self.is_joining.is_set();
        if caught_up {
            let now = wall_now();
            self.telemetry.status.complete_until(now);
            self.checks.admission.state.lock().caught_up_at = Some(now);
        }
        self.telemetry.status.update(|report| report.caught_up = caught_up);
    }

    /// Reports partition progress at a limited rate, because there may be thousands of partitions.
    fn report_partitions_if_due(&mut self) {
        if self.progress_changed && self.last_report.elapsed() >= REPORT_INTERVAL {
            self.report_partitions();
            self.progress_changed = false;
            self.last_report = Instant::now();
        }
    }

    fn report_partitions(&self) {
        let partitions = self.slots.iter().enumerate().map(|(number, slot)| PartitionProgress {
            topic: slot.topic.clone(),
            partition: slot.partition,
            source: slot.end,
            durable: self.progress.durable(number).unwrap_or_default(),
        });
        let mut partitions: Vec<_> = partitions.chain(self.unread.iter().cloned()).collect();
        self.telemetry.status.update(|report| {
            // Keep later end offsets that were polled separately while the reader was blocked on
            // the target.
            merge_end_offsets(&mut partitions, &report.partitions);
            report.partitions = partitions;
        });
    }
}

impl RouteWriter for CopyWriter {
    type Batch = CopyBatch;
    type Position = KafkaPosition;

    fn write_batch(
        &mut self,
        batch: CopyBatch,
        writer: &mut TransactionWriter,
    ) -> Result<BatchOutcome, Fault> {
        let mut outcome = BatchOutcome::default();
        if let Some(change) = batch.change {
            outcome.commit_now = self.apply(change, &mut writer.sink)?;
        }
        self.metadata_requests = self.metadata_requests.max(batch.metadata_requests);
        self.batch_at = wall_now();
        for (slot, end) in batch.end_offsets {
            if let Some(slot) = self.slots.get_mut(slot) {
                self.progress_changed |= end > slot.end;
                slot.end = slot.end.max(end);
            }
        }
        match &batch.fetched {
            Some(PolledRecords::Records(fetched)) => {
                self.copy_records(fetched, writer, &mut outcome)?
            }
            Some(PolledRecords::Batches(steps)) => {
                self.copy_batches(steps, writer, &mut outcome)?
            }
            None => {}
        }
        self.stopped_by = self.stopped_by.take().or(batch.unreadable);
        if let Some(fault) = &self.stopped_by {
            outcome.commit_now = self.progress.is_dirty();
            return if outcome.commit_now { Ok(outcome) } else { Err(fault.clone()) };
        }
        self.watch_tombstones();
        self.answer_if_persisted(&writer.sink);
        self.report_caught_up(writer);
        Ok(outcome)
    }

    fn telemetry(&self) -> &ShardTelemetry {
        &self.telemetry
    }

    fn backlog(&self) -> SourceLag {
        match self.behind_since {
            Some(since) if since.elapsed() > CATCH_UP_THRESHOLD => SourceLag::CatchUp,
            _ => SourceLag::Near,
        }
    }

    fn active_shards(&self) -> Option<u32> {
        Some(self.active_shards)
    }

    fn seal(&mut self) -> Result<(), Fault> {
        // Records of a recreated topic must not be committed under the old topic's position.
        if self.metadata_requests > self.verified_metadata_requests {
            self.checks.source.verify()?;
            self.verified_metadata_requests = self.metadata_requests;
        }
        let mut maps = Vec::new();
        for &number in self.progress.changed_slots() {
            let slot = &self.slots[number];
            let next = self.progress.next(number).ok_or_else(unknown_slot)?;
            maps.push((slot, slot.recorder.predict(next)));
        }
        let Some(entry) = self.progress.seal()? else { return Ok(()) };
        for (slot, map) in maps {
            slot.store_map(&mut entry.position, map).ok_or_else(unknown_slot)?;
            self.pending.changed_topics.insert(slot.topic.clone());
        }
        self.checks.tombstones.record(&mut entry.position, &mut self.pending.changed_topics);
        Ok(())
    }

    fn sealed(&self) -> Option<SealedPosition<'_, KafkaPosition>> {
        let entry = self.progress.sealed()?;
        Some(SealedPosition { entry, changed_topics: &self.pending.changed_topics })
    }

    /// Replaces the predicted offset maps that the brokers' acknowledgements contradict. Returns
    /// whether there were any, in which case the position record must be written again.
    fn amend(&mut self, sink: &mut Sink) -> Result<bool, Fault> {
        sink.wait_for_delivery()?;
        self.take_acknowledged(sink)?;
        let sealed = &self.progress.sealed().ok_or_else(unknown_slot)?.position;
        let mut mispredicted = Vec::new();
        for &number in self.progress.changed_slots() {
            let slot = &mut self.slots[number];
            let Some(points) = self.progress.next(number).and_then(|next| slot.recorder.seal(next))
            else {
                continue;
            };
            self.pending.points.push((number, points));
            if slot.stored_map(sealed) != Some(slot.recorder.map()) {
                mispredicted.push(number);
            }
        }
        if mispredicted.is_empty() {
            return Ok(false);
        }

        let position = &mut self.progress.reseal()?.position;
        for slot in mispredicted.into_iter().map(|number| &self.slots[number]) {
            slot.store_map(position, slot.recorder.map().clone()).ok_or_else(unknown_slot)?;
        }
        Ok(true)
    }

    fn committed(
        &mut self,
        at: Option<PositionHint>,
        writer: &TransactionWriter,
    ) -> Result<(), Fault> {
        let pending = std::mem::take(&mut self.pending);
        if pending.counters.restamped > 0 && !self.logged_restamped {
            self.logged_restamped = true;
            self.telemetry.log.notice(
                "some records have the timestamp 0, which librdkafka cannot write; they \
                 get the time of copying instead and are counted in counters.restamped",
            );
        }
        self.progress.committed()?;
        for (slot, points) in &pending.points {
            self.checks.maps.add(*slot, points, self.slots[*slot].recorder.map());
        }
        let last_commit_at =
            (pending.newest_ms > 0).then(|| WallTime::from_millis(pending.newest_ms));
        let durable = CommitStats {
            position: at,
            last_commit_at,
            counters: pending.counters,
            duration: writer.commit_duration(),
        };
        self.telemetry.status.record_commit(&durable, |_| ());
        self.progress_changed = true;
        self.answer_if_persisted(&writer.sink);
        self.report_partitions_if_due();
        self.report_caught_up(writer);
        self.restart_if_in_doubt(writer);
        self.stopped_by.take().map_or(Ok(()), Err)
    }

    fn abandoned(&mut self, sink: &Sink) {
        if let Err(fault) = self.take_acknowledged(sink) {
            tracing::debug!(%fault, "left a partition for the next startup to check");
        }
    }

    /// Updates the reports, and requests a commit if the position has changed without any records.
    /// Otherwise aborted or compacted ranges would be read again after every restart.
    fn idle(&mut self, writer: &TransactionWriter) -> Result<bool, Fault> {
        self.watch_tombstones();
        self.answer_if_persisted(&writer.sink);
        self.report_partitions_if_due();
        self.report_caught_up(writer);
        self.restart_if_in_doubt(writer);
        Ok(writer.is_committed() && self.progress.is_dirty())
    }
}

fn unknown_slot() -> Fault {
    Fault::new(FaultKind::Internal, "reader", "returned records from an unassigned partition")
}

//! What all reads share: attempts, the wait for open writers, rate limits, and the merger's
//! replies.
//!
//! During an *attempt*, the merger retains the streamed changes of some tables, in order to bring
//! their chunks up to date. It ends the attempt if it cannot. A *writer* is an open transaction
//! that has written to a table.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidewire_delivery::throttle::ShardThrottle;
use tidewire_shared::{DriftCause, Fault, FaultKind, Lsn, Remedy, TableOid, TablePositions};

use super::schedule::BackfillSchedule;
use super::{
    BackfillSettings, BackfillSteps, ComparisonMode, POLL_INTERVAL, StatusUpdate,
    WRITER_REPORT_TIMEOUT,
};
use crate::decode::ChangeDecoder;
use crate::snapshot::{Chunk, ChunkLimits, ChunkReply, TaskTable};
use crate::stream::table_set::TableSet;
use crate::stream::tracker::TrackerMessage;
use crate::tables::table_rules::TableRule;
use crate::tables::table_state::TableEvent;

/// The size of a chunk under [`BackfillSettings::has_small_inputs`]. Only a table of one page then
/// counts as small.
const SMALL_CHUNK_BYTES: usize = 8 << 10;
/// The maximum size of a chunk. A pipeline delivers this much in about 30 ms. Half this size would
/// make a snapshot a quarter slower.
const MAX_CHUNK_BYTES: usize = 2 << 20;
/// How long a table waits for open transactions before tables that had an error get another turn.
const WRITER_YIELD_TIMEOUT: Duration = Duration::from_secs(60);
/// How many attempts in a row may deliver nothing before the table waits.
const MAX_FUTILE_ATTEMPTS: u32 = 10;
/// The number of tables after which a connection is replaced. A backend caches about 16 kB for each
/// table that it has read, and never frees that memory.
const TABLES_PER_CONNECTION: usize = 5_000;

pub(super) struct BackfillSession<'a, S> {
    pub(super) settings: BackfillSettings<'a>,
    pub(super) steps: S,
    pub(super) schedule: BackfillSchedule,
    throttle: ShardThrottle,
    attempt: u64,
    /// The number of chunks that the attempt has sent.
    sent: u64,
    /// The highest fence of the chunks that the attempt has sent.
    fence: Lsn,
    /// The tables that the current connection has read.
    read_tables: BTreeSet<TableOid>,
}

impl<'a, S: BackfillSteps> BackfillSession<'a, S> {
    pub(super) fn new(settings: BackfillSettings<'a>, steps: S) -> Self {
        Self {
            schedule: BackfillSchedule::new(settings.task),
            throttle: ShardThrottle::new(&settings.limits, 1),
            settings,
            steps,
            attempt: 0,
            sent: 0,
            fence: Lsn::ZERO,
            read_tables: BTreeSet::new(),
        }
    }

    /// Returns the tracker's state of the tables, which may not be durable yet.
    pub(super) fn tables(&self) -> Arc<TablePositions> {
        self.steps.view().tables
    }

    /// Returns the tables that the stream delivers.
    pub(super) fn set(&self) -> Arc<TableSet> {
        self.steps.view().in_force.set
    }

    /// Sends the tracker an event that changes a table's state.
    pub(super) async fn apply(&mut self, table: TableOid, event: TableEvent<'static>) {
        self.steps.send(TrackerMessage::Table(table, event)).await;
    }

    /// Reports an error, and sets when the table is tried again.
    pub(super) fn postpone(&mut self, table: TableOid, fault: Fault) {
        if fault.kind == FaultKind::SourceUnreachable {
            self.steps.disconnect();
        }
        self.steps.report(StatusUpdate::Waiting(table, Some(fault)));
        self.schedule.postpone(table, self.steps.now());
    }

    /// Returns the tables whose snapshots can run, in their order.
    ///
    /// A task that hides columns first waits for an observation of the catalog, which tells it the
    /// partitions of each table. Otherwise a partition that is detached right after the snapshot
    /// would join the task as an unrelated table, and reveal the values that the snapshot has
    /// masked.
    pub(super) fn ready_snapshots(&self) -> Vec<TableOid> {
        let view = self.steps.view();
        let mut ready = self.schedule.snapshots(&view.tables, self.steps.now());
        let hides_columns =
            |table: TableOid| view.in_force.set.rule(table).is_some_and(TableRule::task_hides_any);
        ready.retain(|table| view.is_observed(*table) || !hides_columns(*table));
        ready
    }

    /// Returns up to `limit` tables that are due for a repair or a check.
    pub(super) fn due_comparisons(&self, mode: ComparisonMode, limit: usize) -> Vec<TaskTable> {
        let view = self.steps.view();
        let mut due = self.schedule.comparisons(mode, &view.tables, self.steps.now());
        // No comparison starts before an observation of the catalog, because drift that is found
        // during a round outdates the round.
        due.retain(|table| view.is_observed(*table));
        due.into_iter().filter_map(|table| self.steps.table(table)).take(limit).collect()
    }

    /// Whether a table whose changes are withheld is due for a repair round.
    pub(super) fn has_urgent_repair(&self) -> bool {
        let view = self.steps.view();
        view.tables.catalog.iter().any(|(table, entry)| {
            entry.has_drift(DriftCause::ChangesWithheld)
                && view.is_observed(*table)
                && self.schedule.is_due(
                    ComparisonMode::Repair,
                    &view.tables,
                    *table,
                    self.steps.now(),
                )
                && self.steps.table(*table).is_some()
        })
    }

    /// Connects if necessary. On a new connection, estimates the row counts of the tables whose
    /// snapshots are pending.
    pub(super) async fn connect(&mut self) -> Result<(), Fault> {
        let limit = if self.settings.has_small_inputs { 2 } else { TABLES_PER_CONNECTION };
        if self.read_tables.len() >= limit {
            self.steps.disconnect();
        }
        if !self.steps.connect().await? {
            return Ok(());
        }

        self.read_tables.clear();
        let pending: Vec<_> = self.tables().pending.iter().copied().collect();
        let estimates = self.steps.estimate_rows(&pending).await;
        let estimates = estimates.inspect_err(|_| self.steps.disconnect())?;
        if self.settings.task.format.debezium.debezium_version.is_some() {
            self.schedule.set_sizes(estimates.clone());
        }
        self.steps.report(StatusUpdate::Estimates(estimates));
        Ok(())
    }

    /// Replaces the current attempt with one for `tables`, and waits until the merger has begun it.
    pub(super) async fn begin_attempt(&mut self, tables: &[TableOid]) {
        self.attempt += 1;
        self.sent = 0;
        self.fence = Lsn::ZERO;

        self.steps
            .send(TrackerMessage::Begin { attempt: self.attempt, tables: tables.to_vec() })
            .await;
        while self.steps.view().chunks.attempt != self.attempt {
            self.steps.wait_for_tracker(POLL_INTERVAL).await;
        }
    }

    /// Ends the attempt, and waits until the tracker has handled all earlier messages.
    pub(super) async fn end_attempt(&mut self) {
        self.begin_attempt(&[]).await;
    }

    /// Waits until the topic has all rows of those snapshots of `tables` that have finished. A
    /// comparison waits only for an LSN, which a snapshot does not advance.
    pub(super) async fn wait_for_snapshot_commits(&mut self, tables: &BTreeSet<TableOid>) {
        while (self.steps.durable().pending.intersection(tables))
            .any(|table| !self.tables().pending.contains(table))
        {
            self.steps.sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the merger still wants chunks of the attempt.
    pub(super) fn is_in_attempt(&self) -> bool {
        self.steps.view().chunks.emitted.is_some()
    }

    /// Waits until a new transaction sees every change of `table` that has been streamed so far.
    /// Fails if the wait is long and another table could be read instead. The table gives way to a
    /// comparison only after `patience`.
    pub(super) async fn wait_for_writers(
        &mut self,
        table: TableOid,
        patience: Duration,
    ) -> Result<(), Fault> {
        let (writers, mut visibility) = self.steps.open_writers(&[table]).await?;
        let since = self.steps.now();
        loop {
            let open_writer = writers.iter().find(|writer| !visibility.sees(writer.xid));
            self.steps.send(TrackerMessage::Visible(visibility)).await;
            let waited = self.steps.now().saturating_sub(since);
            let Some((writer, task_table)) = open_writer.zip(self.steps.table(table)) else {
                if waited >= WRITER_REPORT_TIMEOUT {
                    self.steps.report(StatusUpdate::Waiting(table, None));
                }
                return Ok(());
            };

            if waited >= WRITER_REPORT_TIMEOUT {
                let fault = writer.fault(&task_table.name);
                if self.must_yield(table, waited, patience) {
                    return Err(fault);
                }
                self.steps.report(StatusUpdate::Waiting(table, Some(fault)));
            }

            self.steps.sleep(POLL_INTERVAL).await;
            visibility = self.steps.visibility().await?;
        }
    }

    /// Whether `table`, which has `waited` for its writers, keeps another table from being read.
    /// Snapshots and lookups of values count at once, and comparisons after `patience`. A table
    /// that had an error counts only after [`WRITER_YIELD_TIMEOUT`].
    fn must_yield(&mut self, table: TableOid, waited: Duration, patience: Duration) -> bool {
        let tables = self.tables();
        let now = self.steps.now();
        let mut others =
            vec![self.schedule.snapshots(&tables, now), self.schedule.partial_rows(&tables, now)];
        if waited >= patience {
            others.push(self.schedule.uncounted(&tables, now));
            others.extend(
                [ComparisonMode::Repair, ComparisonMode::Check]
                    .map(|mode| self.schedule.comparisons(mode, &tables, now)),
            );
        }

        let another_goes_first = others.into_iter().flatten().any(|other| {
            other != table
                && (!self.schedule.had_error(other) || waited > WRITER_YIELD_TIMEOUT)
                && self.steps.table(other).is_some()
        });
        another_goes_first || (self.has_urgent_repair() && !tables.is_withheld(table))
    }

    /// Waits for the rate limits, and returns the size of the next chunk.
    pub(super) async fn next_limits(&mut self) -> ChunkLimits {
        let pause = self.throttle.wait(self.steps.now());
        if !pause.is_zero() {
            self.steps.sleep(pause).await;
        }
        self.chunk_limits()
    }

    /// Returns the maximum size of the next chunk. Changes wait behind the chunks in flight, so a
    /// chunk is no larger than a Kafka transaction, whose size follows the target's speed. Under a
    /// rate limit, small chunks also keep the load even.
    pub(super) fn chunk_limits(&self) -> ChunkLimits {
        let (throttled_rows, throttled_bytes) = self.throttle.batch_limits();
        let most = if self.settings.has_small_inputs { SMALL_CHUNK_BYTES } else { MAX_CHUNK_BYTES };
        let within_transaction = cap(most, Some(self.steps.transaction_bytes()));
        ChunkLimits {
            rows: cap(ChunkLimits::default().rows, throttled_rows),
            bytes: cap(within_transaction, throttled_bytes),
        }
    }

    /// Counts a chunk against the rate limit. Fails if decoding it would stop the other tables.
    pub(super) fn accept(&mut self, chunk: &Chunk) -> Result<(), Fault> {
        ChangeDecoder::check_shape(&self.set().rules, &self.tables(), chunk).map_err(|error| {
            Fault { object: format!("table {}", chunk.shape.facts.name), ..error.into() }
        })?;

        self.read_tables.insert(chunk.table());
        self.schedule.forget_errors(chunk.table());
        self.throttle.spend(
            self.steps.now(),
            chunk.rows.size() as u64,
            chunk.rows.examined() as u64,
        );
        Ok(())
    }

    /// The number of chunks that the attempt has sent.
    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    /// Sends the chunks of one read to the merger without waiting for a reply, so that the merger
    /// emits them during the next read.
    pub(super) async fn send_chunks(&mut self, chunks: Vec<Chunk>) {
        self.sent += chunks.len() as u64;
        self.fence = chunks.iter().map(|chunk| chunk.fence).fold(self.fence, Lsn::max);
        self.steps.send(TrackerMessage::Chunks(chunks)).await;
        self.steps.flush_wal(self.fence);
    }

    /// Sends one chunk, and waits for the merger's reply.
    pub(super) async fn emit(&mut self, chunk: Chunk) -> ChunkReply {
        self.send_chunks(vec![chunk]).await;
        loop {
            if let Some(reply) = self.steps.view().chunks.reply_to(self.sent) {
                return reply;
            }
            self.wait_for_stream().await;
        }
    }

    /// Waits until `count` chunks have been emitted, or the attempt has ended.
    pub(super) async fn wait_for_emission(&mut self, count: u64) {
        while self.steps.view().chunks.emitted.is_some_and(|emitted| emitted < count) {
            self.wait_for_stream().await;
        }
    }

    /// Gives the stream time to reach the chunks that were sent.
    pub(super) async fn wait_for_stream(&mut self) {
        self.steps.flush_wal(self.fence);
        self.steps.wait_for_tracker(POLL_INTERVAL).await;
    }

    /// Fails if too many attempts in a row have delivered nothing.
    pub(super) fn check_progress(
        &self,
        table: TableOid,
        futile_attempts: u32,
    ) -> Result<(), Fault> {
        if futile_attempts < MAX_FUTILE_ATTEMPTS {
            return Ok(());
        }
        let Some(TaskTable { name, .. }) = self.steps.table(table) else { return Ok(()) };

        let message = "concurrent changes keep invalidating the rows that its snapshot has read";
        Err(Fault::new(FaultKind::SourceBusy, format!("table {name}"), message).remedy(
            Remedy::from(
                "give the table and all its partitions the same replica identity, without \
             generated columns",
            )
            .or("pause the table's bulk updates, truncates and schema changes"),
        ))
    }
}

/// Returns `most`, or `limit` if that is smaller.
fn cap(most: usize, limit: Option<u64>) -> usize {
    limit.and_then(|limit| usize::try_from(limit).ok()).map_or(most, |limit| limit.min(most))
}

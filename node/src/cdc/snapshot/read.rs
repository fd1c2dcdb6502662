//! Reads the pending tables one at a time, and sends their chunks to the decode stage. Repairs
//! run when no snapshot can, or first if they withhold changes. Partial rows are read in between.

mod changelog;
mod repair;
mod schedule;
mod values;

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_node_core::cdc::decode::Decoder;
use tidewire_node_core::cdc::snapshot::{Chunk, ChunkLimits, MergerView, ReaderEvent};
use tidewire_node_core::cdc::table_state::TableEvent;
use tidewire_node_core::delivery::throttle::Throttle;
use tidewire_postgres::Sql;
use tidewire_postgres::snapshot::{
    ScanOrder, TableReader, end_predecessor_reads, estimate_rows, open_writers, visibility,
};
use tidewire_shared::spec::{TableName, UnchangedValues};
use tidewire_shared::{Fault, FaultKind, Lsn, RowKey, TableOid, TablePositions};
use tokio::time::{Instant, sleep};

use super::{
    MergerLink, POLL_INTERVAL, RETRY_INTERVAL, Snapshots, WRITER_REPORT_TIMEOUT, waits_for_writer,
};

/// The number of chunks that may wait for the stream. One is emitted while the next is read.
const MAX_WAITING_CHUNKS: u64 = 2;
/// A pipeline delivers this in about 30 ms. Half of it would make a snapshot a quarter slower.
const MAX_CHUNK_BYTES: usize = 2 << 20;
/// How long a table waits for open transactions before tables that had an error get another turn.
const WRITER_YIELD_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest wait of a table that keeps having errors.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How often a task without snapshots checks whether a repair is due.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How many attempts in a row may deliver nothing before the table waits.
const MAX_FUTILE_ATTEMPTS: u32 = 10;

struct ReadLoop<'a> {
    snapshots: &'a Snapshots,
    link: MergerLink,
    attempt: u64,
    /// When each table that had an error is tried again, and how long it last waited.
    retry_at: BTreeMap<TableOid, (Instant, Duration)>,
    /// The number of attempts in a row that delivered nothing.
    futile_attempts: u32,
    /// Estimated rows, if the last row must be marked. An empty table has none to mark, so it goes first.
    sizes: BTreeMap<TableOid, u64>,
    throttle: Throttle,
    started: Instant,
    repairs: schedule::Schedule,
}

/// Never returns.
pub(super) async fn run(snapshots: &Snapshots, link: MergerLink) {
    let mut reads = ReadLoop {
        snapshots,
        link,
        attempt: 0,
        retry_at: BTreeMap::new(),
        futile_attempts: 0,
        sizes: BTreeMap::new(),
        throttle: Throttle::new(&snapshots.limits, 1),
        started: Instant::now(),
        repairs: schedule::Schedule::default(),
    };
    reads.discard_changelog_comparison();
    let mut reader = None;
    let fetches_values = snapshots.task.source.unchanged_values == UnchangedValues::Fetch;
    loop {
        let has_read_rows = reads.complete_rows(&mut reader).await;
        if !reads.has_urgent_repair()
            && let Some(table) = reads.ready_tables().first().copied()
        {
            if let Err(fault) = reads.read(&mut reader, table).await {
                reads.postpone(&mut reader, table, fault);
            }
        } else if !reads.repair(&mut reader).await && !has_read_rows {
            let is_idle = reads.link.view().tables.pending.is_empty();
            if is_idle && !fetches_values {
                reader = None;
            }
            reads.link.changed_within(if is_idle { IDLE_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }
}

impl ReadLoop<'_> {
    /// Reports an error, and sets when the table is tried again.
    fn postpone(&mut self, reader: &mut Option<TableReader>, table: TableOid, fault: Fault) {
        if fault.kind == FaultKind::SourceUnreachable {
            *reader = None;
        }
        self.snapshots.status.set_fault(table, Some(fault));
        let before = self.retry_at.get(&table).map_or(Duration::ZERO, |(_, wait)| *wait);
        let wait = (before * 2).clamp(RETRY_INTERVAL, MAX_RETRY_INTERVAL);
        self.retry_at.insert(table, (Instant::now() + wait, wait));
    }

    /// The tables that can be read now: those without an error first, then those that have begun.
    fn ready_tables(&self) -> Vec<TableOid> {
        let tables = self.link.view().tables;
        let now = Instant::now();
        let pending = tables.pending.iter().filter(|it| !tables.joining.contains_key(it));
        let mut ready: Vec<_> = pending
            .filter(|it| self.retry_at.get(it).is_none_or(|(at, _)| *at <= now))
            .copied()
            .collect();
        ready.sort_by_key(|it| {
            (self.retry_at.get(it), !tables.scans.contains_key(it), self.sizes.get(it))
        });
        ready
    }

    /// Runs one attempt. `cached` keeps the connections.
    async fn read(
        &mut self,
        cached: &mut Option<TableReader>,
        table: TableOid,
    ) -> Result<(), Fault> {
        let reader = self.reader(cached).await?;
        if !self.sizes.is_empty() && self.ready_tables().first() != Some(&table) {
            return Ok(());
        }
        self.begin_attempt(table).await;
        let before = self.link.view().tables;
        reader.configure(ScanOrder::Key, self.snapshots.rule(table));
        reader.start(table, before.scans.get(&table));
        self.wait_for_writers(reader.sql(), table).await?;
        self.send_chunks(reader, table).await?;
        let after = self.link.view().tables;
        let rows = |state: &TablePositions| state.scans.get(&table).map_or(0, |scan| scan.rows);
        let is_futile = after.pending.contains(&table) && rows(&after) <= rows(&before);
        self.futile_attempts = if is_futile { self.futile_attempts + 1 } else { 0 };
        match self.snapshots.status.table(table) {
            Some(known) if self.futile_attempts >= MAX_FUTILE_ATTEMPTS => {
                Err(unmergeable(&known.name))
            }
            _ => Ok(()),
        }
    }

    async fn begin_attempt(&mut self, table: TableOid) {
        self.attempt += 1;
        let attempt = self.attempt;
        self.link.send(ReaderEvent::Begin { attempt, table }).await;
        self.link.until(|view| view.attempt == attempt).await;
    }

    /// Ends the attempt, and waits until the decode stage has handled all earlier messages.
    async fn end_attempt(&mut self) {
        self.begin_attempt(TableOid::INVALID).await;
    }

    async fn reader<'r>(
        &mut self,
        cached: &'r mut Option<TableReader>,
    ) -> Result<&'r mut TableReader, Fault> {
        match cached.take().filter(|reader| !reader.sql().is_closed()) {
            Some(reader) => Ok(cached.insert(reader)),
            None => Ok(cached.insert(self.connect().await?)),
        }
    }

    async fn connect(&mut self) -> Result<TableReader, Fault> {
        let Snapshots { source, objects, owner, status, .. } = self.snapshots;
        let reader = TableReader::open(source, &objects.names()).await?;
        end_predecessor_reads(reader.sql(), owner).await?;
        let pending: Vec<_> = self.link.view().tables.pending.iter().copied().collect();
        let estimates = estimate_rows(reader.sql(), &pending).await?;
        if self.snapshots.task.format.debezium.debezium_version.is_some() {
            self.sizes.clone_from(&estimates);
        }
        status.set_estimates(estimates);
        Ok(reader)
    }

    /// Waits until a new transaction sees every change that was streamed before the attempt began.
    /// Fails if that takes long and another table could be read instead.
    async fn wait_for_writers(&self, sql: &Sql, table: TableOid) -> Result<(), Fault> {
        let writers = open_writers(sql, table).await?;
        let since = Instant::now();
        loop {
            let now = visibility(sql).await?;
            let open = writers.iter().find(|writer| !now.sees(writer.xid));
            self.link.send(ReaderEvent::Visible(now)).await;
            let Some((writer, known)) = open.zip(self.snapshots.status.table(table)) else {
                return Ok(());
            };
            if since.elapsed() >= WRITER_REPORT_TIMEOUT {
                let fault = waits_for_writer(&known.name, writer);
                let goes_first = |other: &TableOid| {
                    *other != table
                        && (!self.retry_at.contains_key(other)
                            || since.elapsed() > WRITER_YIELD_TIMEOUT)
                };
                if self
                    .ready_tables()
                    .iter()
                    .chain(&self.tables_with_partial_rows())
                    .any(goes_first)
                    || (self.has_urgent_repair() && !self.link.view().tables.is_withheld(table))
                {
                    return Err(fault);
                }
                self.snapshots.status.set_fault(table, Some(fault));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends chunks until the attempt ends.
    async fn send_chunks(
        &mut self,
        reader: &mut TableReader,
        table: TableOid,
    ) -> Result<(), Fault> {
        let mut sent = 0;
        let mut fence = Lsn::ZERO;
        // The value of `sent` after the last chunk of reread rows.
        let mut last_reread = 0;
        while let MergerView { emitted: Some(emitted), tables, .. } = self.link.view() {
            if emitted > 1 && self.has_urgent_repair() {
                break;
            }
            // Rereads alternate with the scan. Each waits for the previous one, which changes the list.
            let may_reread = emitted >= last_reread && (sent > last_reread || reader.is_scanned());
            let keys: Vec<RowKey> = match tables.scans.get(&table) {
                Some(scan) if may_reread => scan.reread.iter().cloned().collect(),
                _ => Vec::new(),
            };
            if sent - emitted >= MAX_WAITING_CHUNKS || (keys.is_empty() && reader.is_scanned()) {
                self.snapshots.flush_wal(fence);
                self.link.changed().await;
                continue;
            }
            self.wait_for_throttle().await;
            let Some(chunk) = reader.read(&keys, self.chunk_limits()).await? else {
                self.snapshots.status.remove(|known| known.oid == table);
                self.link.send(ReaderEvent::Table(table, TableEvent::Dropped)).await;
                return Ok(());
            };
            self.accept(&chunk)?;
            self.snapshots.status.set_reading(table);
            sent += 1;
            fence = chunk.fence;
            if !keys.is_empty() {
                last_reread = sent;
            }
            self.link.send(ReaderEvent::Chunk(Box::new(chunk))).await;
            self.snapshots.flush_wal(fence);
        }
        Ok(())
    }

    async fn wait_for_throttle(&mut self) {
        let pause = self.throttle.wait(self.started.elapsed());
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }

    /// Counts a chunk against the rate limit. Fails if decoding it would stop the other tables.
    fn accept(&mut self, chunk: &Chunk) -> Result<(), Fault> {
        let catalog = std::sync::Arc::clone(&self.link.view().tables.catalog);
        Decoder::check_shape(self.snapshots.objects.tables(), &catalog, chunk).map_err(
            |error| Fault { object: format!("table {}", chunk.shape.facts.name), ..error.into() },
        )?;
        self.retry_at.remove(&chunk.shape.facts.oid);
        self.throttle.spend(
            self.started.elapsed(),
            chunk.rows.size() as u64,
            chunk.rows.examined() as u64,
        );
        Ok(())
    }

    /// Changes wait behind the chunks in flight, so a chunk is no larger than a Kafka transaction, whose size
    /// follows the target's speed. Under a rate limit, small chunks also keep the load even.
    fn chunk_limits(&self) -> ChunkLimits {
        let cap = |most: usize, limit: Option<u64>| {
            limit.and_then(|limit| usize::try_from(limit).ok()).map_or(most, |it| it.min(most))
        };
        let default = ChunkLimits::default();
        let (rows, bytes) = self.throttle.batch_limits();
        let transaction = self.snapshots.context.meter.size_limit().bytes();
        let bytes = cap(cap(MAX_CHUNK_BYTES, Some(transaction)), bytes);
        ChunkLimits { rows: cap(default.rows, rows), bytes }
    }
}

fn unmergeable(table: &TableName) -> Fault {
    let message = "concurrent changes keep invalidating the rows that its snapshot has read";
    Fault::new(FaultKind::SourceBusy, format!("table {table}"), message).remedy(
        "give the table and all its partitions the same replica identity, without generated \
         columns, or pause its bulk updates, truncates and schema changes",
    )
}

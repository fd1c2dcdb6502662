//! Reads the pending tables, the small ones first, and sends their chunks to the decode stage. Repairs
//! run when no snapshot can, or first if they withhold changes. Partial rows are read in between.

mod changelog;
mod repair;
mod schedule;
mod small;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join;
use tidewire_node_core::cdc::decode::Decoder;
use tidewire_node_core::cdc::snapshot::{Chunk, ChunkLimits, MergerView, PageOrder, ReaderEvent};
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
use crate::fault_point::{self, SMALL_INPUTS};

/// The size of a chunk under [`SMALL_INPUTS`]. Only a table of one page then counts as small.
const SMALL_CHUNK_BYTES: usize = 8 << 10;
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
    /// The tables that could not be read together with others.
    read_alone: BTreeSet<TableOid>,
    throttle: Throttle,
    started: Instant,
    repairs: schedule::Schedule,
}

/// The chunks that an attempt has sent. Those of one read are emitted while the next are read.
#[derive(Default)]
struct Sent {
    count: u64,
    /// The count before the last read.
    earlier: u64,
    fence: Lsn,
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
        read_alone: BTreeSet::new(),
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
            } else if is_idle && let Some(reader) = &mut reader {
                reader.set_parallelism(1);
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
        ready.sort_by_cached_key(|it| {
            let size = self.sizes.get(it);
            let has_begun = tables.scans.contains_key(it);
            (self.retry_at.get(it), !has_begun, size.is_some(), self.read_alone.contains(it), size)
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
        reader.set_parallelism(self.snapshots.task.snapshot.readers());
        let candidates = self.small_candidates();
        if !candidates.is_empty() {
            return Box::pin(self.read_small(reader, &candidates)).await;
        }

        self.begin_attempt(&[table]).await;
        let before = self.link.view().tables;
        reader.configure(ScanOrder::Key, self.snapshots.rule(table));
        if let Some(conditions) = self.page_order(table) {
            reader.allow_page_order(conditions);
        }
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

    fn page_order(&self, table: TableOid) -> Option<PageOrder> {
        let rule = self.snapshots.rule(table)?;
        let conditions = PageOrder::of(&self.snapshots.task, rule, self.has_changelog(table))?;
        Some(PageOrder { is_forced: fault_point::is_enabled(SMALL_INPUTS), ..conditions })
    }

    async fn begin_attempt(&mut self, tables: &[TableOid]) {
        self.attempt += 1;
        let attempt = self.attempt;
        self.link.send(ReaderEvent::Begin { attempt, tables: tables.to_vec() }).await;
        self.link.until(|view| view.attempt == attempt).await;
    }

    /// Ends the attempt, and waits until the decode stage has handled all earlier messages.
    async fn end_attempt(&mut self) {
        self.begin_attempt(&[]).await;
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
        let (writers, mut now) = try_join(open_writers(sql, &[table]), visibility(sql)).await?;
        let since = Instant::now();
        loop {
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
            now = visibility(sql).await?;
        }
    }

    /// Sends chunks until the attempt ends.
    async fn send_chunks(
        &mut self,
        reader: &mut TableReader,
        table: TableOid,
    ) -> Result<(), Fault> {
        let mut sent = Sent::default();
        // The count after the last chunk of reread rows.
        let mut last_reread = 0;
        while let MergerView { emitted: Some(emitted), tables, .. } = self.link.view() {
            if emitted > 1 && self.has_urgent_repair() {
                break;
            }
            // Rereads alternate with the scan. Each waits for the previous one, which changes the list.
            let may_reread =
                emitted >= last_reread && (sent.count > last_reread || reader.is_scanned());
            let keys: Vec<RowKey> = match tables.scans.get(&table) {
                Some(scan) if may_reread => scan.reread.iter().cloned().collect(),
                _ => Vec::new(),
            };
            if emitted < sent.earlier || (keys.is_empty() && reader.is_scanned()) {
                self.snapshots.flush_wal(sent.fence);
                self.link.changed().await;
                continue;
            }
            self.wait_for_throttle().await;
            let chunks = reader.read(&keys, self.chunk_limits()).await?;
            if chunks.is_empty() {
                self.snapshots.status.remove(|known| known.oid == table);
                self.link.send(ReaderEvent::Table(table, TableEvent::Dropped)).await;
                return Ok(());
            }
            chunks.iter().try_for_each(|chunk| self.accept(chunk))?;
            if sent.count == 0 && reader.uses_page_order() {
                let line = format!("table {} is read in page order", chunks[0].shape.facts.name);
                self.snapshots.context.meter.log().info(line);
            }
            self.snapshots.status.set_reading(table);
            self.send(reader, chunks, &mut sent).await;
            if !keys.is_empty() {
                last_reread = sent.count;
            }
        }
        Ok(())
    }

    /// Sends the chunks of one read.
    async fn send(&self, reader: &mut TableReader, chunks: Vec<Chunk>, sent: &mut Sent) {
        if let Some(fault) = reader.take_refusal() {
            let context = "the snapshot continues with one reader instead of snapshot.parallelism";
            self.snapshots.context.meter.log().warn(&fault, context);
        }
        sent.earlier = sent.count;
        sent.count += chunks.len() as u64;
        sent.fence = chunks.iter().map(|chunk| chunk.fence).fold(sent.fence, Lsn::max);
        self.link.send(ReaderEvent::Chunks(chunks)).await;
        self.snapshots.flush_wal(sent.fence);
    }

    /// Waits until `count` chunks have been emitted, or the attempt has ended. The last one has this `fence`.
    async fn wait_for_emission(&mut self, count: u64, fence: Lsn) {
        while self.link.view().emitted.is_some_and(|emitted| emitted < count) {
            self.snapshots.flush_wal(fence);
            self.link.changed().await;
        }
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
        self.retry_at.remove(&chunk.table());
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
        let most =
            if fault_point::is_enabled(SMALL_INPUTS) { SMALL_CHUNK_BYTES } else { MAX_CHUNK_BYTES };
        let bytes = cap(cap(most, Some(transaction)), bytes);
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

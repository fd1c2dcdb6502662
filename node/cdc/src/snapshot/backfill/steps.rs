//! The traits through which a backfill does I/O and reads the time. Their implementations make no
//! decisions.

#![allow(async_fn_in_trait, reason = "the executor's own type shows whether its futures are Send")]
#![allow(clippy::missing_errors_doc, reason = "a step fails with the error of its server")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{
    Fault, FaultKind, Lsn, RowKey, TableOid, TablePositions, TableScan, WallTime, Xid,
};

use super::repair::{
    ComparisonMode, ComparisonRequest, KeyLookup, LookupResult, RepairKeyStore, TableOutcomes,
};
use crate::snapshot::{Chunk, ChunkLimits, PageOrder, TaskTable};
use crate::stream::tracker::{TrackerMessage, TrackerView};
use crate::values::change::RecordAddress;
use crate::values::visibility::Visibility;

/// All steps.
pub trait BackfillSteps: PipelineSteps + SourceSteps + ComparisonSteps {}

impl<S: PipelineSteps + SourceSteps + ComparisonSteps> BackfillSteps for S {}

/// The pipeline into which rows are merged, its status and its clocks.
pub trait PipelineSteps {
    /// Returns the latest state of the tracker.
    fn view(&self) -> TrackerView;
    /// Queues a message for the tracker.
    async fn send(&mut self, event: TrackerMessage);
    /// Waits until the view changes, but no longer than `limit`.
    async fn wait_for_tracker(&mut self, limit: Duration);
    /// Makes an idle stream advance to `fence`.
    fn flush_wal(&self, fence: Lsn);
    /// Returns the state of the tables as of the last commit.
    fn durable(&self) -> Arc<TablePositions>;
    /// Returns the number of committed dead letters.
    fn dead_letters(&self) -> u64;
    /// Returns the intended size of a Kafka transaction.
    fn transaction_bytes(&self) -> u64;

    /// Returns a published table, unless it has been dropped.
    fn table(&self, table: TableOid) -> Option<TaskTable>;
    /// Updates the task's status, or writes a line to its log.
    fn report(&self, update: StatusUpdate);

    /// Returns the time of a monotonic clock.
    fn now(&self) -> Duration;
    /// Returns the time of the wall clock.
    fn wall_now(&self) -> WallTime;
    /// Waits.
    async fn sleep(&mut self, duration: Duration);
}

/// The source database. It reads one table at a time, and needs [`Self::connect`] first.
pub trait SourceSteps {
    /// Connects if necessary. Returns whether the connection is new.
    async fn connect(&mut self) -> Result<bool, Fault>;
    /// Closes all connections.
    fn disconnect(&mut self);
    /// Sets the number of connections that may read rows at the same time.
    fn set_parallelism(&mut self, connections: usize);

    /// Estimates the rows of those tables that have any.
    async fn estimate_rows(
        &mut self,
        tables: &[TableOid],
    ) -> Result<BTreeMap<TableOid, u64>, Fault>;
    /// Counts a table's rows, up to `limit`.
    async fn count_rows(&mut self, table: &TaskTable, limit: u64) -> Result<u64, Fault>;
    /// Returns the open transactions that have written to `tables`, and the visibility of a
    /// transaction that starts after they were listed.
    async fn open_writers(
        &mut self,
        tables: &[TableOid],
    ) -> Result<(Vec<OpenSourceTransaction>, Visibility), Fault>;
    /// Returns what a new transaction sees.
    async fn visibility(&mut self) -> Result<Visibility, Fault>;

    /// Selects each of `tables` that fits into one chunk for [`Self::read_small`], and returns the
    /// selected tables.
    async fn find_small(
        &mut self,
        tables: &[TableOid],
        limits: ChunkLimits,
    ) -> Result<Vec<TableOid>, Fault>;
    /// Reads the next of the small tables. Returns `None` after the last.
    async fn read_small(&mut self, limits: ChunkLimits) -> Result<Option<Vec<Chunk>>, Fault>;

    /// Selects a table to scan, from its beginning or from where `resume` ended.
    fn start_scan(
        &mut self,
        table: TableOid,
        resume: Option<&TableScan>,
        page_order: Option<PageOrder>,
    ) -> Result<(), Fault>;
    /// Reads the scan's next rows if `reread` is empty. Otherwise reads the rows for some of the
    /// keys in `reread`.
    async fn scan(&mut self, reread: &[RowKey], limits: ChunkLimits) -> Result<ScanChunks, Fault>;

    /// Selects the table for [`Self::look_up`] and [`Self::addresses`].
    fn start_lookups(&mut self, table: TableOid) -> Result<(), Fault>;
    /// Reads the rows for a prefix of the keys in `lookup`. Returns `None` if the table has been
    /// dropped.
    async fn look_up(
        &mut self,
        lookup: KeyLookup<'_>,
        limits: ChunkLimits,
    ) -> Result<Option<LookupResult>, Fault>;
    /// Returns the partition and record key that each row of a chunk would get, together with the
    /// row's index.
    async fn addresses(&mut self, chunk: &Chunk) -> Result<Vec<(usize, RecordAddress)>, Fault>;

    /// Reads rows by the `columns` of their replica identity. Returns `None` if the table has been
    /// dropped.
    async fn look_up_values(
        &mut self,
        table: TableOid,
        columns: &[String],
        keys: &[RowKey],
        bytes: usize,
    ) -> Result<Option<Chunk>, Fault>;
}

/// Compares tables with their topic. A comparison can outlive the pipeline that started it.
pub trait ComparisonSteps {
    /// Holds the keys that differ.
    type Keys: RepairKeyStore;

    /// Returns the purpose and the tables of the comparison that has not been finished or
    /// discarded.
    fn running_comparison(&self) -> Option<(ComparisonMode, Vec<TableOid>)>;
    /// Whether a comparison could start without waiting for that of another task.
    fn can_compare(&self) -> bool;
    /// Starts a comparison.
    async fn start_comparison(&mut self, request: ComparisonRequest) -> Result<(), Fault>;
    /// Waits for the result of the running comparison.
    async fn finish_comparison(&mut self) -> Result<TableOutcomes<Self::Keys>, Fault>;
    /// Stops the running comparison, if any.
    fn discard_comparison(&mut self);
}

/// The result of one read of a scan.
#[derive(Debug)]
pub struct ScanChunks {
    /// Up to one chunk for each connection, or none if the table has been dropped.
    pub chunks: Vec<Chunk>,
    /// Whether the chunks so far cover the whole table.
    pub is_scanned: bool,
    /// Whether the scan follows the heap instead of an index.
    pub uses_page_order: bool,
}

/// A change of the task's status, or a line for its log.
#[derive(Debug)]
pub enum StatusUpdate {
    /// Why a table waits, or `None` once it continues.
    Waiting(TableOid, Option<Fault>),
    /// Rows of this table have just been read for its snapshot.
    Reading(TableOid),
    /// What a table's repair is doing, if anything.
    Repairing(TableOid, Option<String>),
    /// This table no longer exists.
    Dropped(TableOid),
    /// The estimated rows of the pending tables.
    Estimates(BTreeMap<TableOid, u64>),
    /// The rows of a table with a warning have been counted.
    Counted {
        /// The table.
        table: TableOid,
        /// Whether it is within `snapshot.maxRepairRows`.
        is_within_limit: bool,
    },
    /// An ordinary event.
    Info(String),
    /// Something that the user may have to act on.
    Notice(String),
    /// An error that delays no table, and what it prevented.
    Warning(Fault, &'static str),
}

/// An open transaction that has written to a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenSourceTransaction {
    /// The table.
    pub table: TableOid,
    /// The ID of the transaction or of one of its subtransactions.
    pub xid: Xid,
    /// A description of the session that runs the transaction.
    pub holder: String,
}

impl OpenSourceTransaction {
    /// Whether `chunk` belongs to the table, and was read before the transaction ended.
    #[must_use]
    pub fn is_missed_by(&self, chunk: &Chunk) -> bool {
        self.table == chunk.table() && !chunk.visibility.sees(self.xid)
    }

    /// Returns the error of a table that waits for this transaction.
    #[must_use]
    pub fn fault(&self, table: &TableName) -> Fault {
        let Self { xid, holder, .. } = self;
        let message = format!("waits for transaction {xid} of {holder}, which has written to it");
        Fault::new(FaultKind::SourceBusy, format!("table {table}"), message)
            .remedy("commit or roll back that transaction; the table then continues by itself")
    }
}

/// Returns the error that ends the repair of a dropped table.
#[must_use]
pub fn dropped() -> Fault {
    Fault::new(FaultKind::SourceState, "the table", "was dropped")
        .remedy("nothing is left to repair")
}

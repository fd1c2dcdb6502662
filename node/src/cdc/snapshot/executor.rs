//! Carries out the steps of a backfill on the pipeline, the source and the target.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join;
use tidewire_cdc::decode::encoding_state;
use tidewire_cdc::snapshot::backfill::{
    ComparisonMode, ComparisonRequest, ComparisonSteps, KeyLookup, LookupResult,
    OpenSourceTransaction, POLL_INTERVAL, PipelineSteps, ScanChunks, SourceSteps, StatusUpdate,
    TableOutcomes, dropped,
};
use tidewire_cdc::snapshot::{Chunk, ChunkLimits, PageOrder, TaskTable};
use tidewire_cdc::stream::tracker::{TrackerMessage, TrackerView};
use tidewire_cdc::values::change::RecordAddress;
use tidewire_cdc::values::visibility::Visibility;
use tidewire_postgres::snapshot::{self, ScanOrder, SmallTables, TableReader, ValueLookup};
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::{
    Fault, FaultKind, Lsn, RowKey, TableOid, TablePositions, TableScan, WallTime,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::{Backfills, TrackerLink};
use crate::cdc::compare::{KeyFile, RowEncoder, RowFormat};
use crate::clock::wall_now;

pub(super) struct BackfillExecutor<'a> {
    backfills: &'a Backfills,
    task: &'a PostgresTask,
    link: TrackerLink,
    /// The number of interruptions before this backfill.
    interruptions: u64,
    steps: &'a Notify,
    started: Instant,
    reader: Option<TableReader>,
    /// The small tables that are still to be read.
    small_tables: Option<SmallTables>,
    /// Encodes the rows of the table whose keys are looked up.
    encoder: Option<RowEncoder>,
}

impl<'a> BackfillExecutor<'a> {
    pub(super) fn new(
        backfills: &'a Backfills,
        task: &'a PostgresTask,
        link: TrackerLink,
        interruptions: u64,
        steps: &'a Notify,
    ) -> Self {
        Self {
            backfills,
            task,
            link,
            interruptions,
            steps,
            started: Instant::now(),
            reader: None,
            small_tables: None,
            encoder: None,
        }
    }

    fn reader(&mut self) -> Result<&mut TableReader, Fault> {
        self.reader.as_mut().ok_or_else(out_of_order)
    }

    fn log_refusal(&mut self) {
        if let Some(fault) = self.reader.as_mut().and_then(TableReader::take_refusal) {
            let context = "the snapshot continues with one reader instead of snapshot.parallelism";
            self.report(StatusUpdate::Warning(fault, context));
        }
    }

    /// Returns the result of the running comparison once it has finished.
    fn take_comparison(&self) -> Option<Result<TableOutcomes<KeyFile>, Fault>> {
        let mut state = self.backfills.context.state.lock();
        let Some(comparison) = &mut state.comparison else { return Some(Ok(Vec::new())) };
        let result = comparison.try_result()?;
        state.comparison = None;
        Some(result)
    }
}

fn out_of_order() -> Fault {
    Fault::new(FaultKind::Internal, "backfill", "asked for a step out of order")
}

impl PipelineSteps for BackfillExecutor<'_> {
    fn view(&self) -> TrackerView {
        self.link.view()
    }

    async fn send(&mut self, event: TrackerMessage) {
        self.steps.notify_one();
        self.link.send(TrackerMessage::OfBackfill(self.interruptions, Box::new(event))).await;
    }

    async fn wait_for_tracker(&mut self, limit: Duration) {
        self.steps.notify_one();
        self.link.changed_within(limit).await;
    }

    fn flush_wal(&self, fence: Lsn) {
        self.backfills.flush_wal(fence);
    }

    fn durable(&self) -> Arc<TablePositions> {
        self.backfills.status.durable()
    }

    fn dead_letters(&self) -> u64 {
        self.backfills.context.telemetry.status.report().counters.dead_letters
    }

    fn transaction_bytes(&self) -> u64 {
        self.backfills.context.size_limit.get().bytes()
    }

    fn table(&self, table: TableOid) -> Option<TaskTable> {
        self.backfills.table(&self.link, table)
    }

    fn report(&self, update: StatusUpdate) {
        let status = &self.backfills.status;
        let log = &self.backfills.context.telemetry.log;
        match update {
            StatusUpdate::Waiting(table, fault) => status.set_fault(table, fault),
            StatusUpdate::Reading(table) => status.set_reading(table),
            StatusUpdate::Repairing(table, activity) => {
                status.set_repair_activity(&[table], activity)
            }
            StatusUpdate::Dropped(table) => status.set_dropped(table),
            StatusUpdate::Estimates(estimates) => status.set_estimates(estimates),
            StatusUpdate::Counted { table, is_within_limit } => {
                status.set_counted(table, is_within_limit)
            }
            StatusUpdate::Info(line) => log.info(line),
            StatusUpdate::Notice(line) => log.notice(line),
            StatusUpdate::Warning(fault, context) => log.warn(&fault, context),
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn wall_now(&self) -> WallTime {
        wall_now()
    }

    async fn sleep(&mut self, duration: Duration) {
        self.steps.notify_one();
        sleep(duration).await;
    }
}

impl SourceSteps for BackfillExecutor<'_> {
    async fn connect(&mut self) -> Result<bool, Fault> {
        if self.reader.as_ref().is_some_and(|reader| !reader.sql().is_closed()) {
            return Ok(false);
        }

        self.disconnect();
        let Backfills { source, owner, .. } = self.backfills;
        let set = self.view().in_force.set;
        let reader = TableReader::open(source, &set.publication_names()).await?;
        snapshot::end_predecessor_reads(reader.sql(), owner).await?;
        self.reader = Some(reader);
        Ok(true)
    }

    fn disconnect(&mut self) {
        self.reader = None;
        self.encoder = None;
    }

    fn set_parallelism(&mut self, connections: usize) {
        self.encoder = None;
        if let Some(reader) = &mut self.reader {
            reader.set_parallelism(connections);
        }
    }

    async fn estimate_rows(
        &mut self,
        tables: &[TableOid],
    ) -> Result<BTreeMap<TableOid, u64>, Fault> {
        snapshot::estimate_rows(self.reader()?.sql(), tables).await
    }

    async fn count_rows(&mut self, table: &TaskTable, limit: u64) -> Result<u64, Fault> {
        snapshot::count_rows(self.reader()?.sql(), table.oid, &table.name, limit).await
    }

    async fn open_writers(
        &mut self,
        tables: &[TableOid],
    ) -> Result<(Vec<OpenSourceTransaction>, Visibility), Fault> {
        let sql = self.reader()?.sql();
        try_join(snapshot::open_writers(sql, tables), snapshot::visibility(sql)).await
    }

    async fn visibility(&mut self) -> Result<Visibility, Fault> {
        snapshot::visibility(self.reader()?.sql()).await
    }

    async fn find_small(
        &mut self,
        tables: &[TableOid],
        limits: ChunkLimits,
    ) -> Result<Vec<TableOid>, Fault> {
        let found = self.reader()?.find_small(tables, limits).await?;
        Ok(self.small_tables.insert(found).oids())
    }

    async fn read_small(&mut self, limits: ChunkLimits) -> Result<Option<Vec<Chunk>>, Fault> {
        let mut tables = self.small_tables.take().ok_or_else(out_of_order)?;
        if tables.is_empty() {
            return Ok(None);
        }

        let chunks = Box::pin(self.reader()?.read_small(&mut tables, limits)).await?;
        self.small_tables = Some(tables);
        self.log_refusal();
        Ok(Some(chunks))
    }

    fn start_scan(
        &mut self,
        table: TableOid,
        resume: Option<&TableScan>,
        page_order: Option<PageOrder>,
    ) -> Result<(), Fault> {
        let set = self.view().in_force.set;
        let rule = set.rule(table);
        let reader = self.reader()?;
        reader.configure(ScanOrder::Key, rule);
        if let Some(conditions) = page_order {
            reader.allow_page_order(conditions);
        }
        reader.start(table, resume);
        Ok(())
    }

    async fn scan(&mut self, reread: &[RowKey], limits: ChunkLimits) -> Result<ScanChunks, Fault> {
        let chunks = self.reader()?.read(reread, limits).await?;
        self.log_refusal();

        let reader = self.reader()?;
        Ok(ScanChunks {
            chunks,
            is_scanned: reader.is_scanned(),
            uses_page_order: reader.uses_page_order(),
        })
    }

    fn start_lookups(&mut self, table: TableOid) -> Result<(), Fault> {
        let set = self.view().in_force.set;
        let pin = &set.topic(table).ok_or_else(dropped)?.pin;
        let format = RowFormat {
            task: self.task,
            tables: &set.rules,
            topic: &pin.name,
            partitions: pin.partitions,
            encoding: &encoding_state(&self.view().tables),
            mode: ComparisonMode::Repair,
        };

        let reader = self.reader()?;
        reader.configure(ScanOrder::Lookup, set.rule(table));
        reader.start(table, None);
        self.encoder = Some(RowEncoder::new(format, reader.charset().cloned())?);
        Ok(())
    }

    async fn look_up(
        &mut self,
        lookup: KeyLookup<'_>,
        limits: ChunkLimits,
    ) -> Result<Option<LookupResult>, Fault> {
        self.reader()?.look_up(lookup, limits).await
    }

    async fn addresses(&mut self, chunk: &Chunk) -> Result<Vec<(usize, RecordAddress)>, Fault> {
        self.encoder.as_mut().ok_or_else(out_of_order)?.addresses(chunk).await
    }

    async fn look_up_values(
        &mut self,
        table: TableOid,
        columns: &[String],
        keys: &[RowKey],
        bytes: usize,
    ) -> Result<Option<Chunk>, Fault> {
        let set = self.view().in_force.set;
        let rule = set.rule(table);
        let lookup = ValueLookup { table, key: columns, keys, columns: None };
        self.reader()?.look_up_values(lookup, rule, bytes).await
    }
}

impl ComparisonSteps for BackfillExecutor<'_> {
    type Keys = KeyFile;

    fn running_comparison(&self) -> Option<(ComparisonMode, Vec<TableOid>)> {
        let state = self.backfills.context.state.lock();
        state.comparison.as_ref().map(|running| (running.mode, running.tables.clone()))
    }

    fn can_compare(&self) -> bool {
        self.backfills.context.state.comparisons.can_repair()
    }

    async fn start_comparison(&mut self, request: ComparisonRequest) -> Result<(), Fault> {
        let state = &self.backfills.context.state;
        state.lock().comparison = Some(state.comparisons.repair(request));
        Ok(())
    }

    async fn finish_comparison(&mut self) -> Result<TableOutcomes<KeyFile>, Fault> {
        loop {
            if let Some(result) = self.take_comparison() {
                return result;
            }
            self.sleep(POLL_INTERVAL).await;
        }
    }

    fn discard_comparison(&mut self) {
        self.backfills.context.state.lock().comparison = None;
    }
}

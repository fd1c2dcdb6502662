//! Executes the steps of the real backfill on the model. Anything else can happen during each step.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tidewire_cdc::compare::Continuity;
use tidewire_cdc::snapshot::backfill::{
    self, ComparisonMode, ComparisonRequest, ComparisonSteps, KeyLookup, LookupKey, LookupResult,
    OpenSourceTransaction, PipelineSteps, RepairKeyStore, RepairPass, ScanChunks, StatusUpdate,
    TableDifferences, TableOutcomes,
};
use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkLimits, KeyInterval, PageOrder, TaskTable};
use tidewire_cdc::stream::tracker::{TrackerMessage, TrackerView};
use tidewire_cdc::values::change::RecordAddress;
use tidewire_cdc::values::visibility::Visibility;
use tidewire_shared::{
    Fault, FaultKind, Lsn, RowKey, TableOid, TablePositions, TableScan, WallTime,
};

use super::World;
use super::compare::{Scope, compare, lookup_key, repair_key};
use super::source::{KEYS, Source, TABLE, is_within, key, rank, task_table};

const CHUNK_ROWS: usize = 5;

pub(super) struct ModelSteps<'w> {
    world: &'w RefCell<World>,
    now: Duration,
    has_small_table: bool,
    scan: Option<TableScan>,
    comparison: Option<ComparisonRequest>,
}

/// Ends the machine's turn.
async fn pause() {
    let mut has_paused = false;
    let poll = |_: &mut std::task::Context<'_>| {
        if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending }
    };
    std::future::poll_fn(poll).await;
}

impl<'w> ModelSteps<'w> {
    pub(super) fn new(world: &'w RefCell<World>) -> Self {
        Self { world, now: Duration::ZERO, has_small_table: false, scan: None, comparison: None }
    }

    async fn query<T>(&self, read: impl FnOnce(&Source) -> T) -> Result<T, Fault> {
        pause().await;
        let mut world = self.world.borrow_mut();
        if std::mem::take(&mut world.fails_next_step) {
            world.failed_steps += 1;
            return Err(Fault::new(FaultKind::SourceUnreachable, "model", "failed"));
        }
        Ok(read(&world.source))
    }

    /// Returns the end of the topic.
    fn wait_for_delivery(&self) -> usize {
        let World { source, task, .. } = &mut *self.world.borrow_mut();
        task.catch_up(source);
        task.topic.len()
    }

    /// Reads the rest of a scan on two connections, the later range first.
    async fn read_in_parallel(&self, scan: &TableScan, split: RowKey) -> Result<Vec<Chunk>, Fault> {
        let second = KeyInterval { after: Some(split.clone()), ..unread(scan) };
        let second = self.query(|source| read_range(source, scan, second)).await?;
        let first = KeyInterval { last: split, ..unread(scan) };
        let first = self.query(|source| read_range(source, scan, first)).await?;
        Ok(vec![first, Chunk { scanned: true, ..second }])
    }
}

impl PipelineSteps for ModelSteps<'_> {
    fn view(&self) -> TrackerView {
        self.world.borrow_mut().task.view()
    }

    async fn send(&mut self, event: TrackerMessage) {
        self.world.borrow_mut().mailbox.push_back(event);
    }

    async fn wait_for_tracker(&mut self, limit: Duration) {
        self.now += limit;
        pause().await;
    }

    fn flush_wal(&self, _: Lsn) {}

    fn durable(&self) -> Arc<TablePositions> {
        self.world.borrow().task.durable_tables()
    }

    fn dead_letters(&self) -> u64 {
        0
    }

    fn transaction_bytes(&self) -> u64 {
        1 << 20
    }

    fn table(&self, _: TableOid) -> Option<TaskTable> {
        Some(task_table())
    }

    fn report(&self, _: StatusUpdate) {}

    /// The clock is fast, so that a run sees retries and later repairs.
    fn now(&self) -> Duration {
        self.now * 30
    }

    fn wall_now(&self) -> WallTime {
        WallTime::default()
    }

    async fn sleep(&mut self, duration: Duration) {
        self.wait_for_tracker(duration).await;
        self.world.borrow_mut().task.commit();
    }
}

impl backfill::SourceSteps for ModelSteps<'_> {
    async fn connect(&mut self) -> Result<bool, Fault> {
        self.query(|_| false).await
    }

    fn disconnect(&mut self) {}

    fn set_parallelism(&mut self, _: usize) {}

    async fn estimate_rows(&mut self, _: &[TableOid]) -> Result<BTreeMap<TableOid, u64>, Fault> {
        self.query(|source| [(TABLE, source.rows.len() as u64)].into()).await
    }

    async fn count_rows(&mut self, _: &TaskTable, _: u64) -> Result<u64, Fault> {
        self.query(|source| source.rows.len() as u64).await
    }

    async fn open_writers(
        &mut self,
        _: &[TableOid],
    ) -> Result<(Vec<OpenSourceTransaction>, Visibility), Fault> {
        Ok((Vec::new(), self.visibility().await?))
    }

    async fn visibility(&mut self) -> Result<Visibility, Fault> {
        self.query(Source::visibility).await
    }

    async fn find_small(
        &mut self,
        tables: &[TableOid],
        _: ChunkLimits,
    ) -> Result<Vec<TableOid>, Fault> {
        self.has_small_table = self.world.borrow_mut().split.take().is_some();
        Ok(if self.has_small_table { tables.to_vec() } else { Vec::new() })
    }

    async fn read_small(&mut self, _: ChunkLimits) -> Result<Option<Vec<Chunk>>, Fault> {
        if !std::mem::take(&mut self.has_small_table) {
            return Ok(None);
        }
        let chunk = self.query(|source| source.chunk(ChunkKind::Table, 0..KEYS)).await?;
        Ok(Some(vec![Chunk { scanned: true, ..chunk }]))
    }

    fn start_scan(
        &mut self,
        _: TableOid,
        resume: Option<&TableScan>,
        _: Option<PageOrder>,
    ) -> Result<(), Fault> {
        self.scan = resume.cloned();
        Ok(())
    }

    async fn scan(&mut self, _: &[RowKey], _: ChunkLimits) -> Result<ScanChunks, Fault> {
        let split = self.world.borrow_mut().split.take().map(key);
        if let Some((scan, split)) = self.scan.as_ref().zip(split)
            && is_within(&split, &unread(scan))
        {
            let chunks = self.read_in_parallel(scan, split).await?;
            if scan.range.file == self.world.borrow().source.file {
                return Ok(ScanChunks { chunks, is_scanned: true, uses_page_order: false });
            }
        }

        let mut scan = self.scan.take();
        let chunk = self.query(|source| next_chunk(source, &mut scan)).await?;
        self.scan = scan;
        Ok(ScanChunks { is_scanned: chunk.scanned, chunks: vec![chunk], uses_page_order: false })
    }

    fn start_lookups(&mut self, _: TableOid) -> Result<(), Fault> {
        Ok(())
    }

    async fn look_up(
        &mut self,
        lookup: KeyLookup<'_>,
        _: ChunkLimits,
    ) -> Result<Option<LookupResult>, Fault> {
        let wanted = &lookup.keys[..lookup.keys.len().min(CHUNK_ROWS)];
        let (ids, keys): (Vec<_>, Vec<_>) = wanted.iter().cloned().map(repair_key).unzip();
        self.query(|source| {
            let is_gone =
                |(id, key): &(_, &LookupKey)| !key.is_extra && !source.rows.contains_key(*id);
            let doubtful = ids.iter().zip(wanted).filter(is_gone).count();
            let chunk = source.chunk(ChunkKind::Repair(keys), ids.clone());
            Some(LookupResult { chunk, consumed: wanted.len(), doubtful })
        })
        .await
    }

    async fn addresses(&mut self, chunk: &Chunk) -> Result<Vec<(usize, RecordAddress)>, Fault> {
        let (_, records) = self.world.borrow().task.encode(chunk);
        Ok(records.addresses().flatten().enumerate().collect())
    }

    async fn look_up_values(
        &mut self,
        _: TableOid,
        _: &[String],
        _: &[RowKey],
        _: usize,
    ) -> Result<Option<Chunk>, Fault> {
        unreachable!("the table has no TOAST values")
    }
}

impl ComparisonSteps for ModelSteps<'_> {
    type Keys = Keys;

    fn running_comparison(&self) -> Option<(ComparisonMode, Vec<TableOid>)> {
        self.comparison.as_ref().map(|request| (request.mode, vec![TABLE]))
    }

    fn can_compare(&self) -> bool {
        true
    }

    async fn start_comparison(&mut self, request: ComparisonRequest) -> Result<(), Fault> {
        let is_committing =
            self.durable().pending.contains(&TABLE) && !self.view().tables.pending.contains(&TABLE);
        assert!(!is_committing, "the topic lacks the last rows of the snapshot");
        self.comparison = Some(request);
        Ok(())
    }

    /// Reads each half of the table at another time, and then the topic.
    async fn finish_comparison(&mut self) -> Result<TableOutcomes<Keys>, Fault> {
        let ComparisonRequest { tables, first_offsets, .. } = self.comparison.take().unwrap();
        let window = Some(self.wait_for_delivery());
        let scope = Scope { history: tables[&TABLE].history.clone(), first_offsets, window };
        let mut heap = Vec::new();
        for first in 0..2 {
            let half = (first..KEYS).step_by(2);
            heap.push(self.query(|source| source.chunk(ChunkKind::Rows(None), half)).await?);
        }
        pause().await;
        self.wait_for_delivery();

        let task = &self.world.borrow().task;
        let (differences, continuity) = compare(task, &heap, &scope);
        assert!(task.unread_truncates > 0 || continuity == Continuity::default(), "{continuity:?}");

        let mut listed: Vec<_> =
            scope.history.changelog.iter().flat_map(|it| it.listed.values()).collect();
        listed.sort();
        let found = differences.into_iter().map(lookup_key).map(|key| (key.pass(), key));
        let all: Vec<_> = found
            .chain(listed.into_iter().map(|it| (RepairPass::Listed, LookupKey::new(it))))
            .collect();
        let differences = TableDifferences {
            columns: vec!["id".into()],
            count: all.len(),
            keys: Keys { all, next: 0 },
            is_complete: true,
            continuity,
            ..TableDifferences::default()
        };
        Ok(vec![(TABLE, Ok(differences))])
    }

    fn discard_comparison(&mut self) {
        self.comparison = None;
    }
}

#[derive(Default)]
pub(super) struct Keys {
    all: Vec<(RepairPass, LookupKey)>,
    next: usize,
}

impl RepairKeyStore for Keys {
    fn rewind(&mut self) -> Result<(), Fault> {
        self.next = 0;
        Ok(())
    }

    fn next_key(&mut self, pass: RepairPass) -> Result<Option<LookupKey>, Fault> {
        let Some(at) = (self.next..self.all.len()).find(|at| self.all[*at].0 == pass) else {
            return Ok(None);
        };
        self.next = at + 1;
        Ok(Some(self.all[at].1.clone()))
    }
}

fn unread(scan: &TableScan) -> KeyInterval {
    KeyInterval { after: scan.cursor.clone(), last: scan.range.upper.clone().unwrap() }
}

/// Continues a scan, or begins another if the table has a new file.
fn next_chunk(source: &Source, scan: &mut Option<TableScan>) -> Chunk {
    let Some(scan) = scan.as_mut().filter(|scan| scan.range.file == source.file) else {
        *scan = Some(TableScan { range: source.range(), ..TableScan::default() });
        return Chunk { scanned: source.rows.is_empty(), ..source.chunk(ChunkKind::Bounds, []) };
    };

    let mut ids = ids_within(source, &unread(scan));
    ids.truncate(CHUNK_ROWS);
    let scanned = ids.len() < CHUNK_ROWS;
    scan.cursor = ids.last().copied().map(key).or_else(|| scan.cursor.take());
    Chunk {
        range: scan.range.clone(),
        scanned,
        ..source.chunk(ChunkKind::Rows(scan.cursor.clone()), ids)
    }
}

fn ids_within(source: &Source, interval: &KeyInterval) -> Vec<u32> {
    let mut ids = Vec::from_iter(source.rows.keys().copied());
    ids.retain(|id| is_within(&key(*id), interval));
    ids.sort_by_key(|id| rank(&key(*id)));
    ids
}

fn read_range(source: &Source, scan: &TableScan, interval: KeyInterval) -> Chunk {
    let ids = ids_within(source, &interval);
    Chunk { range: scan.range.clone(), ..source.chunk(ChunkKind::Rows(Some(interval.last)), ids) }
}

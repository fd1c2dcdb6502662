//! The node's reading loop, in steps between which anything else can happen.

use std::collections::VecDeque;

use tidewire_node_core::cdc::batch::ChangeBatch;
use tidewire_node_core::cdc::decode::Decoder;
use tidewire_node_core::cdc::snapshot::{
    Chunk, ChunkKind, KeyInterval, NeighbourKeys, ReaderEvent, RepairKey, StaleRow,
};
use tidewire_node_core::cdc::table_state::TableEvent;
use tidewire_node_core::cdc::verify::{
    ChangelogScope, Collector, Continuity, Difference, EncodedRows, Fold, RowIdentity, TopicRecord,
};
use tidewire_shared::{RepairPhase, RowKey, Scan};

use super::source::{KEYS, Source, TABLE, is_within, key, rank};
use super::task::Task;

const CHUNK_ROWS: usize = 5;

#[derive(Default)]
pub(super) struct Reader {
    /// The chunks on their way to the merger.
    queue: VecDeque<Vec<Chunk>>,
    /// A range that another connection has read before the one that precedes it, after that one's last key.
    early: Option<(RowKey, Chunk)>,
    /// The number of chunks that this attempt has read.
    read: u64,
    scan: Option<Scan>,
    round: Option<Round>,
}

#[derive(Default)]
struct Round {
    scope: ChangelogScope,
    /// The offset at which the window of the comparison starts.
    window: usize,
    heap: Vec<Chunk>,
    lookups: Option<Vec<Vec<(u32, RepairKey)>>>,
    /// The merger's counts when the round began.
    repair_chunks: u64,
    deferred_keys: u64,
}

impl Reader {
    pub(super) fn send(&mut self, task: &mut Task) {
        if let Some(chunks) = self.queue.pop_front() {
            task.handle(ReaderEvent::Chunks(chunks));
        }
    }

    pub(super) fn step(&mut self, source: &Source, task: &mut Task) {
        let view = task.view();
        let is_pending = view.tables.pending.contains(&TABLE);
        match view.emitted {
            _ if !is_pending && view.tables.repair_phase(TABLE) != RepairPhase::Running => {}
            None => {
                let scan = view.tables.scans.get(&TABLE).cloned();
                *self = Self { scan, round: self.round.take(), ..Self::default() };
                task.handle(ReaderEvent::Begin { attempt: view.attempt + 1, tables: vec![TABLE] });
            }
            Some(emitted) if is_pending && self.read < emitted + 2 => self.scan(source),
            Some(emitted) if !is_pending && self.read == emitted => self.repair(source, task),
            Some(_) => {}
        }
    }

    fn push(&mut self, chunk: Chunk) {
        self.read += 1;
        self.queue.push_back(vec![chunk]);
    }

    /// Reads the whole table at once, or else the rows after `split` ahead of the others.
    pub(super) fn read_early(&mut self, source: &Source, task: &mut Task, split: u32) {
        let view = task.view();
        if view.emitted.is_none() || !view.tables.pending.contains(&TABLE) {
            return;
        }
        let Some(scan) = &self.scan else {
            self.scan = Some(Scan { scanned: true, ..Scan::default() });
            return self.push(Chunk { scanned: true, ..source.chunk(ChunkKind::Table, 0..KEYS) });
        };
        if let Some(last) = scan.range.upper.clone()
            && !scan.scanned
            && is_within(
                &key(split),
                &KeyInterval { after: scan.cursor.clone(), last: last.clone() },
            )
        {
            let chunk = read_range(source, scan, KeyInterval { after: Some(key(split)), last });
            self.early = Some((key(split), Chunk { scanned: true, ..chunk }));
        }
    }

    fn scan(&mut self, source: &Source) {
        if let Some(((last, second), scan)) = self.early.take().zip(self.scan.as_mut())
            && scan.range.file == source.file
        {
            let first = read_range(source, scan, KeyInterval { after: scan.cursor.clone(), last });
            scan.scanned = true;
            self.read += 2;
            return self.queue.push_back(vec![first, second]);
        }
        let chunk = match &mut self.scan {
            Some(scan) if scan.scanned => return,
            Some(scan) if scan.range.file == source.file => {
                let unread = KeyInterval {
                    after: scan.cursor.clone(),
                    last: scan.range.upper.clone().unwrap(),
                };
                let mut ids = ids_within(source, &unread);
                ids.truncate(CHUNK_ROWS);

                scan.scanned = ids.len() < CHUNK_ROWS;
                scan.cursor = ids.last().copied().map(key).or(unread.after);
                let chunk = source.chunk(ChunkKind::Rows(scan.cursor.clone()), ids);
                Chunk { range: scan.range.clone(), scanned: scan.scanned, ..chunk }
            }
            _ => {
                let scanned = source.rows.is_empty();
                self.scan = Some(Scan { range: source.range(), scanned, ..Scan::default() });
                Chunk { scanned, ..source.chunk(ChunkKind::Bounds, []) }
            }
        };
        self.push(chunk);
    }

    fn repair(&mut self, source: &Source, task: &mut Task) {
        let Some(round) = &mut self.round else {
            self.round = Some(Round::begin(source, task));
            return;
        };
        let Some(lookups) = &round.lookups else { return round.compare(source, task) };

        let view = task.view();
        let is_certain = view.deferred_keys == round.deferred_keys;
        let next = lookups.get(usize::try_from(view.repair_chunks - round.repair_chunks).unwrap());
        if is_certain && let Some(next) = next {
            let (ids, keys): (Vec<_>, Vec<_>) = next.iter().cloned().unzip();
            let has_extra_rows = keys.iter().any(|key| !key.deletes.is_empty());
            let mut chunk = source.chunk(ChunkKind::Repair(keys), ids);
            if has_extra_rows {
                let (_, records) = task.encode(&chunk);
                chunk.spare(records.addresses().flatten().enumerate());
            }
            return self.push(chunk);
        }

        self.round = None;
        if is_certain {
            task.handle(ReaderEvent::RoundWritten(TABLE));
            let tables = task.view().tables;
            if !tables.is_withheld(TABLE) && !tables.repair(TABLE).unwrap().outdated {
                task.handle(ReaderEvent::Table(TABLE, TableEvent::RepairEnded(Ok(()))));
            }
        }
    }
}

fn ids_within(source: &Source, interval: &KeyInterval) -> Vec<u32> {
    let mut ids = Vec::from_iter(source.rows.keys().copied());
    ids.retain(|id| is_within(&key(*id), interval));
    ids.sort_by_key(|id| rank(&key(*id)));
    ids
}

fn read_range(source: &Source, scan: &Scan, interval: KeyInterval) -> Chunk {
    let ids = ids_within(source, &interval);
    Chunk { range: scan.range.clone(), ..source.chunk(ChunkKind::Rows(Some(interval.last)), ids) }
}

pub(super) fn begin_round(task: &mut Task) {
    task.handle(ReaderEvent::Table(TABLE, TableEvent::RepairBegun { only_values: false }));
    task.handle(ReaderEvent::Neighbours(Box::new(NeighbourKeys::of([TABLE].into()))));
}

impl Round {
    fn begin(source: &Source, task: &mut Task) -> Self {
        begin_round(task);
        let mut view = task.view();
        let listed = view.listed_keys.remove(&TABLE).unwrap_or_default();
        task.catch_up(source);
        Self {
            scope: ChangelogScope { is_withheld: view.tables.is_withheld(TABLE), listed },
            window: task.topic.len(),
            repair_chunks: view.repair_chunks,
            deferred_keys: view.deferred_keys,
            ..Self::default()
        }
    }

    /// Reads each half of the table at another time, and then the topic.
    fn compare(&mut self, source: &Source, task: &mut Task) {
        if self.heap.len() < 2 {
            let half = (0..KEYS).skip(self.heap.len()).step_by(2);
            return self.heap.push(source.chunk(ChunkKind::Rows(None), half));
        }
        task.catch_up(source);
        let (differences, continuity) = compare(task, &self.heap, self.window, &self.scope);
        assert_eq!(continuity, Continuity::default());

        let (extra, others): (Vec<_>, Vec<_>) =
            differences.into_iter().map(repair_key).partition(|(_, key)| !key.deletes.is_empty());
        let listed = self.scope.listed.values().map(|values| id_of(&values));
        let mut passes = [extra, others, listed.map(|id| (id, RepairKey::new(key(id)))).collect()];
        passes.iter_mut().for_each(|pass| pass.sort_by_key(|(id, _)| *id));
        self.lookups =
            Some(passes.iter().flat_map(|it| it.chunks(CHUNK_ROWS)).map(Vec::from).collect());
    }
}

fn id_of(values: &[Option<String>]) -> u32 {
    values[0].as_ref().unwrap().parse().unwrap()
}

pub(super) fn repair_key(difference: Difference) -> (u32, RepairKey) {
    let id = id_of(&difference.locator);
    let mut repair = RepairKey::new(key(id));
    let stale =
        difference.delivered.map(|row| StaleRow::new(&[Some(Some(&repair.key.0[0])), None], row));
    match difference.correction.is_for_extra_row() {
        true => repair.deletes.extend(stale),
        false => repair.replaced = stale,
    }
    (id, repair)
}

pub(super) fn compare(
    task: &Task,
    heap: &[Chunk],
    window: usize,
    scope: &ChangelogScope,
) -> (Vec<Difference>, Continuity) {
    let collector = Collector::new(&task.config.format, RowIdentity::Address, true);
    let mut collector = collector.for_repair().restoring_values();
    let mut decoder = Decoder::new(task.options.clone());
    decoder.decode_chunk(&heap[0], &mut ChangeBatch::new()).unwrap();
    let table = collector.add_table("shop", decoder.chunk_relation().unwrap());

    let mut entries = Vec::new();
    for (changes, records) in heap.iter().map(|chunk| task.encode(chunk)) {
        let rows = EncodedRows { changes: &changes, values: &records, addresses: &records };
        collector.add_rows(table, rows, &mut entries);
    }
    collector.finish_table(table);
    collector.set_changelog(table, scope.clone());
    let records = task.topic.iter().enumerate().map(|(offset, record)| TopicRecord {
        partition: record.partition,
        offset: offset.try_into().unwrap(),
        timestamp: offset.try_into().unwrap(),
        in_window: offset >= window,
        key: record.key.as_deref(),
        readable_key: record.key.as_deref(),
        value: record.value.as_deref(),
    });
    collector.add_records(&Vec::from_iter(records), &mut entries);

    let mut fold = Fold::new(collector);
    entries.into_iter().for_each(|entry| fold.add(entry));
    fold.finish_bucket();
    (fold.take_differences(), fold.finish_pass().unwrap()[table].continuity)
}

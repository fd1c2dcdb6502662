//! Compares the model's topic with rows of its table, as the node does with temporary files.

use tidewire_cdc::compare::{
    BucketFold, Continuity, DifferingKey, EncodedRows, EntryCollector, KeyEntry, RowIdentity,
    TableHistory, TopicRecord,
};
use tidewire_cdc::decode::ChangeDecoder;
use tidewire_cdc::snapshot::backfill::LookupKey;
use tidewire_cdc::snapshot::{Chunk, RepairKey, StaleRow};
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_shared::positions::table_catalog::PartitionOffsets;

use super::source::key;
use super::task::Task;

/// Which records a comparison reads, and what it knows about them.
#[derive(Default)]
pub(super) struct Scope {
    pub(super) history: TableHistory,
    pub(super) first_offsets: PartitionOffsets,
    /// The offset at which the window starts.
    pub(super) window: Option<usize>,
}

pub(super) fn collector(task: &Task) -> EntryCollector {
    EntryCollector::new(&task.config.format, RowIdentity::Address, true).for_repair()
}

pub(super) fn compare(
    task: &Task,
    heap: &[Chunk],
    scope: &Scope,
) -> (Vec<DifferingKey>, Continuity) {
    let mut collector = collector(task).restoring_values();
    let mut decoder = ChangeDecoder::new(task.options.clone());
    decoder.decode_chunk(&heap[0], &mut ChangeBatch::new()).unwrap();
    let table = collector.add_table("shop", decoder.chunk_relation().unwrap());

    let mut entries = Vec::new();
    for (changes, records) in heap.iter().map(|chunk| task.encode(chunk)) {
        let rows = EncodedRows { changes: &changes, values: &records, addresses: &records };
        collector.add_rows(table, rows, &mut entries);
    }
    collector.finish_table(table);
    collector.set_history(table, scope.history.clone());
    fold(task, collector, entries, scope)
}

/// The model's partitions share their offsets.
pub(super) fn fold(
    task: &Task,
    mut collector: EntryCollector,
    mut entries: Vec<KeyEntry>,
    scope: &Scope,
) -> (Vec<DifferingKey>, Continuity) {
    let records = task.topic.iter().enumerate().map(|(offset, record)| TopicRecord {
        partition: record.partition,
        offset: offset.try_into().unwrap(),
        timestamp: offset.try_into().unwrap(),
        in_window: scope.window.is_some_and(|start| offset >= start),
        key: record.key.as_deref(),
        readable_key: record.key.as_deref(),
        value: record.value.as_deref(),
    });
    let records = records.filter(|it| Some(&it.offset) >= scope.first_offsets.get(&0));
    collector.add_records(&records.collect::<Vec<_>>(), &mut entries);

    let mut fold = BucketFold::new(collector);
    entries.into_iter().for_each(|entry| fold.add(entry));
    fold.finish_bucket();
    let mut differences = fold.take_differences();
    differences.sort_by(|a, b| a.locator.cmp(&b.locator));
    (differences, fold.finish_pass().unwrap()[0].continuity)
}

pub(super) fn lookup_key(difference: DifferingKey) -> LookupKey {
    let is_extra = difference.correction.is_for_extra_row();
    LookupKey { values: difference.locator, delivered: difference.delivered, is_extra }
}

pub(super) fn repair_key(lookup: LookupKey) -> (u32, RepairKey) {
    let id = lookup.values[0].as_ref().unwrap().parse().unwrap();
    let mut repair = RepairKey::new(key(id));
    let stale =
        lookup.delivered.map(|row| StaleRow::new(&[Some(Some(&repair.key.0[0])), None], row));
    if lookup.is_extra {
        repair.deletes.extend(stale);
    } else {
        repair.replaced = stale;
    }
    (id, repair)
}

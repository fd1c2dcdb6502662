//! Stores the table catalog that belongs to a position.
//!
//! With exactly_once, each changed entry becomes a record in the position's transaction. With
//! at_least_once, the entries are part of the position that the coordinators store.

use std::sync::Arc;

use prost::Message;
use tidewire_kafka::positions::{add_catalog_range, close_catalog_ranges};
use tidewire_proto::position::v1 as pb;
use tidewire_shared::{Catalog, TableOid};

/// The most bytes of catalog entries in an at_least_once position. The whole position enters the Raft log with
/// every checkpoint.
const MAX_INLINE_BYTES: usize = 64 << 10;

/// What the positions topic holds of a shard's catalog.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatalogLog {
    written: Arc<Catalog>,
    ranges: Vec<pb::OffsetRange>,
    /// A lower bound for the offsets of all records that are written from now on.
    next_offset: i64,
}

impl CatalogLog {
    pub(crate) fn new(
        written: Arc<Catalog>,
        ranges: Vec<pb::OffsetRange>,
        next_offset: i64,
    ) -> Self {
        Self { written, ranges, next_offset }
    }

    /// Returns the records that turn the stored catalog into `catalog`, by table. `None` is a
    /// tombstone. If the records are not committed, this `CatalogLog` must be discarded.
    pub(crate) fn update(
        &mut self,
        catalog: &Arc<Catalog>,
    ) -> Vec<(TableOid, Option<pb::CatalogRecord>)> {
        if Arc::ptr_eq(&self.written, catalog) {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.written, Arc::clone(catalog));
        let changed = catalog.iter().filter(|(table, entry)| before.get(table) != Some(entry));
        let removed = before.keys().filter(|table| !catalog.contains_key(table));
        let mut records: Vec<_> = removed.map(|table| (*table, None)).collect();
        records.extend(
            changed.map(|(table, entry)| (*table, Some(pb::CatalogRecord::new(*table, entry)))),
        );
        if !records.is_empty() {
            add_catalog_range(&mut self.ranges, self.next_offset);
        }
        records
    }

    /// The offsets to list in the next position record.
    pub(crate) fn ranges(&self) -> Vec<pb::OffsetRange> {
        self.ranges.clone()
    }

    /// Notes that the position record at `offset` has been committed.
    pub(crate) fn committed(&mut self, offset: i64) {
        close_catalog_ranges(&mut self.ranges, offset);
        self.next_offset = offset;
    }
}

/// Returns the entries that fit into a position record, those with a warning first.
pub(crate) fn inline_records(catalog: &Catalog) -> Vec<pb::CatalogRecord> {
    let with_drift =
        |wanted: bool| catalog.iter().filter(move |(_, it)| it.drift.is_empty() != wanted);
    let records = with_drift(true)
        .chain(with_drift(false))
        .map(|(table, entry)| pb::CatalogRecord::new(*table, entry));
    let mut bytes = 0;
    let fits = |record: &pb::CatalogRecord| {
        bytes += record.encoded_len();
        bytes <= MAX_INLINE_BYTES
    };
    records.take_while(fits).collect()
}

#[cfg(test)]
mod tests {
    use tidewire_shared::{CatalogEntry, Drift, DriftCause};

    use super::*;

    fn large_catalog() -> Catalog {
        let entry =
            CatalogEntry { sent_columns: vec!["column".repeat(50)], ..CatalogEntry::default() };
        (1..=10_000).map(|table| (TableOid(table), Arc::new(entry.clone()))).collect()
    }

    #[test]
    fn only_changed_entries_are_written() {
        let (mut log, mut catalog) = (CatalogLog::default(), Arc::new(large_catalog()));
        assert_eq!(log.update(&catalog).len(), 10_000);
        log.committed(10_000);
        assert_eq!(log.update(&catalog), []);
        Arc::make_mut(&mut catalog).remove(&TableOid(7));
        Arc::make_mut(&mut catalog).insert(TableOid(8), Arc::default());
        let written: Vec<_> =
            log.update(&catalog).iter().map(|(table, it)| (*table, it.is_some())).collect();
        assert_eq!(written, [(TableOid(7), false), (TableOid(8), true)]);
    }

    #[test]
    fn inline_catalog_is_bounded_and_keeps_warnings() {
        let drift =
            vec![Drift { cause: DriftCause::Rewritten, message: "was truncated".to_owned() }];
        let mut catalog = large_catalog();
        catalog
            .insert(TableOid(9_999), Arc::new(CatalogEntry { drift, ..CatalogEntry::default() }));
        let records = inline_records(&catalog);
        assert_eq!(records[0].table, 9_999);
        assert!(records.iter().map(Message::encoded_len).sum::<usize>() <= MAX_INLINE_BYTES);
    }
}

//! Writes the details of an exactly_once position that have changed: the entries of its catalog,
//! and its parts. Each becomes a record in the position's transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use tidewire_kafka::positions::{
    PositionDetails, PositionParts, catalog_key, close_detail_ranges, open_detail_range, part_key,
    restriction_key, schema_key,
};
use tidewire_proto::position::v1 as pb;
use tidewire_shared::{
    Catalog, Fault, RestrictedSchemas, RestrictedTables, TablePositions, TaskName,
};
use tidewire_supervisor::fault_point::{self, SMALL_INPUTS};

/// All details are written again once their ranges have this many offsets for each detail. That
/// bounds what a startup reads, whether or not the topic has been compacted.
const MAX_OFFSETS_PER_DETAIL: usize = 4;
/// The number of offsets that a startup reads quickly, however few details they hold.
const QUICKLY_READ_OFFSETS: usize = 5_000;

/// Sends a record with this key and value to the positions topic. `None` is a tombstone.
pub(super) type SendDetail<'a> = &'a mut dyn FnMut(&str, Option<&[u8]>) -> Result<(), Fault>;

/// What the positions topic holds of a shard's details.
#[derive(Clone, Debug, Default)]
pub(crate) struct DetailLog {
    catalog: Arc<Catalog>,
    restricted: Arc<RestrictedTables>,
    schemas: Arc<RestrictedSchemas>,
    pub(super) parts: PositionParts,
    ranges: Vec<pb::OffsetRange>,
    /// A lower bound for the offsets of all records that are written from now on.
    next_offset: i64,
}

impl DetailLog {
    /// Continues after the position with these `tables` and `details`.
    pub(crate) fn new(
        tables: Option<&TablePositions>,
        details: PositionDetails,
        next_offset: i64,
    ) -> Self {
        let PositionDetails { ranges, parts, .. } = details;
        let mut log = Self { parts, ranges, next_offset, ..Self::default() };
        if let Some(tables) = tables {
            log.catalog = Arc::clone(&tables.catalog);
            log.restricted = Arc::clone(&tables.restricted);
            log.schemas = Arc::clone(&tables.restricted_schemas);
        }
        log
    }

    /// Sends the changed parts, and the records that turn the catalog under `position_key` into
    /// that of `tables`. If the records are not committed, this `DetailLog` must be discarded.
    pub(super) fn write(
        &mut self,
        position_key: &str,
        task: &TaskName,
        tables: Option<&TablePositions>,
        send: SendDetail<'_>,
    ) -> Result<(), Fault> {
        let writes_all = self.has_long_ranges();
        if writes_all {
            self.ranges.clear();
            self.parts.mark_all_unwritten();
        }

        let mut has_written = false;
        let mut send = |key: String, value: Option<&[u8]>| {
            has_written = true;
            send(&key, value)
        };
        for (name, value) in self.parts.take_unwritten() {
            send(part_key(position_key, &name), value)?;
        }
        if let Some(tables) = tables {
            let named = pb::PositionRecord { task_name: task.to_string(), ..Default::default() };
            for (oid, entry) in take_changes(&mut self.catalog, &tables.catalog, writes_all) {
                let value = entry.map(|entry| {
                    let table = Some(pb::CatalogRecord::new(oid, entry));
                    pb::PositionRecord { table, ..named.clone() }.encode_to_vec()
                });
                send(catalog_key(position_key, oid), value.as_deref())?;
            }
            for (oid, names) in take_changes(&mut self.restricted, &tables.restricted, writes_all) {
                let value = names.map(|names| {
                    let restricted = Some(pb::RestrictedTable::new(oid, names));
                    pb::PositionRecord { restricted, ..named.clone() }.encode_to_vec()
                });
                send(restriction_key(position_key, oid), value.as_deref())?;
            }
            let schemas = &tables.restricted_schemas;
            for (oid, names) in take_changes(&mut self.schemas, schemas, writes_all) {
                let value = names.map(|names| {
                    let restricted_schema = Some(pb::RestrictedSchema::new(oid, names));
                    pb::PositionRecord { restricted_schema, ..named.clone() }.encode_to_vec()
                });
                send(schema_key(position_key, oid), value.as_deref())?;
            }
        }

        if has_written {
            open_detail_range(&mut self.ranges, self.next_offset);
        }
        Ok(())
    }

    /// Whether most offsets in the ranges hold something else than a current detail.
    fn has_long_ranges(&self) -> bool {
        let closed = self.ranges.iter().filter(|range| range.end > 0);
        let offsets: u64 = closed.map(|range| range.end.abs_diff(range.start)).sum();
        let details =
            self.parts.len() + self.catalog.len() + self.restricted.len() + self.schemas.len();
        let allowance =
            if fault_point::is_enabled(SMALL_INPUTS) { 0 } else { QUICKLY_READ_OFFSETS };
        offsets > (details * MAX_OFFSETS_PER_DETAIL + allowance) as u64
    }

    /// The offsets to list in the next position record.
    pub(super) fn ranges(&self) -> Vec<pb::OffsetRange> {
        self.ranges.clone()
    }

    /// Notes that the position record at `offset` has been committed.
    pub(super) fn committed(&mut self, offset: i64) {
        close_detail_ranges(&mut self.ranges, offset);
        self.next_offset = offset;
    }
}

/// Replaces `written` with `now`, and returns the differences, or with `writes_all` every entry. A
/// removed entry has `None`.
fn take_changes<'a, K: Copy + Ord, T: PartialEq>(
    written: &mut Arc<BTreeMap<K, T>>,
    now: &'a Arc<BTreeMap<K, T>>,
    writes_all: bool,
) -> Vec<(K, Option<&'a T>)> {
    if Arc::ptr_eq(written, now) && !writes_all {
        return Vec::new();
    }
    let before = std::mem::replace(written, Arc::clone(now));
    let removed = before.keys().filter(|oid| !now.contains_key(oid));
    let changed = now.iter().filter(|(oid, value)| writes_all || before.get(oid) != Some(value));
    removed.map(|oid| (*oid, None)).chain(changed.map(|(oid, value)| (*oid, Some(value)))).collect()
}

//! Keeps fetched values for the next updates of their rows. Each is valid at the end of the
//! received stream.

use std::collections::HashMap;
use std::fmt;

use bytes::Bytes;
use tidewire_delivery::memory::MemoryShare;
use tidewire_shared::{RowKey, TableOid};

/// The memory that an entry takes besides its key and its value.
const ENTRY_BYTES: usize = 200;
/// A full cache drops one in this many values, in hash order. Unlike LRU, that still serves a part
/// of a larger table whose rows are updated in turn.
const EVICTION_STEP: usize = 8;

type Values = HashMap<RowKey, Bytes>;

pub(super) struct ValueCache {
    /// The cached values, by table and column index.
    tables: HashMap<TableOid, HashMap<usize, Values>>,
    bytes: usize,
    memory: MemoryShare<'static>,
}

impl ValueCache {
    pub(super) fn new(memory: MemoryShare<'static>) -> Self {
        Self { tables: HashMap::new(), bytes: 0, memory }
    }

    pub(super) fn has_table(&self, table: TableOid) -> bool {
        self.tables.contains_key(&table)
    }

    /// Returns the values of `columns`, if all are known.
    pub(super) fn get(
        &self,
        table: TableOid,
        key: &RowKey,
        columns: &[usize],
    ) -> Option<Vec<Bytes>> {
        let known = self.tables.get(&table)?;
        columns.iter().map(|column| known.get(column)?.get(key).cloned()).collect()
    }

    pub(super) fn insert(&mut self, table: TableOid, key: &RowKey, column: usize, value: Bytes) {
        self.remove(table, key, column);
        self.bytes += size(key, &value);
        self.tables.entry(table).or_default().entry(column).or_default().insert(key.clone(), value);
    }

    pub(super) fn remove(&mut self, table: TableOid, key: &RowKey, column: usize) {
        let removed =
            self.tables.get_mut(&table).and_then(|columns| columns.get_mut(&column)?.remove(key));
        self.bytes -= removed.map_or(0, |value| size(key, &value));
    }

    pub(super) fn remove_table(&mut self, table: TableOid) {
        let removed = self.tables.remove(&table).unwrap_or_default();
        self.bytes -=
            removed.values().flatten().map(|(key, value)| size(key, value)).sum::<usize>();
        self.shrink();
    }

    /// Evicts values until the cache fits into its share of memory.
    pub(super) fn shrink(&mut self) {
        self.memory.resize(self.bytes as u64);
        while self.memory.is_full() {
            let mut turns = (0..EVICTION_STEP).cycle();
            for values in self.tables.values_mut().flat_map(HashMap::values_mut) {
                // `turns` selects one in `EVICTION_STEP` values, counting across all columns.
                let evicted = values.extract_if(|_, _| turns.next() == Some(0));
                self.bytes -= evicted.map(|(key, value)| size(&key, &value)).sum::<usize>();
                values.shrink_to(values.len() * 2);
            }
            self.memory.resize(self.bytes as u64);
        }
    }
}

fn size(key: &RowKey, value: &Bytes) -> usize {
    ENTRY_BYTES + key.size() + value.len()
}

impl fmt::Debug for ValueCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes)
    }
}

//! The rows that one transaction of a snapshot reads, and the table's definition at that time.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use tidewire_shared::{Lsn, RowKey, ScanRange, TableOid, Xid};

use crate::replication::publish::identity_columns;
use crate::tables::changelog::DeliveredRow;
use crate::values::change::RecordAddress;
use crate::values::facts::{ColumnFacts, ReplicaIdentity, TableFacts, UniqueKey, record_key};
use crate::values::pgoutput::{RelationMessage, RelationMessageColumn};
use crate::values::visibility::Visibility;

/// The size at which a chunk ends. Its last row may exceed `bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkLimits {
    /// Maximum number of rows.
    pub rows: usize,
    /// Intended size of the rows' text.
    pub bytes: usize,
}

impl Default for ChunkLimits {
    /// Returns limits that are large enough to amortize a transaction, and small enough to delay
    /// changes only briefly.
    fn default() -> Self {
        Self { rows: 50_000, bytes: 4 << 20 }
    }
}

/// A table and those of its columns that are published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableShape {
    /// The catalog's description of the table.
    pub facts: TableFacts,
    /// The published columns, in table order.
    pub columns: Vec<ColumnFacts>,
}

impl TableShape {
    /// The Relation message that the server would send. It sends none for an idle table.
    pub(crate) fn message(&self) -> RelationMessage<'_> {
        let TableFacts { oid, name, identity, .. } = &self.facts;
        let in_index = identity_columns(&self.facts).unwrap_or_default();
        let columns = self.columns.iter().map(|column| RelationMessageColumn {
            in_identity: *identity == ReplicaIdentity::Full || in_index.contains(&column.name),
            name: &column.name,
            type_oid: column.type_oid,
            type_modifier: column.type_modifier,
        });
        let schema = &name.schema;
        let name = &name.table;
        let columns = columns.collect();
        RelationMessage { oid: *oid, schema, name, identity: *identity, columns }
    }
}

/// Returns the index in whose order a table is read: the replica identity, which every change
/// carries, or else the record key. `None` if there is none, it cannot order all rows, or not all
/// its columns are published.
#[must_use]
pub fn scan_key(table: &TableFacts, is_published: impl Fn(&str) -> bool) -> Option<&UniqueKey> {
    let identity = table
        .unique_keys
        .iter()
        .find(|key| table.identity == ReplicaIdentity::Index && key.replica_identity);
    let key = identity.or_else(|| record_key(&table.unique_keys))?;
    let is_ordered = !table.unordered_keys.contains(&key.name);
    (is_ordered && key.columns.iter().all(|name| is_published(name))).then_some(key)
}

/// The result of one transaction of a snapshot.
#[derive(Clone, Debug)]
pub struct Chunk {
    /// The table's definition in that transaction.
    pub shape: Arc<TableShape>,
    /// The transactions whose changes the rows contain.
    pub visibility: Visibility,
    /// All transactions in `visibility` committed before this LSN.
    pub fence: Lsn,
    /// When the rows were read, in Unix microseconds by the server's clock.
    pub read_at_us: i64,
    /// The range that is being scanned.
    pub range: ScanRange,
    /// Why the rows were read.
    pub kind: ChunkKind,
    /// The rows, in scan order.
    pub rows: ChunkRows,
    /// Whether the table has no further range or rows to scan.
    pub scanned: bool,
    /// The heap pages before this one have been checked against the index.
    pub checked_pages: u64,
}

impl Chunk {
    /// The table that the rows belong to.
    #[must_use]
    pub fn table(&self) -> TableOid {
        self.shape.facts.oid
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether the chunk has no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The indexes of the range's key columns.
    pub(super) fn key_columns(&self) -> Vec<usize> {
        let columns = &self.shape.columns;
        self.range
            .key
            .iter()
            .filter_map(|name| columns.iter().position(|column| column.name == *name))
            .collect()
    }

    /// Returns the indexes of the columns by which a change finds its row. An empty list stands for
    /// the whole row.
    pub(super) fn identifying_columns(&self) -> Option<Vec<usize>> {
        let message = self.shape.message();
        let positions =
            |names: &[String]| names.iter().map(|name| message.position(name)).collect();
        if !self.range.key.is_empty() {
            return positions(&self.range.key);
        }
        // A table that is read in page order may still have an index that identifies its rows.
        if message.identity != ReplicaIdentity::Full {
            return Some(
                (0..message.columns.len()).filter(|at| message.columns[*at].in_identity).collect(),
            );
        }
        let facts = &self.shape.facts;
        let key = scan_key(facts, |name| message.position(name).is_some() && facts.may_read(name));
        positions(key.map_or(&[], |key| &key.columns))
    }

    /// Cancels the deletes of a repair that would remove a row of this chunk. `rows` has the index
    /// and the address (partition and record key) of each row. Returns whether the key of such a
    /// row still has a delete at another address.
    pub fn spare(&mut self, rows: impl IntoIterator<Item = (usize, RecordAddress)>) -> bool {
        let columns = self.key_columns();
        let ChunkKind::Repair(keys) = &mut self.kind else { return false };
        let live: BTreeMap<_, _> = rows
            .into_iter()
            .filter_map(|(row, address)| Some((self.rows.cursor(row, &columns)?, address)))
            .collect();
        let mut has_moved_row = false;
        for RepairKey { key, deletes, replaced } in keys {
            let Some(own) = live.get(key) else { continue };
            *replaced = deletes.extract_if(.., |delete| delete.row.address == *own).last();
            has_moved_row |= !deletes.is_empty();
        }
        has_moved_row
    }
}

/// What a [`Chunk`] contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChunkKind {
    /// No rows: the transaction determined a new range.
    Bounds,
    /// All rows of a small table. They have no cursor, so they are committed together.
    Table,
    /// The next rows of the range, up to this cursor.
    Rows(Option<RowKey>),
    /// The rows that have these keys, except those that the scan has yet to reach.
    Reread(Vec<RowKey>),
    /// The rows that have these keys, for a repair.
    Repair(Vec<RepairKey>),
    /// The rows that have these keys, for their TOAST values.
    Lookup(Vec<RowKey>),
}

/// A key under which a topic differs from its table.
#[derive(Clone, PartialEq, Eq)]
pub struct RepairKey {
    /// The values of the record key.
    pub key: RowKey,
    /// The rows that only the topic had. They are deleted instead of writing the table's row.
    pub deletes: Vec<StaleRow>,
    /// The row that the table's row replaces, if it is known.
    pub replaced: Option<StaleRow>,
}

impl RepairKey {
    /// A key whose row is written if the table has one.
    #[must_use]
    pub fn new(key: RowKey) -> Self {
        Self { key, deletes: Vec::new(), replaced: None }
    }
}

/// A row of a topic that a repair deletes or replaces.
#[derive(Clone, PartialEq, Eq)]
pub struct StaleRow {
    /// The old tuple of its delete.
    pub(crate) tuple: Vec<u8>,
    pub(crate) row: DeliveredRow,
}

impl StaleRow {
    /// Creates the stale row for the topic's `row`. `values` has an entry for each column of the
    /// table: the value as the server prints it, `Some(None)` for NULL, or `None` if the value is
    /// unknown.
    #[must_use]
    pub fn new(values: &[Option<Option<&[u8]>>], row: DeliveredRow) -> Self {
        Self { tuple: super::tuple::partial(b'O', values.iter().copied()), row }
    }
}

impl fmt::Debug for StaleRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.row.fmt(f)
    }
}

impl fmt::Debug for RepairKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key.fmt(f)
    }
}

/// Rows in the tuple format of pgoutput, so that they are filtered and encoded like inserts.
#[derive(Clone, Default)]
pub struct ChunkRows {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// The `ctid` of each row in the scan of a table without a key, or its `xmin` in a lookup.
    locations: Vec<Vec<u8>>,
    /// The number of further rows that the publication's row filter rejected.
    pub skipped: usize,
}

impl ChunkRows {
    /// Appends a row of text values. `None` is NULL.
    pub fn push<'a>(&mut self, values: impl ExactSizeIterator<Item = Option<&'a [u8]>>) {
        super::tuple::write(&mut self.bytes, values);
        self.ends.push(self.bytes.len());
    }

    /// Sets the `ctid` or `xmin` of the last row.
    pub fn push_location(&mut self, ctid: &[u8]) {
        self.locations.push(ctid.to_vec());
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Number of rows that the server read.
    #[must_use]
    pub fn examined(&self) -> usize {
        self.len() + self.skipped
    }

    /// Whether there are no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Total size of the rows in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the tuple of row `index`.
    pub(crate) fn tuple(&self, index: usize) -> Option<&[u8]> {
        let start = index.checked_sub(1).map_or(Some(&0), |before| self.ends.get(before))?;
        self.bytes.get(*start..*self.ends.get(index)?)
    }

    /// Returns the tuples by the values of their `key` columns.
    pub(crate) fn by_key(&self, key: &[usize]) -> BTreeMap<RowKey, &[u8]> {
        (0..self.len()).filter_map(|row| Some((self.cursor(row, key)?, self.tuple(row)?))).collect()
    }

    /// Returns the transaction that wrote row `index` of a lookup, if the role may read that.
    pub(crate) fn xmin(&self, index: usize) -> Option<Xid> {
        str::from_utf8(self.locations.get(index)?).ok()?.parse().ok().map(Xid)
    }

    /// Returns the cursor at row `index`: the values of the `key` columns, or else its `ctid`.
    #[must_use]
    pub fn cursor(&self, index: usize, key: &[usize]) -> Option<RowKey> {
        if key.is_empty() {
            return Some(RowKey(vec![self.locations.get(index)?.clone()]));
        }
        super::tuple::RowImages::parse(self.tuple(index)?)?.new_key(key)
    }
}

impl fmt::Debug for ChunkRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} rows", self.len())
    }
}

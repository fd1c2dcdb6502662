//! The batch of changes that the decoder passes to the encoder. It consists of a byte arena and
//! flat vectors, which are reused to avoid per-row heap allocation.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::positions::position::InTransaction;
use tidewire_shared::{Lsn, TableOid, TablePositions};

use super::table_set::TableSet;
use crate::catalog::SchemaChange;
use crate::tables::relation::Relation;
use crate::values::change::{
    ChangeOperation, ColumnKind, ColumnValue, ImageColumn, OldRow, RecordAddress, SourceChange,
    Transaction,
};

/// The arena capacity that a cleared batch retains. The rest is freed, so that one huge row does
/// not pin memory.
const RETAINED_BYTES: usize = 4 << 20;
/// The capacity that each vector of a cleared batch retains.
const RETAINED_ENTRIES: usize = 64 << 10;

/// Changes in commit order, with the source position that they reach.
#[derive(Debug, Default)]
pub struct ChangeBatch {
    pub(crate) bytes: Vec<u8>,
    pub(crate) columns: Vec<ImageColumn>,
    pub(crate) changes: Vec<SourceChange>,
    pub(crate) relations: Vec<Arc<Relation>>,
    pub(crate) transactions: Vec<Transaction>,
    /// The partition and record key of each row that a repair deletes or replaces, by
    /// [`SourceChange::old`].
    pub(crate) addresses: BTreeMap<u32, RecordAddress>,
    /// The tables that have just been given a warning for their earlier dead letters.
    pub(crate) warned_tables: Vec<TableOid>,
    /// The shard's position once the whole batch is durable.
    pub end: BatchEnd,
    /// The state of the tables at `end`, if the batch changed that state.
    pub tables: Option<Arc<TablePositions>>,
    /// The table set at `end`, if that took effect within the batch.
    pub set: Option<Arc<TableSet>>,
    /// The `schemaChanges` records for the table layouts that this batch is the first to use.
    pub schema_changes: Vec<SchemaChange>,
}

/// The stream position and counters at the end of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchEnd {
    /// The resume point: the end LSN of the last complete transaction, or a later keepalive
    /// position.
    pub lsn: Lsn,
    /// The end LSN of the last complete transaction with replicated changes; zero before the first.
    pub taken: Lsn,
    /// Set if the batch ends inside a transaction with replicated changes.
    pub inside: Option<InTransaction>,
    /// Commit time of the latest transaction begun, in Unix microseconds; 0 before the first.
    pub last_commit_time_us: i64,
    /// The latest WAL end that the server reported. Its distance from `lsn` is the replication lag.
    pub server_wal_end: Lsn,
    /// Whether a keepalive requested a status reply.
    pub reply_requested: bool,
    /// The number of transactions that ended in this batch, including empty ones.
    pub transactions: u64,
    /// The number of row messages in this batch that were filtered out by table, operation or row
    /// filter.
    pub filtered: u64,
    /// Whether decoding waits until this batch is durable.
    pub is_awaited: bool,
}

impl ChangeBatch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The changes in commit order, and in source order within each transaction.
    #[must_use]
    pub fn changes(&self) -> &[SourceChange] {
        &self.changes
    }

    /// The tables that changes of this batch refer to.
    #[must_use]
    pub fn relations(&self) -> &[Arc<Relation>] {
        &self.relations
    }

    /// The transactions that changes of this batch refer to.
    #[must_use]
    pub fn transactions(&self) -> &[Transaction] {
        &self.transactions
    }

    /// Whether the batch has no changes. `end` may still have advanced.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Removes the changes but keeps the position, so that a test can cause a loss.
    pub fn discard_changes(&mut self) {
        self.changes.clear();
    }

    /// Clears the batch, retaining a bounded amount of its capacity.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_BYTES);
        self.columns.clear();
        self.columns.shrink_to(RETAINED_ENTRIES);
        self.changes.clear();
        self.changes.shrink_to(RETAINED_ENTRIES);
        self.transactions.clear();
        self.transactions.shrink_to(RETAINED_ENTRIES);
        self.relations.clear();
        self.addresses.clear();
        self.warned_tables.clear();
        self.end = BatchEnd::default();
        self.tables = None;
        self.set = None;
        self.schema_changes.clear();
    }

    /// Returns the table of `change`, which must belong to this batch.
    #[must_use]
    #[inline]
    pub fn relation(&self, change: &SourceChange) -> Option<&Arc<Relation>> {
        self.relations.get(change.relation as usize)
    }

    /// Returns the transaction of `change`, which must belong to this batch.
    #[must_use]
    #[inline]
    pub fn transaction(&self, change: &SourceChange) -> Option<&Transaction> {
        self.transactions.get(change.transaction as usize)
    }

    /// Returns the old row of `change`; empty if none was sent.
    #[must_use]
    pub fn old_image(&self, change: &SourceChange) -> RowImage<'_> {
        let present = change.old_row != OldRow::Absent;
        self.image(present, change.old, change)
    }

    /// Returns the new row of `change`; empty for deletes and truncates.
    #[must_use]
    pub fn new_image(&self, change: &SourceChange) -> RowImage<'_> {
        let present = matches!(change.operation, ChangeOperation::Insert | ChangeOperation::Update);
        self.image(present, change.new, change)
    }

    /// Returns column `index` of the row image that begins at `columns[start]`.
    pub(crate) fn value(&self, start: u32, index: usize) -> ColumnValue<'_> {
        let columns = self.columns.get(start as usize..).unwrap_or_default();
        RowImage { bytes: &self.bytes, columns }.value(index)
    }

    fn image(&self, present: bool, start: u32, change: &SourceChange) -> RowImage<'_> {
        let width = match self.relation(change) {
            Some(relation) if present => relation.columns.len(),
            _ => 0,
        };
        let start = start as usize;
        let columns = self.columns.get(start..start + width).unwrap_or_default();
        RowImage { bytes: &self.bytes, columns }
    }
}

/// The old or new version of a row. It is either empty or has one value per column of its relation.
#[derive(Clone, Copy, Debug)]
pub struct RowImage<'a> {
    bytes: &'a [u8],
    columns: &'a [ImageColumn],
}

impl<'a> RowImage<'a> {
    /// Whether the image is absent from the change.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.columns.is_empty()
    }

    /// Number of columns.
    #[must_use]
    pub fn len(&self) -> usize {
        self.columns.len()
    }

    /// Returns the value of column `index`, or [`ColumnValue::Missing`] if it is out of range.
    #[must_use]
    #[inline]
    pub fn value(&self, index: usize) -> ColumnValue<'a> {
        let Some(column) = self.columns.get(index) else { return ColumnValue::Missing };
        match column.kind {
            ColumnKind::Null => ColumnValue::Null,
            ColumnKind::Missing => ColumnValue::Missing,
            ColumnKind::Text => {
                let start = column.offset as usize;
                self.bytes
                    .get(start..start + column.len as usize)
                    .map_or(ColumnValue::Missing, ColumnValue::Text)
            }
        }
    }

    /// All values in column order.
    pub fn values(&self) -> impl Iterator<Item = ColumnValue<'a>> + use<'a> {
        let image = *self;
        (0..image.len()).map(move |index| image.value(index))
    }
}

//! The input of a format writer: the old and new versions of a row, to the extent that the source
//! sent them.

use super::marker::EventOrder;
use crate::stream::batch::RowImage;
use crate::tables::relation::Relation;
use crate::values::change::{
    ChangeIdentity, ChangeOperation, ColumnValue, OldRow, SourceChange, Transaction,
};

/// One record to be written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutputRow<'a> {
    /// The record's operation. It differs from the change's operation for a split update.
    pub(crate) operation: ChangeOperation,
    /// The old row as it was sent, which may be empty. It does not apply to an insert.
    pub(crate) old: RowImage<'a>,
    /// The new row. It does not apply to a delete.
    pub(crate) new: RowImage<'a>,
    pub(crate) relation: &'a Relation,
    pub(crate) change: &'a SourceChange,
    pub(crate) transaction: &'a Transaction,
    /// Ordinal of the record in its task.
    pub(crate) ordinal: u64,
    /// Its `source.lsn` under `format.lsn: rising`.
    pub(crate) version: u64,
    /// Whether this is a snapshot row that gets the format's own operation instead of an insert.
    pub(crate) marked: bool,
    /// Index of the record's topic.
    pub(crate) topic: u16,
    /// Whether the task writes record keys.
    pub(crate) is_keyed: bool,
    /// The record's number in its transaction, if the task counts them.
    pub(crate) order: Option<EventOrder>,
}

impl<'a> OutputRow<'a> {
    pub(crate) fn has_old(&self) -> bool {
        matches!(self.operation, ChangeOperation::Update | ChangeOperation::Delete)
    }

    pub(crate) fn has_new(&self) -> bool {
        matches!(self.operation, ChangeOperation::Insert | ChangeOperation::Update)
    }

    /// The new row, or the old row of a delete. Empty for a truncate.
    #[inline]
    pub(crate) fn image(&self) -> RowImage<'a> {
        if self.has_new() { self.new } else { self.old }
    }

    /// The old value of a column. An update without an old row has kept its replica identity, so
    /// those columns are taken from the new row.
    #[inline]
    pub(crate) fn old_value(&self, index: usize) -> ColumnValue<'a> {
        let is_unchanged = self.change.old_row == OldRow::Absent
            && self.relation.columns.get(index).is_some_and(|column| column.in_identity);
        if is_unchanged { self.new.value(index) } else { self.old.value(index) }
    }

    pub(crate) fn identity(&self) -> ChangeIdentity {
        let Transaction { final_lsn, xid, .. } = *self.transaction;
        ChangeIdentity { commit_lsn: final_lsn, sequence: self.change.sequence, xid }
    }

    /// The SQL command that corresponds to the operation.
    pub(crate) fn command(&self) -> &'static str {
        match self.operation {
            ChangeOperation::Insert => "INSERT",
            ChangeOperation::Update => "UPDATE",
            ChangeOperation::Delete => "DELETE",
            ChangeOperation::Truncate => "TRUNCATE",
        }
    }
}

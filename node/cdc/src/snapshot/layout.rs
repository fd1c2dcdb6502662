//! Matches the columns of streamed changes with those of rows that were read by SQL.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::TableShape;
use super::tuple::RowImages;
use crate::values::facts::POLARDB_ROWID;
use crate::values::pgoutput::{RelationMessage, TupleColumn};

/// Identifies the names and types of a table's published columns within one process.
pub(crate) fn layout_hash(message: &RelationMessage<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    message.columns.iter().for_each(|column| (column.name, column.type_oid).hash(&mut hasher));
    hasher.finish()
}

/// Which columns of a row that was read by SQL are also sent in the stream.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum SentColumns {
    #[default]
    All,
    /// All but PolarDB's hidden row ID, which has this index. The catalog does not show whether it
    /// is sent.
    WithoutRowid(usize),
}

impl SentColumns {
    /// Compares a read with the changes that have this [`layout_hash`]. Returns `None` if DDL has
    /// changed the columns between the two.
    pub(crate) fn of(read: &TableShape, layout: u64) -> Option<Self> {
        let mut message = read.message();
        if layout_hash(&message) == layout {
            return Some(Self::All);
        }

        let rowid = message.position(POLARDB_ROWID)?;
        message.columns.remove(rowid);
        (layout_hash(&message) == layout).then_some(Self::WithoutRowid(rowid))
    }

    /// Returns the index in the read of the stream's column `index`.
    pub(crate) fn read_index(self, index: usize) -> usize {
        match self {
            Self::WithoutRowid(rowid) if index >= rowid => index + 1,
            _ => index,
        }
    }

    /// Parses the tuples of a change into the columns of the read. A column that is not sent is
    /// NULL.
    pub(super) fn parse(self, tuples: &[u8]) -> Option<RowImages<'_>> {
        self.parse_with(tuples, TupleColumn::Null)
    }

    /// Returns the tuple `row` of the read with the values that an update carries.
    pub(super) fn overwrite(self, row: &[u8], update: &[u8]) -> Option<Vec<u8>> {
        self.parse_with(update, TupleColumn::Unchanged)?.overwrite(row)
    }

    fn parse_with<'a>(self, tuples: &'a [u8], unsent: TupleColumn<'a>) -> Option<RowImages<'a>> {
        let mut images = RowImages::parse(tuples)?;
        if let Self::WithoutRowid(rowid) = self {
            images.insert(rowid, unsent);
        }
        Some(images)
    }

    /// Parses a row of the read, so that it can be compared with a result of [`Self::parse`].
    pub(super) fn parse_row(self, row: &[u8]) -> Option<RowImages<'_>> {
        let mut images = RowImages::parse(row)?;
        if let Self::WithoutRowid(rowid) = self {
            images.set_null(rowid);
        }
        Some(images)
    }
}

//! Parses delivered records, for `task verify`, drills and `task tail`.
//!
//! A reader shares no code with its format's writer, so that it cannot repeat the writer's
//! mistakes. Parse errors are discarded because they may quote row values.

use std::borrow::Cow;
use std::fmt::Debug;

use tidewire_shared::Lsn;
use tidewire_shared::documents::spec::TableName;

use crate::values::change::ChangeOperation;

/// WAL records start at multiples of this, even on a 32-bit server.
const WAL_ALIGNMENT: u64 = 4;

/// Parses the records of one format. Its input may come from any producer.
pub trait RecordReader: Debug + Sync {
    /// Parses a record's value. Returns `None` if it is not a row change of this format.
    fn change<'a>(&self, value: &'a [u8]) -> Option<ParsedChange<'a>>;

    /// Returns the name by which records refer to a table with these output names.
    fn table_name(&self, database: &str, name: &TableName) -> String;

    /// Returns the record's ordinal without parsing its rows, if the format has ordinals.
    fn ordinal(&self, _value: &[u8]) -> Option<u64> {
        None
    }

    /// Whether a snapshot or a repair has read the record's row. Its LSN is then one below a
    /// position of the stream, whereas WAL records are aligned.
    fn is_snapshot(&self, value: &[u8]) -> bool {
        let position = self.change(value).and_then(|change| change.position);
        position.is_some_and(|(lsn, _)| lsn % WAL_ALIGNMENT == WAL_ALIGNMENT - 1)
    }

    /// Whether a tombstone may follow a delete.
    fn has_tombstones(&self) -> bool {
        false
    }

    /// Whether a value stands for the deletion of its key.
    fn is_tombstone(&self, _value: &[u8]) -> bool {
        false
    }

    /// Parses the key of a tombstone.
    fn tombstone_key<'a>(&self, _key: &'a [u8]) -> Option<DeliveredColumns<'a>> {
        None
    }

    /// Converts the value of a binary format to text. A text format is displayed as it is.
    fn printable(&self, _value: &[u8]) -> Option<PrintableChange> {
        None
    }
}

/// Column names and values, without the columns that the record does not carry. A value is `None`
/// for NULL. Text is borrowed from the record if it needs no conversion.
pub type DeliveredColumns<'a> = Vec<(Cow<'a, str>, Option<Cow<'a, str>>)>;

/// The commit LSN of a change and its number in the transaction.
pub type ChangePosition = (u64, u64);

/// The change that a record describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedChange<'a> {
    /// The table, as [`RecordReader::table_name`] returns it.
    pub table: Cow<'a, str>,
    /// The operation. A snapshot record is an insert.
    pub operation: ChangeOperation,
    /// The position, if the record has a valid one.
    pub position: Option<ChangePosition>,
    /// The old row.
    pub before: DeliveredColumns<'a>,
    /// The new row.
    pub after: DeliveredColumns<'a>,
}

/// A binary record as text, in its format's own terms. Column values are text that PostgreSQL
/// accepts, in table order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrintableChange {
    /// The format's name for the operation.
    pub operation: String,
    /// `DATABASE.SCHEMA.TABLE`.
    pub table: String,
    /// `COMMIT_LSN@NUMBER`.
    pub position: String,
    /// The old row.
    pub before: DeliveredColumns<'static>,
    /// The new row.
    pub after: DeliveredColumns<'static>,
    /// The statement of a DDL operation.
    pub statement: Option<String>,
}

/// Parses the name of an operation. `names` are the format's names for insert, snapshot record,
/// update, delete and truncate.
pub(super) fn operation(name: &str, names: [&str; 5]) -> Option<ChangeOperation> {
    use ChangeOperation::{Delete, Insert, Truncate, Update};
    let index = names.iter().position(|known| *known == name)?;
    [Insert, Insert, Update, Delete, Truncate].get(index).copied()
}

/// Parses a position such as `0/16B3748@2`.
pub(super) fn position(text: &str, separator: char) -> Option<ChangePosition> {
    let (lsn, number) = text.split_once(separator)?;
    Some((lsn.parse::<Lsn>().ok()?.0, number.parse().ok()?))
}

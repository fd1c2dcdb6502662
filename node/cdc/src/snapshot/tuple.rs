//! Reads keys from pgoutput tuples, and writes tuples.

use tidewire_shared::RowKey;

use crate::values::pgoutput::{TupleColumn, TupleCursor, TupleHeader, TupleKind};

/// Stands for NULL in a [`RowKey`] that consists of the whole row, as for a table without a key.
/// Text cannot contain a NUL byte.
const NULL: &[u8] = b"\0";

/// The old and the new tuple of a row message. A tuple that the message lacks is empty.
#[derive(Debug, Default)]
pub(crate) struct RowImages<'a> {
    old: Vec<TupleColumn<'a>>,
    /// Whether `old` has only the replica identity, and NULL in the other columns.
    old_is_key: bool,
    new: Vec<TupleColumn<'a>>,
}

impl<'a> RowImages<'a> {
    /// Parses the tuples of a row message, or returns `None` if they are malformed.
    pub(crate) fn parse(tuples: &'a [u8]) -> Option<Self> {
        let mut rows = TupleCursor::new(tuples);
        let mut images = Self::default();
        while rows.end().is_err() {
            let TupleHeader { kind, width } = rows.header().ok()?;
            let columns = (0..width).map(|_| rows.column().ok()).collect::<Option<_>>()?;
            match kind {
                TupleKind::New => images.new = columns,
                _ => {
                    images.old = columns;
                    images.old_is_key = kind == TupleKind::OldKey;
                }
            }
        }
        Some(images)
    }

    /// Inserts a column with this value into each tuple that the message has.
    pub(super) fn insert(&mut self, index: usize, value: TupleColumn<'a>) {
        for tuple in [&mut self.old, &mut self.new] {
            if !tuple.is_empty() && index <= tuple.len() {
                tuple.insert(index, value);
            }
        }
    }

    /// Replaces a value of the new row with NULL.
    pub(super) fn set_null(&mut self, index: usize) {
        if let Some(value) = self.new.get_mut(index) {
            *value = TupleColumn::Null;
        }
    }

    /// The key before the change, or `None` if it was not sent. An update without an old row has
    /// kept its key. No `columns` means the whole row.
    pub(crate) fn old_key(&self, columns: &[usize]) -> Option<RowKey> {
        if columns.is_empty() && (self.old.is_empty() || self.old_is_key) {
            return None;
        }
        if self.old.is_empty() {
            return self.new_key(columns);
        }
        key(columns, self.old.len(), |index| self.old.get(index).copied())
    }

    /// The key after the change, or `None` if it was not sent. No `columns` means the whole row.
    pub(crate) fn new_key(&self, columns: &[usize]) -> Option<RowKey> {
        key(columns, self.new.len(), |index| self.new_value(index))
    }

    /// Whether the new row has a TOAST value that neither tuple contains.
    pub(super) fn is_missing_a_value(&self) -> bool {
        (0..self.new.len()).any(|index| self.new_value(index).is_none())
    }

    /// Returns the tuple `row` with the values that this update carries.
    pub(super) fn overwrite(&self, row: &[u8]) -> Option<Vec<u8>> {
        let row = RowImages::parse(row)?;
        let values = row.new.iter().enumerate().map(|(index, before)| {
            match self.new_value(index).unwrap_or(*before) {
                TupleColumn::Text(text) => Some(text),
                _ => None,
            }
        });
        let mut tuple = Vec::new();
        write(&mut tuple, values);
        Some(tuple)
    }

    /// Returns the tuple of a delete of the old row.
    pub(crate) fn old_tuple(&self) -> Vec<u8> {
        partial(if self.old_is_key { b'K' } else { b'O' }, self.old.iter().copied().map(sent_value))
    }

    /// Returns the tuple of an insert of the new row.
    pub(crate) fn new_tuple(&self) -> Vec<u8> {
        partial(b'N', (0..self.new.len()).map(|index| sent_value(self.new_value(index)?)))
    }

    /// Whether the change sends no value for a column of the new row.
    pub(crate) fn leaves_unchanged(&self, index: usize) -> bool {
        self.new.get(index) == Some(&TupleColumn::Unchanged)
    }

    /// Returns a value of the new row, or `None` if neither tuple contains it.
    pub(crate) fn new_value(&self, index: usize) -> Option<TupleColumn<'a>> {
        match self.new.get(index)? {
            TupleColumn::Unchanged => {
                self.old.get(index).copied().filter(|old| matches!(old, TupleColumn::Text(_)))
            }
            sent => Some(*sent),
        }
    }
}

/// Collects the values of `columns`, or of all `width` columns if the list is empty. Returns `None`
/// if one was not sent.
fn key<'a>(
    columns: &[usize],
    width: usize,
    value: impl Fn(usize) -> Option<TupleColumn<'a>>,
) -> Option<RowKey> {
    // Key columns are NOT NULL, so NULL in one of them stands for a value that was not sent.
    let text = |index| match value(index)? {
        TupleColumn::Text(text) => Some(text.to_vec()),
        TupleColumn::Null if columns.is_empty() => Some(NULL.to_vec()),
        _ => None,
    };
    let values: Option<Vec<_>> = match columns {
        [] => (0..width).map(text).collect(),
        _ => columns.iter().copied().map(text).collect(),
    };
    values.map(RowKey)
}

/// Appends a new-row tuple. `None` is NULL.
#[inline]
pub(super) fn write<'a>(
    out: &mut Vec<u8>,
    values: impl ExactSizeIterator<Item = Option<&'a [u8]>>,
) {
    // A table has at most 1,600 columns, and a value at most 1 GiB.
    out.push(b'N');
    out.extend_from_slice(&u16::try_from(values.len()).unwrap_or(u16::MAX).to_be_bytes());
    values.for_each(|value| write_value(out, value));
}

/// Converts a column to a value for [`partial`]: `Some(None)` for NULL, and `None` if it is
/// unknown.
fn sent_value(column: TupleColumn<'_>) -> Option<Option<&[u8]>> {
    match column {
        TupleColumn::Text(text) => Some(Some(text)),
        TupleColumn::Null => Some(None),
        TupleColumn::Unchanged | TupleColumn::Binary(_) => None,
    }
}

/// Returns a tuple of this `kind`. In `values`, `None` is a value that is not known, and
/// `Some(None)` is NULL.
pub(super) fn partial<'a>(
    kind: u8,
    values: impl ExactSizeIterator<Item = Option<Option<&'a [u8]>>>,
) -> Vec<u8> {
    let mut out = vec![kind];
    out.extend_from_slice(&u16::try_from(values.len()).unwrap_or(u16::MAX).to_be_bytes());
    for value in values {
        match value {
            Some(value) => write_value(&mut out, value),
            None => out.push(b'u'),
        }
    }
    out
}

/// Appends a value in the tuple format of pgoutput: `n` for NULL, or `t`, the length and the text.
#[inline]
pub(crate) fn write_value(out: &mut Vec<u8>, value: Option<&[u8]>) {
    let Some(text) = value else { return out.push(b'n') };
    let [a, b, c, d] = u32::try_from(text.len()).unwrap_or(u32::MAX).to_be_bytes();
    out.extend_from_slice(&[b't', a, b, c, d]);
    out.extend_from_slice(text);
}

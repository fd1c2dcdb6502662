//! Writes columns as a JSON object with string values, for record keys, dead letters and the
//! formats without typed values.

use super::json;
use crate::stream::batch::RowImage;
use crate::tables::relation::Relation;
use crate::values::change::ColumnValue;

/// Each column's index in row images and its serialized `"name":` prefix.
#[derive(Debug)]
pub(crate) struct JsonColumns(Vec<(usize, Vec<u8>)>);

impl JsonColumns {
    pub(crate) fn new<'a>(names: impl Iterator<Item = (usize, &'a String)>) -> Self {
        Self(names.map(|(index, name)| (index, [&*quoted(name), b":"].concat())).collect())
    }

    /// All columns, under their output names.
    pub(crate) fn all(relation: &Relation) -> Self {
        Self::new(relation.columns.iter().map(|column| &column.out_name).enumerate())
    }

    /// The key columns in key order, under their output names.
    pub(crate) fn key(relation: &Relation) -> Self {
        Self::new(relation.key.iter().map(|index| (*index, &relation.columns[*index].out_name)))
    }

    /// Each `"name":` prefix.
    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|(_, name)| name.as_slice())
    }

    /// Writes an object without the columns that are missing.
    #[inline]
    pub(crate) fn write<'a>(&self, out: &mut Vec<u8>, value: impl Fn(usize) -> ColumnValue<'a>) {
        out.push(b'{');
        let mut first = true;
        for (index, name) in &self.0 {
            let value = value(*index);
            if value == ColumnValue::Missing {
                continue;
            }
            if !std::mem::take(&mut first) {
                out.push(b',');
            }
            out.extend_from_slice(name);
            match value {
                ColumnValue::Text(text) => json::string(out, text),
                ColumnValue::Null | ColumnValue::Missing => out.extend_from_slice(b"null"),
            }
        }
        out.push(b'}');
    }

    /// Writes an object of the values in `image` that differ from those in `other`.
    #[inline]
    pub(crate) fn write_changed(
        &self,
        out: &mut Vec<u8>,
        image: RowImage<'_>,
        other: RowImage<'_>,
    ) {
        self.write(out, |index| match image.value(index) {
            same if same == other.value(index) => ColumnValue::Missing,
            changed => changed,
        });
    }

    /// Writes an object, or nothing if there are no columns. Returns whether it wrote one.
    #[inline]
    pub(crate) fn write_key(&self, out: &mut Vec<u8>, image: RowImage<'_>) -> bool {
        if !self.0.is_empty() {
            self.write(out, |index| image.value(index));
        }
        !self.0.is_empty()
    }
}

/// `text` as a JSON string.
pub(crate) fn quoted(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    json::string(&mut out, text.as_bytes());
    out
}

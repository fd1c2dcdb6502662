//! The output formats (docs/formats/README.md) and the traits that they implement.
//!
//! Each format has a writer ([`RecordFormat`]) and a reader ([`RecordReader`]). Partitioning, split
//! updates, size limits and dead letters are common to all formats. See
//! docs/development/adding-a-format.md.

mod canal_json;
mod debezium;
mod dts_avro;
mod json_row;
pub mod reader;
mod shareplex_json;

use std::fmt::Debug;

pub(super) use canal_json::CanalJson;
pub(super) use debezium::DebeziumJson;
pub use debezium::avro_reader::AvroReader;
pub use debezium::connect::{RegistrySubject, SchemaRequest};
pub(crate) use debezium::fields;
pub(super) use dts_avro::DtsAvro;
pub(super) use shareplex_json::ShareplexJson;
use tidewire_shared::documents::spec::{Format, FormatKind};

use self::reader::RecordReader;
use super::columns::JsonColumns;
use super::marker::MarkerRecord;
use super::record::EncodedHeaders;
use super::rejection::RowRejection;
use super::row::OutputRow;
use crate::tables::relation::{Relation, RelationColumn};
use crate::values::change::Transaction;
use crate::values::data_type::LogicalType;

/// Returns the reader for records of `format`.
#[must_use]
pub fn reader_for(format: FormatKind) -> &'static dyn RecordReader {
    match format {
        FormatKind::DtsAvro => &dts_avro::reader::DtsReader,
        FormatKind::ShareplexJson => &shareplex_json::reader::SharePlexReader,
        FormatKind::CanalJson => &canal_json::reader::CanalReader,
        FormatKind::DebeziumJson => &debezium::reader::DebeziumReader,
    }
}

/// Returns the reader for the flattened rows of `debezium_json`, which do not name their table.
pub(crate) fn flattened_reader() -> &'static dyn RecordReader {
    &debezium::reader::FlattenedReader
}

/// Returns the name under which records of `format` carry the output column `name`.
pub(crate) fn column_name(format: &Format, name: &str) -> String {
    debezium::field_name(&format.debezium, name)
}

/// Converts a value of `column`, as the format's reader returns it, to text that PostgreSQL
/// accepts. Returns `None` if the format's encoding cannot be reversed.
#[must_use]
pub fn source_text(format: &Format, column: &RelationColumn, value: &str) -> Option<String> {
    match format.kind {
        FormatKind::DebeziumJson => {
            debezium::source_text::source_text(column, &format.debezium, value)
        }
        // Oracle types accept only the offset that the server prints.
        FormatKind::DtsAvro if column.logical_type() == LogicalType::TimestampTz => {
            Some(value.replace("+00:00", "+00"))
        }
        FormatKind::DtsAvro | FormatKind::ShareplexJson | FormatKind::CanalJson => {
            Some(value.to_owned())
        }
    }
}

/// Serializes records. The methods that take a [`OutputRow`] append to `out` and must not allocate,
/// so a format prepares what it can for each table, batch and transaction.
pub(crate) trait RecordFormat: Debug + Send + 'static {
    /// The precomputed encoding of one table.
    type Plan: Debug + Send + Sync;

    /// Whether records contain [`Transaction::size`].
    const NEEDS_TRANSACTION_SIZE: bool = false;

    /// Whether a change of the record key splits an update even if the partition stays the same.
    const SPLITS_ON_KEY_CHANGE: bool = false;

    /// Whether snapshot rows are [marked](OutputRow::marked) by default, because the format's usual
    /// readers accept the marker.
    const MARKS_SNAPSHOTS: bool = false;

    /// Prepares a table of `database`. Called again whenever the table's schema changes.
    fn plan(&self, database: &str, relation: &Relation) -> Self::Plan;

    /// Called before each batch, with the current time in Unix microseconds.
    fn begin_batch(&mut self, now_us: i64);

    /// Called before a transaction's first row in each batch.
    fn begin_transaction(&mut self, transaction: &Transaction);

    /// Decides whether the row gets a record, and whether that has a value.
    #[inline]
    fn disposition(&self, _plan: &Self::Plan, _row: &OutputRow<'_>) -> RowDisposition {
        RowDisposition::Value
    }

    /// Writes the record's value.
    fn write_value(
        &mut self,
        out: &mut Vec<u8>,
        plan: &Self::Plan,
        row: &OutputRow<'_>,
    ) -> Result<(), RowRejection>;

    /// Writes the record's key, and returns whether it has one. The default is an object with
    /// string values, such as `{"id":"42"}`.
    #[inline]
    fn write_key(
        &mut self,
        out: &mut Vec<u8>,
        _plan: &Self::Plan,
        key: &JsonColumns,
        row: &OutputRow<'_>,
    ) -> Result<bool, RowRejection> {
        Ok(key.write_key(out, row.image()))
    }

    /// Adds the headers of the record, or of the tombstone after it. By default there are none.
    #[inline]
    fn write_headers(
        &mut self,
        _out: &mut EncodedHeaders,
        _plan: &Self::Plan,
        _row: &OutputRow<'_>,
        _is_tombstone: bool,
    ) -> Result<(), RowRejection> {
        Ok(())
    }

    /// Whether a tombstone follows each delete.
    fn has_tombstones(&self) -> bool {
        false
    }

    /// Writes the key or the value of a marker, for a format whose options ask for markers.
    fn write_marker(
        &mut self,
        _out: &mut Vec<u8>,
        _marker: &MarkerRecord<'_>,
        _subject: RegistrySubject,
    ) -> Result<(), RowRejection> {
        Err(RowRejection::UnknownTopic)
    }

    /// Receives the ID of a schema that the format has asked for.
    fn provide_schema(&mut self, _request: &SchemaRequest, _id: u32) {}

    /// Takes the warnings about values that records have lost.
    fn take_warnings(&mut self) -> Vec<String> {
        Vec::new()
    }
}

/// What a row becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowDisposition {
    /// A record with a value.
    Value,
    /// A record whose value is null.
    Null,
    /// No record, apart from the tombstone after a delete.
    Omit,
}

/// A value that is invalid for its column's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InvalidValue {
    /// The column's index.
    pub(crate) index: usize,
    /// A description of the expected value, for the error message.
    pub(crate) expected: &'static str,
}

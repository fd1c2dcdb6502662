//! Parses DTS Avro records with the published schema and the `apache_avro` library.
//!
//! That is too slow for every record of a verification. It therefore uses [`super::in_place`], and
//! checks a sample of the results against the library's.

use std::sync::LazyLock;

use apache_avro::Schema;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value;
use tidewire_shared::documents::spec::TableName;

use super::in_place::{self, DtsDateTime, bytea_text, float_text};
use crate::encode::format::reader::{
    self, DeliveredColumns, ParsedChange, PrintableChange, RecordReader,
};

/// Limits what a length prefix in another producer's record can make the reader allocate. A record
/// with a larger column is unreadable.
const ALLOCATION_BYTES_MAX: usize = 16 << 20;

/// The interval, in records, at which `apache_avro` also parses a record. The interval is prime, so
/// that a regular workload does not always have the same rows sampled.
const SAMPLE_INTERVAL: u64 = 251;

/// The published schema: a union of named types, the last of which is `Record`.
static SCHEMA: LazyLock<Option<Schema>> =
    LazyLock::new(|| Schema::parse_str(include_str!("../../../../schemas/Record.avsc")).ok());

static DATUM_READER: LazyLock<Option<GenericDatumReader<'static>>> = LazyLock::new(|| {
    apache_avro::util::max_allocation_bytes(ALLOCATION_BYTES_MAX);
    let Schema::Union(types) = SCHEMA.as_ref()? else { return None };
    let builder = GenericDatumReader::builder(types.variants().last()?);
    builder.writer_schemata(types.variants().iter().collect()).ok()?.build().ok()
});

#[derive(Debug)]
pub(crate) struct DtsReader;

impl RecordReader for DtsReader {
    fn change<'a>(&self, value: &'a [u8]) -> Option<ParsedChange<'a>> {
        let change = in_place::change(value)?;
        let is_sampled = value.len() <= ALLOCATION_BYTES_MAX
            && self.ordinal(value).is_none_or(|ordinal| ordinal % SAMPLE_INTERVAL == 1);
        (!is_sampled || self.printable(value).and_then(row_change)? == change).then_some(change)
    }

    fn table_name(&self, database: &str, name: &TableName) -> String {
        [database, &name.schema, &name.table].map(|part| part.replace('.', "\\u002E")).join(".")
    }

    /// Reads the record's ID, a zigzag varint that follows the version 0 at the start of the
    /// record.
    fn ordinal(&self, value: &[u8]) -> Option<u64> {
        let id = value.strip_prefix(&[0])?;
        let last = id.iter().take(10).position(|byte| byte & 0x80 == 0)?;
        Some(id[..=last].iter().rfold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7f)) >> 1)
    }

    fn printable(&self, mut value: &[u8]) -> Option<PrintableChange> {
        let record = DATUM_READER.as_ref()?.read_value(&mut value).ok()?;
        value.is_empty().then_some(PrintableChange {
            operation: text(&record, "operation")?,
            table: text(&record, "objectName")?,
            position: text(&record, "sourcePosition")?,
            before: row(&record, "beforeImages")?,
            after: row(&record, "afterImages")?,
            statement: text(&record, "afterImages"),
        })
    }
}

fn row_change(change: PrintableChange) -> Option<ParsedChange<'static>> {
    let PrintableChange { operation, table, position, before, after, .. } = change;
    let operation = reader::operation(&operation, ["INSERT", "INIT", "UPDATE", "DELETE", "DDL"])?;
    let position = reader::position(&position, '@');
    Some(ParsedChange { table: table.into(), operation, position, before, after })
}

fn row(record: &Value, image: &str) -> Option<DeliveredColumns<'static>> {
    let Value::Array(values) = field(record, image)? else { return Some(DeliveredColumns::new()) };
    let Value::Array(columns) = field(record, "fields")? else { return None };
    let mut row = DeliveredColumns::new();
    for (column, value) in columns.iter().zip(values) {
        let value = match branch(value) {
            Value::Enum(_, symbol) if symbol == "NONE" => continue,
            Value::Null => None,
            value => Some(column_text(value)?.into()),
        };
        row.push((text(column, "name")?.into(), value));
    }
    (columns.len() == values.len()).then_some(row)
}

fn column_text(column: &Value) -> Option<String> {
    // `DateTime` is the only column type without a `value` field that the encoder writes.
    let Some(value) = field(column, "value") else { return date_time(column) };
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Double(number) => Some(float_text(*number)),
        Value::Bytes(bytes) if text(column, "type").as_deref() == Some("BYTEA") => {
            Some(bytea_text(bytes))
        }
        Value::Bytes(bytes) => String::from_utf8(bytes.clone()).ok(),
        _ => Some(date_time(value)? + text(column, "timezone")?.as_str()),
    }
}

/// Formats a date, a time or both.
fn date_time(value: &Value) -> Option<String> {
    let names = ["year", "month", "day", "hour", "minute", "second", "millis"];
    let parts = names.map(|name| match field(value, name)? {
        Value::Int(number) => Some(*number),
        _ => None,
    });
    DtsDateTime(parts).text()
}

fn text(record: &Value, name: &str) -> Option<String> {
    match field(record, name)? {
        Value::String(text) | Value::Enum(_, text) => Some(text.clone()),
        _ => None,
    }
}

fn field<'v>(record: &'v Value, name: &str) -> Option<&'v Value> {
    let Value::Record(fields) = record else { return None };
    fields.iter().find(|(field, _)| field == name).map(|(_, value)| branch(value))
}

fn branch(value: &Value) -> &Value {
    match value {
        Value::Union(_, inner) => inner,
        other => other,
    }
}

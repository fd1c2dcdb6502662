//! Parses Debezium JSON records, with or without embedded schemas.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use tidewire_shared::documents::spec::TableName;

use crate::encode::format::json_row::{self, JsonRow};
use crate::encode::format::reader::{
    self, ChangePosition, DeliveredColumns, ParsedChange, RecordReader,
};
use crate::values::change::ChangeOperation;

/// The forms in which a record marks an unchanged TOAST value, depending on the column type.
static UNAVAILABLE: LazyLock<[String; 8]> = LazyLock::new(|| {
    let marker = "__debezium_unavailable_value";
    [
        marker.to_owned(),
        STANDARD.encode(marker),
        json!({marker: marker}).to_string(),
        json!([marker]).to_string(),
        json!([STANDARD.encode(marker)]).to_string(),
        json!(marker.bytes().map(f64::from).collect::<Vec<_>>()).to_string(),
        json!(marker.as_bytes()).to_string(),
        json!(["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]).to_string(),
    ]
});

#[derive(Deserialize)]
struct Envelope<'a> {
    /// Holds the other fields if the record has a schema.
    payload: Option<Box<Envelope<'a>>>,
    before: Option<JsonRow<'a>>,
    after: Option<JsonRow<'a>>,
    source: Option<Source<'a>>,
    #[serde(borrow)]
    op: Option<&'a str>,
}

#[derive(Deserialize)]
struct Source<'a> {
    #[serde(borrow)]
    db: Cow<'a, str>,
    #[serde(borrow)]
    schema: Cow<'a, str>,
    #[serde(borrow)]
    table: Cow<'a, str>,
    sequence: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WithSchema<'a> {
    #[serde(rename = "schema")]
    _schema: BTreeMap<String, IgnoredAny>,
    #[serde(borrow)]
    payload: Option<JsonRow<'a>>,
}

#[derive(Debug)]
pub(crate) struct DebeziumReader;

impl RecordReader for DebeziumReader {
    fn change<'a>(&self, value: &'a [u8]) -> Option<ParsedChange<'a>> {
        let mut outer: Envelope<'a> = json_row::parse(value)?;
        let envelope = outer.payload.take().map_or(outer, |payload| *payload);
        let Source { db, schema, table, sequence } = envelope.source?;
        Some(ParsedChange {
            table: [db, schema, table].join(".").into(),
            operation: reader::operation(envelope.op?, ["c", "r", "u", "d", "t"])?,
            position: sequence.as_deref().and_then(parse_sequence),
            before: available_columns(envelope.before),
            after: available_columns(envelope.after),
        })
    }

    fn table_name(&self, database: &str, name: &TableName) -> String {
        format!("{database}.{name}")
    }

    fn is_snapshot(&self, value: &[u8]) -> bool {
        let record: serde_json::Value = serde_json::from_slice(value).unwrap_or_default();
        let envelope = record.get("payload").unwrap_or(&record);
        envelope["source"]["snapshot"].as_str().is_some_and(|snapshot| snapshot != "false")
    }

    fn has_tombstones(&self) -> bool {
        true
    }

    fn tombstone_key<'a>(&self, key: &'a [u8]) -> Option<DeliveredColumns<'a>> {
        payload(key)?.map(|row| row.0)
    }
}

/// Reads flattened rows. Each is an update of the topic's only table, or a delete.
#[derive(Debug)]
pub(crate) struct FlattenedReader;

impl RecordReader for FlattenedReader {
    fn change<'a>(&self, value: &'a [u8]) -> Option<ParsedChange<'a>> {
        let row = payload(value)??;
        let is_deleted = row.0.contains(&("__deleted".into(), Some("true".into())));
        let (operation, before, after) = if is_deleted {
            (ChangeOperation::Delete, available_columns(Some(row)), DeliveredColumns::new())
        } else {
            (ChangeOperation::Update, DeliveredColumns::new(), available_columns(Some(row)))
        };
        Some(ParsedChange { table: Cow::default(), operation, position: None, before, after })
    }

    fn table_name(&self, _database: &str, _name: &TableName) -> String {
        String::new()
    }

    fn is_tombstone(&self, value: &[u8]) -> bool {
        value.trim_ascii_end().strip_suffix(b"}").unwrap_or(value).ends_with(b"null")
            && payload(value) == Some(None)
    }

    fn tombstone_key<'a>(&self, key: &'a [u8]) -> Option<DeliveredColumns<'a>> {
        DebeziumReader.tombstone_key(key)
    }
}

/// Parses an object or null, with or without a schema. Returns `Some(None)` for null, and `None`
/// for anything else that is not an object.
fn payload(json: &[u8]) -> Option<Option<JsonRow<'_>>> {
    let payload = json_row::parse(json).map(|envelope: WithSchema<'_>| envelope.payload);
    payload.or_else(|| json_row::parse(json))
}

/// Returns the columns of a row, except for those that have the marker of an unchanged TOAST value.
fn available_columns(image: Option<JsonRow<'_>>) -> DeliveredColumns<'_> {
    let mut row = image.unwrap_or_default().0;
    row.retain(|(_, value)| !value.as_deref().is_some_and(is_unavailable_marker));
    row
}

fn is_unavailable_marker(text: &str) -> bool {
    UNAVAILABLE.iter().any(|marker| marker == text)
}

/// Parses `source.sequence`, which is a JSON array in a string.
fn parse_sequence(sequence: &str) -> Option<ChangePosition> {
    let (lsn, number): (Option<&str>, &str) = serde_json::from_str(sequence).ok()?;
    Some((lsn.unwrap_or("0").parse().ok()?, number.parse().ok()?))
}

//! Parses Debezium JSON records, with or without embedded schemas.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};
use tidewire_shared::spec::TableName;

use crate::cdc::change::Operation;
use crate::cdc::encode::format::reader::{self, JsonObject, RecordReader, Row, RowChange};

/// The forms in which a record marks an unchanged TOAST value, depending on the column type.
static UNAVAILABLE: LazyLock<[Value; 9]> = LazyLock::new(|| {
    let marker = "__debezium_unavailable_value";
    let hstore = json!({marker: marker});
    [
        json!(marker),
        json!(STANDARD.encode(marker)),
        json!(hstore.to_string()),
        hstore,
        json!([marker]),
        json!([STANDARD.encode(marker)]),
        json!(Vec::from_iter(marker.bytes().map(f64::from))),
        json!(marker.as_bytes()),
        json!(["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]),
    ]
});

#[derive(Deserialize)]
struct Envelope {
    /// Holds the other fields if the record has a schema.
    payload: Option<Box<Envelope>>,
    before: Option<JsonObject>,
    after: Option<JsonObject>,
    source: Option<Source>,
    op: Option<String>,
}

#[derive(Deserialize)]
struct Source {
    db: String,
    schema: String,
    table: String,
    sequence: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WithSchema {
    #[serde(rename = "schema")]
    _schema: JsonObject,
    payload: Option<JsonObject>,
}

#[derive(Debug)]
pub(crate) struct Reader;

impl RecordReader for Reader {
    fn change(&self, value: &[u8]) -> Option<RowChange> {
        let mut outer: Envelope = serde_json::from_slice(value).ok()?;
        let envelope = outer.payload.take().map_or(outer, |payload| *payload);
        let Source { db, schema, table, sequence } = envelope.source?;
        let position = || {
            let (lsn, number): (Option<&str>, &str) =
                serde_json::from_str(sequence.as_deref()?).ok()?;
            Some((lsn.unwrap_or("0").parse().ok()?, number.parse().ok()?))
        };

        Some(RowChange {
            table: format!("{db}.{schema}.{table}"),
            operation: reader::operation(&envelope.op?, ["c", "r", "u", "d", "t"])?,
            position: position(),
            before: carried(envelope.before),
            after: carried(envelope.after),
        })
    }

    fn table_name(&self, database: &str, name: &TableName) -> String {
        format!("{database}.{name}")
    }

    fn has_tombstones(&self) -> bool {
        true
    }

    fn tombstone_key(&self, key: &[u8]) -> Option<Row> {
        payload(key)?.map(reader::json_row)
    }
}

/// Reads flattened rows. Each is an update of the topic's only table, or a delete.
#[derive(Debug)]
pub(crate) struct FlattenedReader;

impl RecordReader for FlattenedReader {
    fn change(&self, value: &[u8]) -> Option<RowChange> {
        let row = payload(value)??;
        let (operation, before, after) = match row.get("__deleted").is_some_and(|it| it == "true") {
            true => (Operation::Delete, carried(Some(row)), Row::new()),
            false => (Operation::Update, Row::new(), carried(Some(row))),
        };
        Some(RowChange { table: String::new(), operation, position: None, before, after })
    }

    fn table_name(&self, _database: &str, _name: &TableName) -> String {
        String::new()
    }

    fn is_tombstone(&self, value: &[u8]) -> bool {
        value.trim_ascii_end().strip_suffix(b"}").unwrap_or(value).ends_with(b"null")
            && payload(value) == Some(None)
    }

    fn tombstone_key(&self, key: &[u8]) -> Option<Row> {
        Reader.tombstone_key(key)
    }
}

/// Parses an object or null, with or without a schema.
fn payload(json: &[u8]) -> Option<Option<JsonObject>> {
    let payload = serde_json::from_slice(json).map(|it: WithSchema| it.payload);
    payload.or_else(|_| serde_json::from_slice(json)).ok()
}

fn carried(image: Option<JsonObject>) -> Row {
    reader::json_row(image.into_iter().flatten().filter(|(_, value)| !UNAVAILABLE.contains(value)))
}

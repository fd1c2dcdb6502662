//! Parses Debezium JSON records, with or without embedded schemas.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cdc::encode::format::reader::{self, JsonObject, RecordReader, Row, RowChange};
use crate::cdc::schema::Relation;

/// The forms in which a record marks an unchanged TOAST value, depending on the column type.
static UNAVAILABLE: LazyLock<[Value; 7]> = LazyLock::new(|| {
    let marker = "__debezium_unavailable_value";
    let hstore = json!({marker: marker});
    [
        json!(marker),
        json!(STANDARD.encode(marker)),
        json!(hstore.to_string()),
        hstore,
        json!([marker]),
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
struct KeyWithSchema {
    #[serde(rename = "schema")]
    _schema: JsonObject,
    payload: JsonObject,
}

#[derive(Debug)]
pub(crate) struct Reader;

impl RecordReader for Reader {
    fn change(&self, value: &[u8]) -> Option<RowChange> {
        let mut outer: Envelope = serde_json::from_slice(value).ok()?;
        let envelope = outer.payload.take().map_or(outer, |payload| *payload);
        let Source { db, schema, table, sequence } = envelope.source?;
        let position = || {
            let [lsn, number]: [&str; 2] = serde_json::from_str(sequence.as_deref()?).ok()?;
            Some((lsn.parse().ok()?, number.parse().ok()?))
        };
        let carried = |image: Option<JsonObject>| {
            let columns = image.into_iter().flatten();
            reader::json_row(columns.filter(|(_, value)| !UNAVAILABLE.contains(value)))
        };
        Some(RowChange {
            table: format!("{db}.{schema}.{table}"),
            operation: reader::operation(&envelope.op?, ["c", "r", "u", "d", "t"])?,
            position: position(),
            before: carried(envelope.before),
            after: carried(envelope.after),
        })
    }

    fn table_name(&self, database: &str, relation: &Relation) -> String {
        format!("{}.{}", relation.database(database), relation.out_name)
    }

    fn has_tombstones(&self) -> bool {
        true
    }

    fn tombstone_key(&self, key: &[u8]) -> Option<Row> {
        let payload = serde_json::from_slice(key).map(|key: KeyWithSchema| key.payload);
        payload.or_else(|_| serde_json::from_slice(key)).ok().map(reader::json_row)
    }
}

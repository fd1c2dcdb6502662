//! Parses a record of any format into its table, operation and column values. Parse errors are
//! discarded because they may quote row values.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};
use tidewire_shared::Lsn;
use tidewire_shared::spec::FormatKind;

use crate::cdc::avro_reader::{self, Row};
use crate::cdc::change::Operation;
use crate::cdc::schema::Relation;

/// The commit LSN of a change and its number in the transaction.
pub(super) type Position = (u64, u64);

type Object = BTreeMap<String, Value>;

/// The contents of a record's value. Its rows omit the columns that the record does not carry.
pub(super) struct Change {
    /// The table, as [`table_name`] returns it.
    pub(super) table: String,
    /// A snapshot record is an insert.
    pub(super) operation: Operation,
    pub(super) position: Option<Position>,
    pub(super) before: Row,
    pub(super) after: Row,
}

/// Returns `None` if the value is not a record of this format.
pub(super) fn change(format: FormatKind, value: &[u8]) -> Option<Change> {
    match format {
        FormatKind::DtsAvro => dts_avro(value),
        FormatKind::ShareplexJson => shareplex_json(value),
        FormatKind::CanalJson => canal_json(value),
        FormatKind::DebeziumJson => debezium_json(value),
    }
}

/// Returns the name by which records of this format refer to a table.
pub(super) fn table_name(format: FormatKind, database: &str, relation: &Relation) -> String {
    let (database, name) = (relation.database(database), &relation.out_name);
    match format {
        FormatKind::DtsAvro => {
            [database, &name.schema, &name.table].map(|part| part.replace('.', "\\u002E")).join(".")
        }
        FormatKind::ShareplexJson => name.to_string(),
        FormatKind::CanalJson if name.schema == "public" => format!("{database}.{}", name.table),
        FormatKind::CanalJson | FormatKind::DebeziumJson => format!("{database}.{name}"),
    }
}

/// Returns the key columns of a `debezium_json` tombstone.
pub(super) fn tombstone_key(key: &[u8]) -> Option<Row> {
    #[derive(Deserialize)]
    struct WithSchema {
        #[serde(rename = "schema")]
        _schema: Object,
        payload: Object,
    }
    let wrapped = serde_json::from_slice(key).map(|key: WithSchema| key.payload);
    wrapped.or_else(|_| serde_json::from_slice(key)).ok().map(row)
}

fn dts_avro(value: &[u8]) -> Option<Change> {
    let record = avro_reader::read(value)?;
    Some(Change {
        table: record.table,
        operation: operation(&record.operation, ["INSERT", "INIT", "UPDATE", "DELETE", "DDL"])?,
        position: position(&record.position, '@'),
        before: record.before,
        after: record.after,
    })
}

fn shareplex_json(value: &[u8]) -> Option<Change> {
    #[derive(Deserialize)]
    struct Record {
        meta: Meta,
        data: Object,
        key: Option<Object>,
    }
    #[derive(Deserialize)]
    struct Meta {
        op: String,
        rowid: String,
        table: String,
    }
    let Record { meta, data, key } = serde_json::from_slice(value).ok()?;
    let operation = operation(&meta.op, ["ins", "ins", "upd", "del", "trunc"])?;
    let (before, after) = images(operation, data, key.unwrap_or_default());
    let position = position(&meta.rowid, '.');
    Some(Change { table: meta.table, operation, position, before, after })
}

fn canal_json(value: &[u8]) -> Option<Change> {
    #[derive(Deserialize)]
    struct Record {
        database: String,
        table: String,
        r#type: String,
        data: Option<[Object; 1]>,
        old: Option<[Object; 1]>,
        gtid: String,
    }
    let record: Record = serde_json::from_slice(value).ok()?;
    let operation = operation(&record.r#type, ["INSERT", "INIT", "UPDATE", "DELETE", "TRUNCATE"])?;
    let ([data], [old]) = (record.data.unwrap_or_default(), record.old.unwrap_or_default());
    let (before, after) = images(operation, data, old);
    let table = format!("{}.{}", record.database, record.table);
    Some(Change { table, operation, position: position(&record.gtid, '@'), before, after })
}

fn debezium_json(value: &[u8]) -> Option<Change> {
    #[derive(Deserialize)]
    struct Envelope {
        /// Holds the other fields if the record has a schema.
        payload: Option<Box<Envelope>>,
        before: Option<Object>,
        after: Option<Object>,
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
    let mut outer: Envelope = serde_json::from_slice(value).ok()?;
    let envelope = outer.payload.take().map_or(outer, |payload| *payload);
    let Source { db, schema, table, sequence } = envelope.source?;
    let position = || {
        let [lsn, number]: [&str; 2] = serde_json::from_str(sequence.as_deref()?).ok()?;
        Some((lsn.parse().ok()?, number.parse().ok()?))
    };
    let carried = |image: Option<Object>| {
        let columns = image.into_iter().flatten();
        row(columns.filter(|(_, value)| !UNAVAILABLE.contains(value)))
    };
    Some(Change {
        table: format!("{db}.{schema}.{table}"),
        operation: operation(&envelope.op?, ["c", "r", "u", "d", "t"])?,
        position: position(),
        before: carried(envelope.before),
        after: carried(envelope.after),
    })
}

/// The forms in which `debezium_json` marks an unchanged TOAST value, depending on the column type.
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

/// `names` are the format's names for insert, snapshot record, update, delete and truncate.
fn operation(name: &str, names: [&str; 5]) -> Option<Operation> {
    use Operation::{Delete, Insert, Truncate, Update};
    let index = names.iter().position(|known| *known == name)?;
    [Insert, Insert, Update, Delete, Truncate].get(index).copied()
}

fn position(text: &str, separator: char) -> Option<Position> {
    let (lsn, number) = text.split_once(separator)?;
    Some((lsn.parse::<Lsn>().ok()?.0, number.parse().ok()?))
}

/// Returns the old and the new row of a format whose `data` is the old row of a delete.
fn images(operation: Operation, data: Object, old: Object) -> (Row, Row) {
    match operation {
        Operation::Delete => (row(data), Row::new()),
        _ => (row(old), row(data)),
    }
}

fn row(columns: impl IntoIterator<Item = (String, Value)>) -> Row {
    let text = |value| match value {
        Value::Null => None,
        Value::String(text) => Some(text),
        other => Some(other.to_string()),
    };
    columns.into_iter().map(|(name, value)| (name, text(value))).collect()
}

//! Parses SharePlex JSON records.

use serde::Deserialize;
use tidewire_shared::spec::TableName;

use crate::cdc::encode::format::reader::{self, JsonObject, RecordReader, RowChange};

#[derive(Deserialize)]
struct Record {
    meta: Meta,
    data: JsonObject,
    key: Option<JsonObject>,
}

#[derive(Deserialize)]
struct Meta {
    op: String,
    rowid: String,
    table: String,
}

#[derive(Debug)]
pub(crate) struct Reader;

impl RecordReader for Reader {
    fn change(&self, value: &[u8]) -> Option<RowChange> {
        let Record { meta, data, key } = serde_json::from_slice(value).ok()?;
        let operation = reader::operation(&meta.op, ["ins", "ins", "upd", "del", "trunc"])?;
        let (before, after) = reader::json_images(operation, data, key.unwrap_or_default());
        let position = reader::position(&meta.rowid, '.');
        Some(RowChange { table: meta.table, operation, position, before, after })
    }

    fn table_name(&self, _database: &str, name: &TableName) -> String {
        name.to_string()
    }
}

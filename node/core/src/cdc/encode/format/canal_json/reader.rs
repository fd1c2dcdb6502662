//! Parses Canal flat messages.

use serde::Deserialize;
use tidewire_shared::spec::TableName;

use crate::cdc::encode::format::reader::{self, JsonObject, RecordReader, RowChange};

#[derive(Deserialize)]
struct Record {
    database: String,
    table: String,
    r#type: String,
    data: Option<[JsonObject; 1]>,
    old: Option<[JsonObject; 1]>,
    gtid: String,
}

#[derive(Debug)]
pub(crate) struct Reader;

impl RecordReader for Reader {
    fn change(&self, value: &[u8]) -> Option<RowChange> {
        let record: Record = serde_json::from_slice(value).ok()?;
        let names = ["INSERT", "INIT", "UPDATE", "DELETE", "TRUNCATE"];
        let operation = reader::operation(&record.r#type, names)?;
        let ([data], [old]) = (record.data.unwrap_or_default(), record.old.unwrap_or_default());
        let (before, after) = reader::json_images(operation, data, old);
        let table = format!("{}.{}", record.database, record.table);
        let position = reader::position(&record.gtid, '@');
        Some(RowChange { table, operation, position, before, after })
    }

    fn table_name(&self, database: &str, name: &TableName) -> String {
        match name.schema.as_str() {
            "public" => format!("{database}.{}", name.table),
            _ => format!("{database}.{name}"),
        }
    }

    fn ordinal(&self, value: &[u8]) -> Option<u64> {
        let digits = value.strip_prefix(b"{\"id\":")?.split(|byte| *byte == b',').next()?;
        str::from_utf8(digits).ok()?.parse().ok()
    }
}

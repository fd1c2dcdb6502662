//! Parses Canal flat messages.

use std::borrow::Cow;

use serde::Deserialize;
use tidewire_shared::documents::spec::TableName;

use crate::encode::format::json_row::{self, JsonRow};
use crate::encode::format::reader::{self, ParsedChange, RecordReader};

#[derive(Deserialize)]
struct Record<'a> {
    #[serde(borrow)]
    database: Cow<'a, str>,
    #[serde(borrow)]
    table: Cow<'a, str>,
    r#type: &'a str,
    data: Option<[JsonRow<'a>; 1]>,
    old: Option<[JsonRow<'a>; 1]>,
    #[serde(borrow)]
    gtid: Cow<'a, str>,
}

#[derive(Debug)]
pub(crate) struct CanalReader;

impl RecordReader for CanalReader {
    fn change<'a>(&self, value: &'a [u8]) -> Option<ParsedChange<'a>> {
        let record: Record<'a> = json_row::parse(value)?;
        let names = ["INSERT", "INIT", "UPDATE", "DELETE", "TRUNCATE"];
        let operation = reader::operation(record.r#type, names)?;
        let [data] = record.data.unwrap_or_default();
        let [old] = record.old.unwrap_or_default();
        let (before, after) = json_row::images(operation, data, old);
        let table = format!("{}.{}", record.database, record.table).into();
        let position = reader::position(&record.gtid, '@');
        Some(ParsedChange { table, operation, position, before, after })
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

//! Parses SharePlex JSON records.

use std::borrow::Cow;

use serde::Deserialize;
use tidewire_shared::documents::spec::TableName;

use crate::encode::format::json_row::{self, JsonRow};
use crate::encode::format::reader::{self, ParsedChange, RecordReader};

#[derive(Deserialize)]
struct Record<'a> {
    #[serde(borrow)]
    meta: Meta<'a>,
    data: JsonRow<'a>,
    key: Option<JsonRow<'a>>,
}

#[derive(Deserialize)]
struct Meta<'a> {
    op: &'a str,
    #[serde(borrow)]
    rowid: Cow<'a, str>,
    #[serde(borrow)]
    table: Cow<'a, str>,
}

#[derive(Debug)]
pub(crate) struct SharePlexReader;

impl RecordReader for SharePlexReader {
    fn change<'a>(&self, value: &'a [u8]) -> Option<ParsedChange<'a>> {
        let Record { meta, data, key } = json_row::parse(value)?;
        let operation = reader::operation(meta.op, ["ins", "ins", "upd", "del", "trunc"])?;
        let (before, after) = json_row::images(operation, data, key.unwrap_or_default());
        let position = reader::position(&meta.rowid, '.');
        Some(ParsedChange { table: meta.table, operation, position, before, after })
    }

    fn table_name(&self, _database: &str, name: &TableName) -> String {
        name.to_string()
    }
}

//! Decodes `canal_json` and `shareplex_json` records, which hold values as PostgreSQL text. The
//! change's identity comes from the headers that `format: {headers: identity}` adds.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value};
use tidewire_shared::Lsn;

use super::dts_avro::DeliveredChange;
use super::{Datum, Operation, Row};
use crate::reader::Record;

/// A JSON row whose values are strings or null.
type Object = Map<String, Value>;

/// Decodes a `canal_json` record. The record must have identity headers.
pub fn canal(record: &Record) -> Result<DeliveredChange> {
    let value = parsed(record)?;
    let data = value["data"].get(0).and_then(Value::as_object);
    let old = value["old"].get(0).and_then(Value::as_object);
    let (before, after) = match text(&value, "type")? {
        "DELETE" => (data.cloned(), None),
        // Columns that are absent from `old` are unchanged.
        _ => (old.map(|old| overlaid(data, old)), data.cloned()),
    };
    let operation = match text(&value, "type")? {
        "INSERT" => Operation::Insert,
        "UPDATE" => Operation::Update,
        "DELETE" => Operation::Delete,
        "TRUNCATE" => Operation::Truncate,
        other => bail!("unknown type {other}"),
    };
    let table = text(&value, "table")?;
    let (schema, table) = table.split_once('.').unwrap_or(("public", table));
    let object = [text(&value, "database")?, schema, table].map(str::to_owned).to_vec();
    let row_of = |object: Option<Object>| object.as_ref().map(row).transpose();
    with_identity(record, operation, object, row_of(before)?, row_of(after)?)
}

/// Decodes a `shareplex_json` record.
pub fn shareplex(record: &Record) -> Result<DeliveredChange> {
    let value = parsed(record)?;
    let (meta, data, key) = (&value["meta"], value["data"].as_object(), value["key"].as_object());
    let (operation, before, after) = match text(meta, "op")? {
        "ins" => (Operation::Insert, None, data.cloned()),
        "upd" => {
            let after = overlaid(key, data.context("no data")?);
            (Operation::Update, key.cloned(), Some(after))
        }
        "del" => (Operation::Delete, data.cloned(), None),
        "trunc" => (Operation::Truncate, None, None),
        other => bail!("unknown op {other}"),
    };
    let (schema, table) = text(meta, "table")?.split_once('.').context("no schema")?;
    let object = ["", schema, table].map(str::to_owned).to_vec();
    let row_of = |object: Option<Object>| object.as_ref().map(row).transpose();
    with_identity(record, operation, object, row_of(before)?, row_of(after)?)
}

fn parsed(record: &Record) -> Result<Value> {
    Ok(serde_json::from_slice(record.value.as_deref().context("no value")?)?)
}

fn text<'v>(value: &'v Value, name: &str) -> Result<&'v str> {
    value[name].as_str().with_context(|| format!("no {name}"))
}

/// Merges two objects. Fields of `above` override those of `below`.
fn overlaid(below: Option<&Object>, above: &Object) -> Object {
    let mut all = below.cloned().unwrap_or_default();
    all.extend(above.clone());
    all
}

fn row(object: &Object) -> Result<Row> {
    let datum = |value: &Value| match value {
        Value::Null => Ok(Datum::Null),
        Value::String(text) => Ok(Datum::Text(text.as_str().into())),
        other => bail!("expected a string, found {other}"),
    };
    object.iter().map(|(name, value)| Ok((Arc::from(name.as_str()), datum(value)?))).collect()
}

/// Builds a change with the LSN, sequence number and transaction ID from the record's headers.
pub(super) fn with_identity(
    record: &Record,
    operation: Operation,
    object: Vec<String>,
    before: Option<Row>,
    after: Option<Row>,
) -> Result<DeliveredChange> {
    let header = |name: &str| {
        let (_, value) = record.headers.iter().find(|(header, _)| header == name)?;
        value.as_deref().and_then(|value| std::str::from_utf8(value).ok())
    };
    let commit: Option<Lsn> = header("tw.lsn").and_then(|text| text.parse().ok());
    Ok(DeliveredChange {
        id: 0,
        commit: commit.context("no header tw.lsn")?,
        number: header("tw.seq").context("no header tw.seq")?.parse()?,
        xid: header("tw.xid").context("no header tw.xid")?.parse()?,
        safe_position: Lsn(0),
        source_timestamp: 0,
        object,
        operation,
        fields: Vec::new(),
        tags: BTreeMap::new(),
        before,
        after,
        statement: None,
    })
}

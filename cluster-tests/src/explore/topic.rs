//! Folds a topic as its consumers would.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde_json::Value;
use tidewire_testbed::oracle::{Datum, Operation};
use tidewire_testbed::reader::Record;

use super::settings::Settings;

const UNAVAILABLE: &str = "__debezium_unavailable_value";

/// Values by field. NULL is `None`, and a value that the record does not carry is absent.
pub(super) type Fields = BTreeMap<String, Option<String>>;

/// The last row under one key.
#[derive(Clone, Debug)]
pub(super) struct Row {
    /// `None` if the format does not name it.
    pub(super) table: Option<String>,
    pub(super) fields: Fields,
    partition: u32,
}

impl Row {
    pub(super) fn id(&self) -> Option<&str> {
        self.fields.get("id")?.as_deref()
    }
}

/// What a topic holds in the end.
#[derive(Debug, Default)]
pub(super) struct Folded {
    pub(super) rows: Vec<Row>,
    /// The rows whose last record is a repair's delete, each with its time in Unix milliseconds.
    pub(super) deleted_by_repair: Vec<(Row, i64)>,
}

pub(super) struct Change {
    pub(super) operation: Operation,
    pub(super) table: Option<String>,
    pub(super) before: Fields,
    pub(super) after: Fields,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Bytes(u32, Vec<u8>),
    /// For settings under which consumers must read the rows. The partition counts if updates are
    /// split.
    Id(Option<u32>, Option<String>),
}

pub(super) fn fold(mut records: Vec<Record>, settings: &Settings) -> Result<Folded> {
    let truncates_once = settings.truncates_once();
    if !settings.splits_updates() || truncates_once {
        records.sort_by_cached_key(position);
    }

    let (mut rows, mut deleted) = (BTreeMap::<Key, Row>::new(), BTreeMap::new());
    for (record, change) in records.iter().zip(changes(&records, settings)?) {
        let Change { operation, table, before, after } = change;
        let partition = record.partition;
        let key = |images: [&Fields; 2]| match &record.key {
            Some(bytes) if settings.splits_key_changes() => Key::Bytes(partition, bytes.clone()),
            bytes => {
                // The old row of a table whose key is `code` has only that column.
                let id_by_code = || {
                    let code = images[0].get("code")?;
                    let row = rows.values().find(|row| row.fields.get("code") == Some(code))?;
                    row.id().map(str::to_owned)
                };
                // In Debezium's old rows, the other NOT NULL columns have a zero value, which no ID
                // is.
                let id_in = |image: &Fields| {
                    image.get("id")?.clone().filter(|id| !matches!(id.as_str(), "0" | ""))
                };
                let id = id_in(images[0]).or_else(id_by_code).or_else(|| id_in(images[1]));
                let id = id.or_else(|| id_in_key(bytes.as_deref()?));
                Key::Id(settings.splits_updates().then_some(partition), id)
            }
        };
        let (old, new) = (key([&before, &after]), key([&after, &before]));

        match operation {
            Operation::Truncate => {
                let is_elsewhere = |row: &Row| row.partition != partition && !truncates_once;
                rows.retain(|_, row| is_elsewhere(row) || row.table != table);
            }
            Operation::Delete => {
                let is_repair = record.header("tw.xid").is_some_and(|xid| xid == "0");
                if let Some(row) = rows.remove(&old)
                    && is_repair
                {
                    deleted.insert(old, (row, record.timestamp));
                }
            }
            Operation::Insert | Operation::Update => {
                let keeps_values = operation == Operation::Update && !settings.has_complete_rows();
                let mut fields = match rows.remove(&old) {
                    Some(earlier) if keeps_values => earlier.fields,
                    _ => Fields::new(),
                };
                fields.extend(after);
                deleted.remove(&new);
                rows.insert(new, Row { table, fields, partition });
            }
        }
    }

    Ok(Folded {
        rows: rows.into_values().collect(),
        deleted_by_repair: deleted.into_values().collect(),
    })
}

/// Returns the new row of each record.
pub(super) fn new_rows(records: &[Record], settings: &Settings) -> Result<Vec<Row>> {
    let changes = records.iter().zip(changes(records, settings)?);
    let row = |(record, change): (&Record, Change)| Row {
        table: change.table,
        fields: change.after,
        partition: record.partition,
    };
    Ok(changes.map(row).collect())
}

/// The commit LSN and the number of the record's change.
pub(super) fn position(record: &Record) -> Option<(u64, u64, u64)> {
    let lsn = record.header("tw.lsn")?;
    let (high, low) = lsn.split_once('/')?;
    let hexadecimal = |text| u64::from_str_radix(text, 16).ok();
    Some((hexadecimal(high)?, hexadecimal(low)?, record.header("tw.seq")?.parse().ok()?))
}

fn id_in_key(key: &[u8]) -> Option<String> {
    let Ok(key) = payload(key) else {
        let text = String::from_utf8_lossy(key);
        return Some(text.strip_prefix("Struct{id=")?.split([',', '}']).next()?.to_owned());
    };
    json_fields(&key).remove("id")?
}

pub(super) fn changes(records: &[Record], settings: &Settings) -> Result<Vec<Change>> {
    if settings.is_debezium() {
        return records.iter().map(|record| debezium(record, settings.is_flattened())).collect();
    }
    let fields = |row: Option<tidewire_testbed::oracle::Row>| -> Fields {
        let field = |(name, datum): (std::sync::Arc<str>, Datum)| match datum {
            Datum::Missing => None,
            Datum::Null => Some((name.to_string(), None)),
            Datum::Text(text) => Some((name.to_string(), Some(text.into()))),
            other => Some((name.to_string(), Some(format!("{other:?}")))),
        };
        row.into_iter().flatten().filter_map(field).collect()
    };
    let changes = settings.format().decode(records)?.into_iter().map(|mut change| Change {
        operation: change.operation,
        table: change.object.pop(),
        before: fields(change.before),
        after: fields(change.after),
    });
    Ok(changes.collect())
}

fn debezium(record: &Record, is_flattened: bool) -> Result<Change> {
    let value = record.value.as_deref().map(payload).transpose()?.unwrap_or_default();
    if value.is_null() || is_flattened {
        let (row, none) = (json_fields(&value), Fields::new());
        let is_delete = value.is_null() || value["__deleted"] == "true";
        let (operation, before, after) =
            if is_delete { (Operation::Delete, row, none) } else { (Operation::Update, none, row) };
        return Ok(Change { operation, table: None, before, after });
    }
    Ok(Change {
        operation: match value["op"].as_str().context("no op")? {
            "d" => Operation::Delete,
            "u" => Operation::Update,
            "t" => Operation::Truncate,
            _ => Operation::Insert,
        },
        table: value["source"]["table"].as_str().map(str::to_owned),
        before: json_fields(&value["before"]),
        after: json_fields(&value["after"]),
    })
}

pub(super) fn payload(json: &[u8]) -> Result<Value> {
    let mut value: Value = serde_json::from_slice(json)?;
    Ok(if value["schema"].is_object() { value["payload"].take() } else { value })
}

pub(super) fn json_fields(row: &Value) -> Fields {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let carried = row.as_object().into_iter().flatten().filter(|(_, value)| *value != UNAVAILABLE);
    carried.map(|(name, value)| (name.clone(), (!value.is_null()).then(|| text(value)))).collect()
}

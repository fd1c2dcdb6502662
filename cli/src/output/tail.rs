//! Renders a delivered record as one line of text or JSON.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value as Json, json};
use tidewire_client::record::{as_text, bytes_text};
use tidewire_proto::tail::v1::record::Value;
use tidewire_proto::tail::v1::{ColumnValue, Record, RowChange};

use super::{OutputFormat, time};
use crate::terminal::escape_line;

/// Renders a record. Control characters become JSON escapes in every format, so that a value can
/// neither break the line nor control the terminal.
pub(crate) fn line(record: &Record, format: OutputFormat) -> String {
    let line = match format {
        OutputFormat::Json | OutputFormat::Yaml => record_json(record).to_string(),
        OutputFormat::Table => record_text(record, false),
        OutputFormat::Wide => record_text(record, true),
    };
    escape_line(&line).into_owned()
}

fn record_text(record: &Record, wide: bool) -> String {
    let Record { topic, partition, offset, key, headers, value, .. } = record;
    let at = timestamp(record).unwrap_or_else(|| "-".to_owned());
    let mut parts = vec![format!("{at} {topic}/{partition}@{offset}")];
    // The key and headers of a decoded change only repeat its contents.
    if wide || !matches!(value, Some(Value::Change(_))) {
        parts.extend(key.as_deref().map(|key| format!("key={}", bytes_text(key))));
        parts.extend(headers.iter().map(|header| match &header.value {
            Some(value) => format!("[{}={}]", header.name, bytes_text(value)),
            None => format!("[{}]", header.name),
        }));
    }
    parts.push(match value {
        Some(Value::Change(change)) => change_text(change),
        Some(Value::Raw(bytes)) if bytes.is_empty() => "(empty)".to_owned(),
        Some(Value::Raw(bytes)) => bytes_text(bytes),
        Some(Value::OmittedBytes(size)) => format!("({size} bytes, too large to show)"),
        None => "(tombstone)".to_owned(),
    });
    parts.join("  ")
}

fn change_text(change: &RowChange) -> String {
    let rows = [&change.before, &change.after].into_iter().filter(|row| !row.is_empty());
    let contents: Vec<_> = rows.map(|row| row_text(row)).chain(change.statement.clone()).collect();
    format!("{} {} {}", change.operation, change.table, contents.join(" -> "))
}

fn row_text(row: &[ColumnValue]) -> String {
    // Joined by hand because a JSON map would sort the columns by name.
    let columns =
        row.iter().map(|column| format!("{}:{}", json!(column.name), json!(column.value)));
    format!("{{{}}}", columns.collect::<Vec<_>>().join(","))
}

fn record_json(record: &Record) -> Json {
    let headers = record.headers.iter().map(
        |header| json!({"name": header.name, "value": header.value.as_deref().map(bytes_json)}),
    );

    let value = record.value.as_ref().map(|value| match value {
        Value::Raw(bytes) => bytes_json(bytes),
        Value::OmittedBytes(size) => json!({"omittedBytes": size}),
        Value::Change(change) => json!({
            "operation": change.operation,
            "table": change.table,
            "position": change.position,
            "before": row_json(&change.before),
            "after": row_json(&change.after),
            "statement": change.statement,
        }),
    });

    json!({
        "at": timestamp(record),
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "key": record.key.as_deref().map(bytes_json),
        "headers": headers.collect::<Json>(),
        "value": value,
    })
}

fn row_json(row: &[ColumnValue]) -> Option<Map<String, Json>> {
    let columns = row.iter().map(|column| (column.name.clone(), json!(column.value)));
    (!row.is_empty()).then(|| columns.collect())
}

/// Formats the record's timestamp. Kafka uses -1 for a record that has none.
fn timestamp(record: &Record) -> Option<String> {
    if record.timestamp_ms == -1 {
        return None;
    }
    time(record.timestamp_ms)
}

fn bytes_json(bytes: &[u8]) -> Json {
    as_text(bytes).map_or_else(|| json!({"base64": BASE64_STANDARD.encode(bytes)}), Json::from)
}

#[cfg(test)]
mod tests {
    use tidewire_proto::tail::v1::Header;

    use super::*;

    fn record(value: Option<Value>) -> Record {
        Record { topic: "t".into(), offset: 7, timestamp_ms: -1, value, ..Record::default() }
    }

    #[test]
    fn raw_values_are_printable_in_text_and_exact_in_json() {
        let raw = |bytes: &[u8]| Some(Value::Raw(bytes.to_vec()));
        let controls = "é\n\u{1b}[2J\u{9b}";
        for (value, text, expected) in [
            (raw(controls.as_bytes()), r"é\n\u001b[2J\u009b", json!(controls)),
            (raw(br#"{"n":1.10}"#), r#"{"n":1.10}"#, json!(r#"{"n":1.10}"#)),
            (raw(b"\xff"), "base64:/w==", json!({"base64": "/w=="})),
            (raw(b"\0\0\0\x01"), "base64:AAAAAQ==", json!({"base64": "AAAAAQ=="})),
            (raw(b""), "(empty)", json!("")),
            (None, "(tombstone)", Json::Null),
            (
                Some(Value::OmittedBytes(9)),
                "(9 bytes, too large to show)",
                json!({"omittedBytes": 9}),
            ),
        ] {
            let record = record(value);
            assert_eq!(line(&record, OutputFormat::Table), format!("- t/0@7  {text}"));
            let parsed: Json = serde_json::from_str(&line(&record, OutputFormat::Json)).unwrap();
            assert_eq!(parsed["value"], expected);
        }
    }

    #[test]
    fn change_keeps_column_order_and_shows_its_key_only_when_wide() {
        let id = ColumnValue { name: "id".into(), value: Some("1".into()) };
        let mut record = record(Some(Value::Change(RowChange {
            operation: "UPDATE".into(),
            table: "d.s.t".into(),
            before: vec![id.clone()],
            after: vec![id, ColumnValue { name: "a".into(), value: None }],
            ..RowChange::default()
        })));
        record.key = Some(b"k".to_vec());
        record.headers =
            [Some(b"v".to_vec()), None].map(|value| Header { name: "h".into(), value }).into();
        let change = r#"UPDATE d.s.t {"id":"1"} -> {"id":"1","a":null}"#;
        assert_eq!(line(&record, OutputFormat::Table), format!("- t/0@7  {change}"));
        assert_eq!(
            line(&record, OutputFormat::Wide),
            format!("- t/0@7  key=k  [h=v]  [h]  {change}")
        );
    }
}

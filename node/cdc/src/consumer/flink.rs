//! Flink SQL: a table over the records, and a view that converts their values.

use tidewire_shared::Fault;
use tidewire_shared::documents::spec::{BinaryMode, Encoding, RecordKey};

use super::client;
use super::rows::{ConsumerField, ConsumerRows, list, micros, null_outside_range};
use crate::encode::fields::FieldType;

/// `flink-sql-connector-kafka` moves Kafka's classes to this package.
const SHADING: &str = "org.apache.flink.kafka.shaded.";
const EPOCH: &str = "TIMESTAMP '1970-01-01 00:00:00'";

const CHANGELOG_NOTE: &str = "\
-- The topic is a changelog until retention removes records. Print this definition again if you
-- make the topic compacted, or the table gets the warning changelog_broken.
";
const UPSERT_NOTE: &str = "\
-- Flink keeps the last row of each key in its state. A table needs no such state if it has had
-- REPLICA IDENTITY FULL and `snapshot.method: auto` from its first record on, and its topic is
-- not compacted.
";

/// The parts in which the two connectors differ.
struct Source {
    note: &'static str,
    columns: String,
    key: String,
    options: Vec<(&'static str, &'static str)>,
    /// The column that holds the row, unless the fields are columns themselves.
    row: Option<&'static str>,
}

pub(super) fn definition(rows: &ConsumerRows<'_>) -> Result<String, Fault> {
    let table = rows.table;
    if table.is_shared {
        return Err(table.refusal(
            &format!(
                "shares topic {}, all of whose records Flink would take for its rows",
                table.topic
            ),
            "give the table its own topic",
        ));
    }
    let Source { note, columns, key, options, row } =
        if table.is_changelog { changelog(rows) } else { upserts(rows)? };

    let mut options: Vec<_> =
        options.into_iter().map(|(name, value)| table_option(name, value)).collect();
    options.push(table_option("topic", table.topic));
    for (name, value) in client::java_properties(&table.task.target, SHADING) {
        options.push(table_option(&format!("properties.{name}"), &value));
    }

    let path = row.map(|row| format!("{row}.")).unwrap_or_default();
    let values = list(&rows.fields, ",\n  ", |field| {
        let name = identifier(&field.name);
        let value = convert(&field.value, &format!("{path}{name}"));
        if value == name { name } else { format!("{value} AS {name}") }
    });
    Ok(format!(
        "{note}{notes}CREATE TABLE {records} (
  {columns},
  PRIMARY KEY ({key}) NOT ENFORCED
) WITH (
  {options}
);

CREATE VIEW {view} AS SELECT
  {values}
FROM {records}{filter};
",
        notes = rows.notes(),
        records = identifier(&format!("{}_records", rows.name)),
        options = options.join(",\n  "),
        view = identifier(&rows.name),
        filter = row.map(|row| format!(" WHERE {row} IS NOT NULL")).unwrap_or_default(),
    ))
}

fn table_option(name: &str, value: &str) -> String {
    format!("'{name}' = '{}'", value.replace('\'', "''"))
}

fn changelog(rows: &ConsumerRows<'_>) -> Source {
    let mut options = vec![
        ("connector", "kafka"),
        ("scan.startup.mode", "earliest-offset"),
        ("format", "debezium-json"),
        ("debezium-json.timestamp-format.standard", "ISO-8601"),
    ];
    if rows.has_schema {
        options.push(("debezium-json.schema-include", "true"));
    }
    Source {
        note: CHANGELOG_NOTE,
        columns: list(&rows.fields, ",\n  ", declaration),
        key: list(&rows.key, ", ", |field| identifier(&field.name)),
        options,
        row: None,
    }
}

fn upserts(rows: &ConsumerRows<'_>) -> Result<Source, Fault> {
    let format = &rows.table.task.format;
    let key_name = |field: &ConsumerField| identifier(&format!("key_{}", field.name));
    let (key_columns, key) = match (format.key, format.debezium.encodings()) {
        (RecordKey::Json, [Encoding::Json, _]) => (
            list(&rows.key, ",\n  ", |field| {
                format!("{} {}", key_name(field), json_type(&field.value))
            }),
            list(&rows.key, ", ", key_name),
        ),
        (RecordKey::Json, [Encoding::JsonWithSchema, _]) => (
            format!("`key_payload` ROW<{}>", list(&rows.key, ", ", declaration)),
            "`key_payload`".to_owned(),
        ),
        _ => {
            return Err(rows.table.refusal(
                "its records have no JSON key, which Flink's upsert-kafka needs",
                "deliver the table with a task that has `format: {key: json, keyEncoding: json}`",
            ));
        }
    };

    let after = format!("`after` ROW<\n    {}\n  >", list(&rows.fields, ",\n    ", declaration));
    let (value_column, row) = if rows.has_schema {
        (format!("`payload` ROW<{after}>"), "`payload`.`after`")
    } else {
        (after, "`after`")
    };
    Ok(Source {
        note: UPSERT_NOTE,
        columns: format!("{key_columns},\n  {value_column}"),
        key,
        options: vec![
            ("connector", "upsert-kafka"),
            ("key.format", "json"),
            ("key.fields-prefix", "key_"),
            ("key.json.timestamp-format.standard", "ISO-8601"),
            ("value.format", "json"),
            ("value.fields-include", "EXCEPT_KEY"),
            ("value.json.timestamp-format.standard", "ISO-8601"),
        ],
        row: Some(row),
    })
}

fn declaration(field: &ConsumerField) -> String {
    format!("{} {}", identifier(&field.name), json_type(&field.value))
}

/// The type as which Flink's JSON formats parse a value.
fn json_type(kind: &FieldType) -> String {
    let name = match kind {
        FieldType::Bool => "BOOLEAN",
        FieldType::Int16 => "SMALLINT",
        FieldType::Int32 | FieldType::Date => "INT",
        FieldType::Int64 | FieldType::Time(_) | FieldType::Timestamp(_) => "BIGINT",
        FieldType::Float32 => "FLOAT",
        FieldType::Float64 => "DOUBLE",
        FieldType::Bytes(BinaryMode::Bytes | BinaryMode::Base64) => "BYTES",
        FieldType::Instant => "TIMESTAMP_LTZ(6)",
        FieldType::Array(element) => return format!("ARRAY<{}>", json_type(element)),
        _ => "STRING",
    };
    name.to_owned()
}

/// Converts a parsed value. Flink has no function that converts the elements of an array.
fn convert(kind: &FieldType, value: &str) -> String {
    let iso = |to: &str| format!("TRY_CAST(REPLACE(REPLACE({value}, 'T', ' '), 'Z', '') AS {to})");
    let converted = match kind {
        FieldType::Decimal { precision, scale } => {
            format!("TRY_CAST({value} AS DECIMAL({precision}, {scale}))")
        }
        FieldType::Bytes(BinaryMode::Hex) => format!("UNHEX({value})"),
        FieldType::Bytes(BinaryMode::Base64UrlSafe) => {
            format!("CAST(FROM_BASE64(TRANSLATE({value}, '-_', '+/')) AS BYTES)")
        }
        FieldType::Date => format!("TIMESTAMPADD(DAY, {value}, DATE '1970-01-01')"),
        // Flink's TIME would drop the fraction of a second.
        FieldType::Time(unit) => time_text(&micros(value, *unit)),
        FieldType::Timestamp(unit) => timestamp(&micros(value, *unit)),
        FieldType::IsoDate => iso("DATE"),
        FieldType::IsoTime => format!("REPLACE({value}, 'Z', '')"),
        FieldType::IsoTimestamp => iso("TIMESTAMP(6)"),
        _ => value.to_owned(),
    };
    null_outside_range(kind, value, converted)
}

/// Returns an expression that converts Unix microseconds to a `TIMESTAMP(6)`. The conversion goes
/// through text, because Flink's functions for Unix times drop microseconds and depend on the
/// session's time zone. It counts from the year 1, so that divisions round down.
fn timestamp(micros: &str) -> String {
    // The year 1 begins 719,162 days, or 62,135,596,800 seconds, before 1970.
    let since_year_1 = format!("({micros} + 62135596800000000)");
    let days = format!("CAST({since_year_1} / 86400000000 - 719162 AS INT)");
    let date = format!("CAST(TIMESTAMPADD(DAY, {days}, DATE '1970-01-01') AS STRING)");
    format!("CAST({date}\n    || ' ' || {} AS TIMESTAMP(6))", time_text(&since_year_1))
}

/// Returns an expression for the time of day of `micros`, as `HH:mm:ss.ffffff`.
fn time_text(micros: &str) -> String {
    let seconds = format!("CAST(MOD({micros} / 1000000, 86400) AS INT)");
    let fraction = format!("LPAD(CAST(MOD({micros}, 1000000) AS STRING), 6, '0')");
    format!("DATE_FORMAT(TIMESTAMPADD(SECOND, {seconds}, {EPOCH}), 'HH:mm:ss.')\n    || {fraction}")
}

fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

//! ClickHouse: a Kafka table that feeds a `ReplacingMergeTree`, and a view with the current rows.
//!
//! An alias hides a column of the same name in a whole query, so the template's own names start
//! with `_tw`.

use tidewire_shared::documents::spec::{BinaryMode, Sasl, SecurityProtocol};

use super::client;
use super::rows::{ConsumerField, ConsumerRows, list, micros, null_outside_range};
use crate::encode::fields::FieldType;

pub(super) fn definition(rows: &ConsumerRows<'_>) -> String {
    let envelope = if rows.has_schema { "_tw_record, 'payload'" } else { "_tw_record" };
    let mut filter = "_tw_op IN ('c', 'r', 'u', 'd')".to_owned();
    if rows.table.is_shared {
        for (member, name) in rows.source() {
            let found = format!("JSONExtractString({envelope}, 'source', '{member}')");
            filter += &format!("\n  AND {found} = {}", literal(name));
        }
    }
    let version = if rows.has_versions {
        format!("JSONExtractUInt({envelope}, 'source', 'lsn')")
    } else {
        "_offset".to_owned()
    };

    let columns = list(&rows.fields, ",\n  ", |field| {
        format!("{} {}", column_name(field), nullable(&field.value, column_type))
    });
    let values = list(&rows.fields, ",\n  ", |field| {
        let parsed = nullable(&field.value, json_type);
        let value = format!("JSONExtract(_tw_row, {}, '{parsed}')", literal(&field.name));
        format!("{} AS {}", convert(&field.value, &value), column_name(field))
    });
    let [view, records, versions, loader] = ["", "_records", "_versions", "_loader"]
        .map(|suffix| identifier(&format!("{}{suffix}", rows.name)));
    format!(
        "-- The Kafka engine uses read_committed by default. Certificates, OAuth and Kerberos are set in
-- the <kafka> section of the server's configuration.
{notes}CREATE TABLE {records} (_tw_record String) ENGINE = Kafka SETTINGS
  {settings};

CREATE TABLE {versions} (
  {columns},
  _tw_version UInt64,
  _tw_deleted UInt8
) ENGINE = ReplacingMergeTree(_tw_version, _tw_deleted)
ORDER BY ({key}) SETTINGS allow_nullable_key = 1;

CREATE MATERIALIZED VIEW {loader} TO {versions} AS
WITH
  JSONExtractString({envelope}, 'op') AS _tw_op,
  JSONExtractRaw({envelope}, if(_tw_op = 'd', 'before', 'after')) AS _tw_row
SELECT
  {values},
  {version} AS _tw_version,
  _tw_op = 'd' AS _tw_deleted
FROM {records}
WHERE {filter};

CREATE VIEW {view} AS SELECT * EXCEPT (_tw_version, _tw_deleted) FROM {versions} FINAL;
",
        notes = rows.notes(),
        settings = settings(rows).join(",\n  "),
        key = list(&rows.key, ", ", column_name),
    )
}

fn column_name(field: &ConsumerField) -> String {
    identifier(&field.name)
}

fn settings(rows: &ConsumerRows<'_>) -> Vec<String> {
    let target = &rows.table.task.target;
    // Tables that share a topic must not share a group. ClickHouse expands these two macros.
    let group = format!("clickhouse-{}-{{database}}-{{table}}", rows.table.task.name);
    let mut settings = vec![
        kafka_setting("broker_list", &target.brokers.join(",")),
        kafka_setting("topic_list", rows.table.topic),
        kafka_setting("group_name", &group),
        kafka_setting("format", "JSONAsString"),
    ];
    if target.security.protocol != SecurityProtocol::Plaintext {
        settings.push(kafka_setting("security_protocol", target.security.protocol.into()));
    }
    if let Some(sasl) = &target.security.sasl {
        settings.push(kafka_setting("sasl_mechanism", client::mechanism(sasl)));
    }
    if let Some(Sasl::Password(_)) = &target.security.sasl {
        settings.push(kafka_setting("sasl_username", "<USER>"));
        settings.push(kafka_setting("sasl_password", "<PASSWORD>"));
    }
    settings
}

fn kafka_setting(name: &str, value: &str) -> String {
    format!("kafka_{name} = {}", literal(value))
}

/// Returns the type that `scalar` gives, made nullable. In ClickHouse an array cannot be NULL, but
/// its elements can.
fn nullable(kind: &FieldType, scalar: fn(&FieldType) -> String) -> String {
    match kind {
        FieldType::Array(element) => format!("Array({})", nullable(element, scalar)),
        _ => format!("Nullable({})", scalar(kind)),
    }
}

/// The type as which `JSONExtract` parses a scalar.
fn json_type(kind: &FieldType) -> String {
    let name = match kind {
        FieldType::Bool => "Bool",
        FieldType::Int16 => "Int16",
        FieldType::Int32 | FieldType::Date => "Int32",
        FieldType::Int64 | FieldType::Time(_) | FieldType::Timestamp(_) => "Int64",
        FieldType::Float32 => "Float32",
        FieldType::Float64 => "Float64",
        _ => "String",
    };
    name.to_owned()
}

/// The type of a converted scalar.
fn column_type(kind: &FieldType) -> String {
    match kind {
        FieldType::Decimal { precision, scale } => format!("Decimal({precision}, {scale})"),
        FieldType::Date | FieldType::IsoDate => "Date32".to_owned(),
        FieldType::Time(_) => "String".to_owned(),
        FieldType::Timestamp(_) | FieldType::IsoTimestamp | FieldType::Instant => {
            "DateTime64(6, 'UTC')".to_owned()
        }
        _ => json_type(kind),
    }
}

fn convert(kind: &FieldType, value: &str) -> String {
    let timestamp = |unit| format!("fromUnixTimestamp64Micro({}, 'UTC')", micros(value, unit));
    let without_zone = format!("replaceOne({value}, 'Z', '')");
    let converted = match kind {
        FieldType::Decimal { scale, .. } => format!("toDecimal128OrNull({value}, {scale})"),
        FieldType::Bytes(BinaryMode::Hex) => format!("unhex({value})"),
        FieldType::Bytes(BinaryMode::Base64UrlSafe) => format!("base64URLDecode({value})"),
        FieldType::Bytes(_) => format!("base64Decode({value})"),
        FieldType::Date => format!("toDate32('1970-01-01') + {value}"),
        // The time of day begins at character 12 of a timestamp's text.
        FieldType::Time(unit) => format!("substring(toString({}), 12)", timestamp(*unit)),
        FieldType::Timestamp(unit) => timestamp(*unit),
        FieldType::IsoDate => format!("toDate32OrNull({without_zone})"),
        FieldType::IsoTime => without_zone,
        FieldType::IsoTimestamp | FieldType::Instant => {
            format!("toDateTime64OrNull({without_zone}, 6, 'UTC')")
        }
        FieldType::Array(element) => match convert(element, "_tw_item").as_str() {
            "_tw_item" => value.to_owned(),
            converted => format!("arrayMap(_tw_item -> {converted}, {value})"),
        },
        _ => value.to_owned(),
    };
    null_outside_range(kind, value, converted)
}

fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('\\', r"\\").replace('`', r"\`"))
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', r"\\").replace('\'', r"\'"))
}

//! Spark SQL: a view over the records, and one with the newest version of each row.

use tidewire_shared::Fault;
use tidewire_shared::documents::spec::BinaryMode;

use super::client;
use super::rows::{ConsumerRows, list, micros, null_outside_range};
use crate::encode::fields::FieldType;

pub(super) fn definition(rows: &ConsumerRows<'_>) -> Result<String, Fault> {
    // Refuse `${` even in a quoted name, because Spark substitutes variables before it parses a
    // statement.
    rows.check_names("`${`", |name| name.contains("${"))?;

    let mut options = vec![format!("'subscribe' = {}", literal(rows.table.topic))];
    for (name, value) in client::java_properties(&rows.table.task.target, "") {
        options.push(format!("'kafka.{name}' = {}", literal(&value)));
    }

    let row = list(&rows.fields, ", ", |field| {
        format!("{}: {}", identifier(&field.name), json_type(&field.value))
    });
    let envelope = format!(
        "STRUCT<op: STRING, source: STRUCT<lsn: BIGINT>,
    before: STRUCT<{row}>,
    after: STRUCT<{row}>>"
    );
    let (schema, payload) = if rows.has_schema {
        (format!("STRUCT<payload: {envelope}>"), ".payload")
    } else {
        (envelope, "")
    };
    let mut filter = "value IS NOT NULL".to_owned();
    if rows.table.is_shared {
        for (member, name) in rows.source() {
            let found = format!("get_json_object(string(value), '${payload}.source.{member}')");
            filter += &format!("\n    AND {found} = {}", literal(name));
        }
    }

    let key = list(&rows.key, ", ", |field| {
        format!("coalesce(c.after, c.before).{}", identifier(&field.name))
    });
    let values = list(&rows.fields, ",\n  ", |field| {
        let name = identifier(&field.name);
        format!("{} AS {name}", convert(&field.value, &format!("c.after.{name}")))
    });
    Ok(format!(
        "-- Each query reads the topic from its start.
{notes}CREATE TEMPORARY VIEW {records} USING kafka OPTIONS (
  {options}
);

CREATE TEMPORARY VIEW {view} AS
WITH changes AS (
  SELECT `offset`, from_json(string(value), {schema},
    map('mode', 'FAILFAST')){payload} AS c
  FROM {records}
  WHERE {filter}
), ranked AS (
  SELECT c, row_number() OVER (PARTITION BY {key} ORDER BY {version} DESC) AS age
  FROM changes
)
SELECT
  {values}
FROM ranked WHERE age = 1 AND c.op <> 'd';
",
        notes = rows.notes(),
        records = identifier(&format!("{}_records", rows.name)),
        options = options.join(",\n  "),
        view = identifier(&rows.name),
        schema = literal(&schema),
        version = if rows.has_versions { "c.source.lsn" } else { "`offset`" },
    ))
}

/// The type as which `from_json` parses a value.
fn json_type(kind: &FieldType) -> String {
    let name = match kind {
        FieldType::Bool => "BOOLEAN",
        FieldType::Int16 => "SMALLINT",
        FieldType::Int32 | FieldType::Date => "INT",
        FieldType::Int64 | FieldType::Time(_) | FieldType::Timestamp(_) => "BIGINT",
        FieldType::Float32 => "FLOAT",
        FieldType::Float64 => "DOUBLE",
        FieldType::Array(element) => return format!("ARRAY<{}>", json_type(element)),
        _ => "STRING",
    };
    name.to_owned()
}

fn convert(kind: &FieldType, value: &str) -> String {
    let timestamp = |unit| {
        format!("timestampadd(MICROSECOND, {}, TIMESTAMP_NTZ '1970-01-01')", micros(value, unit))
    };
    let converted = match kind {
        FieldType::Decimal { precision, scale } => {
            format!("try_cast({value} AS DECIMAL({precision}, {scale}))")
        }
        FieldType::Bytes(BinaryMode::Hex) => format!("unhex({value})"),
        FieldType::Bytes(BinaryMode::Base64UrlSafe) => {
            format!("unbase64(translate({value}, '-_', '+/'))")
        }
        FieldType::Bytes(_) => format!("unbase64({value})"),
        FieldType::Date => format!("date_from_unix_date({value})"),
        // The time of day begins at character 12 of a timestamp's text.
        FieldType::Time(unit) => format!("substring(string({}), 12)", timestamp(*unit)),
        FieldType::Timestamp(unit) => timestamp(*unit),
        FieldType::IsoDate => format!("try_cast(replace({value}, 'Z', '') AS DATE)"),
        FieldType::IsoTime => format!("replace({value}, 'Z', '')"),
        FieldType::IsoTimestamp => format!("try_cast({value} AS TIMESTAMP_NTZ)"),
        FieldType::Instant => format!("try_cast({value} AS TIMESTAMP_LTZ)"),
        FieldType::Array(element) => match convert(element, "x").as_str() {
            "x" => value.to_owned(),
            converted => format!("transform({value}, x -> {converted})"),
        },
        _ => value.to_owned(),
    };
    null_outside_range(kind, value, converted)
}

fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', r"\\").replace('\'', r"\'"))
}

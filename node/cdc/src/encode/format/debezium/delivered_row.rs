//! Writes the row of an earlier record as the old row of a repair. The reader has returned strings
//! without their quotes, and other values as JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value as Json;
use tidewire_shared::documents::spec::Encoding;

use super::column::DebeziumColumn;
use super::connect::{ConnectSchema, ConnectType};
use super::profile::DebeziumProfile;
use crate::encode::json;
use crate::stream::batch::RowImage;
use crate::values::change::ColumnValue;

/// Writes the row without its closing brace. If records have a schema, a value that no longer fits
/// it is written like a column that a partial old row lacks.
pub(super) fn open(
    out: &mut Vec<u8>,
    columns: &[DebeziumColumn],
    image: RowImage<'_>,
    profile: &DebeziumProfile,
) {
    let [_, value_encoding] = profile.encodings();
    let has_schema = value_encoding != Encoding::Json;
    json::list(out, b"{}", columns, |out, column| {
        out.extend_from_slice(&column.name);
        let value = parse(image.value(column.index), &column.schema);
        if has_schema && !fits(&value, &column.schema) {
            out.extend_from_slice(&column.absent);
        } else {
            write(out, &value, &column.schema);
        }
    });
    out.pop();
}

fn parse(value: ColumnValue<'_>, schema: &ConnectSchema) -> Json {
    let ColumnValue::Text(text) = value else { return Json::Null };
    let string = || Json::from(String::from_utf8_lossy(text));
    match schema.kind {
        ConnectType::String | ConnectType::Bytes => string(),
        _ => serde_json::from_slice(text).unwrap_or_else(|_| string()),
    }
}

fn fits(value: &Json, schema: &ConnectSchema) -> bool {
    match (&schema.kind, value) {
        (_, Json::Null) => schema.is_optional,
        (ConnectType::Int16, _) => {
            value.as_i64().is_some_and(|number| i16::try_from(number).is_ok())
        }
        (ConnectType::Int32, _) => {
            value.as_i64().is_some_and(|number| i32::try_from(number).is_ok())
        }
        (ConnectType::Int64, _) => value.is_i64(),
        // NaN and the infinities are strings.
        (ConnectType::Float | ConnectType::Double, Json::String(text)) => {
            text.parse::<f64>().is_ok()
        }
        (ConnectType::Float | ConnectType::Double, Json::Number(_))
        | (ConnectType::Boolean, Json::Bool(_))
        | (ConnectType::String, Json::String(_)) => true,
        (ConnectType::Bytes, Json::String(text)) => STANDARD.decode(text).is_ok(),
        (ConnectType::Array(item), Json::Array(items)) => {
            items.iter().all(|element| fits(element, item))
        }
        (ConnectType::Map(parts), Json::Object(entries)) => {
            entries.values().all(|entry| fits(entry, &parts[1]))
        }
        (ConnectType::Map(parts), Json::Array(pairs)) => {
            pairs.iter().all(|pair| fits(&pair[0], &parts[0]) && fits(&pair[1], &parts[1]))
        }
        (ConnectType::Struct(fields), Json::Object(_)) => {
            fields.iter().all(|(name, field)| fits(&value[name], field))
        }
        _ => false,
    }
}

/// Writes `value` with the members of each object in the order of `schema`. The reader has sorted
/// the members, but Avro needs the schema's order.
fn write(out: &mut Vec<u8>, value: &Json, schema: &ConnectSchema) {
    match (&schema.kind, value) {
        (ConnectType::Array(item), Json::Array(items)) => {
            json::list(out, b"[]", items, |out, value| write(out, value, item));
        }
        (ConnectType::Struct(fields), Json::Object(_)) => {
            json::list(out, b"{}", fields, |out, (name, field)| {
                json::name(out, name);
                write(out, &value[name], field);
            })
        }
        _ => out.extend_from_slice(value.to_string().as_bytes()),
    }
}

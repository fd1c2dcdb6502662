//! Converts Avro in Confluent's framing to the JSON that the same key or value has without a
//! schema, using the `apache-avro` library and the schema that the registry returns.

use apache_avro::Schema;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value as Json, json};

/// Reads the keys or values that have one schema.
#[derive(Debug)]
pub struct AvroReader(Schema);

impl AvroReader {
    /// Splits a key or value into its schema ID and its body.
    #[must_use]
    pub fn split(framed: &[u8]) -> Option<(u32, &[u8])> {
        let (id, body) = framed.strip_prefix(&[0])?.split_first_chunk()?;
        Some((u32::from_be_bytes(*id), body))
    }

    /// Returns `None` if `schema` is not an Avro schema.
    #[must_use]
    pub fn new(schema: &str) -> Option<Self> {
        let layout = layout(&serde_json::from_str(schema).ok()?, "", &mut Vec::new())?;
        Schema::parse(&layout).ok().map(Self)
    }

    /// Returns `None` if `body` is not exactly one value of the schema.
    #[must_use]
    pub fn json(&self, mut body: &[u8]) -> Option<String> {
        let value =
            GenericDatumReader::builder(&self.0).build().ok()?.read_value(&mut body).ok()?;
        body.is_empty().then(|| text(&value))?
    }
}

/// Reduces a schema to what decides its bytes. Logical types and defaults are dropped, and names
/// are replaced, because Debezium's are often not valid. `records` has the full names defined so
/// far.
fn layout(schema: &Json, namespace: &str, records: &mut Vec<String>) -> Option<Json> {
    let kind = match schema {
        Json::Array(branches) => {
            return branches.iter().map(|branch| layout(branch, namespace, records)).collect();
        }
        Json::String(name) => {
            let index = records
                .iter()
                .position(|record| record == name || *record == format!("{namespace}.{name}"));
            return Some(index.map_or_else(|| json!(name), |index| json!(format!("r{index}"))));
        }
        _ => schema["type"].as_str()?,
    };

    Some(match kind {
        "array" => json!({"type": kind, "items": layout(&schema["items"], namespace, records)?}),
        "map" => json!({"type": kind, "values": layout(&schema["values"], namespace, records)?}),
        "record" => {
            let namespace = schema["namespace"].as_str().unwrap_or(namespace);
            let name = format!("r{}", records.len());
            records.push(format!("{namespace}.{}", schema["name"].as_str()?));
            let mut fields = Vec::new();
            for field in schema["fields"].as_array()? {
                let field_type = layout(&field["type"], namespace, records)?;
                fields.push(json!({"name": field["name"], "type": field_type}));
            }
            json!({"type": kind, "name": name, "fields": fields})
        }
        primitive => json!(primitive),
    })
}

fn text(value: &Value) -> Option<String> {
    Some(match value {
        Value::Null => "null".to_owned(),
        Value::Boolean(value) => value.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Long(number) => number.to_string(),
        Value::Float(number) => float(format!("{number:?}")),
        Value::Double(number) => float(format!("{number:?}")),
        Value::Bytes(bytes) => json!(STANDARD.encode(bytes)).to_string(),
        Value::String(text) => json!(text).to_string(),
        Value::Union(_, value) => text(value)?,
        Value::Array(items) => {
            format!("[{}]", items.iter().map(item).collect::<Option<Vec<_>>>()?.join(","))
        }
        Value::Map(entries) => {
            let sorted: std::collections::BTreeMap<_, _> = entries.iter().collect();
            object_text(sorted.into_iter())?
        }
        Value::Record(fields) => object_text(fields.iter().map(|(name, value)| (name, value)))?,
        _ => return None,
    })
}

fn object_text<'a>(members: impl Iterator<Item = (&'a String, &'a Value)>) -> Option<String> {
    let members = members.map(|(name, value)| Some(format!("{}:{}", json!(name), text(value)?)));
    Some(format!("{{{}}}", members.collect::<Option<Vec<_>>>()?.join(",")))
}

/// Converts an array item to JSON. An entry of a map whose keys are not strings is a record in
/// Avro, and becomes a pair in JSON.
fn item(value: &Value) -> Option<String> {
    match value {
        Value::Record(fields) if fields.iter().map(|(name, _)| name).eq(["key", "value"]) => {
            Some(format!("[{},{}]", text(&fields[0].1)?, text(&fields[1].1)?))
        }
        _ => text(value),
    }
}

fn float(text: String) -> String {
    match text.as_str() {
        "NaN" => "\"NaN\"".to_owned(),
        "inf" => "\"Infinity\"".to_owned(),
        "-inf" => "\"-Infinity\"".to_owned(),
        _ => text,
    }
}

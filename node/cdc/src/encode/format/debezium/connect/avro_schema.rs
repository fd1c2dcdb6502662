//! Derives the Avro schema that Confluent's converter registers for a Connect schema.
//!
//! The text must be the same, member for member: a registry gives any other schema a new ID, and
//! the ID is part of the key bytes that decide a row's partition.

use std::collections::HashSet;

use super::scanner::{self, JsonScanner, JsonToken};
use super::{ConnectSchema, ConnectType};
use crate::encode::{json, text};

/// The precision that the converter declares for a decimal without one.
const DEFAULT_PRECISION: &str = "64";

pub(super) fn text(schema: &ConnectSchema) -> String {
    let mut out = Vec::new();
    Records::default().write(&mut out, schema, "");
    String::from_utf8_lossy(&out).into_owned()
}

/// The full names of the records that are defined so far. Later uses refer to them by name.
#[derive(Default)]
struct Records(HashSet<String>);

impl Records {
    fn write(&mut self, out: &mut Vec<u8>, schema: &ConnectSchema, namespace: &str) {
        let (before, after): (&[u8], &[u8]) = match (schema.is_optional, &schema.default) {
            (false, _) => (b"", b""),
            (true, None) => (b"[\"null\",", b"]"),
            (true, Some(_)) => (b"[", b",\"null\"]"),
        };
        out.extend_from_slice(before);
        self.write_required(out, schema, namespace);
        out.extend_from_slice(after);
    }

    fn write_required(&mut self, out: &mut Vec<u8>, schema: &ConnectSchema, namespace: &str) {
        let properties = properties(schema);
        let primitive = match &schema.kind {
            ConnectType::Int16 | ConnectType::Int32 => Some("int"),
            ConnectType::Int64 => Some("long"),
            ConnectType::Float => Some("float"),
            ConnectType::Double => Some("double"),
            ConnectType::Boolean => Some("boolean"),
            ConnectType::String => Some("string"),
            ConnectType::Bytes => Some("bytes"),
            ConnectType::Struct(fields) => {
                let name =
                    schema.name.as_deref().unwrap_or("io.confluent.connect.avro.ConnectDefault");
                return self.write_record(out, name, namespace, fields, &properties);
            }
            ConnectType::Array(_) | ConnectType::Map(_) => None,
        };
        if let Some(primitive) = primitive
            && properties.is_empty()
        {
            return json::string(out, primitive.as_bytes());
        }

        out.extend_from_slice(b"{\"type\":");
        if let Some(primitive) = primitive {
            json::string(out, primitive.as_bytes());
        }
        match &schema.kind {
            ConnectType::Array(items) => {
                out.extend_from_slice(b"\"array\"");
                self.write(json::member(out, "items"), items, namespace);
            }
            ConnectType::Map(parts) if parts[0].kind == ConnectType::String => {
                out.extend_from_slice(b"\"map\"");
                self.write(json::member(out, "values"), &parts[1], namespace);
            }
            // An Avro map has string keys, so any other map becomes an array of entries.
            ConnectType::Map(parts) => {
                out.extend_from_slice(b"\"array\"");
                let fields =
                    [("key".to_owned(), parts[0].clone()), ("value".to_owned(), parts[1].clone())];
                self.write_record(
                    json::member(out, "items"),
                    "io.confluent.connect.avro.MapEntry",
                    namespace,
                    &fields,
                    b"",
                );
            }
            _ => {}
        }
        out.extend_from_slice(&properties);
        out.push(b'}');
    }

    fn write_record(
        &mut self,
        out: &mut Vec<u8>,
        full_name: &str,
        outer_namespace: &str,
        fields: &[(String, ConnectSchema)],
        properties: &[u8],
    ) {
        let (namespace, name) = full_name.rsplit_once('.').unwrap_or(("", full_name));
        if !self.0.insert(full_name.to_owned()) {
            let reference = if namespace == outer_namespace { name } else { full_name };
            return json::string(out, reference.as_bytes());
        }
        out.extend_from_slice(b"{\"type\":\"record\"");
        json::text_member(out, "name", Some(name));
        json::text_member(out, "namespace", (namespace != outer_namespace).then_some(namespace));
        json::list(json::member(out, "fields"), b"[]", fields, |out, (name, field)| {
            out.extend_from_slice(b"{\"name\":");
            json::string(out, name.as_bytes());
            self.write(json::member(out, "type"), field, namespace);
            if let Some(default) =
                default(field).or_else(|| field.is_optional.then(|| b"null".to_vec()))
            {
                json::member(out, "default").extend(default);
            }
            out.push(b'}');
        });
        out.extend_from_slice(properties);
        out.push(b'}');
    }
}

/// Returns the default in Avro's JSON encoding, which has one character for each byte.
fn default(schema: &ConnectSchema) -> Option<Vec<u8>> {
    let default = schema.default.as_ref()?;
    let (ConnectType::Bytes, Some(JsonToken::String(text))) =
        (&schema.kind, JsonScanner(default).next())
    else {
        return Some(default.clone());
    };
    let mut bytes = Vec::new();
    let mut out = Vec::new();
    scanner::bytes(&mut bytes, text)?;
    let characters: String = bytes.into_iter().map(char::from).collect();
    json::string(&mut out, characters.as_bytes());
    Some(out)
}

/// Returns the members that keep Connect's metadata, each after a comma.
fn properties(schema: &ConnectSchema) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some(scale) = schema.parameter("scale") {
        let precision = schema.parameter(ConnectSchema::PRECISION).unwrap_or(DEFAULT_PRECISION);
        json::member(&mut out, "scale").extend(scale.bytes());
        json::member(&mut out, "precision").extend(precision.bytes());
    }
    json::text_member(&mut out, "connect.doc", schema.doc);
    if let Some(version) = schema.version {
        text::number(json::member(&mut out, "connect.version"), version);
    }
    if !schema.parameters.is_empty() {
        schema.write_parameters(json::member(&mut out, "connect.parameters"));
    }
    if let Some(default) = default(schema) {
        json::member(&mut out, "connect.default").extend(default);
    }
    json::text_member(&mut out, "connect.name", schema.name.as_deref());
    json::text_member(
        &mut out,
        "connect.type",
        (schema.kind == ConnectType::Int16).then_some("int16"),
    );
    let logical_type = match schema.name.as_deref() {
        Some(ConnectSchema::DECIMAL) => Some("decimal"),
        Some(ConnectSchema::DATE) => Some("date"),
        Some(ConnectSchema::TIME) => Some("time-millis"),
        Some(ConnectSchema::TIMESTAMP) => Some("timestamp-millis"),
        _ => None,
    };
    json::text_member(&mut out, "logicalType", logical_type);
    out
}

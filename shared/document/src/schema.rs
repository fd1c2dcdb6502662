//! Navigates the JSON Schema of the document types, and publishes it.

use schemars::Schema;
use schemars::transform::{RecursiveTransform, Transform};
use serde_json::{Map, Value, json};
use tidewire_shared::documents::schema::{INLINE_ONLY, NONE, ONLY_WITH, OR_NONE};

use crate::explain::render;
use crate::kind::{self, DocumentKind};
use crate::node::DocumentNode;
use crate::registry::{TYPES, TypeRules};
use crate::{defaults, path};

/// Returns the name of the type that `schema` refers to.
pub(crate) fn type_name(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.strip_prefix("#/$defs/")
}

pub(crate) fn referenced(schema: &Value) -> Option<&'static TypeRules> {
    TYPES.get(type_name(schema)?)
}

/// Returns the variants of an enum, or nothing for any other schema.
pub(crate) fn variants(schema: &Value) -> &[Value] {
    schema["oneOf"].as_array().or_else(|| schema["anyOf"].as_array()).map_or(&[], Vec::as_slice)
}

/// Follows references and variants to the schemas that have a `type`.
pub(crate) fn leaves(schema: &Value) -> Vec<&Value> {
    match (referenced(schema), variants(schema)) {
        (Some(named), _) => leaves(&named.schema),
        (None, []) => vec![schema],
        (None, variants) => variants.iter().flat_map(leaves).collect(),
    }
}

/// Returns the keys of a struct, or of an enum's variants, with their schemas.
pub(crate) fn keys(schema: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let sections = variants(schema).iter().chain([schema]);
    let keys = sections.filter_map(|section| section["properties"].as_object()).flatten();
    keys.map(|(key, schema)| (key.as_str(), schema))
}

pub(crate) fn remove_key(schema: &mut Value, key: &str) -> Value {
    schema["properties"].as_object_mut().and_then(|keys| keys.remove(key)).unwrap_or_default()
}

/// Reads a string or a list of strings.
pub(crate) fn strings(value: &Value) -> Vec<&str> {
    value.as_array().into_iter().flatten().chain([value]).filter_map(Value::as_str).collect()
}

/// Whether the key with the schema `key` may be set in `node`, a section with the schema `section`.
pub(crate) fn applies(key: &Value, section: &Value, node: &DocumentNode) -> bool {
    let Some(sibling) = key[ONLY_WITH]["key"].as_str() else {
        return key.get(INLINE_ONLY).is_none() || node.get("connection").is_none();
    };
    let default = section["properties"][sibling]["default"].as_str();
    let value = node.get(sibling).map_or(default, DocumentNode::text).unwrap_or_default();
    strings(&key[ONLY_WITH]["values"]).iter().any(|listed| listed.eq_ignore_ascii_case(value))
}

/// Turns the schema of `Option<T>` into that of `T`. The reader treats every null key as absent.
pub(crate) fn remove_null(schema: &mut Schema) {
    let Some(schema) = schema.as_object_mut() else { return };
    let pair = |key| schema.get(key).and_then(Value::as_array).cloned().unwrap_or_default();
    match (pair("type").as_slice(), pair("anyOf").as_slice()) {
        ([only, null], _) if null == "null" => schema["type"] = only.clone(),
        (_, [Value::Object(only), null]) if null["type"] == "null" => {
            schema.remove("anyOf");
            schema.extend(only.clone());
        }
        _ => {}
    }
}

/// Returns a key's default as a document would write it. Sections and empty values have none.
pub(crate) fn default(key: &Value) -> Option<DocumentNode> {
    let is_section = leaves(key).iter().all(|leaf| leaf["type"] == "object");
    let default = render(DocumentNode::of(key.get("default")?), key);
    (!is_section && !default.is_empty()).then_some(default)
}

/// Returns the JSON Schema of documents of all kinds.
///
/// It covers keys, types, keywords and numeric ranges. Only the parser checks the syntax inside
/// strings and the rules that involve several keys.
#[must_use]
pub fn schema() -> Value {
    publish(json!({"oneOf": kind::ALL.iter().map(DocumentKind::schema).collect::<Vec<_>>()}))
}

/// Like [`schema`], for one of [`crate::KINDS`].
#[must_use]
pub fn schema_of(kind: &str) -> Option<Value> {
    kind::ALL.iter().find(|known| known.name == kind).map(|kind| publish(kind.schema()))
}

fn publish(mut root: Value) -> Value {
    root["$schema"] = schemars::consts::meta_schemas::DRAFT2020_12.into();
    root["title"] = "Tidewire document".into();
    root["$defs"] = TYPES.iter().map(|(name, of)| (name, of.schema.clone())).collect();
    for kind in &kind::ALL {
        describe_v2_defaults(&mut root["$defs"], kind);
    }

    let mut root = Schema::try_from(root).unwrap_or_default();
    RecursiveTransform(publish_section).transform(&mut root);
    RecursiveTransform(publish_keywords).transform(&mut root);
    root.to_value()
}

/// Appends each default of `tidewire/v2` to the description of its key. The JSON Schema keyword
/// `default` cannot express a condition, so it has the value of `tidewire/v1`.
fn describe_v2_defaults(types: &mut Value, kind: &DocumentKind) {
    for entry in defaults::entries(kind) {
        let mut pointer = String::new();
        let mut key = kind.schema();
        for name in path::segments(entry.path) {
            let section = type_name(key.get("items").unwrap_or(&key)).expect("sections are types");
            pointer = format!("/{section}/properties/{name}/description");
            key = types[section]["properties"][name].clone();
        }

        if let Some(Value::String(description)) = types.pointer_mut(&pointer) {
            *description +=
                &format!(" Default in tidewire/v2 ({}): `{}`.", entry.condition, entry.value);
        }
    }
}

/// Adjusts the published schema of a section to match the reader, which rejects unknown keys and
/// ignores null values.
fn publish_section(schema: &mut Schema) {
    let section = schema.as_value().clone();
    let Some(keys) = section["properties"].as_object() else { return };
    let mut required = strings(&section["required"]);
    required.retain(|key| {
        let in_url = keys.contains_key("url") && ["hosts", "user"].contains(key);
        !in_url && keys[*key].get(ONLY_WITH).is_none() && keys[*key].get(INLINE_ONLY).is_none()
    });
    let mut published = keys.clone();
    for (_, key) in published.iter_mut().filter(|(name, _)| !required.contains(&name.as_str())) {
        let mut optional = Map::new();
        optional.extend(default(key).map(|default| ("default".to_owned(), json!(default))));
        if let Some(key) = key.as_object_mut() {
            key.remove("default");
            optional.extend(key.remove_entry("description"));
        }
        let mut forms = vec![key.clone(), json!({"type": "null"})];
        if key.get(OR_NONE).is_some() {
            forms.push(json!({"type": "string", "const": NONE}));
        }
        optional.insert("anyOf".to_owned(), forms.into());
        *key = optional.into();
    }
    schema.insert("properties".to_owned(), published.into());
    schema.insert("required".to_owned(), required.into());
    schema.insert("additionalProperties".to_owned(), false.into());
}

/// Accepts keywords in any case. The constants stay, because editors offer them as completions.
fn publish_keywords(schema: &mut Schema) {
    let mut variants = variants(schema.as_value()).to_vec();
    let words: Vec<_> = variants.iter().filter_map(|variant| variant["const"].as_str()).collect();
    if words.is_empty() {
        return;
    }
    let pattern: String = words.join("|").chars().map(pattern_for_any_case).collect();
    variants.push(json!({"type": "string", "pattern": format!("^({pattern})$")}));
    schema.remove("oneOf");
    schema.insert("anyOf".to_owned(), variants.into());
}

fn pattern_for_any_case(c: char) -> String {
    if c.is_ascii_alphabetic() {
        format!("[{}{}]", c.to_ascii_lowercase(), c.to_ascii_uppercase())
    } else {
        c.to_string()
    }
}

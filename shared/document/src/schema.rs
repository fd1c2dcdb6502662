//! Navigates the JSON Schema of the document types, and publishes it.
//!
//! A *section* is a mapping with fixed keys. A variable called `name` holds the name of a key, and
//! `key_schema` holds the schema of its value.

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

/// Returns the schema and the rules of the type that `schema` refers to with `$ref`.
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
    keys.map(|(name, key_schema)| (name.as_str(), key_schema))
}

/// Removes a key from the schema of a section, and returns the key's schema.
pub(crate) fn remove_key(schema: &mut Value, name: &str) -> Value {
    schema["properties"].as_object_mut().and_then(|keys| keys.remove(name)).unwrap_or_default()
}

/// Reads a string or a list of strings.
pub(crate) fn strings(value: &Value) -> Vec<&str> {
    value.as_array().into_iter().flatten().chain([value]).filter_map(Value::as_str).collect()
}

/// Whether a key may be set in `section`, given the section's other keys.
///
/// A key with [`ONLY_WITH`] applies if its sibling has one of the listed values, as written or by
/// default. Otherwise, a key with [`INLINE_ONLY`] applies unless the section names a registered
/// connection, which supplies that key. Any other key always applies.
pub(crate) fn applies(key_schema: &Value, section_schema: &Value, section: &DocumentNode) -> bool {
    let condition = &key_schema[ONLY_WITH];
    let Some(sibling_name) = condition["key"].as_str() else {
        return key_schema.get(INLINE_ONLY).is_none() || section.get("connection").is_none();
    };
    let sibling_value = match section.get(sibling_name) {
        Some(written) => written.text(),
        None => section_schema["properties"][sibling_name]["default"].as_str(),
    };
    let sibling_value = sibling_value.unwrap_or_default();
    strings(&condition["values"]).iter().any(|listed| listed.eq_ignore_ascii_case(sibling_value))
}

/// Turns the schema of `Option<T>` into that of `T`. The reader treats every null key as absent.
pub(crate) fn remove_null(schema: &mut Schema) {
    let Some(schema) = schema.as_object_mut() else { return };
    // schemars writes an option as `type: [T, "null"]`, or as `anyOf: [T, {type: "null"}]`.
    let list_at =
        |keyword| schema.get(keyword).and_then(Value::as_array).cloned().unwrap_or_default();
    match (list_at("type").as_slice(), list_at("anyOf").as_slice()) {
        ([only, null], _) if null == "null" => schema["type"] = only.clone(),
        (_, [Value::Object(only), null]) if null["type"] == "null" => {
            schema.remove("anyOf");
            schema.extend(only.clone());
        }
        _ => {}
    }
}

/// Returns a key's default as a document would write it. Sections and empty values have none.
pub(crate) fn default(key_schema: &Value) -> Option<DocumentNode> {
    let is_section = leaves(key_schema).iter().all(|leaf| leaf["type"] == "object");
    let default = render(DocumentNode::of(key_schema.get("default")?), key_schema);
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

/// Completes `root` with the definitions of all types, in the form that editors and validators
/// need.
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
        // Follow the path from type to type, to find the type that declares its last key.
        let mut pointer = String::new();
        let mut key_schema = kind.schema();
        for name in path::segments(entry.path) {
            let section = type_name(key_schema.get("items").unwrap_or(&key_schema))
                .expect("sections are types");
            pointer = format!("/{section}/properties/{name}/description");
            key_schema = types[section]["properties"][name].clone();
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
    let Some(key_schemas) = section["properties"].as_object() else { return };
    let mut required = strings(&section["required"]);
    required.retain(|name| !is_conditional(name, key_schemas));
    let mut published = key_schemas.clone();
    for (name, key_schema) in &mut published {
        if !required.contains(&name.as_str()) {
            *key_schema = publish_optional_key(key_schema.take());
        }
    }
    schema.insert("properties".to_owned(), published.into());
    schema.insert("required".to_owned(), required.into());
    schema.insert("additionalProperties".to_owned(), false.into());
}

/// Whether other keys of the section decide if the key `name` is needed: `url` can supply it, or it
/// does not always [apply](applies). The published schema must not require such a key.
fn is_conditional(name: &str, key_schemas: &Map<String, Value>) -> bool {
    let may_be_in_url = key_schemas.contains_key("url") && ["hosts", "user"].contains(&name);
    may_be_in_url
        || key_schemas[name].get(ONLY_WITH).is_some()
        || key_schemas[name].get(INLINE_ONLY).is_some()
}

/// Wraps the schema of an optional key in an `anyOf` that also accepts null, and `none` if that
/// turns the key off. The description and the default, in its document form, move to the wrapper.
fn publish_optional_key(mut key_schema: Value) -> Value {
    let mut wrapper = Map::new();
    if let Some(default) = default(&key_schema) {
        wrapper.insert("default".to_owned(), json!(default));
    }
    if let Some(keywords) = key_schema.as_object_mut() {
        keywords.remove("default");
        wrapper.extend(keywords.remove_entry("description"));
    }
    let accepts_none = key_schema.get(OR_NONE).is_some();
    let mut forms = vec![key_schema, json!({"type": "null"})];
    if accepts_none {
        forms.push(json!({"type": "string", "const": NONE}));
    }
    wrapper.insert("anyOf".to_owned(), forms.into());
    wrapper.into()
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

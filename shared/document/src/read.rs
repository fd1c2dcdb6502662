//! Checks a document tree against its schema and converts it to stored JSON, in one pass.
//!
//! Reading continues after a problem. A function returns `None` if it has no value to continue
//! with; the rules of the enclosing sections are then skipped, so they report no follow-up errors.

use std::collections::HashSet;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tidewire_shared::documents::schema::{NEEDS, NONE, ONLY_WITH, OR_NONE, RANGE};
use tidewire_shared::documents::spelling;
use tidewire_shared::{ByteSize, Period};

use crate::cursor::{DocumentCursor, likely_cause};
use crate::problem::suggestion;
use crate::registry::TypeRules;
use crate::schema::{applies, keys, leaves, referenced, strings, type_name, variants};

/// Reads the value at the cursor.
pub(crate) fn read(at: &DocumentCursor<'_>, schema: &Value) -> Option<Value> {
    if at.report.is_full() {
        return None;
    }
    let value = match (referenced(schema), at.node.json_type()) {
        (Some(rules), _) => read_named_type(at, rules),
        _ if !accepts_json_type(schema, at) => report_wrong_type(at, schema),
        _ if !variants(schema).is_empty() => read_variant(at, schema),
        (_, "object") if schema.get("properties").is_some() => read_section(at, schema),
        (_, "object") => read_map(at, schema),
        (_, "array") => all(at.items().map(|item| read(&item, &schema["items"]))),
        _ => read_scalar(at, schema),
    }?;
    check_list(at, schema, &value);
    match (schema.get(RANGE), type_name(schema)) {
        (Some(range), Some("Period")) => check_range::<Period>(at, "duration", range, &value),
        (Some(range), _) => check_range::<ByteSize>(at, "size", range, &value),
        (None, _) => {}
    }
    Some(value)
}

/// Like `collect`, but evaluates every item, so that all problems are reported.
pub(crate) fn all<T, C: FromIterator<T>>(items: impl Iterator<Item = Option<T>>) -> Option<C> {
    items.collect::<Vec<_>>().into_iter().collect()
}

/// Reads a value whose schema refers to a registered type. It expands the type's shorthand, reads
/// the result with the type's schema, and then runs the type's steps.
fn read_named_type(at: &DocumentCursor<'_>, rules: &TypeRules) -> Option<Value> {
    let before = at.report.count();
    let expanded = rules.expand.and_then(|expand| expand(at));
    if at.report.count() > before {
        return None;
    }
    let at = DocumentCursor { node: expanded.as_ref().unwrap_or(at.node), ..at.clone() };
    rules.read.iter().try_fold(read(&at, &rules.schema)?, |value, step| step(&at, value))
}

fn accepts_json_type(schema: &Value, at: &DocumentCursor<'_>) -> bool {
    leaves(schema).iter().any(|leaf| strings(&leaf["type"]).contains(&at.node.json_type()))
}

pub(crate) fn describe(json_type: &str) -> &'static str {
    match json_type {
        "null" => "an empty value",
        "boolean" => "a boolean",
        "integer" => "a number",
        "number" => "a decimal number",
        "array" => "a list",
        "object" => "a mapping",
        _ => "a string",
    }
}

/// Lists what a value may be, such as `now` and `{lsn: …}`.
fn choices(schema: &Value) -> Vec<String> {
    let leaves = leaves(schema);
    leaves.iter().map(|leaf| describe_choice(leaf, leaves.len() > 1)).collect()
}

fn describe_choice(leaf: &Value, has_alternatives: bool) -> String {
    match (leaf["const"].as_str(), keys(leaf).next()) {
        (Some(keyword), _) => keyword.to_owned(),
        (_, Some((key, _))) if has_alternatives => format!("{{{key}: …}}"),
        _ if leaf["type"] == "boolean" => "true or false".to_owned(),
        _ if leaf["type"] == json!(["object", "boolean"]) => "true, false or a mapping".to_owned(),
        _ if leaf["type"] == "integer" => "an integer".to_owned(),
        _ => describe(leaf["type"].as_str().unwrap_or_default()).to_owned(),
    }
}

fn report_wrong_type(at: &DocumentCursor<'_>, schema: &Value) -> Option<Value> {
    let expected = match choices(schema).as_slice() {
        [only] => only.clone(),
        several => format!("one of {}", several.join(", ")),
    };
    let found = at.node.json_type();
    // A scalar in place of a section was probably meant as the section's `type` or `mode`.
    let main_key = ["type", "mode"].into_iter().find(|key| schema["properties"][key].is_object());
    let remedy = match found {
        "boolean" if schema["properties"].get("enabled").is_some() => {
            format!("use {}: {{enabled: {}}}", at.path, json!(at.node))
        }
        "boolean" | "integer" | "number" if schema["type"] == "string" => {
            "put it in quotes".to_owned()
        }
        _ if let Some(main) = main_key => format!("use a mapping, such as {{{main}: …}}"),
        _ => format!("use {expected}"),
    };
    at.fail(format!("expected {expected}, found {}", describe(found)), remedy)
}

/// Reads an enum: a keyword, a mapping with one key, or the untagged variant of the value's type.
fn read_variant(at: &DocumentCursor<'_>, schema: &Value) -> Option<Value> {
    if schema.get("anyOf").is_some() {
        return read(at, variants(schema).iter().find(|variant| accepts_json_type(variant, at))?);
    }
    let Some(text) = at.node.text() else {
        let value = read_section(at, schema)?;
        if value.as_object()?.len() == 1 {
            return Some(value);
        }
        let names: Vec<_> = keys(schema).map(|(name, _)| name).collect();
        return at.fail("must have exactly one key", format!("set one of {}", names.join(", ")));
    };
    let mut keywords = variants(schema).iter().filter_map(|variant| variant["const"].as_str());
    keywords.find(|keyword| keyword.eq_ignore_ascii_case(text)).map(Value::from).or_else(|| {
        let choices = choices(schema);
        let choices: Vec<_> = choices.iter().map(String::as_str).collect();
        at.fail(format!("unknown value `{text}`"), suggestion(text, &choices))
    })
}

/// Reads a mapping with fixed keys.
fn read_section(at: &DocumentCursor<'_>, schema: &Value) -> Option<Value> {
    let misspelled = report_unknown_keys(at, schema);
    let required = strings(&schema["required"]);
    let mut complete = misspelled.is_empty();
    let mut values = Map::new();

    // A key that applies only with certain values of a sibling is read after that sibling. Sort by
    // the length of each key's chain of such siblings.
    let mut keys: Vec<_> = keys(schema).collect();
    let sibling_schema = |key_schema: &&Value| {
        key_schema[ONLY_WITH]["key"].as_str().map(|name| &schema["properties"][name])
    };
    keys.sort_by_key(|(_, key_schema)| {
        std::iter::successors(Some(*key_schema), sibling_schema).count()
    });

    for (name, key_schema) in keys {
        // If the sibling is misspelled or invalid, it is unknown whether this key applies.
        let has_invalid_sibling = key_schema[ONLY_WITH]["key"].as_str().is_some_and(|sibling| {
            misspelled.contains(sibling) || (at.has(sibling) && !values.contains_key(sibling))
        });
        if has_invalid_sibling {
            continue;
        }

        match (at.has(name), applies(key_schema, schema, at.node)) {
            (true, true) if is_turned_off(&at.key(name), key_schema) => {
                // A key that has a default cannot be turned off by leaving it unset, so store zero.
                if !key_schema["default"].is_null() {
                    values.insert(name.to_owned(), json!("0s"));
                }
            }
            (true, true) => {
                let value = read_key(&at.key(name), key_schema);
                complete &= value.is_some();
                values.extend(value.map(|value| (name.to_owned(), value)));
                if let Some(other) = key_schema[NEEDS].as_str().filter(|other| !at.has(other)) {
                    at.key(name).error(format!("has no {other}"), format!("add `{other}`"));
                }
            }
            (true, false) => {
                // Of a chain of unmet conditions, the last is the one to correct first.
                let chain = std::iter::successors(Some(key_schema), sibling_schema);
                let unmet = chain.take_while(|link| !applies(link, schema, at.node)).last();
                report_inapplicable(&at.key(name), &unmet.unwrap_or(key_schema)[ONLY_WITH]);
            }
            (false, true) if required.contains(&name) && !misspelled.contains(name) => {
                at.missing(name);
                complete = false;
            }
            (false, _) => {}
        }
    }
    complete.then(|| values.into())
}

/// Reads the value of a key. If the key can be turned off, the remedy of each problem says how.
fn read_key(at: &DocumentCursor<'_>, key_schema: &Value) -> Option<Value> {
    let earlier = at.report.count();
    let value = read(at, key_schema);
    if key_schema.get(OR_NONE).is_some() {
        for problem in &mut at.report.problems.borrow_mut()[earlier..] {
            problem.remedy += &format!(", or {NONE}");
        }
    }
    value
}

fn is_turned_off(at: &DocumentCursor<'_>, key_schema: &Value) -> bool {
    key_schema.get(OR_NONE).is_some() && at.text().eq_ignore_ascii_case(NONE)
}

/// Reports a key that is set but does not apply. `only_with` is its condition, or null for a key
/// that a registered connection supplies.
fn report_inapplicable(at: &DocumentCursor<'_>, only_with: &Value) {
    match only_with["key"].as_str() {
        Some(key) => at.error(
            format!("applies only with {key}: {}", strings(&only_with["values"]).join(" or ")),
            format!("remove it, or change `{key}`"),
        ),
        None => at.error(
            "cannot be combined with a connection",
            "keep the registered connection or the inline fields, not both",
        ),
    }
}

/// Reports unknown keys, and returns the absent keys that they seem to misspell.
fn report_unknown_keys<'s>(at: &DocumentCursor<'_>, schema: &'s Value) -> HashSet<&'s str> {
    let known: Vec<_> = keys(schema).map(|(name, _)| name).collect();
    let mut misspelled = HashSet::new();
    let unknown = at.entries().filter(|(name, _)| !known.contains(name));
    for (name, value) in unknown.take_while(|_| !at.report.is_full()) {
        let below = sections_with_key(schema, name);
        let remedy = match below.first() {
            Some(first) => format!("it belongs under `{}`: `{first}.{name}`", below.join("` or `")),
            None => {
                misspelled.extend(
                    spelling::nearest(name, known.iter().copied()).filter(|key| !at.has(key)),
                );
                suggestion(name, &known)
            }
        };
        value.on_key().error("unknown key", remedy);
    }
    misspelled
}

/// Returns the keys of `schema` whose own mapping has the key `name`.
fn sections_with_key<'s>(schema: &'s Value, name: &str) -> Vec<&'s str> {
    keys(schema)
        .filter(|(_, section)| {
            referenced(section).is_some_and(|rules| rules.schema["properties"][name].is_object())
        })
        .map(|(key, _)| key)
        .collect()
}

/// Reads a mapping whose keys the user chooses.
fn read_map(at: &DocumentCursor<'_>, schema: &Value) -> Option<Value> {
    let allowed = strings(&schema["propertyNames"]["enum"]);
    let remedy = format!("allowed properties: {}", allowed.join(", "));
    all(at.entries().map(|(name, value)| {
        if name.is_empty() {
            at.error("has an empty key", "provide a name");
        } else if !allowed.is_empty() && !allowed.contains(&name) {
            value.error("may not be set", &remedy);
        }
        Some((name, read(&value, &schema["additionalProperties"])?))
    }))
}

/// Reads a string, a number or a boolean. If the schema also accepts strings, a number or a boolean
/// is converted to its text.
fn read_scalar(at: &DocumentCursor<'_>, schema: &Value) -> Option<Value> {
    let value = json!(at.node);
    if schema["type"] == "integer" {
        let min = schema["minimum"].as_i64().unwrap_or(0);
        let max = schema["maximum"].as_i64().unwrap_or(i64::MAX);
        if !value.as_i64().is_some_and(|number| (min..=max).contains(&number)) {
            let remedy = format!("use a number from {min} to {max}");
            return at.fail(format!("{value} is out of range"), remedy);
        }
    }
    let text = match &value {
        Value::String(text) => text,
        _ if !strings(&schema["type"]).contains(&"string") => return Some(value),
        _ if value.is_f64() => &value.as_f64()?.to_string(),
        _ => &value.to_string(),
    };
    let is_free_text = schema["minLength"] == 0;
    if !is_free_text && text.is_empty() {
        return at.fail("is empty", "provide a value");
    }
    if !is_free_text && text.contains(char::is_control) {
        return at.fail("contains control characters", "remove them");
    }
    // Only warn about an unexpanded variable or surrounding spaces, because a role or a password
    // may really contain them.
    if let Some(cause) = likely_cause(text) {
        at.warn(cause.to_string());
    }
    Some(text.as_str().into())
}

fn check_list(at: &DocumentCursor<'_>, schema: &Value, value: &Value) {
    let length = at.node.items().len() as u64;
    if schema["minItems"] == 1 && at.node.is_empty() {
        at.error("is empty", "add at least one entry");
    }
    if let Some(max) = schema["maxItems"].as_u64().filter(|max| length > *max) {
        at.error(format!("has {length} entries"), format!("use at most {max}"));
    }
    if schema["uniqueItems"] == true {
        let mut seen = HashSet::new();
        for (item, value) in at.items().zip(value.as_array().into_iter().flatten()) {
            if !seen.insert(value) {
                item.error("is listed twice", "list it once");
            }
        }
    }
}

/// Checks a duration or a size against its bounds. All three are strings with units, so they are
/// compared as `T`.
fn check_range<T: DeserializeOwned + Ord>(
    at: &DocumentCursor<'_>,
    what: &str,
    range: &Value,
    value: &Value,
) {
    let texts = [&range["min"], value, &range["max"]];
    let is_in_range = texts.is_sorted_by_key(|text| T::deserialize(*text).ok());
    let allows_zero = range["orZero"] == true;
    let is_allowed_zero = allows_zero && value == "0";
    if !is_in_range && !is_allowed_zero {
        let [min, value, max] = texts.map(|text| text.as_str().unwrap_or_default());
        let zero = if allows_zero { ", or 0" } else { "" };
        let remedy = format!("use a {what} from {min} to {max}{zero}");
        at.error(format!("{value} is out of range"), remedy);
    }
}

//! A task document that holds only the keys that an import sets.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use tidewire_document::{Document, DocumentProblems};
use tidewire_shared::TaskSpec;

use crate::NewSecret;

/// These keys are written first, in this order. The others follow alphabetically.
const LEADING_KEYS: [&str; 20] = [
    "apiVersion",
    "kind",
    "type",
    "mode",
    "name",
    "source",
    "target",
    "objects",
    "topics",
    "hosts",
    "brokers",
    "url",
    "protocol",
    "database",
    "user",
    "tables",
    "match",
    "topic",
    "format",
    "partition",
];

/// The document of an imported task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskDocument(Value);

impl TaskDocument {
    /// Sets the key at a dotted path, creating the mappings that lead to it.
    pub fn set(&mut self, path: &str, value: impl Serialize) {
        *self.entry(path) = json!(value);
    }

    /// Returns the value at a dotted path, creating it as null if it is missing.
    pub(crate) fn entry(&mut self, path: &str) -> &mut Value {
        path.split('.').fold(&mut self.0, |section, key| &mut section[key])
    }

    /// Returns the value at a dotted path, or null.
    #[must_use]
    pub fn get(&self, path: &str) -> &Value {
        path.split('.').fold(&self.0, |section, key| &section[key])
    }

    /// Returns the document as YAML.
    #[must_use]
    pub fn yaml(&self) -> String {
        serde_saphyr::to_string(&self).unwrap_or_else(|_| format!("{}\n", self.0))
    }

    /// Returns the task with those of its stored secrets whose values are known filled in.
    ///
    /// # Errors
    /// If the document is invalid.
    pub fn spec(
        &self,
        secrets: &BTreeMap<String, NewSecret>,
    ) -> Result<TaskSpec, DocumentProblems> {
        let mut document = self.0.clone();
        fill(&mut document, secrets);
        Ok(Document::parse(&document.to_string())?.spec)
    }
}

/// Replaces each `{secret: NAME}` inside `value` with `{value: TEXT}`, if `secrets` has its value.
pub(crate) fn fill(value: &mut Value, secrets: &BTreeMap<String, NewSecret>) {
    let known = value["secret"].as_str().and_then(|name| secrets.get(name)?.value.as_ref());
    match (known, value) {
        (Some(secret), value) => *value = json!({"value": secret.expose()}),
        (None, Value::Object(entries)) => {
            entries.values_mut().for_each(|entry| fill(entry, secrets))
        }
        (None, Value::Array(items)) => items.iter_mut().for_each(|item| fill(item, secrets)),
        _ => {}
    }
}

impl Serialize for TaskDocument {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Ordered(&self.0).serialize(serializer)
    }
}

struct Ordered<'a>(&'a Value);

impl Serialize for Ordered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(items) => serializer.collect_seq(items.iter().map(Ordered)),
            Value::Object(entries) => {
                let mut entries: Vec<_> =
                    entries.iter().filter(|(_, value)| !value.is_null()).collect();
                entries.sort_by_key(|(key, _)| {
                    LEADING_KEYS.iter().position(|leading| leading == key).unwrap_or(usize::MAX)
                });
                serializer
                    .collect_map(entries.into_iter().map(|(key, value)| (key, Ordered(value))))
            }
            scalar => scalar.serialize(serializer),
        }
    }
}

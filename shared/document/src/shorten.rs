//! Removes the keys that have their default values from a complete document.

use serde_json::{Value, json};
use tidewire_shared::documents::schema::{NONE, OR_NONE};
use tidewire_shared::documents::spec::WalBudget;

use crate::cursor::{DocumentCursor, ParseReport};
use crate::defaults::Defaults;
use crate::explain::render;
use crate::kind::DocumentKind;
use crate::node::DocumentNode;
use crate::path;
use crate::read::read;
use crate::schema::{keys, leaves};

/// Returns the shortest document that has the same spec and version.
pub(crate) fn shorten(complete: &Value) -> Value {
    let mut short = complete.clone();
    if let Some(kind) = complete["kind"].as_str().and_then(DocumentKind::named) {
        Shortener { complete }.shorten_value(&mut short, &kind.schema(), "");
    }
    short
}

struct Shortener<'a> {
    complete: &'a Value,
}

impl Shortener<'_> {
    /// Removes the keys with default values from `value`, which has the path `at`, and from the
    /// values inside it.
    fn shorten_value(&self, value: &mut Value, schema: &Value, at: &str) {
        let forms = leaves(schema);
        match value {
            Value::Array(items) => {
                let Some(schema) = forms.iter().find_map(|form| form.get("items")) else { return };
                for (index, item) in items.iter_mut().enumerate() {
                    self.shorten_value(item, schema, &format!("{at}[{index}]"));
                }
            }
            Value::Object(section) => {
                for (name, key_schema) in forms.into_iter().flat_map(keys) {
                    let Some(value) = section.get_mut(name) else { continue };
                    let is_needed = self.shorten_key(value, key_schema, &path::join(at, name));
                    if !is_needed {
                        section.remove(name);
                    }
                }
            }
            _ => {}
        }
    }

    /// Shortens the value of a key, and returns whether the document still needs the key.
    fn shorten_key(&self, value: &mut Value, key_schema: &Value, at: &str) -> bool {
        let default = self.default(key_schema, at);
        let is_section =
            matches!(leaves(key_schema)[..], [only] if only.get("properties").is_some());
        if !is_section && default.as_ref() == Some(value) {
            return false;
        }

        self.shorten_value(value, key_schema, at);
        // An empty section that has no default, such as `outbox: {}`, turns a feature on.
        !(is_section && *value == json!({}) && default.is_some())
    }

    /// Returns a key's default, written as in the complete document.
    fn default(&self, key_schema: &Value, at: &str) -> Option<Value> {
        let written = |stored: &Value| json!(render(DocumentNode::of(stored), key_schema));
        if let Some(default) = Defaults::of(self.complete).get(at) {
            // Read the default and render it again, so that it is spelled as in the complete
            // document.
            let stored = read(
                &DocumentCursor::root(&DocumentNode::of(default), &ParseReport::default()),
                key_schema,
            )?;
            return Some(written(&stored));
        }
        if key_schema.get(OR_NONE).is_some() && key_schema["default"].is_null() {
            return Some(NONE.into());
        }
        self.default_of_rule(at)
            .or_else(|| key_schema.get("default").map(written))
            .filter(|default| !default.is_null())
    }

    /// Returns the defaults that are not in the schema, because a function of `rules` supplies
    /// them.
    fn default_of_rule(&self, at: &str) -> Option<Value> {
        let section = self.complete.pointer(&path::pointer(path::parent(at)))?;
        match path::without_indexes(at).as_str() {
            "format.topicPrefix" => Some(self.complete["name"].clone()),
            "source.slot.mode" | "source.publication.mode" => Some(section["mode"].clone()),
            "source.walBudget.warn" => {
                Some(json!(WalBudget::default_warn(DocumentNode::of(&section["limit"]).to()?)))
            }
            "objects[].operations" if section.get("outbox").is_some() => Some(json!(["insert"])),
            "topics[].excludeServiceTopics" => Some(false.into()),
            "partitions" => Some("keep".into()),
            _ => None,
        }
    }
}

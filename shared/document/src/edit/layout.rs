//! Orders and formats the keys of a document for people to read.

use serde::{Serialize, Serializer};
use serde_json::{Map, Value};
use serde_saphyr::{FlowMap, FlowSeq};

/// The keys that the YAML lists first in any mapping. The others follow in alphabetical order.
const FIRST_KEYS: &[&str] = &[
    "apiVersion",
    "kind",
    "name",
    "displayName",
    "source",
    "target",
    "objects",
    "topics",
    "connection",
    "url",
    "hosts",
    "brokers",
    "database",
    "user",
    "tables",
    "match",
    "topic",
    "type",
    "mode",
];

/// The maximum size of a list or mapping that is written on one line, measured as JSON.
const MAX_LINE_BYTES: usize = 72;

/// A value of a document. A short list takes one line, and so does a mapping such as `{env: NAME}`.
pub(super) struct YamlLayout<'a> {
    value: &'a Value,
    /// The number of mappings between the value and the nearest list, or the top of the document.
    depth: usize,
}

impl<'a> YamlLayout<'a> {
    pub(super) fn of(value: &'a Value) -> Self {
        Self { value, depth: 0 }
    }

    fn ordered_entries(&self, keys: &'a Map<String, Value>) -> Vec<(&'a String, Self)> {
        let depth = self.depth + 1;
        let mut entries: Vec<_> =
            keys.iter().map(|(key, value)| (key, Self { value, depth })).collect();
        entries.sort_by_key(|(key, _)| {
            FIRST_KEYS.iter().position(|first| first == key).unwrap_or(usize::MAX)
        });
        entries
    }

    /// Whether the value is short, and all its `entries` are strings.
    fn fits_one_line(&self, mut entries: impl Iterator<Item = &'a Value>) -> bool {
        entries.all(Value::is_string) && self.value.to_string().len() <= MAX_LINE_BYTES
    }

    /// Whether the value lies inside a section, as `source.password` does. Only such a mapping may
    /// take one line. The document and each list entry (depth 0), and their sections such as
    /// `source` (depth 1), always have a line for each key.
    fn is_inside_section(&self) -> bool {
        self.depth > 1
    }
}

impl Serialize for YamlLayout<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.value {
            Value::Array(items) if self.fits_one_line(items.iter()) => {
                FlowSeq(items).serialize(serializer)
            }
            Value::Array(items) => serializer.collect_seq(items.iter().map(Self::of)),
            Value::Object(keys)
                if self.is_inside_section()
                    && keys.len() == 1
                    && self.fits_one_line(keys.values()) =>
            {
                FlowMap(keys).serialize(serializer)
            }
            Value::Object(keys) => serializer.collect_map(self.ordered_entries(keys)),
            scalar => scalar.serialize(serializer),
        }
    }
}

//! Describes single keys of a document, for programs that build forms.

use serde_json::{Value, json};
use tidewire_shared::documents::schema::{ONLY_WITH, RANGE};

use crate::kind;
use crate::schema::{default, keys, leaves, strings};

/// The schema of one key.
#[derive(Clone, Debug)]
pub struct KeySchema(Value);

/// One of the forms that a key's value can take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variant {
    /// The keyword, or the only key of the mapping.
    pub name: String,
    /// Whether the variant is a mapping, such as `{lsn: 0/16B3748}`, rather than a keyword.
    pub has_value: bool,
}

impl KeySchema {
    /// Looks up a path such as `objects[0].topic` in documents of one of [`crate::KINDS`]. An empty
    /// path selects the document.
    #[must_use]
    pub fn of(kind: &str, path: &str) -> Option<Self> {
        let root = Self(kind::ALL.iter().find(|known| known.name == kind)?.schema());
        let mut names = path.split_terminator('.').filter_map(|part| part.split('[').next());
        names.try_fold(root, |section, name| section.child(name))
    }

    /// Looks up a key of this mapping, or of the entries of this list.
    fn child(&self, name: &str) -> Option<Self> {
        let mut children = self.contents().into_iter().flat_map(keys);
        children.find(|(key, _)| *key == name).map(|(_, schema)| Self(schema.clone()))
    }

    /// Returns the lowest and the highest value of a duration or size.
    #[must_use]
    pub fn range(&self) -> Option<(String, String)> {
        let range = self.0.get(RANGE)?;
        Some((range["min"].as_str()?.to_owned(), range["max"].as_str()?.to_owned()))
    }

    /// Returns the default as a document would write it.
    #[must_use]
    pub fn default(&self) -> Option<Value> {
        default(&self.0).map(|default| json!(default))
    }

    /// Returns the keywords and single-key mappings that the key, or each of its entries, accepts.
    #[must_use]
    pub fn variants(&self) -> Vec<Variant> {
        self.contents().into_iter().filter_map(variant_of).collect()
    }

    /// Returns the sibling key on which this key depends, and the values with which it applies.
    #[must_use]
    pub fn only_with(&self) -> Option<(&str, Vec<&str>)> {
        let condition = &self.0[ONLY_WITH];
        Some((condition["key"].as_str()?, strings(&condition["values"])))
    }

    /// Returns the schemas of the value, or of its entries if it is a list.
    fn contents(&self) -> Vec<&Value> {
        let mut contents: Vec<&Value> = Vec::new();
        for leaf in leaves(&self.0) {
            for schema in leaf.get("items").map_or_else(|| vec![leaf], leaves) {
                // A key that takes one value or a list of them has each schema twice.
                if !contents.contains(&schema) {
                    contents.push(schema);
                }
            }
        }
        contents
    }
}

/// Returns the keyword or single-key mapping that `leaf` describes, if it describes one.
fn variant_of(leaf: &Value) -> Option<Variant> {
    let (name, has_value) = match (leaf["const"].as_str(), &keys(leaf).collect::<Vec<_>>()[..]) {
        (Some(keyword), _) => (keyword, false),
        (None, [(key, _)]) => (*key, true),
        _ => return None,
    };
    Some(Variant { name: name.to_owned(), has_value })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variants(kind: &str, path: &str) -> Vec<(String, bool)> {
        let variants = KeySchema::of(kind, path).unwrap().variants();
        variants.into_iter().map(|it| (it.name, it.has_value)).collect()
    }

    #[test]
    fn keys_are_described_in_their_document_form() {
        let key = |path| KeySchema::of("postgres_to_kafka", path);
        assert_eq!(
            key("objects[3].topic").unwrap().default().unwrap(),
            "{database}.{schema}.{table}"
        );
        assert_eq!(key("retry.connection").unwrap().range(), Some(("10m".into(), "24h".into())));
        assert_eq!(
            key("format.decimal").unwrap().only_with(),
            Some(("type", vec!["debezium_json"]))
        );
        assert!(key("objects[0].filter").is_none() && key("objects[0].where").is_some());
        let start = [("now".to_owned(), false), ("lsn".to_owned(), true)];
        assert_eq!(variants("postgres_to_kafka", "start"), start);
        assert_eq!(variants("kafka_to_kafka", "alerts[0].when.health").len(), 4);
    }
}

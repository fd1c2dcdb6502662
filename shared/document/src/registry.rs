//! Holds the schema of every document type, and the code that a type needs beyond its schema.
//!
//! A type may have a list of steps that lead from its document form to its stored JSON form.
//! Reading runs them in order, after the type's keys have been converted. Explaining runs their
//! inverses in reverse order, before the keys are converted. A step therefore always sees nested
//! values in stored form.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tidewire_shared::documents::schema::ONLY_WITH;

use crate::cursor::DocumentCursor;
use crate::node::DocumentNode;
use crate::{DocumentProblem, kind, rules, schema};

/// All document types, by schema name.
pub(crate) static TYPES: LazyLock<BTreeMap<String, TypeRules>> = LazyLock::new(|| {
    let settings =
        SchemaSettings::draft2020_12().with_transform(RecursiveTransform(schema::remove_null));
    let mut registry =
        RuleRegistry { generator: settings.into_generator(), types: BTreeMap::new() };
    kind::register(&mut registry);
    rules::register(&mut registry);
    for (name, schema) in registry.generator.take_definitions(true) {
        registry.types.entry(name).or_default().schema = schema;
    }
    registry.types
});

type Expand = fn(&DocumentCursor<'_>) -> Option<DocumentNode>;
type ReadStep = Box<dyn Fn(&DocumentCursor<'_>, Value) -> Option<Value> + Send + Sync>;
type ExplainStep = Box<dyn Fn(&mut DocumentNode) + Send + Sync>;

/// The schema of one type, and the steps between its document form and its stored form.
#[derive(Default)]
pub(crate) struct TypeRules {
    pub(crate) schema: Value,
    pub(crate) expand: Option<Expand>,
    pub(crate) read: Vec<ReadStep>,
    pub(crate) explain: Vec<ExplainStep>,
}

pub(crate) struct RuleRegistry {
    generator: SchemaGenerator,
    types: BTreeMap<String, TypeRules>,
}

impl RuleRegistry {
    /// Selects the type to add steps to.
    pub(crate) fn of<T: JsonSchema>(&mut self) -> TypeSteps<'_> {
        self.generator.subschema_for::<T>();
        let name = T::schema_name().into_owned();
        let rules = self.types.entry(name.clone()).or_default();
        TypeSteps { generator: &mut self.generator, rules, name }
    }
}

/// Adds steps to one type, and adjusts its schema to match.
pub(crate) struct TypeSteps<'a> {
    generator: &'a mut SchemaGenerator,
    rules: &'a mut TypeRules,
    name: String,
}

impl TypeSteps<'_> {
    pub(crate) fn schema(&mut self) -> &mut Value {
        &mut self.generator.definitions_mut()[&self.name]
    }

    /// Replaces the schema with that of `D`.
    pub(crate) fn like<D: JsonSchema>(mut self) -> Self {
        *self.schema() = D::json_schema(self.generator).to_value();
        self
    }

    /// Sets a function that runs before the value is read, and may return a replacement for the
    /// value. If the function reports a problem, the value is not read.
    pub(crate) fn expand(self, expand: Expand) -> Self {
        self.rules.expand = Some(expand);
        self
    }

    /// Adds a step that converts the document form towards the stored form. `read` returns `None`
    /// only after reporting a problem.
    pub(crate) fn read<D: DeserializeOwned, S: Serialize>(
        self,
        read: impl Fn(&DocumentCursor<'_>, D) -> Option<S> + Send + Sync + 'static,
    ) -> Self {
        self.rules.read.push(Box::new(move |at, value| {
            read(at, serde_json::from_value(value).ok()?).map(|stored| json!(stored))
        }));
        self
    }

    /// Adds a step that edits the tree when a stored value is rendered as a document.
    pub(crate) fn explain(self, edit: impl Fn(&mut DocumentNode) + Send + Sync + 'static) -> Self {
        self.rules.explain.push(Box::new(edit));
        self
    }

    /// Adds a step that converts a stored `S` to a `D` when it is rendered as a document.
    pub(crate) fn write<S: DeserializeOwned, D: Serialize>(
        self,
        write: impl Fn(S) -> D + Send + Sync + 'static,
    ) -> Self {
        self.explain(move |node| {
            if let Some(stored) = node.to() {
                *node = DocumentNode::of(write(stored));
            }
        })
    }

    /// Declares that documents contain a `D` in place of the stored type.
    pub(crate) fn form<D: DeserializeOwned + JsonSchema, S: Serialize>(
        self,
        read: impl Fn(&DocumentCursor<'_>, D) -> Option<S> + Send + Sync + 'static,
    ) -> Self {
        self.like::<D>().read(read)
    }

    /// Adds a rule. It may also fill in a default that depends on another key.
    pub(crate) fn check<T: Serialize + DeserializeOwned + 'static>(
        self,
        rule: fn(&DocumentCursor<'_>, &mut T),
    ) -> Self {
        self.read(move |at, mut value| {
            rule(at, &mut value);
            Some(value)
        })
    }

    /// Parses a string into its stored form.
    pub(crate) fn parse<S: Serialize + 'static>(
        self,
        parse: fn(&str) -> Result<S, DocumentProblem>,
    ) -> Self {
        self.read(move |at, text: String| at.ok(parse(&text)))
    }

    /// Adds a rule for a string that is stored as it is.
    pub(crate) fn syntax(self, rule: fn(&str) -> Result<(), DocumentProblem>) -> Self {
        self.read(move |at, text: String| {
            at.ok(rule(&text));
            Some(text)
        })
    }

    /// Adds a key that has no stored field. Rules read it from the cursor.
    pub(crate) fn key<T: JsonSchema>(mut self, key: &'static str, description: &str) -> Self {
        let mut schema = self.generator.subschema_for::<T>().to_value();
        schema["description"] = description.into();
        self.schema()["properties"][key] = schema;
        self.read(move |_, mut keys: Map<String, Value>| {
            keys.remove(key);
            Some(keys)
        })
    }

    /// Makes `key` required, before the keys that already are.
    pub(crate) fn require(mut self, key: &str) -> Self {
        match &mut self.schema()["required"] {
            Value::Array(keys) => keys.insert(0, key.into()),
            none => *none = json!([key]),
        }
        self
    }

    /// Maps a key or keyword that `#[schemars(rename)]` renames to its stored name.
    pub(crate) fn rename(self, key: &'static str, stored: &'static str) -> Self {
        self.read(move |_, mut value: Value| {
            if let Some(moved) = value.as_object_mut().and_then(|keys| keys.remove(key)) {
                value[stored] = moved;
            }
            Some(if value == key { stored.into() } else { value })
        })
        .explain(move |node| {
            if node.text() == Some(stored) {
                *node = DocumentNode::of(key);
            }
            node.splice(stored, node.get(stored).map(|value| (key.to_owned(), value.clone())));
        })
    }

    /// Declares that reading `key` yields a pair, whose parts are stored in the fields `key` and
    /// `second`.
    pub(crate) fn split(self, key: &'static str, second: &'static str) -> Self {
        self.read(move |_, mut keys: Value| {
            if let Some(mut pair) = keys.get_mut(key).map(Value::take) {
                keys[key] = pair[0].take();
                keys[second] = pair[1].take();
            }
            Some(keys)
        })
        .explain(move |node| {
            node.set(key, DocumentNode::of((node.get(key), node.get(second))));
            node.splice(second, []);
        })
    }

    /// Moves the keys of the nested `field` up into this section. A key without an `only_with`
    /// inherits the `only_with` of `field`.
    pub(crate) fn flatten<T: JsonSchema>(mut self, field: &'static str) -> Self {
        let nested = T::json_schema(self.generator).to_value();
        let outer = schema::remove_key(self.schema(), field);
        for (key, schema) in schema::keys(&nested) {
            self.schema()["properties"][key] = schema.clone();
            self.schema()["properties"][key][ONLY_WITH] =
                schema.get(ONLY_WITH).unwrap_or_else(|| &outer[ONLY_WITH]).clone();
        }
        schema::strings(&nested["required"])
            .into_iter()
            .rfold(self, Self::require)
            .read(move |_, keys: Map<String, Value>| {
                let (inner, mut keys): (Map<_, _>, _) =
                    keys.into_iter().partition(|(key, _)| nested["properties"].get(key).is_some());
                if !inner.is_empty() {
                    keys.insert(field.to_owned(), inner.into());
                }
                Some(keys)
            })
            .explain(move |node| {
                node.splice(
                    field,
                    node.get(field).map(DocumentNode::entries).unwrap_or_default().to_vec(),
                );
            })
    }
}

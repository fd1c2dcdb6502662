//! The document tree. Unlike a JSON value, it keeps positions and the order of keys.

use std::fmt;

use serde::de::{DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use serde_saphyr::Spanned;

use crate::problem::TextPosition;

/// One value of a document.
#[derive(Clone, Default)]
pub(crate) struct DocumentNode {
    pub(crate) data: NodeData,
    /// Line and column, or zeros if the value does not come from text.
    pub(crate) position: TextPosition,
    /// The position of the value's key, if it is in a mapping.
    pub(crate) key_position: TextPosition,
    /// Offset and length in bytes of the text that defines the value, if there is one.
    pub(crate) span: Option<(u64, u64)>,
}

#[derive(Clone, Default)]
pub(crate) enum NodeData {
    #[default]
    Null,
    Scalar(Value),
    List(Vec<DocumentNode>),
    Map(Vec<(String, DocumentNode)>),
}

impl DocumentNode {
    /// Builds the tree of a value's JSON form, with fields in declaration order.
    pub(crate) fn of(value: impl Serialize) -> Self {
        let json = serde_json::to_string(&value).expect("keys are strings or integers");
        let mut json = serde_json::Deserializer::from_str(&json);
        Input::Json.deserialize(&mut json).expect("serde_json reads its own output")
    }

    pub(crate) fn to<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_value(json!(self)).ok()
    }

    /// Returns the JSON Schema name of the value's type.
    pub(crate) fn json_type(&self) -> &'static str {
        match &self.data {
            NodeData::Null => "null",
            NodeData::Scalar(Value::Bool(_)) => "boolean",
            NodeData::Scalar(Value::String(_)) => "string",
            NodeData::Scalar(number) if number.is_f64() => "number",
            NodeData::Scalar(_) => "integer",
            NodeData::List(_) => "array",
            NodeData::Map(_) => "object",
        }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.data, NodeData::Null)
    }

    pub(crate) fn is_empty(&self) -> bool {
        match &self.data {
            NodeData::Scalar(value) => value == "",
            _ => self.items().is_empty() && self.entries().is_empty(),
        }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        if let NodeData::Scalar(value) = &self.data { value.as_str() } else { None }
    }

    pub(crate) fn items(&self) -> &[Self] {
        if let NodeData::List(items) = &self.data { items } else { &[] }
    }

    pub(crate) fn entries(&self) -> &[(String, Self)] {
        if let NodeData::Map(entries) = &self.data { entries } else { &[] }
    }

    /// Returns the value of `key`. A key without a value counts as absent.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let (_, value) = self.entries().iter().find(|(name, _)| name == key)?;
        (!value.is_null()).then_some(value)
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        let NodeData::Map(entries) = &mut self.data else { return None };
        entries.iter_mut().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Replaces the entry `key` of a mapping with `new`, or appends `new` if there is none.
    pub(crate) fn splice(&mut self, key: &str, new: impl IntoIterator<Item = (String, Self)>) {
        let NodeData::Map(entries) = &mut self.data else { return };
        match entries.iter().position(|(name, _)| name == key) {
            Some(index) => drop(entries.splice(index..=index, new)),
            None => entries.extend(new),
        }
    }

    /// Sets the key at a dotted path, creating the mappings that lead to it.
    pub(crate) fn set(&mut self, path: &str, value: Self) {
        let Some((key, rest)) = path.split_once('.') else {
            return self.splice(path, [(path.to_owned(), value)]);
        };
        let empty = Self { data: NodeData::Map(Vec::new()), ..value };
        let mut section = self.get(key).cloned().unwrap_or(empty);
        section.set(rest, value);
        self.set(key, section);
    }

    pub(crate) fn prepend(&mut self, key: &str, value: impl Serialize) {
        if let NodeData::Map(entries) = &mut self.data {
            entries.insert(0, (key.to_owned(), Self::of(value)));
        }
    }
}

/// Omits the value, which may be a secret.
impl fmt::Debug for DocumentNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.json_type())
    }
}

impl Serialize for DocumentNode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.data {
            NodeData::Null => serializer.serialize_unit(),
            NodeData::Scalar(value) => value.serialize(serializer),
            NodeData::List(items) => serializer.collect_seq(items),
            NodeData::Map(entries) => serializer
                .collect_map(entries.iter().map(|(name, node)| (serialized_key(name), node))),
        }
    }
}

/// Turns a numeric key into a number, because partition numbers are written without quotes in YAML.
fn serialized_key(name: &str) -> Value {
    match name.parse::<u32>() {
        Ok(number) if number.to_string() == name => json!(number),
        _ => json!(name),
    }
}

impl From<NodeData> for DocumentNode {
    fn from(data: NodeData) -> Self {
        Self { data, ..Self::default() }
    }
}

fn position<T>(value: &Spanned<T>) -> TextPosition {
    TextPosition { line: value.referenced.line(), column: value.referenced.column() }
}

impl<'de> Deserialize<'de> for DocumentNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let data = Spanned::<NodeData>::deserialize(deserializer)?;
        let span = data.defined.span().byte_offset().zip(data.defined.span().byte_len());
        Ok(Self { position: position(&data), span, ..data.value.into() })
    }
}

impl<'de> Deserialize<'de> for NodeData {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Input::Yaml)
    }
}

/// The source of a tree. Only the YAML parser provides positions.
#[derive(Clone, Copy)]
enum Input {
    Yaml,
    Json,
}

impl<'de> DeserializeSeed<'de> for Input {
    type Value = DocumentNode;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<DocumentNode, D::Error> {
        match self {
            Self::Yaml => DocumentNode::deserialize(deserializer),
            Self::Json => deserializer.deserialize_any(self).map(DocumentNode::from),
        }
    }
}

macro_rules! visit_scalars {
    ($($method:ident($scalar:ty)),+) => {$(
        fn $method<E>(self, value: $scalar) -> Result<NodeData, E> {
            Ok(NodeData::Scalar(value.into()))
        }
    )+};
}

impl<'de> Visitor<'de> for Input {
    type Value = NodeData;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    visit_scalars!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64));
    visit_scalars!(visit_str(&str));

    fn visit_unit<E>(self) -> Result<NodeData, E> {
        Ok(NodeData::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<NodeData, A::Error> {
        let items = std::iter::from_fn(|| list.next_element_seed(self).transpose());
        items.collect::<Result<_, _>>().map(NodeData::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<NodeData, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<Spanned<String>>()? {
            let key_position = position(&key);
            entries.push((key.value, DocumentNode { key_position, ..map.next_value_seed(self)? }));
        }
        Ok(NodeData::Map(entries))
    }
}
